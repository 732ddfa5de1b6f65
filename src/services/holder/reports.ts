/**
 * What this host says about its Service VIPs. It sends the leader a *report* with every heartbeat
 * ack, along with its *refusals*: the pools and addresses that it cannot hold. `status` shows the
 * reasons for those refusals. Heartbeats must stay small, so every list in them is bounded.
 */
import type { Clock } from '../../base/clock.ts';
import type { ClusterState } from '../../cluster/state/state.ts';
import { MAX_REFUSALS, type VipReport } from '../../raft/message.ts';
import type { NodeId } from '../../raft/types.ts';
import type { Link } from '../../vip/ports.ts';
import type { EgressRule, Responder } from '../../vip/responder.ts';
import { bypassedVips } from './egress.ts';
import type { RefusedVip } from './granted-vips.ts';
import { OpenConnections } from './open-connections.ts';
import { ciliumInterface } from './proxy-watch.ts';
import { UnusedHandovers } from './unused-handovers.ts';

/**
 * After a VIP has left this host, its new holder forwards the old connections here, which is called
 * a *handover*. This host asks the leader to extend a handover that still has connections, and to
 * end one that has none. One report lists at most this many VIPs for each of the two requests.
 */
const RENEWALS_AT_ONCE = 64;

export interface ServiceProblem {
  /** An address, a pool name, or `*` for all Service VIPs. */
  readonly subject: string;
  readonly reason: string;
}

export interface ReportFacts {
  readonly state: ClusterState;
  /**
   * A second cluster on the link can serve the same pool. These are the VIPs that this host does
   * not answer for at present, because that other cluster does.
   */
  readonly standingBy: readonly string[];
  readonly responder: Pick<Responder, 'handovers' | 'egress'>;
  readonly links: readonly Link[];
  readonly egressRules: readonly EgressRule[];
}

export class VipReports {
  readonly #connections: OpenConnections;
  readonly #unused: UnusedHandovers;

  constructor(clock: Clock, selfId: NodeId) {
    this.#connections = new OpenConnections(clock, selfId);
    this.#unused = new UnusedHandovers(clock, selfId);
  }

  /** Call when this host begins to answer for a VIP. */
  noteHeld(address: string): void {
    this.#unused.noteHeld(address);
  }

  /** The report for the next heartbeat ack; undefined if all of its lists would be empty. */
  report(facts: ReportFacts): VipReport | undefined {
    const { state, responder, links, egressRules: rules } = facts;
    const standingBy = facts.standingBy.slice(0, MAX_REFUSALS);
    const connected = this.#connections.poll(state, responder.handovers).slice(0, RENEWALS_AT_ONCE);
    // This host reports a handover as unused if conntrack has no connection to the VIP. With Cilium
    // it reports none. Cilium's table does not tell a half-closed connection from a closed one, and
    // a client that has only finished sending still needs the handover.
    const hasCilium = links.some(({ name }) => name === ciliumInterface);
    const unused = hasCilium
      ? []
      : this.#unused.poll(state, responder.handovers).slice(0, RENEWALS_AT_ONCE);
    const bypassed = bypassedVips(rules, state, links).slice(0, MAX_REFUSALS);
    const failing = responder.egress?.problem() ? rules.slice(0, MAX_REFUSALS) : [];
    if ([standingBy, connected, unused, bypassed, failing].every((it) => it.length === 0))
      return undefined;
    return {
      standingBy,
      connected,
      ...(unused.length > 0 && { unused }),
      ...(bypassed.length > 0 && { bypassed }),
      ...(failing.length > 0 && { untranslated: failing.map(({ address }) => address) }),
    };
  }
}

/**
 * The pool names and addresses that this host refuses, for the leader. If the addresses do not fit
 * in a heartbeat ack, the host refuses their whole pools instead.
 */
export function refusalsOf(
  refusedPools: ReadonlyMap<string, string> | undefined,
  refusedVips: readonly RefusedVip[] | undefined,
): readonly string[] {
  const pools = [...(refusedPools?.keys() ?? [])];
  const vips = refusedVips?.filter(({ pool }) => !pools.includes(pool)) ?? [];
  if (pools.length + vips.length <= MAX_REFUSALS)
    return [...pools, ...vips.map(({ address }) => address)];
  return [...pools, ...new Set(vips.map(({ pool }) => pool))];
}

/** The refusals with their reasons, for `status`. A refused pool stands for all of its VIPs. */
export function problemsOf(
  pools: ReadonlyMap<string, string> = new Map(),
  vips: readonly RefusedVip[] = [],
): readonly ServiceProblem[] {
  return [
    ...[...pools].map(([subject, reason]) => ({ subject, reason })),
    ...vips
      .filter(({ pool }) => !pools.has(pool))
      .map(({ address, reason }) => ({ subject: address, reason })),
  ];
}
