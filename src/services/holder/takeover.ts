/**
 * Replaces the *responder* that a previous agent has left in the kernel. The responder is the eBPF
 * program that answers for Service VIPs, and it can outlast its agent. Usually the new agent just
 * removes it. In two cases, that would cut clients off:
 *
 * - The previous agent on n1 was killed while it spread connections over other nodes. Its responder
 *   still forwards their packets, which kube-proxy on n1 would reset. So the responder stays, and
 *   n1 requests no grant, until n1's VIPs have moved to other members.
 * - n1 has *sole* VIPs, which no other member can hold, and which the old responder still serves.
 *   The new agent cannot take over that responder's maps without CAP_SYS_ADMIN. So it *stages* the
 *   VIPs: it writes them into a second responder that is not attached yet. It then attaches that
 *   responder and removes the old one, without a gap (rule K8 in docs/design/without-quorum.md).
 */
import { type Clock, type Millis, type Timer, within } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import { type Allocation, DEFAULT_GRANT_MS } from '../../cluster/state/services.ts';
import { soleHolders } from '../../cluster/state/sole-vips.ts';
import { type ClusterState, emptyState } from '../../cluster/state/state.ts';
import type { NodeId } from '../../raft/types.ts';
import type { AnnounceLink } from '../../vip/ports.ts';
import { type Moment, momentOf } from '../../vip/recent-vips.ts';
import type { ResponderHost } from '../../vip/responder.ts';
import type { PoolInterfaces } from './pool-interfaces.ts';

/** After the grant of a killed agent has ended, its VIPs have a new holder within this time. */
const TAKEOVER_MS: Millis = 2_000;
const POLL_MS: Millis = 20;
/**
 * The cluster state may not show all of the previous agent's sole VIPs yet, because a killed agent
 * may not have stored its last commit index. The agent waits this long for the missing VIPs to
 * appear, and then takes over only those that the state shows.
 */
const CATCH_UP_MS: Millis = 1_000;
/**
 * How long a starting agent waits for its first cluster state, before it removes the old responder
 * anyway. No state is passed to this code if the last pool was deleted while the agent was down.
 */
const NO_STATE_MS: Millis = 30_000;
const PROBE_MS: Millis = 50;
/** The longest wait for the ARP or NDP probes, which the link's rate limit may delay. */
const MAX_PROBING_MS: Millis = 2_000;
/** The new responder replaces the old one after this long, even if it is not completely filled. */
const MAX_STAGING_MS: Millis = 10_000;

export interface TakeoverDeps {
  readonly clock: Clock;
  readonly log: Logger;
  readonly responders?: ResponderHost;
  readonly selfId: NodeId;
  readonly link: AnnounceLink;
  readonly state: () => ClusterState;
  readonly places: () => PoolInterfaces;
  /** Starts to write the VIPs into a responder that is not attached yet. */
  readonly stage: (vips: readonly Allocation[]) => void;
  /** Whether that responder has all the VIPs, and their egress rules are in place. */
  readonly isStaged: () => boolean;
  /**
   * Attaches the new responder in place of the old one, and returns the VIPs that it holds. Returns
   * null if there is no working new responder, in which case the old one must still be removed.
   */
  readonly activate: () => readonly string[] | null;
}

interface TakeoverState {
  /**
   * - `waiting`: the old responder still spreads connections, until the VIPs have moved.
   * - `checking`: this agent finds out which of the sole VIPs it should still hold.
   * - `staging`: the new responder is being filled.
   * - `done`: the old responder is gone, or there was none.
   * - `failed`: the old responder could not be inspected or removed. This phase is final.
   *
   * The first three phases come in this order, and each may be skipped.
   */
  readonly phase: 'waiting' | 'checking' | 'staging' | 'done' | 'failed';
  /**
   * The sole VIPs that the old responder serves. Read from disk at the start; empty once `done`.
   */
  readonly left: readonly string[];
  /** What went wrong; present only in the phase `failed`. */
  readonly reason?: string;
}

const done: TakeoverState = { phase: 'done', left: [] };

export function needsEbpf(error: unknown): string {
  return `Service VIPs need eBPF (see \`holdfast doctor\`): ${describeError(error)}`;
}

/**
 * Invariants:
 *
 * - From {@link start} until the old responder is gone, {@link isDone} is false. If the leader
 *   takes a VIP away meanwhile, this member does not confirm that it has released the VIP, because
 *   the old responder may still answer for it.
 * - While the old responder serves sole VIPs, their list on disk stays unchanged. If this agent
 *   stops too, the next one can therefore take over in the same way.
 */
export class Takeover {
  /** The sole VIPs that the previous agent has left, and when. Set by {@link start}. */
  inherited: ReadonlyMap<string, Moment> = new Map();
  readonly #deps: TakeoverDeps;
  /** Replaced at each change of the phase. */
  #state: TakeoverState = done;
  /** Ends the phase `waiting`, or polls for the end of the phases `checking` and `staging`. */
  #timer: Timer | null = null;
  /** Set for good by {@link stop}. No staging begins or finishes after that. */
  #isStopped = false;

  constructor(deps: TakeoverDeps) {
    this.#deps = deps;
  }

  start(): void {
    const { clock, responders } = this.#deps;
    this.#try(() => {
      const left = responders?.soleRecord?.left() ?? [];
      const leftAt = momentOf(clock, responders?.soleRecord?.writtenWallMs?.() ?? 0);
      this.inherited = new Map(left.map((vip) => [vip, leftAt]));
      this.#state = { phase: 'waiting', left };
      if (responders?.marker?.isLeftSpreading() === true) this.#waitForMoves();
      else this.#replace();
    });
  }

  /**
   * Ends the takeover because the agent stops. The old responder stays only if it has sole VIPs.
   */
  stop(): void {
    this.#isStopped = true;
    this.#timer?.cancel();
    if (this.#state.phase === 'waiting') this.#endWait();
  }

  isDone(): boolean {
    return this.#state.phase === 'done';
  }

  isStaging(): boolean {
    return this.#state.phase === 'staging';
  }

  /** Whether the old responder still serves sole VIPs. */
  hasSoleVips(): boolean {
    return this.#state.left.length > 0;
  }

  /**
   * Whether this agent may create its own responder now. Except while staging, a new responder
   * would displace the old one, so this is false for as long as clients need the old one.
   */
  allowsResponder(): boolean {
    return this.isStaging() || (this.#state.phase !== 'waiting' && !this.hasSoleVips());
  }

  /** Why the old responder could not be removed, or null. */
  failure(): string | null {
    return this.#state.reason ?? null;
  }

  /**
   * Waits until the killed agent's VIPs have moved to other members, which takes up to
   * `TAKEOVER_MS` plus one grant length. The grant length is read only after `TAKEOVER_MS` has
   * passed, because it is in the cluster state, which a starting agent does not have yet.
   */
  #waitForMoves(): void {
    const { clock, state } = this.#deps;
    this.#timer = clock.after(TAKEOVER_MS, () => {
      const grantMs = state().services?.grantMs ?? DEFAULT_GRANT_MS;
      this.#timer = clock.after(grantMs, () => this.#endWait());
    });
  }

  #endWait(): void {
    this.#deps.responders?.marker?.set('none');
    this.#try(() => this.#replace());
  }

  #replace(): void {
    if (this.hasSoleVips()) {
      this.#state = { ...this.#state, phase: 'checking' };
      this.#awaitState();
    } else {
      this.#state = done;
      this.#deps.responders?.sweep();
    }
  }

  /**
   * Waits until the cluster state has stopped changing, and shows all of the previous agent's VIPs
   * as sole.
   */
  #awaitState(): void {
    const { clock, state } = this.#deps;
    let giveUpAt = clock.now() + NO_STATE_MS;
    let seen = emptyState;
    const hasState = (): boolean => {
      const before = seen;
      seen = state();
      if (seen !== emptyState) giveUpAt = Math.min(giveUpAt, clock.now() + CATCH_UP_MS);
      const isComplete = seen === before && this.#stillSole().length === this.#state.left.length;
      return isComplete || clock.now() >= giveUpAt;
    };
    this.#when(hasState, () => void this.#claim());
  }

  #stillSole(): Allocation[] {
    const state = this.#deps.state();
    const holderOf = soleHolders(state);
    return this.#state.left
      .flatMap((address) => state.services?.allocations.get(address) ?? [])
      .filter((vip) => holderOf(vip) === this.#deps.selfId);
  }

  async #claim(): Promise<void> {
    const { clock, stage, isStaged } = this.#deps;
    const taken = new Set<string>();
    await within(clock, MAX_PROBING_MS, this.#probe(taken));
    if (this.#isStopped) return;
    const vips = this.#stillSole().filter(({ address }) => !taken.has(address));
    if (vips.length > 0) {
      this.#state = { ...this.#state, phase: 'staging' };
      stage(vips);
    }
    const giveUpAt = clock.now() + MAX_STAGING_MS;
    const isReady = (): boolean => vips.length === 0 || isStaged() || clock.now() >= giveUpAt;
    this.#when(isReady, () => this.#finish());
  }

  #finish(): void {
    const { log, responders, activate } = this.#deps;
    const { left } = this.#state;
    this.#state = done;
    const held = activate();
    if (held === null) this.#try(() => responders?.sweep());
    log.info('services.taken-over', { left: left.length, held: held?.length ?? 0 });
  }

  #try(act: () => void): void {
    try {
      act();
    } catch (error) {
      this.#state = { ...this.#state, phase: 'failed', reason: needsEbpf(error) };
    }
  }

  /**
   * Adds to `taken` the VIPs that another host answers for. This host's log may be outdated: while
   * its agent was down, another member may have got a pod of the Service, and then the VIP.
   */
  async #probe(taken: Set<string>): Promise<void> {
    const { link, state } = this.#deps;
    if (state().members.length < 2) return;
    const places = this.#deps.places();
    const byLink = Map.groupBy(
      this.#stillSole(),
      ({ address, pool }) => places.place(address, pool).interface,
    );
    for (const [name, vips] of byLink) {
      if (name === null) continue;
      const addresses = vips.map(({ address }) => address);
      const answers = await link
        .probe(name, { addresses, waitMs: PROBE_MS, urgency: 'claim' })
        .catch(() => []);
      for (const [address, macs] of answers) {
        if (macs.some((mac) => !places.ownMacs.has(mac))) taken.add(address);
      }
    }
  }

  /** Polls `isDue`, and calls `act` once it is true. */
  #when(isDue: () => boolean, act: () => void): void {
    if (this.#isStopped) return;
    this.#timer = this.#deps.clock.after(POLL_MS, () => (isDue() ? act() : this.#when(isDue, act)));
  }
}
