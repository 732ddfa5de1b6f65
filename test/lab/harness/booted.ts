/**
 * A systemd of its own on a host of the lab, as in a container. By itself it has this machine's
 * files, and Holdfast installed as `make install` does it. What it writes is gone with the lab.
 */
import { mkdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { Child } from './children.ts';
import { until } from './clock.ts';
import type { Host } from './host.ts';
import { inNamespace } from './namespace.ts';
import { failure, type Outcome, type RunOptions, run } from './shell.ts';
import { controlGroup } from './teardown.ts';

const bootScript = fileURLToPath(new URL('boot.sh', import.meta.url));
const sources = fileURLToPath(new URL('../../..', import.meta.url));
const installer = join(sources, 'packaging/install.ts');

/** Another system than this machine's. */
export interface System {
  /** Its root; nothing is written there. */
  readonly root: string;
  /** A folder of this machine that it sees under the same name. */
  readonly shared: string;
}

export class Booted {
  readonly #host: Host;
  readonly #system: System | null;
  /** Of the first process, as this machine counts them. */
  #pid = 0;
  #child: Child | null = null;

  private constructor(host: Host, system: System | null) {
    this.#host = host;
    this.#system = system;
  }

  static async boot(host: Host, system: System | null = null): Promise<Booted> {
    const booted = new Booted(host, system);
    await booted.#start();
    if (system === null) await booted.must([process.execPath, installer]);
    return booted;
  }

  async #start(): Promise<void> {
    const { namespace, directory, name } = this.#host;
    const group = controlGroup(namespace);
    if (group === null) throw new Error('systemd needs control groups of version 2: mount them');
    const scratch = join(directory, 'booted');
    for (const folder of [group, scratch]) mkdirSync(folder, { recursive: true });
    const { root, shared } = this.#system ?? { root: '/', shared: sources };
    const unshare = [
      ...['unshare', '--mount', '--pid', '--cgroup', '--ipc', '--uts', '--fork', '--kill-child'],
      ...['sh', bootScript, scratch, shared, name, root],
    ];
    // Into the group first: the new world of control groups has its root there.
    const enter = 'echo 0 >"$0/cgroup.procs" && exec "$@"';
    const child = new Child(['sh', '-c', enter, group, ...inNamespace(namespace, unshare)], {
      logFile: join(directory, 'systemd.log'),
    });
    this.#child = child;
    this.#host.adopt(child);
    await until(() => this.#isRunning(child), {
      everyMs: 50,
      what: `systemd on ${name}`,
      saw: () => child.log().slice(-4_000),
    });
  }

  async #isRunning({ pid, alive }: Child): Promise<boolean> {
    if (!alive) throw new Error('it ended');
    const first = readFileSync(`/proc/${pid}/task/${pid}/children`, 'utf8').trim();
    if (first === '') return false;
    this.#pid = Number(first);
    const { stdout } = await this.exec(['systemctl', 'is-system-running']);
    return stdout.trim() === 'running';
  }

  /** Ends when the host is up again; only another {@link System} keeps its files. */
  async reboot(): Promise<void> {
    await this.exec(['systemctl', 'reboot']);
    await this.#child?.ended;
    await this.#start();
  }

  /** Runs a line as somebody types it. */
  sh(line: string): Promise<string> {
    return this.must(['sh', '-c', line]);
  }

  /** Runs a short command beside systemd. */
  exec(argv: readonly string[], options: RunOptions = {}): Promise<Outcome> {
    return run(['nsenter', '--target', `${this.#pid}`, '--all', '--', ...argv], options);
  }

  /** The standard output of one that must succeed. */
  async must(argv: readonly string[], options: RunOptions = {}): Promise<string> {
    const outcome = await this.exec(argv, options);
    if (outcome.code !== 0) throw new Error(failure(outcome));
    return outcome.stdout;
  }

  /** What a command printed as JSON, whatever its exit status says. */
  async json(argv: readonly string[]): Promise<unknown> {
    const outcome = await this.exec([...argv, '-o', 'json']);
    if (outcome.stdout === '') throw new Error(failure(outcome));
    return JSON.parse(outcome.stdout);
  }
}
