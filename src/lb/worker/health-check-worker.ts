/**
 * The worker that only runs health checks, used while kernel data paths carry all traffic. Where it
 * runs depends on the load:
 *
 * - The few probes of a control plane run in the agent's own event loop, which saves the 15 MB of a
 *   thread.
 * - If the probes could delay the renewal of the lease, the worker moves to a thread, and does not
 *   move back.
 * - With a large spec, it moves on to a process. A busy thread would still delay the agent's main
 *   thread, because both need the locks of their shared address space.
 */

import { InvariantViolation } from '../../base/assert.ts';
import { describeError } from '../../base/errors.ts';
import { hasManyBackends } from '../../base/thresholds.ts';
import type { Child, ChildHost } from '../../process/child.ts';
import type { DesiredFrontend } from '../ports.ts';
import { NO_COUNTS } from '../tcp/messages.ts';
import { Frontends, type FrontendsDeps } from './frontends.ts';
import { handleMessage } from './handle-message.ts';
import type { FromWorker, FrontendVerdicts, ToWorker } from './protocol.ts';
import type { FrontendProxy, ProxyEvents } from './proxy.ts';

export interface HealthCheckWorkerDeps extends Pick<FrontendsDeps, 'clock' | 'random' | 'log'> {
  readonly threads: ChildHost;
  readonly processes?: ChildHost;
}

/**
 * The most probes, at once and per second, that run in the agent's own loop: enough for two
 * frontends of five members. Each probe may be a TLS handshake.
 */
const LIGHT_PROBES = 10;

export function createHealthCheckHost(deps: HealthCheckWorkerDeps): ChildHost {
  return { spawn: () => new HealthCheckWorker(deps), isPatient: true };
}

/** Whether the agent's own loop can handle the probes of these frontends. */
export function isLight(frontends: readonly DesiredFrontend[]): boolean {
  let probes = 0;
  for (const { backends, healthCheck } of frontends) {
    // Checks that verify certificates are never light. They reload their CA files periodically, and
    // a file may contain hundreds of certificates.
    if (healthCheck.caFile !== null || healthCheck.systemTrust) return false;
    probes += Math.max(1, backends.length) * Math.max(1, 1_000 / healthCheck.intervalMs);
  }
  return probes <= LIGHT_PROBES;
}

class HealthCheckWorker implements Child {
  readonly pid = process.pid;
  readonly #threads: ChildHost;
  /** Spawns a process for the health checks. Unset once they have moved to one. */
  #processes: ChildHost | undefined;
  readonly #verdicts = new Map<string, FrontendVerdicts>();
  readonly #frontends: Frontends;
  readonly #listeners: ((message: unknown) => void)[] = [];
  readonly #exit = Promise.withResolvers<string>();
  #worker: Child | null = null;
  #isOver = false;

  constructor({ threads, processes, ...deps }: HealthCheckWorkerDeps) {
    this.#processes = processes;
    this.#threads = threads;
    this.#frontends = new Frontends({
      ...deps,
      readFile: never,
      listenersOf: () => ({ claim: never, listen: never, refuse: never, close: never }),
      createProxy: (_, events) => withoutClients(events),
      onReport: (frontends) => this.#send({ kind: 'report', frontends }),
      onVerdicts: (verdicts) => this.#send({ kind: 'verdicts', verdicts }),
      onFailure: never,
    });
  }

  /**
   * Handles the message asynchronously, as any other worker would. An error in handling it ends
   * only this worker. But a probe that throws while it runs in the agent's loop ends the agent.
   */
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
    if (this.#worker === null) this.#end('was terminated');
    else this.#worker.kill();
  }

  #hear(message: ToWorker): void {
    if (this.#isOver) return;
    const assigned = message.kind === 'assign' ? message.assignments : [];
    const frontends = assigned.map(({ frontend }) => frontend);
    if (this.#processes !== undefined && hasManyBackends(frontends)) {
      this.#moveTo(this.#processes, message);
      this.#processes = undefined;
    } else if (this.#worker !== null) this.#worker.send(message);
    else if (!isLight(frontends)) this.#moveTo(this.#threads, message);
    else {
      handleMessage(message, this.#frontends, {
        answer: (answer) => this.#send(answer),
        leave: () => this.#end('has exited'),
      });
    }
  }

  /** The new worker starts with the results so far, so that no backend is briefly unknown. */
  #moveTo(host: ChildHost, assign: ToWorker): void {
    const verdicts = [...this.#frontends.verdicts(), ...this.#verdicts.values()];
    this.#frontends.close();
    const former = this.#worker;
    const worker = host.spawn();
    this.#worker = worker;
    former?.kill();
    worker.onMessage((raw) => {
      if (this.#worker !== worker) return;
      const message = raw as FromWorker;
      if (this.#processes !== undefined && message.kind === 'verdicts') {
        for (const each of message.verdicts) this.#verdicts.set(each.frontend, each);
      }
      this.#send(message);
    });
    worker.onExit((reason) => {
      if (this.#worker === worker) this.#end(reason);
    });
    worker.send(assign);
    worker.send({ kind: 'verdicts', verdicts } satisfies ToWorker);
  }

  #send(message: unknown): void {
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
    resetBackend: nothing,
    endIdle: () => Promise.resolve(0),
    leave: () => counted(NO_COUNTS),
  };
}

function never(): never {
  throw new InvariantViolation('a health-check worker has no clients and reads no files');
}
