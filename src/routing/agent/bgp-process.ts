/**
 * Supervises the BGP process, and sends it peers and routes. It also sends heartbeats, because the
 * process withdraws routes when the agent is silent.
 */

import { type Clock, type Millis, within } from '../../base/clock.ts';
import type { Logger } from '../../base/log.ts';
import { entryPath } from '../../process/entries.ts';
import { processHost } from '../../process/process-host.ts';
import { Supervisor } from '../../process/supervisor.ts';
import type {
  BgpAnnouncer,
  BgpPeer,
  BgpRoute,
  BgpSessionStatus,
  RouteAttributes,
} from '../bgp/ports.ts';
import {
  type FromBgp,
  REPORT_EVERY_MS,
  type RouteBatch,
  stallLimitMs,
  type ToBgp,
} from '../bgp/protocol.ts';
import { SessionTracker } from './session-tracker.ts';

const HUNG_AFTER_MS: Millis = 4 * REPORT_EVERY_MS;
const STOP_LIMIT_MS: Millis = 500;
const HEARTBEATS_PER_STALL_LIMIT = 4;
/**
 * The BGP process runs at a raised priority, but helper threads of the garbage collector would not.
 * On a busy host, the main thread would wait for them, and send its BFD packets late. So the
 * collector is made to run on the main thread.
 */
const nodeFlags = ['--single-threaded-gc', '--max-old-space-size=128'];

export interface BgpProcessDeps {
  readonly clock: Clock;
  readonly log: Logger;
  /**
   * A session's state has changed. Never called from within a public method of {@link BgpProcess}.
   */
  readonly onChange: () => void;
}

export class BgpProcess implements BgpAnnouncer {
  readonly #deps: BgpProcessDeps;
  readonly #sessions: SessionTracker;
  /**
   * The latest message on each subject, such as the peers or one group's routes. All are sent again
   * when the BGP process is restarted.
   */
  readonly #desired = new Map<string, { readonly message: ToBgp; readonly json: string }>();
  readonly #supervisor: Supervisor<ToBgp, FromBgp>;
  #isReady = false;
  #isStopped = false;
  #heartbeatMs = REPORT_EVERY_MS;

  constructor(deps: BgpProcessDeps) {
    this.#deps = deps;
    this.#sessions = new SessionTracker(deps.clock, deps.log);
    this.#supervisor = new Supervisor({
      clock: deps.clock,
      host: processHost(entryPath('bgp'), { nodeFlags }),
      restart: { firstMs: 100, maxMs: 10_000 },
      watchdog: {
        tickMs: () => this.#heartbeatMs,
        limitMs: HUNG_AFTER_MS,
        onTick: () => this.#send({ kind: 'heartbeat' }),
        onHang: () => this.#supervisor.fail('stopped responding'),
      },
      onStart: () => {
        this.#isReady = false;
      },
      onMessage: (message) => this.#receive(message),
      onFailure: (reason) => {
        this.#sessions.failAll(`the BGP process ${reason}`);
        deps.onChange();
      },
    });
  }

  setPeers(peers: readonly BgpPeer[]): void {
    if (this.#isStopped || !this.#set('peers', { kind: 'peers', peers })) return;
    this.#sessions.setPeers(peers);
    this.#heartbeatMs = Math.min(REPORT_EVERY_MS, stallLimitMs(peers) / HEARTBEATS_PER_STALL_LIMIT);
    if (peers.length === 0) void this.#stopChild();
    else if (this.#supervisor.child !== null) this.#supervisor.tick();
    else this.#supervisor.startAfter(0);
  }

  setRoutes(group: string, routes: readonly BgpRoute[]): void {
    this.#set(`routes ${group}`, { kind: 'routes', group, batches: batchesOf(routes) });
  }

  renew(group: string, deadline: Millis, isLasting = false): void {
    // The message is sent as JSON, which cannot express an infinite deadline.
    const finite = Math.max(0, Math.min(deadline, Number.MAX_SAFE_INTEGER));
    this.#set(`renew ${group}`, { kind: 'renew', group, deadline: finite, isLasting });
  }

  endRestart(): void {
    this.#set('restart', { kind: 'end-restart' });
  }

  beginRestart(): void {
    this.#set('restart', { kind: 'begin-restart' });
  }

  setGracefulShutdown(isOn: boolean): void {
    this.#set('graceful-shutdown', { kind: 'graceful-shutdown', isOn });
  }

  sessions(): readonly BgpSessionStatus[] {
    return this.#sessions.list();
  }

  stop(): Promise<void> {
    this.#isStopped = true;
    this.#sessions.setPeers([]);
    return this.#stopChild();
  }

  /** Returns whether the message differs from the previous one. */
  #set(subject: string, message: ToBgp): boolean {
    const json = JSON.stringify(message);
    if (this.#desired.get(subject)?.json === json) return false;
    this.#desired.set(subject, { message, json });
    this.#send(message);
    return true;
  }

  #send(message: ToBgp): void {
    if (this.#isReady) this.#supervisor.send(message);
  }

  #receive(message: FromBgp): void {
    if (!this.#isReady) {
      this.#isReady = true;
      for (const desired of this.#desired.values()) this.#send(desired.message);
    }
    if (message.kind === 'stalled')
      this.#deps.log.warn('bgp.agent-stalled', { forMs: message.forMs });
    else if (this.#sessions.update(message.sessions)) this.#deps.onChange();
  }

  async #stopChild(): Promise<void> {
    this.#send({ kind: 'stop' });
    const child = this.#supervisor.release();
    if (child === null) return;
    const exit = new Promise<string>((resolve) => child.onExit(resolve));
    if (this.#isReady) await within(this.#deps.clock, STOP_LIMIT_MS, exit);
    child.kill();
  }
}

/**
 * Groups the routes that have the same attributes. That keeps the message to the BGP process small,
 * and lets one BGP UPDATE carry many routes.
 */
function batchesOf(routes: readonly BgpRoute[]): RouteBatch[] {
  const batches = new Map<string, { attributes: RouteAttributes; addresses: string[] }>();
  for (const [attributes, sharing] of Map.groupBy(routes, (route) => route.attributes)) {
    const key = JSON.stringify(attributes);
    const batch = batches.get(key) ?? { attributes, addresses: [] };
    for (const { address } of sharing) batch.addresses.push(address);
    batches.set(key, batch);
  }
  return [...batches.values()];
}
