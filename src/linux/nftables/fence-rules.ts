/** The rules of the nftables fence. Pure text. */
import { defined } from '../../base/assert.ts';
import type { Millis } from '../../base/clock.ts';
import { ipFamily, parseIp } from '../../base/ip.ts';
import type { VipPlacement } from '../../vip/ports.ts';
import type { Direction } from '../bpf/fence-program.ts';
import { nftInterface, oneOf, TABLE } from './nft.ts';

/**
 * Authenticates renewals: a socket priority above 6 needs CAP_NET_ADMIN or CAP_NET_RAW. A packet
 * mark needs the same, but CNIs rewrite marks.
 */
export const RENEWAL_PRIORITY = { value: 0x4846_4846, text: '4846:4846' } as const;
/** An otherwise unused loopback address ("HF"). */
export const RENEWAL_ADDRESS = '127.72.70.1';
/** The port says what to do: this one closes, the ones after it open for one step's time each. */
export const SHUT_PORT = 7400;
/** Steps of 3 %: from far below any lease to above the longest one (5 s). */
export const STEPS_MS: readonly Millis[] = Array.from({ length: 190 }, (_, step) =>
  Math.floor(20 * 1.03 ** step),
);
/** Before whatever else sees the frames. */
export const PRIORITY = -500;
/** The kept table sees a renewal first, and lets the other one see it, too. */
export const KEPT_PRIORITY = -501;

export const SET = 'lease';
const MEMBERS = 'members';
/** The set's only key, as an expression that nft accepts where it wants one: always 1. */
const KEY = 'numgen inc mod 1 offset 1';
/** Ends each guard. Every frame of a VIP comes by: one rule costs less than a chain of its own. */
const UNLESS_LEASED = `${KEY} != @${SET} drop`;
const RENEWALS = STEPS_MS.map((stepMs, step) => {
  const port = SHUT_PORT + step + 1;
  return `    udp dport ${port} update @${SET} { ${KEY} timeout ${stepMs}ms }\n`;
}).join('');

/** Whose frames for relayed VIPs get through; in one transaction. */
export function membersAre(relayed: ReadonlySet<string>, macs: ReadonlySet<string>): string {
  if (relayed.size === 0) return '';
  const elements = [...macs].join(', ');
  const add = elements === '' ? '' : `add element netdev ${TABLE} ${MEMBERS} { ${elements} }\n`;
  return `flush set netdev ${TABLE} ${MEMBERS}\n${add}`;
}

/** @param relayed VIPs of which members pass connections on */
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
  return `  set ${SET} {
    typeof ${KEY}
    size 4
    flags dynamic,timeout
  }
  chain renew {
    udp dport ${SHUT_PORT} delete @${SET} { ${KEY} }
${RENEWALS}${priority === PRIORITY ? '    drop\n' : ''}  }
  chain loopback {
    type filter hook ingress device "lo" priority ${priority}; policy accept;
    ip daddr ${RENEWAL_ADDRESS} meta priority ${RENEWAL_PRIORITY.text} goto renew
  }
`;
}

export function membersSet(relayed: ReadonlySet<string>): string {
  return relayed.size > 0 ? `  set ${MEMBERS} {\n    type ether_addr\n  }\n` : '';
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
  const chains = linksOf(vips).flatMap((link, place) => {
    const here = vips.filter((vip) => vip.interface === link);
    return hooks.map((hook) => guardChain(hook, { link, place, priority, relayed }, here));
  });
  return chains.join('');
}

function notGratuitous(addresses: readonly string[]): string {
  if (addresses.length === 1) return `arp saddr ip != ${oneOf(addresses)}`;
  return `arp saddr ip . arp daddr ip != ${oneOf(addresses.map((it) => `${it} . ${it}`))}`;
}

function hexOf(address: string): string {
  return `0x${Buffer.from(defined(parseIp(address), `address ${address}`)).toString('hex')}`;
}

function guardChain(
  hook: Direction,
  {
    link,
    place,
    priority,
    relayed,
  }: {
    readonly link: string;
    readonly place: number;
    readonly priority: number;
    readonly relayed: ReadonlySet<string>;
  },
  vips: readonly VipPlacement[],
): string {
  const [side, neighbour] = hook === 'ingress' ? ['daddr', '135'] : ['saddr', '136'];
  const fromMember = hook === 'ingress' ? `ether saddr @${MEMBERS} ` : '';
  const families = Map.groupBy(
    vips.map(({ address }) => address),
    (it) => ipFamily(it),
  );
  const relaying = [...families].flatMap(([family, all]) => {
    const addresses = all.filter((address) => relayed.has(address));
    if (addresses.length === 0) return [];
    const [ip, tooBig] =
      family === 4
        ? ['ip', 'icmp type destination-unreachable']
        : ['ip6', 'icmpv6 type packet-too-big'];
    const accept = (what: string): string =>
      `${fromMember}${ip} ${side} ${oneOf(addresses)} ${what} accept`;
    // Path MTU discovery must reach the member that sent the reply.
    return [accept('meta l4proto tcp'), ...(hook === 'ingress' ? [accept(tooBig)] : [])];
  });
  const guarding = [...families].flatMap(([family, addresses]) => {
    if (family === 4) {
      // A gratuitous ARP asks nothing, and this host is the holder's client as well.
      const asks = hook === 'ingress' ? `${notGratuitous(addresses)} ` : '';
      return [
        `ip ${side} ${oneOf(addresses)} ${UNLESS_LEASED}`,
        `${asks}arp ${side} ip ${oneOf(addresses)} ${UNLESS_LEASED}`,
      ];
    }
    return [
      `ip6 ${side} ${oneOf(addresses)} ${UNLESS_LEASED}`,
      // The target of a neighbour message, 48 bytes into the packet.
      `icmpv6 type ${neighbour} @nh,384,128 ${oneOf(addresses.map(hexOf))} ${UNLESS_LEASED}`,
    ];
  });
  return `  chain ${hook}${place} {
    type filter hook ${hook} device ${nftInterface(link)} priority ${priority}; policy accept;
${[...relaying, ...guarding].map((rule) => `    ${rule}\n`).join('')}  }
`;
}
