/**
 * The one table of the other members on a link. The evidence is a beacon, then a ping to a member's
 * MAC, and only then ARP or NDP, whose replies count against the switch port of the member that is
 * asked. See docs/design/link.md.
 */
import type { Clock, Millis } from '../../base/clock.ts';
import { hostOf, ipFamily } from '../../base/ip.ts';
import type { Logger } from '../../base/log.ts';
import { AGENT_ABSENCE_MS, LATE_REPLY_MS } from '../../base/silence.ts';
import type { Member } from '../../cluster/state/state.ts';
import { hostIdOf } from '../../cluster/state/succession.ts';
import type { NodeId } from '../../raft/types.ts';
import { isNear } from '../../vip/placement.ts';
import type {
  AddressTable,
  AnnounceLink,
  Claim,
  Link,
  PingRequest,
  PingTarget,
  Urgency,
} from '../../vip/ports.ts';
import type { SpreadPeer } from '../../vip/responder.ts';
import { HangWatch } from './hang-watch.ts';
import { NEVER, Peer, SILENT_MS } from './peer.ts';
import { PingSources } from './ping-sources.ts';

/** A round waits this long. A later reply counts when it arrives. */
const WAIT_MS: Millis = 25;
/** Longer than the time between two beacons. */
const BEACON_VALID_MS: Millis = 300;
/** Times the other members, the interval of ARP requests. A host then answers 2 a second. */
const REQUEST_SPACING_MS: Millis = 500;
/** One member with beacons is pinged this often, to learn whether it would answer without them. */
const GREET_EVERY_MS: Millis = 1_000;
/** A first ping makes both kernels send ARP, so after this many there is one in each check. */
const FIRST_CONTACTS = 3;

export interface LinkMembersDeps {
  readonly clock: Clock;
  readonly log: Logger;
  readonly link: AnnounceLink;
  readonly table: Pick<AddressTable, 'defaultRoute' | 'links'>;
  readonly memberCount: () => number;
  /** Whether this host has lost contact with the other members' agents. */
  readonly isCutOff?: () => boolean;
  /** Whether a TCP connection to this port is refused. */
  readonly refuses?: (address: string, port: number) => Promise<boolean>;
  /** Resolves a member's DNS name from the cache. */
  readonly ipOf?: (host: string) => string | null;
}

/** Returns the table of a link. A new MAC starts a new one. */
export function memberTables(deps: LinkMembersDeps): (link: Link) => LinkMembers {
  const tables = new Map<number, LinkMembers>();
  return (link) => {
    const known = tables.get(link.index);
    const table = known?.link.mac === link.mac ? known : new LinkMembers(deps, link);
    table.link = link;
    tables.set(link.index, table);
    return table;
  };
}

export class LinkMembers {
  link: Link;
  readonly #deps: LinkMembersDeps;
  readonly #peers = new Map<NodeId, Peer>();
  readonly #sources: PingSources;
  #beaconsReadAt = NEVER;
  #greetedAt = NEVER;
  /** When any member or gateway last answered. */
  #contactAt = NEVER;

  constructor(deps: LinkMembersDeps, link: Link) {
    this.#deps = deps;
    this.link = link;
    this.#sources = new PingSources(() => deps.table.links());
  }

  /** Null once the member has been silent for so long, and undefined until it has been probed. */
  macOf(id: NodeId, silentMs = SILENT_MS): string | null | undefined {
    const peer = this.#recent(id);
    return peer?.isSilent(silentMs) ? null : peer?.mac;
  }

  /** Where its established connections go; null once it is gone. This needs no probe. */
  connectionsMacOf({ id, macs }: Member): string | null {
    const peer = this.#recent(id);
    if (peer !== undefined && this.#givesUp(peer)) return null;
    return peer?.mac ?? macs[0] ?? null;
  }

  /** Whether the member has been silent for so long while the network worked. */
  isSilentAlone(id: NodeId, forMs: Millis): boolean {
    return this.#recent(id)?.silence.hasLastedAlone(forMs) === true;
  }

  isLost(id: NodeId): boolean {
    return this.#recent(id)?.isLost() === true;
  }

  /** For a member whose agent is not heard; see {@link HangWatch.hasLasted}. */
  isHung(id: NodeId, forMs: Millis): boolean {
    const { clock, refuses } = this.#deps;
    const peer = this.#recent(id);
    if (peer === undefined || refuses === undefined || this.#ipOf(peer) === '') return false;
    peer.hang ??= new HangWatch(clock, () =>
      refuses(this.#ipOf(peer), Number(peer.member.address.split(':').at(-1))),
    );
    return peer.hang.hasLasted(forMs);
  }

  #recent(id: NodeId): Peer | undefined {
    const peer = this.#peers.get(id);
    return peer?.isForgotten(this.#deps.clock.now()) ? undefined : peer;
  }

  /** Whether it is gone, for a caller that then resets its connections. */
  #givesUp(peer: Peer): boolean {
    if (!peer.silence.isGone()) return false;
    if (!peer.isReported) this.#deps.log.warn('host.gone', { name: peer.member.name });
    peer.isReported = true;
    return true;
  }

  /** Keeps what is known about a host whose member has been replaced by a successor. */
  followSuccessors(members: readonly Member[]): void {
    for (const member of members) {
      if (member.hostId === undefined || this.#peers.has(member.id)) continue;
      const peer = [...this.#peers.values()].find((it) => hostIdOf(it.member) === member.hostId);
      if (peer === undefined) continue;
      this.#peers.delete(peer.member.id);
      this.#peers.set(member.id, Object.assign(peer, { member }));
    }
  }

  /** After a reboot, the kernel answers probes long before the node can serve a client. */
  mayBeBooting(id: NodeId): boolean {
    return this.#peers.get(id)?.mayBeBooting === true;
  }

  readBeacons(members: readonly Member[], countOf: (mac: string) => number): void {
    this.#beaconsReadAt = this.#deps.clock.now();
    for (const peer of this.#peersOf(members)) {
      for (const mac of peer.member.macs) {
        const count = countOf(mac);
        if (count > (peer.beacons.get(mac) ?? count)) {
          this.#hear(peer, mac);
          peer.noteBeacon(mac, this.#beaconsReadAt);
        }
        peer.beacons.set(mac, count);
      }
    }
  }

  /**
   * Probes those of the members that are due.
   *
   * @param delayMs from the end of a member's beacons to the first ARP or NDP request
   */
  async check(members: readonly Member[], delayMs: Millis = 0): Promise<void> {
    const now = this.#deps.clock.now();
    const peers = this.#peersOf(members);
    const isActive = ({ beaconAt }: Peer): boolean => now - beaconAt < BEACON_VALID_MS;
    const isGreetingDue = now - this.#greetedAt >= GREET_EVERY_MS;
    const quiet = peers.filter((peer) => !isActive(peer));
    if (quiet.length === 0 && !isGreetingDue) return;
    const all = [...this.#peers.values()];
    // At the end of a partition, hosts without an agent must be found as soon as the others.
    const areAllSilent = this.#areAllSilent();
    let contacts = Math.max(1, FIRST_CONTACTS - all.filter((it) => it.probedAt > NEVER).length);
    const due = quiet.filter((peer) =>
      peer.probedAt === NEVER
        ? contacts-- > 0
        : areAllSilent || !peer.isLost() || now >= peer.nextRequestAt,
    );
    const [next] = peers.filter(isActive).sort((a, b) => a.probedAt - b.probedAt);
    const greeted = isGreetingDue ? next : undefined;
    if (greeted !== undefined) this.#greetedAt = now;
    const unanswered = await this.#ping(greeted === undefined ? due : [...due, greeted]);
    const needsRequest = (peer: Peer): boolean => {
      if (peer === greeted) return peer.answers === null;
      const [wasGone, wasLost] = [peer.silence.isGone(), peer.isLost()];
      // One that has answered nothing so far misses the ping too, because requests are far apart.
      if (peer.answers === 'ping' || peer.mac === null) this.#miss(peer);
      // A last request decides.
      if ((peer.silence.isGone() && !wasGone) || (peer.isLost() && !wasLost)) return true;
      // One lost ping means nothing, but a firewall may have begun to drop them.
      if (peer.answers === 'ping' && !peer.isSilent(SILENT_MS)) return false;
      if (areAllSilent && peer.answers === 'request') return true;
      return now >= Math.max(peer.nextRequestAt, peer.beaconAt + delayMs);
    };
    await this.#request(unanswered.filter(needsRequest), 'check');
  }

  /** Counts the time for which the leader has not heard a member, unless it answers a probe. */
  presumeSilent(members: readonly Member[], forMs: Millis): void {
    for (const { silence } of this.#peersOf(members))
      silence.presume(this.#deps.clock.now(), forMs);
  }

  /** Probes members of which nothing is known, ahead of the link's other requests. */
  async probe(members: readonly Member[]): Promise<void> {
    const peers = this.#peersOf(members);
    // With `arp_ignore`, a host answers ARP only for the addresses that it has on this link.
    const elsewhere = peers.filter((peer) => !isNear(this.#ipOf(peer), this.link));
    await Promise.all([this.#ping(elsewhere), this.#request(peers, 'claim')]);
  }

  /**
   * Whether one of the members or a gateway has answered since that time, or does so now.
   *
   * @param poolGateways on this link, in addition to those of the default routes
   */
  async hearsAny(
    members: readonly Member[],
    since: Millis,
    poolGateways: readonly string[] = [],
  ): Promise<boolean> {
    const isHeard = (): boolean => [...this.#peers.values()].some((it) => it.heardAt >= since);
    if (isHeard()) return true;
    const { down = [], likely = [] } = Object.groupBy(members, ({ id }) =>
      this.macOf(id, 0) === null ? 'down' : 'likely',
    );
    const isDue = ({ id }: Member): boolean => (this.#peers.get(id)?.probedAt ?? NEVER) < since;
    const recheck = this.check(down.filter(isDue));
    const unanswered = await this.#ping(this.#peersOf(likely.slice(0, 2)));
    if (isHeard()) return true;
    const known = unanswered.find(({ answers }) => answers === 'request');
    const routers = (known ? [] : this.link.defaultRouteOf).flatMap(
      (family) => this.#deps.table.defaultRoute(family, this.link.name)?.gateway ?? [],
    );
    const gateways = known ? [] : [...new Set([...routers, ...poolGateways])];
    const [answers] = await Promise.all([
      this.#resolve(gateways, 'failover'),
      this.#request(known ? [known] : unanswered, 'failover'),
      recheck,
    ]);
    return isHeard() || [...answers.values()].some((macs) => macs.length > 0);
  }

  /** Without contact with the cluster, looks for another host that shows that the link works. */
  async ruleOutStall(members: readonly Member[]): Promise<void> {
    if (!this.#mayBeStalled(LATE_REPLY_MS / 2)) return;
    const now = this.#deps.clock.now();
    if (await this.hearsAny(members, now).catch(() => false)) this.#contactAt = now;
  }

  /** Pings VIPs at the MACs of their presumed holders. Returns those that a responder answers. */
  pingVips(
    vips: readonly Claim[],
    onLateAnswer?: PingRequest['onLateAnswer'],
  ): Promise<ReadonlyMap<string, string>> {
    return this.#echo(
      vips.flatMap((vip) => this.#sources.toVip(this.link, vip)),
      true,
      onLateAnswer,
    );
  }

  /** A search ends at the first host without a responder, so the likeliest to have one lead. */
  spreadPeers(
    members: readonly Member[],
    lacksReadyNode: (id: NodeId) => boolean,
  ): readonly SpreadPeer[] {
    const activeSince = this.#beaconsReadAt - BEACON_VALID_MS;
    const rankOf = ({ member, beaconAt }: Peer): number =>
      this.macOf(member.id) ? Math.min(beaconAt, activeSince) : 2 * NEVER;
    const isHung = ({ member, beaconAt }: Peer): boolean =>
      beaconAt > NEVER && lacksReadyNode(member.id) && this.isHung(member.id, AGENT_ABSENCE_MS);
    const stateOf = (peer: Peer, mac: string): SpreadPeer['state'] =>
      peer.spreadState(
        mac,
        activeSince,
        () => this.#givesUp(peer) || peer.hasFailed || isHung(peer),
      );
    return this.#peersOf(members)
      .sort((a, b) => rankOf(b) - rankOf(a))
      .flatMap((peer) => peer.member.macs.map((mac) => ({ mac, state: stateOf(peer, mac) })));
  }

  #peersOf(members: readonly Member[]): Peer[] {
    const now = this.#deps.clock.now();
    for (const [id, peer] of this.#peers) if (peer.isForgotten(now)) this.#peers.delete(id);
    return members.map((member) => {
      const peer = this.#peers.get(member.id) ?? new Peer(member);
      this.#peers.set(member.id, peer);
      peer.member = member;
      peer.usedAt = now;
      return peer;
    });
  }

  /** Returns those that do not answer. */
  async #ping(peers: readonly Peer[]): Promise<Peer[]> {
    const targets = peers.flatMap((peer) => {
      peer.probedAt = this.#deps.clock.now();
      const address = this.#ipOf(peer);
      const macs = peer.mac && !peer.isSilent(0) ? [peer.mac] : peer.member.macs;
      return address === ''
        ? []
        : macs.flatMap((mac) => this.#sources.toHost(this.link, { address, mac }));
    });
    const hear = (peer: Peer, mac: string | undefined): boolean => {
      if (mac === undefined || !peer.member.macs.includes(mac)) return false;
      this.#hear(peer, mac);
      Object.assign(peer, { answers: 'ping', nextRequestAt: NEVER });
      return true;
    };
    const answers = await this.#echo(targets, false, (_, mac) => {
      for (const peer of peers) hear(peer, mac);
    });
    return peers.filter((peer) => !hear(peer, answers.get(this.#ipOf(peer))));
  }

  async #request(peers: readonly Peer[], urgency: Urgency): Promise<void> {
    if (peers.length === 0) return;
    const { clock, memberCount } = this.#deps;
    const oldestFirst = peers.toSorted((a, b) => a.nextRequestAt - b.nextRequestAt);
    const addresses = oldestFirst.map((peer) => this.#ipOf(peer));
    const sentAt = clock.now();
    const nextRequestAt = sentAt + (memberCount() - 1) * REQUEST_SPACING_MS;
    const answers = await this.#resolve(addresses, urgency, (_, mac) => {
      const peer = peers.find(({ member }) => member.macs.includes(mac));
      if (peer === undefined) return;
      this.#hear(peer, mac);
      Object.assign(peer, { answers: peer.answers ?? 'request', nextRequestAt });
    });
    // A router with proxy ARP answers for members on other links.
    const heard = new Set([...answers.values()].flat());
    for (const peer of peers) {
      if (urgency !== 'claim' && !answers.has(this.#ipOf(peer))) continue;
      const mac = peer.member.macs.find((it) => heard.has(it));
      if (mac === undefined && urgency === 'claim' && peer.heardAt >= sentAt) continue;
      if (mac === undefined) this.#miss(peer);
      else {
        this.#hear(peer, mac);
        peer.answers = 'request';
      }
      if (mac !== undefined || peer.isSilent(SILENT_MS)) peer.nextRequestAt = nextRequestAt;
      else peer.nextRequestAt = clock.now();
    }
  }

  #hear(peer: Peer, mac: string): void {
    if (peer.isSilent(SILENT_MS)) {
      for (const other of this.#peers.values()) if (other.isSilent(0)) other.nextRequestAt = NEVER;
    }
    peer.hear(mac, this.#deps.clock.now());
    this.#contactAt = peer.heardAt;
  }

  #miss(peer: Peer): void {
    const now = this.#deps.clock.now();
    peer.miss(now, this.#mayBeStalled(LATE_REPLY_MS), () => this.#areAllSilent());
  }

  #mayBeStalled(withinMs: Millis): boolean {
    const { clock, isCutOff } = this.#deps;
    return clock.now() - this.#contactAt >= withinMs && isCutOff?.() === true;
  }

  #areAllSilent(): boolean {
    return [...this.#peers.values()].every((peer) => peer.isSilent(SILENT_MS));
  }

  /** Empty if its name is unresolved. */
  #ipOf({ member }: Peer): string {
    const { ipOf = (host) => host } = this.#deps;
    return ipOf(hostOf(member.address)) ?? '';
  }

  async #echo(
    targets: readonly PingTarget[],
    needsResponder: boolean,
    onLateAnswer: PingRequest['onLateAnswer'],
  ): Promise<ReadonlyMap<string, string>> {
    const { index, mac } = this.link;
    if (mac === null || targets.length === 0) return new Map();
    const request = {
      from: { index, mac },
      targets,
      waitMs: WAIT_MS,
      needsResponder,
      onLateAnswer,
    };
    return (await this.#deps.link.ping?.(request).catch(() => null)) ?? new Map();
  }

  /**
   * Omits what the budget has not admitted. Requests have a source where possible: a booting host
   * would take one without it for an address conflict. On a link without addresses, Linux answers
   * ARP for those of its other links, unless `arp_ignore` is set.
   */
  async #resolve(
    all: readonly string[],
    urgency: Urgency,
    onLateAnswer?: PingRequest['onLateAnswer'],
  ): Promise<Map<string, readonly string[]>> {
    const probes = [...Map.groupBy(all, ipFamily)].map(([family, addresses]) => {
      const source = this.#sources.onLink(this.link, addresses[0] ?? '');
      const silence = new Map(addresses.map((it): [string, readonly string[]] => [it, []]));
      if (family === null || (family === 6 && source === undefined)) return silence;
      const how = { waitMs: WAIT_MS, firstOnly: true, urgency, skipsExcess: urgency !== 'claim' };
      const request = { addresses, ...(source && { source }), ...how, onLateAnswer };
      // A link that has gone has no neighbors.
      return this.#deps.link.probe(this.link.name, request).catch(() => silence);
    });
    return new Map((await Promise.all(probes)).flatMap((answers) => [...answers]));
  }
}
