/**
 * Starts and restarts the standby thread, which renews the lease when the agent's main thread is
 * too busy. The thread runs on a voter while the configuration is large, or while the leader
 * expects it to become large.
 */

import type { Socket } from 'node:net';
import { defined } from '../base/assert.ts';
import { type Clock, type Millis, type Timer, within } from '../base/clock.ts';
import type { Logger } from '../base/log.ts';
import type { ClusterNode } from '../cluster/node/node.ts';
import type { PeerAddress } from '../cluster/ports.ts';
import { isLarge, standbyPeers } from '../cluster/standby/need.ts';
import { SharedLease } from '../cluster/standby/shared-lease.ts';
import { votes } from '../cluster/state/roles.ts';
import { type Member, memberById } from '../cluster/state/state.ts';
import type { FenceHandles } from '../linux/fence/fence-handles.ts';
import { detachDescriptor } from '../linux/sockets/detach.ts';
import type { Child, ChildHost } from '../process/child.ts';
import { entryPath } from '../process/entries.ts';
import { Supervisor } from '../process/supervisor.ts';
import { threadHost } from '../process/thread-host.ts';
import type { Message } from '../raft/message.ts';
import type { TlsMaterial } from '../rpc/tls/material.ts';
import type { StandbyReport, StandbyStart, ToStandby } from './protocol.ts';

/**
 * The thread runs on for this long after the configuration has become small, because removing a
 * large configuration is as much work as applying it.
 */
const LINGER_MS: Millis = 60_000;
/**
 * Before a large spec is applied, the voters' standby threads get this long to start and connect to
 * each other.
 */
const CONNECT_LIMIT_MS: Millis = 3_000;
const STOP_LIMIT_MS: Millis = 5_000;

export interface StandbyThreadDeps {
  readonly clock: Clock;
  readonly log: Logger;
  readonly node: Pick<ClusterNode, 'view' | 'onView' | 'setStandby'>;
  readonly fence: FenceHandles;
  readonly material: TlsMaterial;
  /** Resolves the members' addresses. */
  readonly locate: (members: readonly Member[]) => readonly PeerAddress[];
  readonly host?: ChildHost;
}

interface Running {
  readonly shared: SharedLease;
  /** Null until the thread has started. */
  connected: number | null;
  readonly hasQuorum: PromiseWithResolvers<void>;
}

export class StandbyThread {
  readonly #deps: StandbyThreadDeps;
  readonly #supervisor: Supervisor<StandbyStart | ToStandby, StandbyReport>;
  #material: TlsMaterial;
  #running: Running | null = null;
  #votes = false;
  #isLarge = false;
  /**
   * Until this time, this member expects a large configuration. If it is the leader, its heartbeats
   * ask the other voters to run their standby threads.
   */
  #expectsLoadUntil: Millis = 0;
  #lingersUntil: Millis = 0;
  #endTimer: Timer | null = null;
  #earlierRounds = 0;
  #unwatch = (): void => undefined;

  constructor(deps: StandbyThreadDeps) {
    this.#deps = deps;
    this.#material = deps.material;
    this.#supervisor = new Supervisor({
      clock: deps.clock,
      host: deps.host ?? threadHost(entryPath('standby')),
      restart: { firstMs: 100, maxMs: 30_000 },
      onStart: () => this.#attach(),
      onMessage: (report) => this.#reported(defined(this.#running, 'a standby thread'), report),
      onFailure: (why) => {
        this.#running?.shared.unlock();
        this.#detach();
        deps.log.warn('standby.failed', { why });
      },
    });
  }

  start(): void {
    this.#unwatch = this.#deps.node.onView(() => this.#follow());
    this.#follow();
  }

  /** Starts the threads of all voters. Resolves when they are connected, or that takes too long. */
  async expectLoad(): Promise<void> {
    const { clock } = this.#deps;
    const isNew = !this.#isLarge && clock.now() >= this.#expectsLoadUntil;
    this.#expectsLoadUntil = clock.now() + LINGER_MS;
    this.#linger();
    if (!isNew || this.#running === null) return;
    await within(clock, CONNECT_LIMIT_MS, this.#running.hasQuorum.promise);
  }

  /** Adds the request for standby threads to an outgoing heartbeat. */
  mark(message: Message): Message {
    if (this.#running === null || message.type !== 'heartbeat') return message;
    const isWanted = this.#isLarge || this.#deps.clock.now() < this.#expectsLoadUntil;
    return isWanted ? { ...message, wantsStandby: true } : message;
  }

  received(message: Message): void {
    if (message.type !== 'heartbeat' || message.wantsStandby !== true || this.#isLarge) return;
    if (this.#votes && message.from === this.#deps.node.view().leader) this.#linger();
  }

  /** A member or its address has changed. */
  peersChanged(): void {
    if (this.#running === null) return;
    const { state, selfId } = this.#deps.node.view();
    const peers = this.#deps
      .locate(standbyPeers(state.members, selfId))
      .map(({ id, address, publicKeyHash }) => ({ id, address, publicKeyHash }));
    this.#supervisor.send({ kind: 'peers', peers });
  }

  updateCertificates(next: Pick<TlsMaterial, 'certificate' | 'key' | 'caCertificate'>): void {
    const { certificate, key, caCertificate } = next;
    this.#material = { ...this.#material, certificate, key, caCertificate };
    this.#supervisor.send({ kind: 'material', material: this.#material });
  }

  /** Takes a connection from another member's standby thread. Without a thread it is closed. */
  accept(socket: Socket): void {
    const fd = this.connectedPeers() === null ? null : detachDescriptor(socket);
    if (fd === null) socket.destroy();
    else this.#supervisor.send({ kind: 'connection', fd });
  }

  /** The voters to which the thread is connected; null without a thread. */
  connectedPeers(): number | null {
    return this.#running?.connected ?? null;
  }

  /** How often a standby thread has renewed the lease. */
  renewals(): number {
    return this.#earlierRounds + (this.#running?.shared.rounds() ?? 0);
  }

  /**
   * Ends the thread and waits for its exit, because the process would abort if it exited while the
   * thread was loading a native module.
   */
  async stop(): Promise<void> {
    this.#unwatch();
    this.#votes = false;
    this.#endTimer?.cancel();
    const thread = this.#end();
    if (thread === null) return;
    await within(this.#deps.clock, STOP_LIMIT_MS, new Promise((resolve) => thread.onExit(resolve)));
  }

  #follow(): void {
    const { state, selfId } = this.#deps.node.view();
    const self = memberById(state, selfId);
    const wasLarge = this.#isLarge;
    this.#votes = self !== undefined && votes(self);
    this.#isLarge = this.#votes && isLarge(state);
    if (this.#isLarge !== wasLarge) this.#linger();
  }

  /** Keeps the thread running for at least {@link LINGER_MS} from now. */
  #linger(): void {
    const { clock } = this.#deps;
    this.#lingersUntil = clock.now() + LINGER_MS;
    this.#endTimer ??= clock.after(LINGER_MS, () => this.#endIfUnused());
    if (this.#votes) this.#supervisor.start();
  }

  #endIfUnused(): void {
    const { clock } = this.#deps;
    const leftMs = this.#lingersUntil - clock.now();
    this.#endTimer = leftMs > 0 ? clock.after(leftMs, () => this.#endIfUnused()) : null;
    if (leftMs > 0 || this.#isLarge) return;
    this.#end();
  }

  #attach(): void {
    const { fence, node } = this.#deps;
    const shared = new SharedLease();
    this.#running = { shared, hasQuorum: Promise.withResolvers(), connected: null };
    this.#supervisor.send({ memory: shared.memory, fence, material: this.#material });
    this.peersChanged();
    node.setStandby({
      shared,
      send: (mandate) => this.#supervisor.send({ kind: 'mandate', mandate }),
    });
  }

  #reported(running: Running, { connected }: StandbyReport): void {
    if (running.connected === null) this.#deps.log.info('standby.started');
    running.connected = connected;
    const { state } = this.#deps.node.view();
    const needed = Math.floor(state.members.filter(votes).length / 2);
    if (connected >= needed) running.hasQuorum.resolve();
  }

  /**
   * Stops using the memory that is shared with the thread. The thread may be terminated while it
   * holds the lock in that memory, so the memory must not be used afterwards.
   */
  #detach(): void {
    if (this.#running === null) return;
    this.#deps.node.setStandby(null);
    this.#earlierRounds = this.renewals();
    this.#running = null;
  }

  #end(): Child | null {
    this.#detach();
    const thread = this.#supervisor.release();
    thread?.kill();
    return thread;
  }
}
