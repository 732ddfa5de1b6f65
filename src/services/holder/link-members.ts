/**
 * Finds out, without the leader, which other members are alive on one link, and at which MAC.
 * Spreading, connection handover and the adoption of VIPs without a quorum all share this table, so
 * that no member is probed three times over. peer.ts has the record of one member, and
 * member-probes.ts keeps the records up to date. See docs/design/probes.md.
 */
import type { Millis } from '../../base/clock.ts';
import { portOf } from '../../base/ip.ts';
import type { Logger } from '../../base/log.ts';
import { AGENT_ABSENCE_MS, type Silence, SUSPECT_MS } from '../../base/silence.ts';
import type { ProgramAnswer } from '../../base/tcp-probe.ts';
import type { Member } from '../../cluster/state/state.ts';
import { hostIdOf } from '../../cluster/state/succession.ts';
import { autoSteps } from '../../cluster/timing/timing.ts';
import type { NodeId } from '../../raft/types.ts';
import type { Link } from '../../vip/ports.ts';
import type { SpreadPeer } from '../../vip/responder.ts';
import { AgentWatch } from './agent-watch.ts';
import type { VipRole } from './grace.ts';
import { HangWatch } from './hang-watch.ts';
import { BEACON_VALID_MS, MemberProbes, type MemberProbesDeps } from './member-probes.ts';
import { NEVER, Peer, SILENT_MS, SKIP_MS } from './peer.ts';

/** How long the port of an agent without beacons is probed before its host is taken to hang. */
const HANG_PROBES_MS: Millis = 4_000;
/** The longest time between two heartbeats, in any timing profile. */
export const LONGEST_HEARTBEAT_MS: Millis = autoSteps.wan.idleIntervalMs ?? 0;

type PortProbe = (address: string, port: number) => Promise<ProgramAnswer>;

export interface LinkMembersDeps extends MemberProbesDeps {
  readonly log: Logger;
  /** Tries a TCP handshake with an agent's port. */
  readonly probePort?: PortProbe;
  /** Like `probePort`, but also waits for the agent to respond, which can take a second longer. */
  readonly probeAgent?: PortProbe;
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
  readonly probes: MemberProbes;
  readonly #deps: LinkMembersDeps;
  /**
   * What this host has heard from each member. {@link #peersOf} adds the records, and removes those
   * that no caller has used for a while.
   */
  readonly #peers = new Map<NodeId, Peer>();
  /** When {@link readBeacons} last ran. */
  #beaconsReadAt = NEVER;
  /**
   * When any member's beacon was first found, which shows that the link carries beacons. A member
   * that already hung when this agent started has sent none, and counts as quiet from this time.
   */
  #firstBeaconAt = NEVER;

  constructor(deps: LinkMembersDeps, link: Link) {
    this.#deps = deps;
    this.link = link;
    this.probes = new MemberProbes(deps, {
      link: () => this.link,
      all: () => [...this.#peers.values()],
      get: (id) => this.#peers.get(id),
      of: (members) => this.#peersOf(members),
      macOf: (id, silentMs) => this.macOf(id, silentMs),
    });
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
  connectionsMacOf({ id, macs }: Member, role: VipRole): string | null {
    const peer = this.#recent(id);
    if (peer !== undefined && this.#givesUp(peer, role)) return null;
    return peer?.mac ?? macs[0] ?? null;
  }

  /** Whether a member that has failed is *lost* (base/silence.ts). */
  isLost(id: NodeId): boolean {
    const peer = this.#recent(id);
    return peer?.silence.isLost(this.probes.graceOf(peer, 'serving').grace) === true;
  }

  /** Call in each round of probes for a former owner whose agent matters; see agent-watch.ts. */
  watchAgent(id: NodeId, mayBeStopping: boolean): void {
    const peer = this.#recent(id);
    if (peer?.isSilent(SUSPECT_MS)) peer.agent?.doubt();
    if (peer === undefined || peer.isSilent(0)) return;
    peer.agent ??= new AgentWatch(this.#deps.clock, () => this.#probePort(peer));
    peer.agent.poll(mayBeStopping);
  }

  /** Whether the member has answered, and {@link watchAgent} has not found its agent stopped. */
  mayBeRunning(id: NodeId): boolean {
    const peer = this.#recent(id);
    return peer?.mac != null && peer.agent?.isStopped !== true;
  }

  silenceOf(id: NodeId): Silence | undefined {
    return this.#recent(id)?.silence;
  }

  /**
   * How the agent's port answers on a member that is back after a silence, or null until that is
   * known. The first call after the silence starts the test.
   */
  answerOf(id: NodeId): ProgramAnswer | null {
    const peer = this.#recent(id);
    if (peer === undefined || peer.isSilent(0)) return null;
    if (peer.portAnswer === undefined) void this.#testPort(peer);
    return peer.portAnswer ?? null;
  }

  async #testPort(peer: Peer): Promise<void> {
    peer.portAnswer = null;
    const answer = await this.#probePort(peer);
    // Just after a silence, the kernel can need a second to resolve the member's address again.
    peer.portAnswer = answer === 'silent' ? await this.#probePort(peer) : answer;
  }

  async #probePort(peer: Peer): Promise<ProgramAnswer> {
    const { probePort } = this.#deps;
    const address = this.probes.ipOf(peer);
    if (probePort === undefined || address === '') return 'silent';
    return probePort(address, portOf(peer.member.address));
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
    if (peer === undefined || probe === undefined || this.probes.ipOf(peer) === '')
      return undefined;
    const watch =
      peer.hangs.get(forMs) ??
      new HangWatch(this.#deps.clock, () =>
        probe(this.probes.ipOf(peer), portOf(peer.member.address)),
      );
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
  #givesUp(peer: Peer, role: VipRole): boolean {
    const { grace, reason } = this.probes.graceOf(peer, role);
    if (!peer.silence.isGone(grace)) return false;
    if (peer.goneAt === NEVER) {
      peer.goneAt = this.#deps.clock.now();
      this.#deps.log.warn('host.gone', { name: peer.member.name, grace, reason });
    }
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

  /** Whether the member may still be rebooting, and so should get no new connections. */
  mayBeBooting(id: NodeId): boolean {
    return this.#peers.get(id)?.mayBeBooting === true;
  }

  /**
   * Notes which members have sent a beacon since the last call.
   *
   * @param countOf how many beacons the kernel has received from a MAC
   */
  readBeacons(
    members: readonly Member[],
    countOf: (mac: string) => number,
    lacksGrant: boolean,
  ): void {
    this.#beaconsReadAt = this.#deps.clock.now();
    for (const peer of this.#peersOf(members)) {
      peer.endBoot(this.#beaconsReadAt, lacksGrant);
      for (const mac of peer.member.macs) {
        const count = countOf(mac);
        if (count > (peer.beacons.get(mac) ?? count)) {
          this.probes.hear(peer, mac);
          peer.noteBeacon(mac, this.#beaconsReadAt);
          if (this.#firstBeaconAt === NEVER) this.#firstBeaconAt = this.#beaconsReadAt;
        }
        peer.beacons.set(mac, count);
      }
    }
  }

  /**
   * Call when a grant has run out because these members were silent. The grace for a member's
   * connections should include that silence. An answer to the next probe still ends the silence.
   *
   * @param sinceRenewalMs how long ago the grant was last renewed. The member may have lived for up
   *   to one more heartbeat interval, so that is subtracted.
   */
  presumeSilent(members: readonly Member[], sinceRenewalMs: Millis): void {
    for (const { silence } of this.#peersOf(members))
      silence.presume(this.#deps.clock.now(), sinceRenewalMs - LONGEST_HEARTBEAT_MS);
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
    const peers = this.#peersOf(members);
    // A search ends at a live member without an agent, which resets unknown connections at once. So
    // while there is such a member, a silent member is skipped only when it is gone. On a link that
    // carries no beacons, their absence says nothing about the agents.
    const mayEndSearch = (it: Peer): boolean =>
      it.beaconAt <= activeSince && !it.isSilent(0) && !it.hasFailed && !isHung(it);
    const maySkipEarly = this.#firstBeaconAt === NEVER || !peers.some(mayEndSearch);
    const isSkipped = ({ silence, hasFailed }: Peer): boolean =>
      silence.isGone(SKIP_MS) ? maySkipEarly : hasFailed;
    const stateOf = (peer: Peer, mac: string): SpreadPeer['state'] =>
      peer.spreadState(
        mac,
        activeSince,
        () => this.#givesUp(peer, 'serving') || isSkipped(peer) || isHung(peer),
      );
    return peers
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
}
