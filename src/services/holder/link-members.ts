/**
 * Finds out, without the leader, which other members are alive on one link, and at which MAC.
 * Spreading, connection handover and the adoption of VIPs without a quorum all share this table, so
 * that no member is probed three times over. peer.ts has the record of one member, and defines
 * *silent*, *gone*, *lost* and *stalled*. See docs/design/probes.md.
 *
 * Some switches disable a port that sends too much ARP, and replies count too. So the table uses
 * the cheapest evidence that it can get. Suppose that n1 watches n2:
 *
 * 1. While n2's agent broadcasts *beacons*, n1 needs to send nothing.
 * 2. When the beacons end, or if there are none, n1 pings n2 at its MAC.
 * 3. Only if the ping gets no answer does n1 send an ARP or NDP *request*.
 */
import type { Clock, Millis } from '../../base/clock.ts';
import { hostOf, ipFamily, portOf } from '../../base/ip.ts';
import type { Logger } from '../../base/log.ts';
import { AGENT_ABSENCE_MS, LATE_REPLY_MS } from '../../base/silence.ts';
import type { ProgramAnswer } from '../../base/tcp-probe.ts';
import type { Member } from '../../cluster/state/state.ts';
import { hostIdOf } from '../../cluster/state/succession.ts';
import type { NodeId } from '../../raft/types.ts';
import { isNear } from '../../vip/interface-choice.ts';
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

/**
 * How long a probe waits for its reply. A later reply still counts, from the time of its arrival.
 */
const WAIT_MS: Millis = 25;
/** A member needs no probe for this long after a beacon. Beacons are 200 ms apart. */
const BEACON_VALID_MS: Millis = 300;
/**
 * This time, multiplied by the number of other members, is the pause between two ARP or NDP
 * requests from this host to the same member. Each host then has to send about two replies a second
 * in total, in a cluster of any size.
 */
const REQUEST_SPACING_MS: Millis = 500;
/**
 * A member that sends beacons needs no ping. Still, at this interval one such member is pinged, or
 * *greeted*, to learn whether it answers pings at all. If its beacons end later, this host then
 * knows whether an unanswered ping is a sign of failure.
 */
const GREET_EVERY_MS: Millis = 1_000;
/**
 * The first ping to a member causes ARP traffic, because the member's kernel has to resolve the
 * sender. So only this many members get their first ping at once, and then one more in each check.
 */
const FIRST_CONTACTS = 3;
/** How long the port of an agent without beacons is probed before its host is taken to hang. */
const HANG_PROBES_MS: Millis = 4_000;

type PortProbe = (address: string, port: number) => Promise<ProgramAnswer>;

export interface LinkMembersDeps {
  readonly clock: Clock;
  readonly log: Logger;
  readonly link: AnnounceLink;
  readonly table: Pick<AddressTable, 'defaultRoute' | 'links'>;
  readonly memberCount: () => number;
  /**
   * Whether this host has lost contact with the other agents, and so may itself be disconnected.
   */
  readonly isCutOff?: () => boolean;
  /** Tries a TCP handshake with an agent's port. */
  readonly probePort?: PortProbe;
  /** Like `probePort`, but also waits for the agent to respond, which can take a second longer. */
  readonly probeAgent?: PortProbe;
  /** Resolves a member's DNS name from the cache. */
  readonly ipOf?: (host: string) => string | null;
}

/**
 * Returns a function that finds or creates the table of a link. If the link's own MAC has changed,
 * the interface has probably been recreated, so it gets a new table.
 */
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
  /** The link's latest description. {@link memberTables} replaces it with each lookup. */
  link: Link;
  readonly #deps: LinkMembersDeps;
  /**
   * What this host has heard from each member. {@link #peersOf} adds the records, and removes those
   * that no caller has used for a while.
   */
  readonly #peers = new Map<NodeId, Peer>();
  readonly #sources: PingSources;
  /** When {@link readBeacons} last ran. */
  #beaconsReadAt = NEVER;
  /**
   * When any member's beacon was first found, which shows that the link carries beacons. A member
   * that already hung when this agent started has sent none, and counts as quiet from this time.
   */
  #firstBeaconAt = NEVER;
  /** When a member was last greeted; see `GREET_EVERY_MS`. */
  #greetedAt = NEVER;
  /** When any member or gateway last answered, which shows that this host's own link works. */
  #contactAt = NEVER;

  constructor(deps: LinkMembersDeps, link: Link) {
    this.#deps = deps;
    this.link = link;
    this.#sources = new PingSources(() => deps.table.links());
  }

  /**
   * The MAC to which new connections for the member may go. Null if the member has been silent for
   * `silentMs`, or has never answered. Undefined if the member has not been probed yet.
   */
  macOf(id: NodeId, silentMs = SILENT_MS): string | null | undefined {
    const peer = this.#recent(id);
    return peer?.isSilent(silentMs) ? null : peer?.mac;
  }

  /**
   * The MAC to which the packets of the member's open connections go; null once the member is gone.
   * For a member that has not answered a probe yet, this is the first MAC in the cluster state, so
   * that a new holder can forward packets at once.
   */
  connectionsMacOf({ id, macs }: Member): string | null {
    const peer = this.#recent(id);
    if (peer !== undefined && this.#givesUp(peer)) return null;
    return peer?.mac ?? macs[0] ?? null;
  }

  /**
   * Whether the member has been silent for this long. Time in which this host heard nobody at all
   * does not count, because the network may have been at fault.
   */
  isSilentAlone(id: NodeId, forMs: Millis): boolean {
    return this.#recent(id)?.silence.hasLastedAlone(forMs) === true;
  }

  isLost(id: NodeId): boolean {
    return this.#recent(id)?.isLost() === true;
  }

  /**
   * Whether the member's host has hung for this long. Call this only while the member's agent is
   * not heard, and then at least once a second; see hang-watch.ts.
   */
  isHung(id: NodeId, forMs: Millis): boolean {
    return this.#hangWatch(id, forMs, this.#deps.probePort)?.hasLasted(forMs) === true;
  }

  /**
   * Whether the member has sent no beacon for 10 s, while its host answers and its agent's port
   * stays open. Its pods then probably hang like its agent. Call this at least once a second. The
   * port is not probed in the first seconds, so that a restart of an agent causes no traffic.
   *
   * The port must have accepted a probe, and the agent must not have responded. If a firewall drops
   * the probes, the agent may merely be stopped. If the agent responds, only its beacons are
   * missing, for example because a switch drops them.
   */
  hangsWithoutBeacons(id: NodeId): boolean {
    const { clock, probeAgent } = this.#deps;
    const quietSince = Math.max(this.#recent(id)?.beaconAt ?? NEVER, this.#firstBeaconAt);
    if (quietSince === NEVER || !this.macOf(id)) return false;
    if (clock.now() - quietSince < AGENT_ABSENCE_MS - HANG_PROBES_MS) return false;
    const watch = this.#hangWatch(id, HANG_PROBES_MS, probeAgent);
    return watch?.hasLasted(HANG_PROBES_MS) === true && watch.wasOpen;
  }

  /** The member's watch for this waiting time, created if need be. */
  #hangWatch(id: NodeId, forMs: Millis, probe: PortProbe | undefined): HangWatch | undefined {
    const peer = this.#recent(id);
    if (peer === undefined || probe === undefined || this.#ipOf(peer) === '') return undefined;
    const watch =
      peer.hangs.get(forMs) ??
      new HangWatch(this.#deps.clock, () => probe(this.#ipOf(peer), portOf(peer.member.address)));
    peer.hangs.set(forMs, watch);
    return watch;
  }

  #recent(id: NodeId): Peer | undefined {
    const peer = this.#peers.get(id);
    return peer?.isForgotten(this.#deps.clock.now()) ? undefined : peer;
  }

  /**
   * Whether the member is *gone*: silent for so long that the caller will reset its connections. If
   * so, this also logs the event `host.gone`, once for each period of silence.
   */
  #givesUp(peer: Peer): boolean {
    if (!peer.silence.isGone()) return false;
    if (!peer.isReported) this.#deps.log.warn('host.gone', { name: peer.member.name });
    peer.isReported = true;
    return true;
  }

  /**
   * A host gets a new member ID when it joins again, as in a promotion from speaker to voter. This
   * carries the host's record over to the new ID.
   */
  followSuccessors(members: readonly Member[]): void {
    for (const member of members) {
      if (member.hostId === undefined || this.#peers.has(member.id)) continue;
      const peer = [...this.#peers.values()].find((it) => hostIdOf(it.member) === member.hostId);
      if (peer === undefined) continue;
      this.#peers.delete(peer.member.id);
      this.#peers.set(member.id, Object.assign(peer, { member }));
    }
  }

  /**
   * Whether the member may still be rebooting: its host had stopped answering for seconds, and its
   * agent has sent no beacon since. See {@link Peer.mayBeBooting}.
   */
  mayBeBooting(id: NodeId): boolean {
    return this.#peers.get(id)?.mayBeBooting === true;
  }

  /**
   * Notes which members have sent a beacon since the last call.
   *
   * @param countOf how many beacons the kernel has received from a MAC
   */
  readBeacons(members: readonly Member[], countOf: (mac: string) => number): void {
    this.#beaconsReadAt = this.#deps.clock.now();
    for (const peer of this.#peersOf(members)) {
      for (const mac of peer.member.macs) {
        const count = countOf(mac);
        if (count > (peer.beacons.get(mac) ?? count)) {
          this.#hear(peer, mac);
          peer.noteBeacon(mac, this.#beaconsReadAt);
          if (this.#firstBeaconAt === NEVER) this.#firstBeaconAt = this.#beaconsReadAt;
        }
        peer.beacons.set(mac, count);
      }
    }
  }

  /**
   * One round of probes. Pings the members that have sent no beacon lately. A member that does not
   * answer also gets an ARP or NDP request, unless it is too early for another one.
   * @param delayMs how long after a member's last beacon the first request to it may go out
   */
  async check(members: readonly Member[], delayMs: Millis = 0): Promise<void> {
    const now = this.#deps.clock.now();
    const peers = this.#peersOf(members);
    const isActive = ({ beaconAt }: Peer): boolean => now - beaconAt < BEACON_VALID_MS;
    const isGreetingDue = now - this.#greetedAt >= GREET_EVERY_MS;
    const quiet = peers.filter((peer) => !isActive(peer));
    if (quiet.length === 0 && !isGreetingDue) return;
    const all = [...this.#peers.values()];
    // A *lost* member, one that has been silent for 3.5 s, is normally probed only now and then.
    // But if all members are silent, this host may be the one that is cut off, so it probes all of
    // them in every round. Otherwise, when the partition ends, beacons would show at once that the
    // link works. A live member whose agent is stopped sends no beacon, and would count as dead
    // until its next probe.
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
      // A missed ping counts as silence if the member usually answers pings. It also counts if the
      // member has never been heard, because the requests alone are too far apart to time a
      // silence.
      if (peer.answers === 'ping' || peer.mac === null) this.#miss(peer);
      // If this missed ping has just made the silence long enough for the member's connections to
      // be given up, the member gets a last chance to answer an ARP or NDP request.
      if ((peer.silence.isGone() && !wasGone) || (peer.isLost() && !wasLost)) return true;
      // One missed ping needs no request. Several do, because a firewall may have begun to drop
      // pings.
      if (peer.answers === 'ping' && !peer.isSilent(SILENT_MS)) return false;
      if (areAllSilent && peer.answers === 'request') return true;
      return now >= Math.max(peer.nextRequestAt, peer.beaconAt + delayMs);
    };
    await this.#request(unanswered.filter(needsRequest), 'check');
  }

  /**
   * Counts these members as silent for the past `forMs`. Call this when the leader has just taken
   * their VIPs away for missed heartbeats. A member's connections are reset only after 2.5 s of
   * silence, and that wait should include the silence that the leader has already seen. An answer
   * to the next probe still ends the silence.
   */
  presumeSilent(members: readonly Member[], forMs: Millis): void {
    for (const { silence } of this.#peersOf(members))
      silence.presume(this.#deps.clock.now(), forMs);
  }

  /**
   * Probes members that have not been probed yet, when their MAC is needed at once. These requests
   * take precedence in the link's ARP rate limit.
   */
  async probe(members: readonly Member[]): Promise<void> {
    const peers = this.#peersOf(members);
    // With `arp_ignore`, a host answers ARP only for the addresses that it has on this link. So a
    // member whose address is on another link gets a ping as well.
    const elsewhere = peers.filter((peer) => !isNear(this.#ipOf(peer), this.link));
    await Promise.all([this.#ping(elsewhere), this.#request(peers, 'claim')]);
  }

  /**
   * Whether this host's link works: whether any member or gateway has answered at `since` or later.
   * If none has, this probes a few of them now.
   *
   * @param poolGateways the pools' gateways on this link, which are tried along with those of the
   *   default routes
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

  /**
   * Call while a member is silent. If this host has also lost contact with the cluster, the whole
   * network may be at fault, so this host waits much longer before it resets the member's
   * connections. An answer from any other host or gateway shows that the network works, and avoids
   * that longer wait. This method probes for such an answer.
   */
  async ruleOutStall(members: readonly Member[]): Promise<void> {
    if (!this.#mayBeStalled(LATE_REPLY_MS / 2)) return;
    const now = this.#deps.clock.now();
    if (await this.hearsAny(members, now).catch(() => false)) this.#contactAt = now;
  }

  /**
   * Pings each VIP at the MAC of its presumed holder. Returns the VIPs that answer, with their
   * MACs. Only a reply from Holdfast's eBPF program counts, because with kube-proxy in IPVS mode,
   * every node's kernel answers a ping to a Service VIP.
   */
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

  /**
   * The members' MACs and states, in the order in which the kernel should search them for the host
   * that has a connection of a spread VIP.
   *
   * A member's eBPF program returns the packet if the connection is not there. A host without that
   * program keeps the packet, and so ends the search. The members whose beacons are the most recent
   * come first, because they are the likeliest to still have the program.
   */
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

  /** The records of these members, created if need be, and marked as in use. */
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

  /** Pings the members, and returns those that do not answer in time. */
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

  /** Sends each member an ARP or NDP request, and records its answer or its silence. */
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
    // Go by the MAC of an answer, not by its address. If a member is on another link, a router with
    // proxy ARP may answer for it.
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
    // When one silent member is back, the others may be too, so their next requests need not wait.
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

  /**
   * Whether the fault may lie with the network or with this host, and not with one member. That is
   * so if this host has no contact with the cluster, and has heard no member or gateway on the link
   * in the last `withinMs`.
   */
  #mayBeStalled(withinMs: Millis): boolean {
    const { clock, isCutOff } = this.#deps;
    return clock.now() - this.#contactAt >= withinMs && isCutOff?.() === true;
  }

  #areAllSilent(): boolean {
    return [...this.#peers.values()].every((peer) => peer.isSilent(SILENT_MS));
  }

  /** The member's IP address; empty if the member has a DNS name that is not resolved yet. */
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
   * Sends ARP or NDP requests, and returns for each address the MACs that have answered. An address
   * is missing from the result if the link's rate limit has not let its request through.
   *
   * The requests carry a source address where possible. An ARP request without one looks like the
   * probe of a host that wants the address, and a booting member could take that for a conflict.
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
      // The probe fails if the interface has been deleted. That counts as getting no answer.
      return this.#deps.link.probe(this.link.name, request).catch(() => silence);
    });
    return new Map((await Promise.all(probes)).flatMap((answers) => [...answers]));
  }
}
