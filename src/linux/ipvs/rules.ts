/**
 * The nftables rules that direct packets to IPVS. This module only builds text.
 *
 * Our IPVS services are selected by a packet mark instead of an address. The rules mark a packet
 * that opens a connection to a VIP, but only while the VIP is on this host. That has three
 * advantages:
 * - No rule changes when a VIP moves.
 * - A host that does not hold the VIP does not intercept its own processes' connections to it.
 * - One transaction switches a frontend between forwarding and refusing connections.
 *
 * The mark is cleared again right after IPVS, so other software does not see it. Packets whose
 * destination IPVS translates (DNAT) are also masqueraded, so that replies return through this
 * host. With direct routing, packets keep both the VIP as their destination and their source.
 */

import { ipFamily } from '../../base/ip.ts';
import type { Work } from '../../base/slices.ts';
import type { ForwardBackend, ForwardPlan } from '../../lb/ports.ts';
import { TABLE } from '../nftables/nft.ts';
import { ADDRESS_TYPE, declareMap, declareSet, endpointKey } from '../nftables/sets.ts';

/**
 * The IPVS rules have a table of their own, so that they stay in place when one of our other tables
 * is replaced.
 */
export const IPVS_TABLE = `${TABLE}_ipvs`;

/**
 * Hook priorities just before and after IPVS, which takes packets at 99 in `input` and at -98 in
 * `output` (net/netfilter/ipvs/ip_vs_core.c).
 */
const BEFORE_INPUT = 97;
const AFTER_INPUT = 101;
const BEFORE_OUTPUT = -101;
/**
 * A packet that IPVS forwards passes the whole `output` hook with our mark still set. The chain at
 * this priority clears the mark first, even before conntrack (-200).
 */
const AT_OUTPUT = -350;
/**
 * Our masquerading runs before the `srcnat` chains (100) of kube-proxy and others, because only the
 * first translation of a connection takes effect.
 */
const SOURCE_PRIORITY = 90;

export interface MarkedPlan {
  readonly plan: ForwardPlan;
  /** The packet mark of the plan's IPVS service, or null if connections are to be refused. */
  readonly mark: number | null;
  /** Includes removed backends, so that a connection just sent to one is still masqueraded. */
  readonly targets: readonly ForwardBackend[];
}

/** Maps the name of each set or map in the table to its elements. */
export type IpvsElements = ReadonlyMap<string, ReadonlySet<string>>;

/**
 * The elements that the table's sets and maps need for these plans. A plan adds only elements, and
 * no chains. Adding and deleting chains would cost the kernel far more, and connections would go
 * untranslated meanwhile.
 */
export function* ipvsElements(plans: readonly MarkedPlan[]): Work<IpvsElements> {
  return new Map([
    ['ports', new Set(plans.map(({ plan }) => String(plan.port)))],
    ['marks', new Set(plans.flatMap(({ mark }) => (mark === null ? [] : [String(mark)])))],
    ...(yield* elements(4, plans)),
    ...(yield* elements(6, plans)),
  ]);
}

export function union(one: IpvsElements, other: IpvsElements): IpvsElements {
  const all = new Map(one);
  for (const [set, elements] of other) all.set(set, one.get(set)?.union(elements) ?? elements);
  return all;
}

export function includes(whole: IpvsElements, part: IpvsElements): boolean {
  return [...part].every(([set, elements]) => elements.isSubsetOf(whole.get(set) ?? new Set()));
}

/** A cheap prefilter for packets that may be for one of our VIPs. */
const toOurs = 'meta l4proto { tcp, udp } th dport @ports fib daddr type local';

/** Matches packets that IPVS has translated from one of our VIPs to a backend. */
const translated = (family: 4 | 6): string => {
  const ip = family === 4 ? 'ip' : 'ip6';
  const target = `${ip} daddr . meta l4proto . th dport @targets${family}`;
  return `ct original ${ip} daddr @vips${family} ${target}`;
};

const declarations = [
  ...([4, 6] as const).flatMap((family) => [
    declareSet(`vips${family}`, [ADDRESS_TYPE[family]]),
    declareSet(`refused${family}`, endpointKey(family)),
    declareMap(`marks${family}`, endpointKey(family), 'mark'),
    declareSet(`targets${family}`, endpointKey(family)),
  ]),
  declareSet('ports', ['inet_service']),
  declareSet('marks', ['mark']),
];

export const TABLE_BODY = `${declarations.join('')}  chain choose {
    meta l4proto tcp tcp flags & (fin | syn | rst | ack) != syn return
    ip daddr . meta l4proto . th dport @refused4 goto refusing
    ip6 daddr . meta l4proto . th dport @refused6 goto refusing
    meta mark set ip daddr . meta l4proto . th dport map @marks4
    meta mark set ip6 daddr . meta l4proto . th dport map @marks6
  }
  chain refusing {
    meta l4proto tcp reject with tcp reset
    reject with icmpx type port-unreachable
  }
  chain arriving {
    type filter hook input priority ${BEFORE_INPUT}; policy accept;
    ${toOurs} jump choose
  }
  chain arrived {
    type filter hook input priority ${AFTER_INPUT}; policy accept;
    meta mark @marks meta mark set 0
  }
  chain sent {
    type filter hook output priority ${AT_OUTPUT}; policy accept;
    meta mark @marks meta mark set 0
  }
  chain leaving {
    type filter hook output priority ${BEFORE_OUTPUT}; policy accept;
    ${toOurs} jump choose
  }
  chain source {
    type nat hook postrouting priority ${SOURCE_PRIORITY}; policy accept;
    oifname "lo" return
    ${translated(4)} masquerade
    ${translated(6)} masquerade
  }
`;

function* elements(family: 4 | 6, plans: readonly MarkedPlan[]): Work<IpvsElements> {
  const [vips, refused] = [new Set<string>(), new Set<string>()];
  const [marks, translated] = [new Set<string>(), new Set<string>()];
  for (const { plan, mark, targets } of plans) {
    if (ipFamily(plan.address) !== family) continue;
    const elementOf = (at: { address: string; port: number }): string =>
      `${at.address} . ${plan.protocol} . ${at.port}`;
    vips.add(plan.address);
    if (mark === null) refused.add(elementOf(plan));
    else marks.add(`${elementOf(plan)} : ${mark}`);
    for (const target of targets) {
      if (target.mode === 'masquerade') translated.add(elementOf(target));
    }
    yield;
  }
  return new Map([
    [`vips${family}`, vips],
    [`refused${family}`, refused],
    [`marks${family}`, marks],
    [`targets${family}`, translated],
  ]);
}
