/**
 * Records which members fail the probes of one pool and address family, and decides when they have
 * recovered. There are two kinds of failure. A failure to answer a SYN ends with the first answer,
 * because SYNs can be sent through any member at any time. A failure to answer ARP or NDP ends
 * after a fixed time, because only a holder answers those, so a member that has lost its VIPs
 * cannot be tested again. Pure.
 */
import type { Millis } from '../../base/clock.ts';
import type { ProbeFailure, ProbeGroup } from '../../cluster/state/probes.ts';
import type { NodeId } from '../../raft/types.ts';
import type { Scope } from './generalization.ts';

/**
 * How long a failure to answer ARP or NDP counts against a member. Only a holder answers, so a
 * member that has lost its VIPs cannot be tested again.
 */
export const ARP_PENALTY_MS: Millis = 600_000;

interface SynFailure {
  /** The VIPs that the member has failed, each with whether a NetworkPolicy could explain that. */
  readonly addresses: Map<string, boolean>;
  /** Whether it has answered for another VIP since it last failed. */
  answersOthers: boolean;
  scope: Scope;
}

export class Failures {
  readonly #group: ProbeGroup;
  readonly #syn = new Map<NodeId, SynFailure>();
  readonly #arp = new Map<NodeId, { readonly addresses: readonly string[]; until: Millis }>();

  /** @param recorded the findings of the previous leader */
  constructor({ pool, isIpv6 }: ProbeGroup, recorded: readonly ProbeFailure[], now: Millis) {
    this.#group = { pool, isIpv6 };
    for (const { id, kind, addresses, isGeneral, sparesLocal, ...group } of recorded) {
      if (group.pool !== pool || group.isIpv6 !== isIpv6) continue;
      const general: Scope = sparesLocal ? 'all-but-local' : 'all';
      const scope = isGeneral ? general : 'failed';
      if (kind === 'arp') this.#arp.set(id, { addresses, until: now + ARP_PENALTY_MS });
      else
        this.#syn.set(id, {
          addresses: new Map(addresses.map((it) => [it, scope !== 'all'])),
          answersOthers: !isGeneral,
          scope,
        });
    }
  }

  list(): ProbeFailure[] {
    const group = this.#group;
    return [
      ...[...this.#syn].map(
        ([id, { addresses, scope }]): ProbeFailure => ({
          ...group,
          id,
          kind: 'syn',
          addresses: [...addresses.keys()],
          isGeneral: scope !== 'failed',
          ...(scope === 'all-but-local' && { sparesLocal: true }),
        }),
      ),
      ...[...this.#arp].map(
        ([id, { addresses }]): ProbeFailure => ({
          ...group,
          id,
          kind: 'arp',
          addresses,
          isGeneral: true,
        }),
      ),
    ];
  }

  addressesOf(id: NodeId): string[] {
    return [...(this.#syn.get(id)?.addresses.keys() ?? [])];
  }

  mayBePolicy(id: NodeId): boolean {
    return [...(this.#syn.get(id)?.addresses.values() ?? [])].every(Boolean);
  }

  failsSyn(id: NodeId, address: string): boolean {
    const failure = this.#syn.get(id);
    return failure !== undefined && (failure.scope !== 'failed' || failure.addresses.has(address));
  }

  /**
   * Whether the member's silence for this VIP is already covered by a known failure. Any other
   * silence must be investigated, and may extend the failure to more VIPs.
   */
  explains(id: NodeId, address: string): boolean {
    const failure = this.#syn.get(id);
    return failure !== undefined && (failure.scope === 'all' || failure.addresses.has(address));
  }

  failsArp(id: NodeId): boolean {
    return this.#arp.has(id);
  }

  /** @param answersOthers whether the member has just answered for another VIP */
  synFailed(id: NodeId, address: string, answersOthers: boolean, mayBePolicy: boolean): void {
    const { addresses = new Map<string, boolean>(), scope = 'failed' } = this.#syn.get(id) ?? {};
    this.#syn.set(id, { addresses: addresses.set(address, mayBePolicy), answersOthers, scope });
  }

  synPassed(id: NodeId, address: string): void {
    const failure = this.#syn.get(id);
    if (failure === undefined) return;
    failure.addresses.delete(address);
    failure.answersOthers = true;
    if (failure.addresses.size === 0) this.#syn.delete(id);
  }

  /** Decides again which SYN failures apply to all VIPs of the pool and address family. */
  generalize(scopeOf: (id: NodeId, answersOthers: boolean) => Scope): void {
    for (const [id, failure] of this.#syn) failure.scope = scopeOf(id, failure.answersOthers);
  }

  /**
   * Records that a holder does not answer ARP or NDP. This also restarts the penalty time of every
   * other member with such a failure. If all members have the fault, the penalties would otherwise
   * expire one by one, and the VIPs would keep moving among them.
   */
  arpFailed(id: NodeId, address: string, now: Millis): void {
    if (!this.#arp.has(id)) this.#arp.set(id, { addresses: [address], until: 0 });
    for (const failure of this.#arp.values()) failure.until = now + ARP_PENALTY_MS;
  }

  arpPassed(id: NodeId): void {
    this.#arp.delete(id);
  }

  /**
   * Drops the failures that have expired. It also drops those that can no longer be tested, because
   * no probe could ever end them.
   */
  prune(
    now: Millis,
    isTestable: (id: NodeId, address: string, isGeneral: boolean) => boolean,
  ): void {
    for (const [id, { until }] of this.#arp) if (now >= until) this.#arp.delete(id);
    for (const [id, { addresses, scope }] of this.#syn) {
      for (const address of addresses.keys())
        if (!isTestable(id, address, scope !== 'failed')) addresses.delete(address);
      if (addresses.size === 0) this.#syn.delete(id);
    }
  }
}
