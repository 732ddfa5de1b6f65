/**
 * One host of the lab: a namespace with `lo` and `eth0`, a data directory, and the processes that
 * run on it. The real CLI and the real agent run here as they would on a machine.
 */
import { existsSync, mkdirSync, readFileSync, renameSync, writeFileSync } from 'node:fs';
import { connect } from 'node:net';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { Child, type ChildOptions } from './children.ts';
import { until } from './clock.ts';
import { Disk, type DiskKind } from './disk.ts';
import { inNamespace } from './namespace.ts';
import { failure, must, type Outcome, type RunOptions, run } from './shell.ts';
import type { Footprint } from './teardown.ts';

export const launcher = fileURLToPath(new URL('../../../bin/holdfast', import.meta.url));
const fetchProgram = fileURLToPath(new URL('programs/fetch-child.ts', import.meta.url));

/** The watchdog setting that systemd would pass. In a lab, the test is the service manager. */
const watched = { WATCHDOG_USEC: '10000000' };

export interface Fetched {
  /** 0 when there was no answer. */
  readonly status: number;
  readonly body: string;
  /** `ECONNREFUSED`, `ECONNRESET`, `timeout`, …; null when there was an answer. */
  readonly error: string | null;
  readonly tookMs: number;
}

export interface HostOptions {
  readonly ipv6: boolean;
  /** The host is in a subnet of its own. */
  readonly routed?: boolean;
  /** IP forwarding is on from the start. */
  readonly forwards?: boolean;
  /** Put before the command that starts the agent. */
  readonly agentWrapper?: readonly string[];
  /** The agent sees a wall clock of its own: {@link Host.setWallClock}. */
  readonly ownClock?: boolean;
}

/** Debian's libfaketime fakes the wall clock, and leaves the other clocks alone. */
function withClock(file: string): readonly string[] {
  return [
    'env',
    'LD_PRELOAD=/usr/$LIB/faketime/libfaketimeMT.so.1',
    `FAKETIME_TIMESTAMP_FILE=${file}`,
    'FAKETIME_CACHE_DURATION=1',
    'FAKETIME_DONT_FAKE_MONOTONIC=1',
  ];
}

export class Host {
  readonly name: string;
  readonly namespace: string;
  readonly mac: string;
  readonly address: string;
  readonly address6: string | null;
  /** The router's addresses in this host's subnet; they exist in a routed lab only. */
  readonly gateway: string;
  readonly gateway6: string;
  #dataDir: string;
  #disk: Disk | null = null;
  /** The program that runs here. */
  program = launcher;
  readonly directory: string;
  /** Put before the command that starts the agent. */
  agentWrapper: readonly string[];
  readonly #clockFile: string;
  readonly #forwards: boolean;
  readonly #children = new Set<Child>();
  #agent: Child | null = null;

  constructor(footprint: Footprint, name: string, number: number, options: HostOptions) {
    const { ipv6, routed = false, agentWrapper = [], ownClock = false } = options;
    this.name = name;
    this.#forwards = options.forwards ?? false;
    this.namespace = `${footprint.prefix}${name}`;
    this.mac = `02:00:00:4d:00:0${number}`;
    this.address = routed ? `10.78.${number}.2` : `10.77.0.${10 + number}`;
    const address6 = routed ? `fd78:${number}::2` : `fd77::${10 + number}`;
    this.address6 = ipv6 ? address6 : null;
    this.gateway = `10.78.${number}.1`;
    this.gateway6 = `fd78:${number}::1`;
    this.directory = join(footprint.directory, name);
    this.#dataDir = join(this.directory, 'data');
    mkdirSync(this.directory, { recursive: true });
    this.#clockFile = join(this.directory, 'clock');
    this.agentWrapper = [...(ownClock ? withClock(this.#clockFile) : []), ...agentWrapper];
    if (ownClock) this.setWallClock(0);
  }

  /** Offsets the agent's wall clock from this machine's, within a second. */
  setWallClock(aheadSeconds: number): void {
    const draft = `${this.#clockFile}.new`;
    writeFileSync(draft, `${aheadSeconds < 0 ? '' : '+'}${aheadSeconds}\n`);
    renameSync(draft, this.#clockFile);
  }

  /** Given to the CLI as --data-dir; made by `init` and `join`. */
  get dataDir(): string {
    return this.#dataDir;
  }

  /** The disk of its own that the data directory is on. */
  get disk(): Disk {
    if (this.#disk === null) throw new Error(`${this.name} has no disk of its own`);
    return this.#disk;
  }

  /** Puts the data directory, which is not there yet, on a disk of its own. */
  async useDisk(kind: DiskKind): Promise<void> {
    this.#disk = await Disk.create(kind, join(this.directory, 'disk.img'));
    this.#dataDir = `${this.#disk.path}/data`;
  }

  /**
   * Brings the interfaces up, as a boot does.
   *
   * @param options.forwards false for a node on which only Kubernetes turns IP forwarding on
   */
  async configure({ forwards = this.#forwards } = {}): Promise<void> {
    if (forwards) await this.setForwarding(1);
    const lines = [
      'link set lo up',
      `addr add ${this.address}/24 dev eth0`,
      ...(this.address6 === null ? [] : [`addr add ${this.address6}/64 dev eth0 nodad`]),
      'link set eth0 up',
    ];
    const input = `${lines.join('\n')}\n`;
    await must(['ip', '-n', this.namespace, '-batch', '-'], { input });
  }

  /** Turns IP forwarding on or off, as a CNI or an administrator does. */
  async setForwarding(value: 0 | 1): Promise<void> {
    const names = ['net.ipv4.ip_forward'];
    if (this.address6 !== null) names.push('net.ipv6.conf.all.forwarding');
    const settings = names.map((name) => `${name}=${value}`);
    await must(inNamespace(this.namespace, ['sysctl', '-qw', ...settings]));
  }

  /** Runs a short command on the host. */
  exec(argv: readonly string[], options: RunOptions = {}): Promise<Outcome> {
    return run(inNamespace(this.namespace, argv), options);
  }

  /** Runs `holdfast ARGS --data-dir …` on the host. */
  cli(args: readonly string[], options: RunOptions = {}): Promise<Outcome> {
    return this.exec([this.program, ...args, '--data-dir', this.dataDir], options);
  }

  /** The standard output of a CLI call that must succeed. */
  async must(args: readonly string[], options: RunOptions = {}): Promise<string> {
    const outcome = await this.cli(args, options);
    if (outcome.code !== 0) throw new Error(`on ${this.name}: ${failure(outcome)}`);
    return outcome.stdout;
  }

  /** What a CLI call with `-o json` printed. */
  async json(args: readonly string[], options: RunOptions = {}): Promise<unknown> {
    return JSON.parse(await this.must([...args, '-o', 'json'], options));
  }

  /** Starts a process that lives until the lab closes or it is stopped. */
  spawn(argv: readonly string[], options: Partial<ChildOptions> & { log: string }): Child {
    const { log, ...rest } = options;
    const child = new Child(inNamespace(this.namespace, argv), {
      logFile: join(this.directory, `${log}.log`),
      ...rest,
    });
    this.adopt(child);
    return child;
  }

  /** Ends `child` with the lab. */
  adopt(child: Child): void {
    this.#children.add(child);
    void child.ended.then(() => this.#children.delete(child));
  }

  /** Sends one request from a process on the host. See fetch-child.ts for the URLs. */
  async fetch(url: string): Promise<Fetched> {
    const [fetched] = await this.fetchAll([url]);
    return fetched as Fetched;
  }

  /** The same of several at once: they share the process. */
  async fetchAll(urls: readonly string[]): Promise<readonly Fetched[]> {
    const outcome = await this.exec([process.execPath, fetchProgram, ...urls]);
    if (outcome.code !== 0) throw new Error(failure(outcome));
    return JSON.parse(outcome.stdout) as Fetched[];
  }

  get agent(): Child {
    if (this.#agent === null) throw new Error(`no agent was started on ${this.name}`);
    return this.#agent;
  }

  get agentRuns(): boolean {
    return this.#agent?.alive ?? false;
  }

  /** Everything that agents on this host ever printed. */
  get agentLog(): string {
    const file = join(this.directory, 'agent.log');
    return existsSync(file) ? readFileSync(file, 'utf8') : '';
  }

  /** Starts the agent and waits until it takes admin connections; fails where it ends instead. */
  async startAgent(args: readonly string[] = []): Promise<Child> {
    if (this.agentRuns) throw new Error(`an agent runs on ${this.name} already`);
    const argv = [...this.agentWrapper, this.program, 'agent', '--data-dir', this.dataDir, ...args];
    const agent = this.spawn(argv, { log: 'agent', env: watched });
    this.#agent = agent;
    const words = (): string => agent.log().slice(-4_000);
    await until(() => !agent.alive || answers(join(this.dataDir, 'agent.sock')), {
      everyMs: 20,
      what: `the agent on ${this.name} to serve`,
      saw: words,
    });
    if (!agent.alive) throw new Error(`the agent on ${this.name} has ended:\n${words()}`);
    return agent;
  }

  /** SIGTERM, and the wait for its end. */
  async stopAgent(graceMs = 10_000): Promise<void> {
    if (this.#agent !== null) await this.#agent.stop(graceMs);
  }

  /** SIGKILL to the agent and its workers, as by the OOM killer or a power switch. */
  async killAgent(): Promise<void> {
    this.agent.signalGroup('SIGKILL');
    await this.agent.ended;
  }

  /** SIGSTOP to the agent and its workers. */
  pauseAgent(): void {
    this.agent.signalGroup('SIGSTOP');
  }

  resumeAgent(): void {
    this.agent.signalGroup('SIGCONT');
  }

  /** SIGSTOP leaves a host on which only the kernel answers. */
  signalAll(signal: 'SIGSTOP' | 'SIGCONT'): void {
    for (const child of this.#children) child.signalGroup(signal);
  }

  /** Kills everything on the host. */
  async killAll(): Promise<void> {
    const children = [...this.#children];
    for (const child of children) child.signalGroup('SIGKILL');
    await Promise.all(children.map(({ ended }) => ended));
  }

  /** Also discards its disk. */
  async stop(): Promise<void> {
    await this.killAll();
    await this.#disk?.[Symbol.asyncDispose]();
    this.#disk = null;
  }
}

function answers(socketPath: string): Promise<boolean> {
  return new Promise((resolve) => {
    const socket = connect(socketPath);
    socket.on('connect', () => {
      socket.destroy();
      resolve(true);
    });
    socket.on('error', () => resolve(false));
  });
}
