/** Runs the standby thread on a voter while the configuration is large, and restarts it. */
import type { Socket } from 'node:net';
import { fileURLToPath } from 'node:url';
import { type Clock, type Millis, type Timer, within } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import type { ClusterNode } from '../../cluster/node/node.ts';
import type { PeerAddress } from '../../cluster/ports.ts';
import { isLarge, standbyPeers } from '../../cluster/standby/need.ts';
import { SharedLease } from '../../cluster/standby/shared-lease.ts';
import { votes } from '../../cluster/state/roles.ts';
import { type Member, memberById } from '../../cluster/state/state.ts';
import type { WorkerHost, WorkerProcess } from '../../lb/ports.ts';
import { createThreadHost } from '../../lb/worker/thread.ts';
import type { FenceHandles } from '../../linux/fence/fence-handles.ts';
import { detachDescriptor } from '../../linux/sockets/detach.ts';
import type { TlsMaterial } from '../../rpc/tls/material.ts';
import type { StandbyReport, StandbyStart, ToStandby } from './protocol.ts';

/** Removing a large configuration is as much work as applying it. */
const LINGER_MS: Millis = 60_000;
const FIRST_RESTART_MS: Millis = 100;
const MAX_RESTART_MS: Millis = 30_000;
const STOP_LIMIT_MS: Millis = 5_000;

export interface StandbyThreadDeps {
  readonly clock: Clock;
  readonly log: Logger;
  readonly node: Pick<ClusterNode, 'view' | 'onView' | 'setStandby'>;
  readonly fence: FenceHandles;
  readonly material: TlsMaterial;
  /** Resolves the members' addresses. */
  readonly locate: (members: readonly Member[]) => readonly PeerAddress[];
  readonly host?: WorkerHost;
}

interface Running {
  readonly thread: WorkerProcess;
  readonly shared: SharedLease;
  /** Null until the thread has started. */
  connected: number | null;
}

export class StandbyThread {
  readonly #deps: StandbyThreadDeps;
  #material: TlsMaterial;
  #running: Running | null = null;
  #isWanted = false;
  /** Restarts the thread if it is wanted, and otherwise ends it. */
  #timer: Timer | null = null;
  #restartMs = FIRST_RESTART_MS;
  #earlierRounds = 0;
  #unwatch = (): void => undefined;

  constructor(deps: StandbyThreadDeps) {
    this.#deps = deps;
    this.#material = deps.material;
  }

  start(): void {
    this.#unwatch = this.#deps.node.onView(() => this.#follow());
    this.#follow();
  }

  /** A member or its address has changed. */
  peersChanged(): void {
    if (this.#running === null) return;
    const { state, selfId } = this.#deps.node.view();
    const peers = this.#deps
      .locate(standbyPeers(state.members, selfId))
      .map(({ id, address, publicKeyHash }) => ({ id, address, publicKeyHash }));
    this.#send({ kind: 'peers', peers });
  }

  updateCertificates(next: Pick<TlsMaterial, 'certificate' | 'key' | 'caCertificate'>): void {
    const { certificate, key, caCertificate } = next;
    this.#material = { ...this.#material, certificate, key, caCertificate };
    this.#send({ kind: 'material', material: this.#material });
  }

  /** Takes a connection from another member's standby thread. Without a thread it is closed. */
  accept(socket: Socket): void {
    const fd = this.connectedPeers() === null ? null : detachDescriptor(socket);
    if (fd === null) socket.destroy();
    else this.#send({ kind: 'connection', fd });
  }

  /** The voters to which the thread is connected; null without a thread. */
  connectedPeers(): number | null {
    return this.#running?.connected ?? null;
  }

  /** How often a standby thread has renewed the lease. */
  renewals(): number {
    return this.#earlierRounds + (this.#running?.shared.rounds() ?? 0);
  }

  /** Waits for the thread, because a process that exits while it loads a native module aborts. */
  async stop(): Promise<void> {
    this.#unwatch();
    this.#timer?.cancel();
    const thread = this.#end();
    if (thread === null) return;
    await within(this.#deps.clock, STOP_LIMIT_MS, new Promise((resolve) => thread.onExit(resolve)));
  }

  #follow(): void {
    const { state, selfId } = this.#deps.node.view();
    const self = memberById(state, selfId);
    const isWanted = self !== undefined && votes(self) && isLarge(state);
    if (isWanted === this.#isWanted) return;
    this.#isWanted = isWanted;
    this.#timer?.cancel();
    if (!isWanted) this.#timer = this.#deps.clock.after(LINGER_MS, () => this.#end());
    else if (this.#running === null) this.#spawn();
  }

  #spawn(): void {
    const { clock, fence, host = threadHost() } = this.#deps;
    let thread: WorkerProcess;
    try {
      thread = host.spawn();
    } catch (error) {
      this.#restart(`could not be started: ${describeError(error)}`);
      return;
    }
    const running: Running = { thread, shared: new SharedLease(), connected: null };
    const startedAt = clock.now();
    this.#running = running;
    const { memory } = running.shared;
    thread.send({ memory, fence, material: this.#material } satisfies StandbyStart);
    this.peersChanged();
    thread.onMessage((report) => {
      if (running === this.#running) this.#reported(running, report as StandbyReport);
    });
    thread.onExit((reason) => {
      if (running !== this.#running) return;
      if (clock.now() - startedAt > MAX_RESTART_MS) this.#restartMs = FIRST_RESTART_MS;
      this.#end();
      this.#restart(reason);
    });
    this.#deps.node.setStandby({
      shared: running.shared,
      send: (mandate) => this.#send({ kind: 'mandate', mandate }),
    });
  }

  #reported(running: Running, { connected }: StandbyReport): void {
    if (running.connected === null) this.#deps.log.info('standby.started');
    running.connected = connected;
  }

  #restart(why: string): void {
    this.#deps.log.warn('standby.failed', { why });
    if (!this.#isWanted) return;
    this.#timer = this.#deps.clock.after(this.#restartMs, () => this.#spawn());
    this.#restartMs = Math.min(2 * this.#restartMs, MAX_RESTART_MS);
  }

  /** The thread may be terminated while it holds the lock, so its memory is not used afterwards. */
  #end(): WorkerProcess | null {
    if (this.#running === null) return null;
    const { thread } = this.#running;
    this.#deps.node.setStandby(null);
    this.#earlierRounds = this.renewals();
    this.#running = null;
    thread.kill();
    return thread;
  }

  #send(message: ToStandby): void {
    this.#running?.thread.send(message);
  }
}

function threadHost(): WorkerHost {
  const path = import.meta.url.endsWith('.ts') ? './main.ts' : './standby.js';
  return createThreadHost(fileURLToPath(new URL(path, import.meta.url)));
}
