/**
 * The rules of the nftables fence. Pure text. On each interface, *guard* chains drop the VIPs'
 * frames unless the set `lease` has an element. That element expires unless the agent renews it, by
 * sending a datagram to a loopback address.
 */

import type { Millis } from '../../base/clock.ts';
import type { IpFamily } from '../../base/ip.ts';
import type { VipPlacement } from '../../vip/ports.ts';
import type { Direction } from '../bpf/fence-program.ts';
import { chain } from './chain-text.ts';
import {
  declareSets,
  hasTarget,
  isIpv6,
  listedOf,
  PAIR_SET,
  pairOf,
  VIP_SETS,
} from './fence-sets.ts';
import { nftInterface, oneOf, TABLE } from './nft.ts';
import { declareSet, CONSTANT_KEY as KEY } from './sets.ts';

/**
 * The socket priority that a renewal datagram must have. It keeps unprivileged processes from
 * opening the fence, because a priority above 6 needs CAP_NET_ADMIN or CAP_NET_RAW. A packet mark
 * would need the same privileges, but is not used because CNIs rewrite marks.
 */
export const RENEWAL_PRIORITY = { value: 0x4846_4846, text: '4846:4846' } as const;
/**
 * The destination of renewal datagrams: a loopback address that nothing else uses. 72 and 70 are
 * "HF" in ASCII.
 */
export const RENEWAL_ADDRESS = '127.72.70.1';
/**
 * A datagram's destination port says what to do. This port closes the fence, and each of the
 * following ports opens it for one of the timeouts in {@link STEPS_MS}.
 */
export const SHUT_PORT = 7400;
/**
 * The timeouts that a renewal can select. They grow in steps of 3%, from far below any lease to
 * above the longest one (5 s).
 */
export const STEPS_MS: readonly Millis[] = Array.from({ length: 190 }, (_, step) =>
  Math.floor(20 * 1.03 ** step),
);
/** The hook priority of the fence's main table, whose chains run before those of other software. */
export const PRIORITY = -500;
/**
 * The priority of the fence's second table, which survives `nft flush ruleset` (table-owner.ts).
 * That table sees a renewal first and accepts it, so that the main table sees it too.
 */
export const KEPT_PRIORITY = -501;

export const SET = 'lease';
export const LEASE_SET = declareSet(SET, ['integer'], {
  settings: ['size 4', 'flags dynamic,timeout'],
});
const MEMBERS = 'members';
/**
 * The chain that checks whether an NDP message is about a VIP. It is used when there are many VIPs.
 * Old versions of nft cannot use a named set for this check, so the VIPs are written into the rule,
 * and all guards share this chain instead of each having a copy.
 */
export const TARGETS_CHAIN = 'targets';
/**
 * The end of each guard rule: drop the frame unless the lease's element exists. It is repeated in
 * each rule because every VIP frame reaches it, and a jump to a shared chain would cost more.
 */
const UNLESS_LEASED = `${KEY} != @${SET} drop`;
/**
 * The chain that recognizes renewal datagrams and passes them to the chain `renew`. It has exactly
 * one rule.
 */
export const LOOPBACK_CHAIN = 'loopback';

/**
 * Builds the rules that renew the lease's set element, one for each timeout in {@link STEPS_MS}.
 *
 * Each rule runs `add` and then `update`. `update` alone would not do: an element keeps the timeout
 * that it was created with, and `update` moves only its expiry. After a short renewal and a longer
 * one, nft would list the lease as `timeout 292ms expires 372ms`. If an operator saved that
 * ruleset, the kernel would reject the element on loading, and with it the whole file. So `add`
 * creates a missing element with the longest timeout, and `update` then sets the real expiry. `add`
 * does nothing to an element that exists.
 */
function renewals(verdict: 'accept' | 'drop'): string {
  const create = `add @${SET} { ${KEY} timeout ${STEPS_MS.at(-1)}ms }`;
  return STEPS_MS.map((stepMs, step) => {
    const renew = `update @${SET} { ${KEY} timeout ${stepMs}ms }`;
    return `    udp dport ${SHUT_PORT + step + 1} ${create} ${renew} ${verdict}\n`;
  }).join('');
}

/**
 * Returns an nft script that replaces the set of the members' MACs in one transaction. With the
 * `relay` data path, the holder forwards a VIP's packets to members that have no lease. So the
 * fence lets frames for the `relayed` VIPs pass if they come from one of these MACs.
 */
export function membersAre(relayed: ReadonlySet<string>, macs: ReadonlySet<string>): string {
  if (relayed.size === 0) return '';
  const elements = [...macs].join(', ');
  const add = elements === '' ? '' : `add element netdev ${TABLE} ${MEMBERS} { ${elements} }\n`;
  return `flush set netdev ${TABLE} ${MEMBERS}\n${add}`;
}

/** @param relayed the VIPs whose connections members relay */
export function fenceRules(
  vips: readonly VipPlacement[],
  relayed: ReadonlySet<string>,
  hooks: readonly Direction[],
  priority = PRIORITY,
): string {
  if (vips.length === 0) return '';
  return membersSet(relayed) + leaseRules(priority) + guardChains(vips, relayed, hooks, priority);
}

/** The set that holds the lease, and the chains that renew it. */
export function leaseRules(priority: number): string {
  const isLast = priority === PRIORITY;
  return `${LEASE_SET}  chain renew {
    udp dport ${SHUT_PORT} delete @${SET} { ${KEY} }
${renewals(isLast ? 'drop' : 'accept')}${isLast ? '    drop\n' : ''}  }
  chain ${LOOPBACK_CHAIN} {
    type filter hook ingress device "lo" priority ${priority}; policy accept;
    ip daddr ${RENEWAL_ADDRESS} meta priority ${RENEWAL_PRIORITY.text} goto renew
  }
`;
}

/** Whether {@link guardChains} attaches a chain of this name to an interface. */
export function isGuardChain(name: string): boolean {
  return /^(?:in|e)gress\d+$/.test(name);
}

/** Whether a set of this name holds VIPs or the members' MACs. */
export function isAddressSet(name: string): boolean {
  return [MEMBERS, PAIR_SET, VIP_SETS[4], VIP_SETS[6]].includes(name);
}

export function membersSet(relayed: ReadonlySet<string>): string {
  return relayed.size > 0 ? declareSet(MEMBERS, ['ether_addr']) : '';
}

export function linksOf(vips: readonly VipPlacement[]): readonly string[] {
  return [...new Set(vips.map((vip) => vip.interface))];
}

export function guardChains(
  vips: readonly VipPlacement[],
  relayed: ReadonlySet<string>,
  hooks: readonly Direction[],
  priority: number,
): string {
  const listed = listedOf(vips);
  const links = Map.groupBy(vips, (vip) => vip.interface);
  const chains = [...links].flatMap(([link, here], place) => {
    const families = Map.groupBy(
      here.map(({ address }) => address),
      (address): IpFamily => (isIpv6(address) ? 6 : 4),
    );
    return hooks.map((hook) => {
      const rules = [
        ...[...families].flatMap(([family, all]) =>
          relayRules(
            hook,
            family,
            all.filter((address) => relayed.has(address)),
          ),
        ),
        ...[...families].flatMap(([family, all]) =>
          guardRules(hook, family, listed.length > 0 ? null : all),
        ),
      ];
      const base = `type filter hook ${hook} device ${nftInterface(link)} priority ${priority}`;
      return chain(hook + place, [`${base}; policy accept;`, ...rules]);
    });
  });
  const ipv6 = listed.filter(isIpv6);
  const targets =
    ipv6.length > 0 ? chain(TARGETS_CHAIN, [`${hasTarget(ipv6)} ${UNLESS_LEASED}`]) : '';
  return declareSets(listed) + targets + chains.join('');
}

function relayRules(hook: Direction, family: IpFamily, addresses: readonly string[]): string[] {
  if (addresses.length === 0) return [];
  const [ip, tooBig] =
    family === 4
      ? ['ip', 'icmp type destination-unreachable']
      : ['ip6', 'icmpv6 type packet-too-big'];
  if (hook === 'egress') return [`${ip} saddr ${oneOf(addresses)} meta l4proto tcp accept`];
  // Accept ICMP "packet too big" errors as well as TCP. The member that sent the oversized reply
  // must get the error, or path MTU discovery fails.
  return ['meta l4proto tcp', tooBig].map(
    (what) => `ether saddr @${MEMBERS} ${ip} daddr ${oneOf(addresses)} ${what} accept`,
  );
}

/** @param inline the addresses to write into the rules, or null if they are in the named sets */
function guardRules(hook: Direction, family: IpFamily, inline: readonly string[] | null): string[] {
  const [side, neighbor] = hook === 'ingress' ? ['daddr', '135'] : ['saddr', '136'];
  const vips = inline === null ? `@${VIP_SETS[family]}` : oneOf(inline);
  if (family === 6) {
    const check =
      inline === null ? `jump ${TARGETS_CHAIN}` : `${hasTarget(inline)} ${UNLESS_LEASED}`;
    return [`ip6 ${side} ${vips} ${UNLESS_LEASED}`, `icmpv6 type ${neighbor} ${check}`];
  }
  // An incoming gratuitous ARP passes the fence. It causes no reply, and this host needs it to
  // learn the holder's MAC, because it is a client of the VIP too.
  const asks = hook === 'ingress' ? `${notGratuitous(inline)} ` : '';
  return [`ip ${side} ${vips} ${UNLESS_LEASED}`, `${asks}arp ${side} ip ${vips} ${UNLESS_LEASED}`];
}

function notGratuitous(inline: readonly string[] | null): string {
  if (inline?.length === 1) return `arp saddr ip != ${oneOf(inline)}`;
  const pairs = inline === null ? `@${PAIR_SET}` : oneOf(inline.map(pairOf));
  return `arp saddr ip . arp daddr ip != ${pairs}`;
}
