/** Three hosts with an API server each, and the faults that apply to every contender. */
import { ApiServer } from '../../test/lab/harness/api-server.ts';
import { lasting, monotonicMs } from '../../test/lab/harness/clock.ts';
import type { Host } from '../../test/lab/harness/host.ts';
import type { Lab } from '../../test/lab/harness/lab.ts';
import type { ServerEnd } from './verdict.ts';

/** How long a terminating API server keeps serving established connections. */
const DRAINING_MS = 1_000;
/** Until the next one listens. */
const ABSENT_MS = 1_000;
const SILENCE_MS = 2_000;
/** How long a server lacks etcd, or a host hangs. Health checks notice either much sooner. */
const LASTING_MS = 15_000;

export class ControlPlane {
  readonly lab: Lab;
  readonly #servers = new Map<Host, ApiServer>();
  #ends: ServerEnd[] = [];
  #unready: ServerEnd[] = [];
  #without: Host | null = null;

  private constructor(lab: Lab) {
    this.lab = lab;
  }

  static async start(lab: Lab): Promise<ControlPlane> {
    const plane = new ControlPlane(lab);
    await Promise.all(lab.hosts.map((host) => plane.#startServer(host)));
    return plane;
  }

  /** The ends of servers since the last call. */
  takeEnds(): readonly ServerEnd[] {
    const ends = this.#ends;
    this.#ends = [];
    return ends;
  }

  /** The periods since the last call in which a server had no etcd. */
  takeUnready(): readonly ServerEnd[] {
    return this.#unready.splice(0);
  }

  /** The server fails its readiness check for a while, but keeps its port open. */
  async loseEtcd(host: Host): Promise<void> {
    const server = this.#server(host);
    await this.#noteEnd(host, () => server.setMode('etcd-down'));
    const from = monotonicMs();
    await lasting(LASTING_MS);
    this.#unready.push({ server: host.name, from, to: monotonicMs() });
    await server.setMode('ok');
  }

  /** For a while, only the host's kernel runs. */
  async hang(host: Host): Promise<void> {
    await this.#noteEnd(host, async () => host.signalAll('SIGSTOP'));
    await lasting(LASTING_MS);
    host.signalAll('SIGCONT');
  }

  /** As with Kubernetes defaults, readiness fails and the port closes at the same moment. */
  async restartServer(host: Host): Promise<void> {
    const server = this.#server(host);
    // A connection that it has not accepted yet goes with the port.
    await this.#noteEnd(host, () => server.setMode('deaf'));
    await lasting(DRAINING_MS);
    await this.killServer(host);
  }

  async killServer(host: Host): Promise<void> {
    await this.#noteEnd(host, () => this.#server(host).stop());
    await lasting(ABSENT_MS);
    await this.#startServer(host);
  }

  /** As in a live migration. */
  silence(host: Host): Promise<void> {
    return this.lab.switch.silence(SILENCE_MS, [host.name]);
  }

  /** The host that has no power. */
  get without(): Host | null {
    return this.#without;
  }

  /** No packets leave the host while it shuts down. */
  async powerOff(host: Host): Promise<void> {
    this.#without = host;
    await this.#noteEnd(host, async () => {
      await this.lab.switch.cut(host.name);
      await host.stop();
    });
  }

  /** The host is back with its API server; balancers are started by others. */
  async boot(host: Host): Promise<void> {
    await this.lab.switch.heal();
    this.#without = null;
    await this.#startServer(host);
  }

  async #noteEnd(host: Host, end: () => Promise<void>): Promise<void> {
    const from = monotonicMs();
    await end();
    this.#ends.push({ server: host.name, from, to: monotonicMs() });
  }

  #server(host: Host): ApiServer {
    const server = this.#servers.get(host);
    if (server === undefined) throw new Error(`no API server on ${host.name}`);
    return server;
  }

  async #startServer(host: Host): Promise<void> {
    const [server] = await ApiServer.startAll([host]);
    if (server !== undefined) this.#servers.set(host, server);
  }
}
