/** Runs parts of packaging/ansible on this machine, with stand-ins for the programs they call. */
import { mkdirSync, mkdtempDisposableSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { root } from '../../packaging/bundle.ts';
import { type Outcome, run } from '../lab/harness/shell.ts';

export const playbooks = join(root, 'packaging/ansible');

export interface LocalPlay {
  readonly playbook: string;
  /** The name of the first task to run. No task from there on may change this machine. */
  readonly startAt?: string;
  readonly hosts?: readonly string[];
  /** These override all other variables. */
  readonly variables?: object;
  readonly flags?: readonly string[];
}

/** A temporary directory, which is also the home and the start of the PATH of its plays. */
export class LocalAnsible implements Disposable {
  readonly #directory = mkdtempDisposableSync(join(tmpdir(), 'holdfast-ansible-'));
  readonly path: string = this.#directory.path;

  /** Returns the file's path. */
  write(name: string, text: string): string {
    writeFileSync(join(this.path, name), text);
    return join(this.path, name);
  }

  standIn(name: string, script: string): void {
    mkdirSync(join(this.path, 'bin'), { recursive: true });
    writeFileSync(join(this.path, 'bin', name), `#!/bin/sh\n${script}\n`, { mode: 0o755 });
  }

  /** A playbook that runs a file of the role, and then further tasks. */
  roleTasks(file: string, ...more: readonly object[]): string {
    const tasks = [{ import_tasks: join(playbooks, 'roles/holdfast/tasks', file) }, ...more];
    const files = [join(playbooks, 'roles/holdfast/vars/main.yml')];
    return this.write(
      'play.json',
      JSON.stringify([{ hosts: 'all', gather_facts: false, vars_files: files, tasks }]),
    );
  }

  run({
    playbook,
    startAt,
    hosts = ['n1'],
    variables = {},
    flags = [],
  }: LocalPlay): Promise<Outcome> {
    const inventory = this.write('hosts.ini', `[holdfast]\n${hosts.join('\n')}\n[workers]\n`);
    const local = {
      ansible_connection: 'local',
      ansible_become: false,
      ansible_python_interpreter: '/usr/bin/python3',
    };
    const extra = JSON.stringify({ ...local, ...variables });
    const start = startAt === undefined ? [] : ['--start-at-task', startAt];
    return run(['ansible-playbook', '-i', inventory, '-e', extra, ...start, ...flags, playbook], {
      env: {
        HOME: this.path,
        PATH: `${join(this.path, 'bin')}:${process.env.PATH}`,
        LC_ALL: 'C.UTF-8',
        ANSIBLE_PIPELINING: 'True',
        ANSIBLE_REMOTE_TMP: this.path,
        ANSIBLE_INJECT_FACT_VARS: 'False',
      },
      timeoutMs: 600_000,
    });
  }

  [Symbol.dispose](): void {
    this.#directory.remove();
  }
}
