/**
 * The core of the BGP process. It announces each group of routes until the deadline of the group's
 * lease or grant, and only while the agent is alive.
 *
 * If the agent is silent for the BFD detection time, this process withdraws the routes with an
 * UPDATE. It ends the BFD and BGP sessions only if the silence lasts a second longer. Routers
 * refuse to reopen a lost session for a while (BIRD for a minute by default), so ending the
 * sessions at once would turn a short stall into a long outage.
 *
 * The exception is a group that the agent marks as *lasting*, because the kernel serves its VIPs
 * without the agent. Its routes stay until their deadline even if the agent is silent, and the
 * sessions stay up for that long too.
 */
import type { Clock, Millis, Timer } from '../../base/clock.ts';
import type { Prng } from '../../base/prng.ts';
import { Neighbor } from './neighbor.ts';
import type { BgpNetwork } from './network.ts';
import type { BgpPeer, RouteAttributes } from './ports.ts';
import {
  type FromBgp,
  REPORT_EVERY_MS,
  type RouteBatch,
  stallLimitMs,
  type ToBgp,
} from './protocol.ts';
import { type Path, type RouteTable, routesFor } from './rib-out.ts';
import { CLOSE_DELAY_MS } from './session.ts';

/**
 * Timers fire slightly late. Each deadline is made earlier by this much, so that routes are still
 * withdrawn in time.
 */
const TIMER_SLACK_MS: Millis = 5;
const CLOSE_AFTER_STALL_MS: Millis = 1_000;
const MAX_TIMER_MS: Millis = 60_000;

export interface DaemonDeps {
  readonly clock: Clock;
  readonly random: Prng;
  readonly network: BgpNetwork;
  readonly send: (message: FromBgp) => void;
}

export class BgpDaemon {
  readonly #deps: DaemonDeps;
  /**
   * The key is the peer's whole configuration as JSON, so any change of it makes a new neighbor.
   */
  readonly #neighbors = new Map<string, Neighbor>();
  readonly #groups = new Map<string, readonly RouteBatch[]>();
  readonly #deadlines = new Map<string, Millis>();
  readonly #lastingGroups = new Set<string>();
  #isRestarting = true;
  #hasOfferedRestart = false;
  #peers: readonly BgpPeer[] = [];
  #isShuttingDown = false;
  /** The batches from which `#table` was built. Null forces the table to be rebuilt. */
  #active: readonly RouteBatch[] | null = null;
  #table = buildTable([], false);
  #agent: 'alive' | 'stalled' | 'hung' = 'alive';
  #agentSeenAt: Millis = 0;
  #timer: Timer | null = null;
  #dueAt: Millis = Number.POSITIVE_INFINITY;
  #reportTimer: Timer | null = null;

  constructor(deps: DaemonDeps) {
    this.#deps = deps;
    this.#report();
  }

  /** How long the process must live after `stop`, for its sessions to close. */
  get closeDelayMs(): Millis {
    return this.#hasOfferedRestart ? CLOSE_DELAY_MS : 0;
  }

  handle(message: ToBgp): void {
    const now = this.#deps.clock.now();
    if (this.#agent !== 'alive') this.#resume(now - this.#agentSeenAt);
    this.#agentSeenAt = now;
    switch (message.kind) {
      case 'heartbeat':
        return;
      case 'peers':
        this.#setPeers(message.peers);
        break;
      case 'routes':
        this.#groups.set(message.group, message.batches);
        break;
      case 'renew': {
        const previous = this.#deadlines.get(message.group) ?? 0;
        const deadline = message.deadline - TIMER_SLACK_MS;
        this.#deadlines.set(message.group, deadline);
        if (message.isLasting) this.#lastingGroups.add(message.group);
        // Usually a renewal only postpones a deadline that has not passed. The timer that is
        // already set then fires early enough, and nothing else needs doing.
        if (previous > now && deadline >= previous) return;
        break;
      }
      case 'graceful-shutdown':
        this.#isShuttingDown = message.isOn;
        this.#active = null;
        break;
      case 'begin-restart':
        for (const neighbor of this.#neighbors.values()) neighbor.beginRestart();
        return;
      case 'end-restart':
        this.#isRestarting = false;
        break;
      case 'stop':
        this.#groups.clear();
        this.#reconcile();
        this.#setPeers([]);
        return;
    }
    this.#reconcileAt(now);
  }

  #resume(silentMs: Millis): void {
    const wasHung = this.#agent === 'hung';
    this.#agent = 'alive';
    this.#deps.send({ kind: 'stalled', forMs: Math.round(silentMs) });
    if (wasHung) {
      this.#neighbors.clear();
      this.#setPeers(this.#peers);
    }
    this.#reconcileAt(this.#deps.clock.now());
  }

  #setPeers(peers: readonly BgpPeer[]): void {
    this.#peers = peers;
    this.#hasOfferedRestart ||= peers.some(({ restartMs }) => restartMs !== undefined);
    const wanted = new Map(peers.map((peer) => [JSON.stringify(peer), peer]));
    for (const [key, neighbor] of this.#neighbors) {
      if (wanted.has(key)) continue;
      neighbor.stop();
      this.#neighbors.delete(key);
    }
    const deps = {
      ...this.#deps,
      isRestarting: () => this.#isRestarting,
      onChange: () => this.#report(),
    };
    for (const [key, peer] of wanted) {
      if (this.#neighbors.has(key)) continue;
      const routes = routesFor(peer.address, () => this.#currentTable());
      this.#neighbors.set(key, new Neighbor(peer, { ...deps, routes }));
    }
    this.#report();
  }

  /** Checks the deadlines on every call, so that a late timer cannot announce an expired route. */
  #currentTable(): RouteTable {
    const now = this.#deps.clock.now();
    const isBacked = (group: string): boolean =>
      this.#agent === 'alive' || this.#lastingGroups.has(group);
    const active = [...this.#groups].flatMap(([group, batches]) =>
      isBacked(group) && (this.#deadlines.get(group) ?? 0) > now ? batches : [],
    );
    const previous = this.#active;
    if (active.length !== previous?.length || active.some((batch, i) => batch !== previous[i])) {
      this.#active = active;
      this.#table = buildTable(active, this.#isShuttingDown);
    }
    return this.#table;
  }

  #reconcile(): void {
    const now = this.#deps.clock.now();
    const stalledAt = this.#agentSeenAt + stallLimitMs(this.#peers) - TIMER_SLACK_MS;
    const lasting = [...this.#lastingGroups].map((group) => this.#deadlines.get(group) ?? 0);
    const hungAt = Math.max(stalledAt + CLOSE_AFTER_STALL_MS, ...lasting);
    if (this.#agent === 'alive' && now >= stalledAt) this.#agent = 'stalled';
    for (const neighbor of this.#neighbors.values()) neighbor.sync();
    if (this.#agent === 'stalled' && now >= hungAt) {
      this.#agent = 'hung';
      const failure = { reason: 'local-error', detail: 'the agent stopped responding' } as const;
      for (const neighbor of this.#neighbors.values()) neighbor.stop(failure);
      this.#report();
    }
    const pending = [stalledAt, hungAt, ...this.#deadlines.values()].filter((at) => at > now);
    this.#reconcileAt(Math.min(now + MAX_TIMER_MS, ...pending));
  }

  /**
   * Schedules `#reconcile`. It uses a timer even if `at` is now, so that a burst of messages is
   * applied in one pass.
   */
  #reconcileAt(at: Millis): void {
    if (at >= this.#dueAt) return;
    const { clock } = this.#deps;
    this.#timer?.cancel();
    this.#dueAt = at;
    this.#timer = clock.after(at - clock.now(), () => {
      this.#dueAt = Number.POSITIVE_INFINITY;
      this.#reconcile();
    });
  }

  #report(): void {
    const sessions = [...this.#neighbors.values()].map((neighbor) => neighbor.report());
    this.#deps.send({ kind: 'sessions', sessions });
    this.#reportTimer?.cancel();
    if (this.#agent === 'hung') return;
    this.#reportTimer = this.#deps.clock.after(REPORT_EVERY_MS, () => this.#report());
  }
}

function buildTable(batches: readonly RouteBatch[], isShuttingDown: boolean): RouteTable {
  const table = { 4: new Map<string, Path>(), 6: new Map<string, Path>() };
  for (const batch of batches) {
    const attributes = isShuttingDown ? withGracefulShutdown(batch.attributes) : batch.attributes;
    const path = { key: JSON.stringify(attributes), attributes };
    for (const address of batch.addresses) table[address.includes(':') ? 6 : 4].set(address, path);
  }
  return table;
}

/** Marks a route for graceful shutdown (RFC 8326), so that routers prefer other hosts' routes. */
function withGracefulShutdown(attributes: RouteAttributes): RouteAttributes {
  const communities = [...(attributes.communities ?? []), 'graceful-shutdown'];
  return { ...attributes, communities, localPreference: 0 };
}
