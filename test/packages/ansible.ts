/** Runs the playbooks of packaging/ansible on the lab's client host, over SSH. */
import assert from 'node:assert/strict';
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { root } from '../../packaging/bundle.ts';
import type { Booted } from '../lab/harness/booted.ts';
import type { Host } from '../lab/harness/host.ts';
import type { Lab } from '../lab/harness/lab.ts';
import { must } from '../lab/harness/shell.ts';

export interface Play {
  readonly playbook?: string;
  readonly groups: Readonly<Record<string, readonly Host[]>>;
  /** The inventory's variables for all hosts. */
  readonly variables: object;
  readonly flags?: readonly string[];
}

export interface Played {
  readonly code: number | null;
  /** Standard output, and then the warnings. */
  readonly output: string;
  /** How many tasks have changed something on each host, in the order of their names. */
  readonly changes: readonly number[];
}

export class Ansible {
  readonly #lab: Lab;
  readonly #home: string;

  private constructor(lab: Lab) {
    this.#lab = lab;
    this.#home = join(lab.directory, 'ansible');
  }

  /** Lets the client host log in to these hosts. */
  static async prepare(lab: Lab, hosts: readonly Booted[]): Promise<Ansible> {
    const ansible = new Ansible(lab);
    mkdirSync(ansible.#home);
    const key = join(ansible.#home, 'key');
    await must(['ssh-keygen', '-q', '-t', 'ed25519', '-N', '', '-f', key]);
    const input = readFileSync(`${key}.pub`, 'utf8');
    const admit = 'mkdir -p /root/.ssh && cat > /root/.ssh/authorized_keys';
    await Promise.all(hosts.map((host) => host.must(['sh', '-c', admit], { input })));
    return ansible;
  }

  async run({ playbook = 'site.yml', groups, variables, flags = [] }: Play): Promise<Played> {
    const home = this.#home;
    const inventory = join(home, 'hosts.json');
    const children = Object.entries(groups).map(([group, hosts]) => {
      const entries = hosts.map(({ name, address }) => [name, { ansible_host: address }]);
      return [group, { hosts: Object.fromEntries(entries) }];
    });
    const all = { vars: variables, children: Object.fromEntries(children) };
    writeFileSync(inventory, JSON.stringify({ all }));
    const path = join(root, 'packaging/ansible', playbook);
    const { code, stdout, stderr } = await this.#lab.client.exec(
      ['ansible-playbook', '-v', '-i', inventory, ...flags, path],
      {
        env: {
          ANSIBLE_HOST_KEY_CHECKING: 'False',
          ANSIBLE_PRIVATE_KEY_FILE: join(home, 'key'),
          ANSIBLE_REMOTE_USER: 'root',
          ANSIBLE_PIPELINING: 'True',
          // The default from ansible-core 2.24 on.
          ANSIBLE_INJECT_FACT_VARS: 'False',
          ANSIBLE_PYTHON_INTERPRETER: '/usr/bin/python3',
          // A shared connection to a host that has lost power must end by itself.
          ANSIBLE_SSH_COMMON_ARGS: '-o ServerAliveInterval=5 -o UserKnownHostsFile=/dev/null',
          ANSIBLE_LOG_PATH: this.#lab.logFile('ansible'),
          ANSIBLE_HOME: home,
          ANSIBLE_LOCAL_TEMP: home,
          HOME: home,
          LC_ALL: 'C.UTF-8',
        },
        timeoutMs: 900_000,
      },
    );
    const output = stdout + stderr;
    assert.doesNotMatch(output, /--token \w|"token": "\w/, 'a secret was printed');
    const recap = [...stdout.matchAll(/^n\d .* changed=(\d+) /gm)];
    return { code, output, changes: recap.map(([, made]) => Number(made)) };
  }

  async must(play: Play): Promise<Played> {
    const played = await this.run(play);
    assert.equal(played.code, 0, played.output);
    return played;
  }
}
