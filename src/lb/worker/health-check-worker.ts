/**
 * The worker that only probes, while the kernel carries everything. The few probes of a control
 * plane run in the agent's own loop, because a thread takes 15 MB. Whatever could keep that loop
 * from the lease moves to a thread, and stays there.
 */
import { InvariantViolation } from '../../base/assert.ts';
import { describeError } from '../../base/errors.ts';
import type { DesiredFrontend, WorkerHost, WorkerProcess } from '../ports.ts';
import { NO_COUNTS } from '../tcp/messages.ts';
import { Frontends, type FrontendsParts } from './frontends.ts';
import { handleMessage } from './handle-message.ts';
import type { ToWorker } from './protocol.ts';
import type { FrontendProxy, ProxyEvents } from './proxy.ts';

export interface HealthCheckWorkerDeps extends Pick<FrontendsParts, 'clock' | 'random' | 'log'> {
  readonly threads: WorkerHost;
}

/** At once, and in a second: two frontends of five members. Each may be a TLS handshake. */
const LIGHT_PROBES = 10;

export function createHealthCheckHost(parts: HealthCheckWorkerDeps): WorkerHost {
  return { spawn: () => new HealthCheckWorker(parts), isPatient: true };
}

/** Whether the agent's own loop can bear the probes of these frontends. */
export function isLight(frontends: readonly DesiredFrontend[]): boolean {
  let probes = 0;
  for (const { backends, healthCheck } of frontends) {
    // Whom to trust is read again and again, and may be hundreds of certificates.
    if (healthCheck.caFile !== null || healthCheck.systemTrust) return false;
    probes += Math.max(1, backends.length) * Math.max(1, 1_000 / healthCheck.intervalMs);
  }
  return probes <= LIGHT_PROBES;
}

class HealthCheckWorker implements WorkerProcess {
  readonly pid = process.pid;
  readonly #threads: WorkerHost;
  readonly #frontends: Frontends;
  readonly #listeners: ((message: unknown) => void)[] = [];
  readonly #exit = Promise.withResolvers<string>();
  #thread: WorkerProcess | null = null;
  #isOver = false;

  constructor({ threads, ...parts }: HealthCheckWorkerDeps) {
    this.#threads = threads;
    this.#frontends = new Frontends({
      ...parts,
      readFile: never,
      listenersOf: () => ({ claim: never, listen: never, refuse: never, close: never }),
      createProxy: (_, events) => withoutClients(events),
      onReport: (frontends) => this.#say({ kind: 'report', frontends }),
      onVerdicts: (verdicts) => this.#say({ kind: 'verdicts', verdicts }),
      onFailure: never,
    });
  }

  /** It hears later, like any worker. A failed order ends it; a probe that throws, the agent. */
  send(message: ToWorker): void {
    Promise.resolve()
      .then(() => this.#hear(message))
      .catch((error: unknown) => this.#end(`failed: ${describeError(error)}`));
  }

  onMessage(listener: (message: unknown) => void): void {
    this.#listeners.push(listener);
  }

  onExit(listener: (reason: string) => void): void {
    void this.#exit.promise.then(listener);
  }

  kill(): void {
    if (this.#thread === null) this.#end('was terminated');
    else this.#thread.kill();
  }

  #hear(message: ToWorker): void {
    if (this.#isOver) return;
    const assigned = message.kind === 'assign' ? message.assignments : [];
    if (this.#thread !== null) this.#thread.send(message);
    else if (!isLight(assigned.map(({ frontend }) => frontend))) this.#moveOut(message);
    else {
      handleMessage(message, this.#frontends, {
        answer: (answer) => this.#say(answer),
        leave: () => this.#end('has exited'),
      });
    }
  }

  /** The thread begins with what was found here: no backend is unknown for a moment. */
  #moveOut(assign: ToWorker): void {
    const verdicts = this.#frontends.verdicts();
    this.#frontends.close();
    const thread = this.#threads.spawn();
    this.#thread = thread;
    thread.onMessage((message) => this.#say(message));
    thread.onExit((reason) => this.#end(reason));
    thread.send(assign);
    thread.send({ kind: 'verdicts', verdicts } satisfies ToWorker);
  }

  #say(message: unknown): void {
    for (const listener of this.#listeners) listener(message);
  }

  #end(reason: string): void {
    this.#isOver = true;
    this.#frontends.close();
    this.#exit.resolve(reason);
  }
}

function withoutClients({ counted }: ProxyEvents): FrontendProxy {
  const nothing = (): void => undefined;
  return {
    plan: nothing,
    open: never,
    shut: nothing,
    resetClients: nothing,
    sever: nothing,
    endIdle: () => Promise.resolve(0),
    leave: () => counted(NO_COUNTS),
  };
}

function never(): never {
  throw new InvariantViolation('a health-check worker has no clients and reads no files');
}
