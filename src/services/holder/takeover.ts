/**
 * Takes over the sole VIPs (rule K8 in docs/design/grants.md) that the previous agent has left in
 * the kernel. The maps of its responder cannot be opened without CAP_SYS_ADMIN. So it goes on
 * serving while a new one is filled, which then replaces it without a gap.
 */
import { type Clock, type Millis, type Timer, within } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import { type Allocation, DEFAULT_GRANT_MS } from '../../cluster/state/services.ts';
import { soleHolders } from '../../cluster/state/sole-vips.ts';
import { type ClusterState, emptyState } from '../../cluster/state/state.ts';
import type { NodeId } from '../../raft/types.ts';
import type { AnnounceLink } from '../../vip/ports.ts';
import type { ResponderHost } from '../../vip/responder.ts';
import type { PoolInterfaces } from './pool-interfaces.ts';

/** After its grant, the time in which the VIPs of a killed agent get their next holder. */
const TAKEOVER_MS: Millis = 2_000;
const POLL_MS: Millis = 20;
/** How long a state that lacks some of the VIPs may take to catch up with the previous agent's. */
const CATCH_UP_MS: Millis = 1_000;
/** No state arrives if the cluster has no pool any more. */
const NO_STATE_MS: Millis = 30_000;
const PROBE_MS: Millis = 50;
/** For the link's budget to admit all probes. */
const MAX_PROBING_MS: Millis = 2_000;
/** For the claims and the egress table. */
const MAX_STAGING_MS: Millis = 10_000;

export interface TakeoverDeps {
  readonly clock: Clock;
  readonly log: Logger;
  readonly responders?: ResponderHost;
  readonly selfId: NodeId;
  readonly link: AnnounceLink;
  readonly state: () => ClusterState;
  readonly places: () => PoolInterfaces;
  /** Starts to claim the VIPs in a responder that is not attached yet. */
  readonly stage: (vips: readonly Allocation[]) => void;
  readonly isStaged: () => boolean;
  readonly activate: () => readonly string[] | null;
}

interface TakeoverState {
  readonly phase: 'waiting' | 'checking' | 'staging' | 'done' | 'failed';
  readonly left: readonly string[];
  readonly reason?: string;
}

const done: TakeoverState = { phase: 'done', left: [] };

export function needsEbpf(error: unknown): string {
  return `Service VIPs need eBPF (see \`holdfast doctor\`): ${describeError(error)}`;
}

export class Takeover {
  readonly #deps: TakeoverDeps;
  #state: TakeoverState = done;
  #timer: Timer | null = null;
  #isStopped = false;

  constructor(deps: TakeoverDeps) {
    this.#deps = deps;
  }

  start(): void {
    const { responders } = this.#deps;
    this.#try(() => {
      this.#state = { phase: 'waiting', left: responders?.soleRecord?.left() ?? [] };
      if (responders?.marker?.isLeftSpreading() === true) this.#waitForMoves();
      else this.#replace();
    });
  }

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

  hasSoleVips(): boolean {
    return this.#state.left.length > 0;
  }

  allowsResponder(): boolean {
    return this.isStaging() || (this.#state.phase !== 'waiting' && !this.hasSoleVips());
  }

  failure(): string | null {
    return this.#state.reason ?? null;
  }

  #waitForMoves(): void {
    const { clock, state } = this.#deps;
    this.#timer = clock.after(TAKEOVER_MS, () => {
      const grantMs = state().services?.grantMs ?? DEFAULT_GRANT_MS;
      this.#timer = clock.after(grantMs, () => this.#endWait());
    });
  }

  #endWait(): void {
    this.#deps.responders?.marker?.set(false);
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

  /** Waits for a state that is no longer being replayed from the log. */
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

  /** The state may be outdated: another member may have got a pod, and the VIP, in the meantime. */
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

  #when(isDue: () => boolean, act: () => void): void {
    if (this.#isStopped) return;
    this.#timer = this.#deps.clock.after(POLL_MS, () => (isDue() ? act() : this.#when(isDue, act)));
  }
}
