/**
 * The nftables fence: frames to or from a VIP pass only while a set contains an element with a
 * timeout. The agent renews the element by sending a datagram to a loopback address. Renewing by
 * transaction would keep `iptables-save` and `nft list` from finishing on a large ruleset.
 *
 * Without the eBPF fence, the rules are installed twice: in a table that outlives the agent, and
 * in one that survives `nft flush ruleset` (table-owner.ts). A frame must pass both.
 *
 * The egress hook needs Linux 5.16. Without it, this fence covers only ingress and is used only in
 * addition to the eBPF fence, because it cannot stop a late gratuitous ARP.
 *
 * Beside the eBPF fence, a change of VIPs, interfaces or members is applied in the background and
 * keeps the lease's element. The first installation and a repair block.
 *
 * The timeout is relative: a pause between reading the clock and sending extends the lease.
 */

import { defined } from '../../base/assert.ts';
import type { Millis } from '../../base/clock.ts';
import { errorCode, OperatingError } from '../../base/errors.ts';
import { ipFamily, parseIp } from '../../base/ip.ts';
import { sameMembers } from '../../base/sets.ts';
import type { VipPlacement } from '../../vip/ports.ts';
import type { Direction } from '../bpf/fence-program.ts';
import { fencedLinks, removeFence, removeNftFence } from '../fence/fence-removal.ts';
import { type Gap, gapOf } from '../fence/guard-gap.ts';
import type { HostFence, Relayed } from '../fence/host-fence.ts';
import { check, Errno, lastErrno, sendTo, setSocketOption, socket, unless } from '../libc.ts';
import { u32 } from '../netlink/message.ts';
import { listLinks, NETLINK_ROUTE } from '../netlink/rtnetlink.ts';
import { NetlinkSocket } from '../netlink/socket.ts';
import { DIRECTIONS } from '../netlink/traffic-control.ts';
import { rawNow } from '../process/clock.ts';
import { WeakHostRule } from './arp-rule.ts';
import { BackgroundUpdates, type Update } from './background-updates.ts';
import {
  hasTable,
  NETLINK_NETFILTER,
  nftInterface,
  nftSync,
  oneOf,
  replaceTable,
  setIsEmpty,
  TABLE,
} from './nft.ts';
import { endKeepers, KEPT_TABLE, keepTable } from './table-owner.ts';

const AF_INET = 2;
/** SOCK_DGRAM | SOCK_CLOEXEC */
const SOCKET_TYPE = 2 | 0x80000;
const SOL_SOCKET = 1;
const SO_PRIORITY = 12;

/**
 * Authenticates renewals: a socket priority above 6 needs CAP_NET_ADMIN or CAP_NET_RAW. A packet
 * mark needs the same, but CNIs rewrite marks.
 */
const RENEWAL_PRIORITY = { value: 0x4846_4846, text: '4846:4846' } as const;
/** An otherwise unused loopback address ("HF"). */
const RENEWAL_ADDRESS = '127.72.70.1';
/** The port says what to do: this one closes, the ones after it open for one step's time each. */
const SHUT_PORT = 7400;
/** Steps of 3 %: from far below any lease to above the longest one (5 s). */
const STEPS_MS: readonly Millis[] = Array.from({ length: 190 }, (_, step) =>
  Math.floor(20 * 1.03 ** step),
);
/** Time daemons slew the kernel's clock against the agent's, and its timers count 4 ms ticks. */
const SLEW_SHARE = 0.9;
/** Before whatever else sees the frames. */
const PRIORITY = -500;
/** The kept table sees a renewal first, and lets the other one see it, too. */
const KEPT_PRIORITY = -501;
/** A datagram may wait for its turn on the loopback; then a transaction closes. */
const SHUT_ATTEMPTS = 3;

const SET = 'lease';
const MEMBERS = 'members';
/** The set's only key, as an expression that nft accepts where it wants one: always 1. */
const KEY = 'numgen inc mod 1 offset 1';
/** Ends each guard. Every frame of a VIP comes by: one rule costs less than a chain of its own. */
const UNLESS_LEASED = `${KEY} != @${SET} drop`;
const RENEWALS = STEPS_MS.map((stepMs, step) => {
  const port = SHUT_PORT + step + 1;
  return `    udp dport ${port} update @${SET} { ${KEY} timeout ${stepMs}ms }\n`;
}).join('');

export class NftFence implements HostFence {
  readonly kind = 'nft';
  /** Called if an update in the background is refused although the table exists. */
  onFailure = (_error: unknown): void => undefined;
  readonly #updates = new BackgroundUpdates();
  readonly #socket = check(socket(AF_INET, SOCKET_TYPE, 0), 'open a datagram socket');
  readonly #route = new NetlinkSocket(NETLINK_ROUTE);
  readonly #netfilter = new NetlinkSocket(NETLINK_NETFILTER);
  readonly #weakHost: WeakHostRule | null;
  readonly #datagram = Uint8Array.of(0);
  readonly #to = renewalAddress();
  /** The inputs of the installed rules; null before the first time. */
  #armed: string | null = null;
  /** The names and indexes of the interfaces that have chains; null while those are changing. */
  #links: string | null = null;
  /** The most interfaces that have had chains at once. */
  #mostLinks = 0;
  /** By address, each place of the VIP as {@link BackgroundUpdates} knows it. */
  #placeKeys: ReadonlyMap<string, readonly string[]> = new Map();
  /** Whether there is any VIP among what is armed. */
  #guards = false;
  /** Whether a former agent's fences have been looked for. */
  #swept = false;
  readonly #beside: boolean;
  #relayed: Relayed = { vips: new Set(), macs: new Set() };
  /** The MACs that are let through as armed. */
  #members: ReadonlySet<string> = new Set();
  /** Whether the kept table is part of what is armed. */
  #kept = false;
  #ingressOnly = false;

  /** @param beside another fence of the same agent, which sees to the rest of the host */
  constructor({ beside = false }: { readonly beside?: boolean } = {}) {
    this.#weakHost = beside ? null : new WeakHostRule();
    this.#swept = beside;
    this.#beside = beside;
  }

  /** Counts from the next time that it is armed. */
  admit(relayed: Relayed): void {
    this.#relayed = relayed;
  }

  /** Returns whether it had to replace its table, which closes the fence. */
  arm(vips: readonly VipPlacement[], elsewhere: readonly VipPlacement[] = []): boolean {
    const links = listLinks(this.#route);
    const places = [...vips, ...elsewhere];
    for (const { interface: name } of places) {
      if (links.some((link) => link.name === name)) continue;
      throw new OperatingError({
        code: 'interface-missing',
        message: `interface ${name} does not exist`,
        facts: { interface: name },
      });
    }
    const { vips: relayed, macs } = this.#relayed;
    const guards = places.length > 0;
    // A link that was made anew has lost its rules, though its name is the same.
    const indexOf = new Map(links.map(({ name, index }) => [name, index]));
    const armed = JSON.stringify([
      relayed.size > 0,
      places.map((it) => [
        it.address,
        it.interface,
        indexOf.get(it.interface),
        relayed.has(it.address),
      ]),
    ]);
    const chains = JSON.stringify(linksOf(places).map((name) => [name, indexOf.get(name)]));
    const isIntact = !guards || this.intact();
    const mayUpdate = this.#beside && this.#guards && guards && isIntact;
    const isNew = this.#armed !== armed;
    if (isNew) this.#placeKeys = placeKeys(places, indexOf);
    this.#mostLinks = Math.max(this.#mostLinks, linksOf(places).length);
    if (!mayUpdate || this.#links !== chains) this.#links = null;
    const changes = !mayUpdate && (isNew || !isIntact);
    if (mayUpdate) {
      if (isNew || !sameMembers(this.#members, macs)) {
        this.#updates.request(this.#updateTo(places, chains));
      }
      this.#armed = armed;
    } else if (changes) {
      if (guards) this.#install(places);
      else removeNftFence();
      this.#updates.reset(guards && this.#beside ? this.#updateTo(places, chains) : null);
      if (this.#updates.isIdle) this.#links = chains;
      this.#kept =
        guards &&
        !this.#beside &&
        keepTable('netdev', fenceRules(places, new Set(), DIRECTIONS, KEPT_PRIORITY));
      this.#armed = armed;
      this.#guards = guards;
    } else if (this.#guards && !sameMembers(this.#members, macs)) {
      // New rules would be shut until the next renewal: whoever joins must not cost that.
      nftSync(membersAre(relayed, macs));
    }
    this.#members = macs;
    this.#weakHost?.set(vips);
    if (!this.#swept) this.#takeOver();
    return changes;
  }

  lags(address: string): boolean {
    const keys = this.#placeKeys.get(address) ?? [address];
    return keys.some((key) => this.#updates.lags(key)) || this.#weakHost?.lags(address) === true;
  }

  #updateTo(places: readonly VipPlacement[], links: string): Update {
    const { vips, macs } = this.#relayed;
    const hooks: readonly Direction[] = this.#ingressOnly ? ['ingress'] : DIRECTIONS;
    // A chain cannot change its device. To delete one drops packets in NFQUEUE, so that is avoided.
    const [count, verbs] =
      this.#links === links
        ? [linksOf(places).length, ['flush']]
        : [this.#mostLinks, ['add', 'flush', 'delete']];
    const chains = Array.from({ length: count }, (_, place) => hooks.map((hook) => hook + place));
    const flushes = chains
      .flat()
      .flatMap((chain) => verbs.map((verb) => `${verb} chain netdev ${TABLE} ${chain}\n`));
    const body = membersSet(vips) + guardChains(places, vips, hooks, PRIORITY);
    return {
      script: `${flushes.join('')}table netdev ${TABLE} {\n${body}}\n${membersAre(vips, macs)}`,
      addresses: new Set([...this.#placeKeys.values()].flat()),
      onSuccess: () => {
        this.#links = links;
      },
      onFailure: (error) => {
        // A missing table is repaired like any other.
        if (this.intact()) this.onFailure(error);
      },
    };
  }

  /** Whether the installed rules omit egress, because the kernel or nft lacks that hook. */
  get ingressOnly(): boolean {
    return this.#ingressOnly;
  }

  #install(places: readonly VipPlacement[]): void {
    const priority = u32(RENEWAL_PRIORITY.value);
    const result = setSocketOption(
      this.#socket,
      SOL_SOCKET,
      SO_PRIORITY,
      priority,
      priority.length,
    );
    check(result, 'set the socket priority for fence renewals');
    const { vips, macs } = this.#relayed;
    const install = (hooks: readonly Direction[]): void =>
      nftSync(replaceTable('netdev', fenceRules(places, vips, hooks)) + membersAre(vips, macs));
    if (!this.#ingressOnly) {
      try {
        install(DIRECTIONS);
        return;
      } catch (error) {
        if (!this.#beside || errorCode(error) !== 'nft-failed') throw error;
      }
    }
    install(['ingress']);
    this.#ingressOnly = true;
  }

  trouble(): null {
    return null;
  }

  gaps(): readonly Gap[] {
    const gaps = [...(this.#weakHost?.gaps() ?? [])];
    if (this.#armed === null || !this.#guards) return gaps;
    if (!this.#beside && !this.#kept) {
      const follows = '`nft flush ruleset` would leave the VIPs without a fence';
      const why = 'process-owned nftables tables are unavailable';
      gaps.unshift(gapOf('fence-nft', follows, why, 'use Linux 5.12 and nftables 0.9.9 or newer'));
    }
    if (!this.intact()) {
      const why = 'another process removed its table';
      const cure =
        'it is restored automatically; if this persists, check what runs `nft flush ruleset`';
      gaps.unshift(gapOf('fence-nft', 'the nftables fence is not installed', why, cure));
    }
    return gaps;
  }

  /** Whether what it sends to itself leaves: a host firewall may forbid it. */
  maySend(): boolean {
    try {
      this.#send(SHUT_PORT);
      return true;
    } catch (error) {
      if (error instanceof OperatingError) return false;
      throw error;
    }
  }

  /** Whether a renewal has arrived and has not run out. */
  isOpen(): boolean {
    return !setIsEmpty('netdev', SET);
  }

  standing(): readonly string[] {
    return this.#armed !== null && this.intact() ? [this.kind] : [];
  }

  /** Its rules count nothing. */
  drops(): null {
    return null;
  }

  /** Returns whether enough time was left to open it. */
  open(deadline: Millis): boolean {
    const leftMs = (deadline - rawNow()) * SLEW_SHARE;
    const step = STEPS_MS.findLastIndex((stepMs) => stepMs <= leftMs);
    this.#send(SHUT_PORT + step + 1);
    return step >= 0;
  }

  shut(): void {
    if (this.#beside) {
      // The other fence is shut already: nothing depends on when this datagram is read.
      this.#send(SHUT_PORT);
      return;
    }
    const stands = hasTable(this.#netfilter, 'netdev');
    if (!stands && !this.#kept) return;
    for (let attempt = 0; attempt < SHUT_ATTEMPTS; attempt++) {
      this.#send(SHUT_PORT);
      if (!this.#anyOpen()) return;
    }
    if (stands) nftSync(`flush set netdev ${TABLE} ${SET}\n`);
    if (this.#kept) endKeepers();
  }

  intact(): boolean {
    if (this.#armed === null) return true;
    const kept = !this.#kept || hasTable(this.#netfilter, 'netdev', KEPT_TABLE);
    return kept && hasTable(this.#netfilter, 'netdev');
  }

  disarm(): void {
    removeNftFence();
    this.#updates.reset(null);
    this.#kept = false;
    this.#armed = null;
    this.#placeKeys = new Map();
    this.#guards = false;
    this.#weakHost?.set([]);
  }

  /** A former agent's eBPF fences would keep the VIPs mute for ever. */
  #takeOver(): void {
    // Without the right to look there is none that an agent with the same rights has left.
    unless([Errno.EPERM], () => {
      for (const index of fencedLinks(this.#route)) removeFence(this.#route, index);
    });
    this.#swept = true;
  }

  #anyOpen(): boolean {
    if (!setIsEmpty('netdev', SET)) return true;
    return this.#kept && !setIsEmpty('netdev', SET, KEPT_TABLE);
  }

  #send(port: number): void {
    this.#to.writeUInt16BE(port, 2);
    const sent = sendTo(this.#socket, this.#datagram, 1, 0, this.#to, this.#to.length);
    if (sent < 0 && lastErrno() === Errno.EPERM) throw unreachable('are blocked');
    check(sent, 'send the renewal of the fence to itself');
  }
}

/** A host firewall is in the way. */
export function unreachable(what: string): OperatingError {
  return new OperatingError({
    code: 'fence-unreachable',
    message: `its renewals ${what} on the loopback interface`,
    hint: 'allow all output to lo in the firewall',
  });
}

/** struct sockaddr_in; the port is written before each use. */
function renewalAddress(): Buffer {
  const address = Buffer.alloc(16);
  address.writeUInt16LE(AF_INET, 0);
  address.set(parseIp(RENEWAL_ADDRESS) ?? [], 4);
  return address;
}

/** Whose frames for relayed VIPs get through; in one transaction. */
function membersAre(relayed: ReadonlySet<string>, macs: ReadonlySet<string>): string {
  if (relayed.size === 0) return '';
  const elements = [...macs].join(', ');
  const add = elements === '' ? '' : `add element netdev ${TABLE} ${MEMBERS} { ${elements} }\n`;
  return `flush set netdev ${TABLE} ${MEMBERS}\n${add}`;
}

/** @param relayed VIPs of which members pass connections on */
function fenceRules(
  vips: readonly VipPlacement[],
  relayed: ReadonlySet<string>,
  hooks: readonly Direction[],
  priority = PRIORITY,
): string {
  if (vips.length === 0) return '';
  return `${membersSet(relayed)}  set ${SET} {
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
${guardChains(vips, relayed, hooks, priority)}`;
}

function membersSet(relayed: ReadonlySet<string>): string {
  return relayed.size > 0 ? `  set ${MEMBERS} {\n    type ether_addr\n  }\n` : '';
}

function linksOf(vips: readonly VipPlacement[]): readonly string[] {
  return [...new Set(vips.map((vip) => vip.interface))];
}

function placeKeys(
  places: readonly VipPlacement[],
  indexOf: ReadonlyMap<string, number>,
): ReadonlyMap<string, readonly string[]> {
  const keys = new Map<string, string[]>();
  for (const { address, interface: link } of places) {
    keys.set(address, [...(keys.get(address) ?? []), `${address} ${link} ${indexOf.get(link)}`]);
  }
  return keys;
}

function guardChains(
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
