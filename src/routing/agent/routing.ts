/**
 * Routed VIPs on this host: its BGP peers, its *uplinks* (the interfaces on which routed traffic
 * can arrive), and the announcers that turn held VIPs into routes. It also reports the host's
 * *rank*, the number of BGP sessions that it lacks, by which the leader chooses holders. It starts
 * no timer and no process until the spec uses routing.
 */
import type { Alarm } from '../../base/alarm.ts';
import { atBeat, type Clock, type Millis, sleep, type Timer, within } from '../../base/clock.ts';
import { hostOf, type IpFamily, ipFamily, isLinkLocal6 } from '../../base/ip.ts';
import { sameData } from '../../base/same-data.ts';
import { isRankedPool, nextHopRule, poolsKeptInRestart } from '../../cluster/grants/ecmp.ts';
import { bestRank, rankSubject, UNROUTED } from '../../cluster/route-rank.ts';
import { RESTART_MS, restartObstacle } from '../../cluster/spec/graceful-restart.ts';
import { firstAddresses, poolContains } from '../../cluster/spec/pools.ts';
import {
  type Announcement,
  announcements,
  type BgpPeerSpec,
  defaultRoutes,
  gatewayPeers,
  isAmong,
  peerInterface,
  peersOf,
  specPeers,
  usesRouting,
} from '../../cluster/spec/routing.ts';
import type { PoolSpec, Spec, VipSpec } from '../../cluster/spec/spec.ts';
import { type ClusterState, memberById } from '../../cluster/state/state.ts';
import type { ClusterView } from '../../cluster/view.ts';
import type { PoolRank } from '../../raft/message.ts';
import type { RouteRank } from '../../raft/types.ts';
import { isNear } from '../../vip/interface-choice.ts';
import type { AddressTable, AnnouncerFactory } from '../../vip/ports.ts';
import type { BgpAnnouncer, BgpPeer, BgpSessionStatus } from '../bgp/ports.ts';
import { unsafeAggregates } from './aggregates.ts';
import { RouteAnnouncer } from './route-announcer.ts';
import type { RouteProcess } from './route-process.ts';
import { SessionRanks } from './session-ranks.ts';
import { Uplinks, type UplinksDeps } from './uplinks.ts';

/**
 * How often the host's routes are read. They are polled instead of watched, because a host with a
 * routing daemon may see thousands of route events a second.
 */
const POLL_MS: Millis = 1_000;
/** How long routers get to prefer other hosts before ECMP routes are withdrawn. */
const GRACEFUL_SHUTDOWN_MS: Millis = 500;
/**
 * A starting agent tells routers that its routes are complete (End-of-RIB), upon which they drop
 * any other route that they have kept from before the restart. The agent waits at least this long,
 * so that its Raft log has caught up and the leader has checked its service proxy.
 */
const MIN_RESTART_MS: Millis = 3_000;
/**
 * A starting agent sends End-of-RIB after this long at the latest. By then the host has claimed all
 * VIPs that it can, even without a quorum.
 */
const MAX_RESTART_MS: Millis = 15_000;

type RoutingAlarm = Alarm<'bgp-no-gateway' | 'bgp-peer-ignored' | 'bgp-graceful-restart-off'>;

export interface RoutingDeps extends UplinksDeps {
  readonly clock: Clock;
  readonly bgp: BgpAnnouncer;
  readonly route: Pick<RouteProcess, 'configure' | 'problem' | 'setRoutes' | 'renew'>;
  readonly view: () => Pick<ClusterView, 'state' | 'selfId' | 'quorum' | 'divergence'>;
  readonly ipOf: (host: string) => string | null;
  /**
   * The path of the file in which this member stores a BGP password from a Kubernetes Secret. Each
   * version of the password has its own file.
   */
  readonly passwordFileOf: (version: string) => string;
  /** Whether the whole host is shutting down. False if that is still unknown after `limitMs`. */
  readonly isHostShuttingDown: (limitMs: Millis) => Promise<boolean>;
  /** The uplinks, the peers or the ranks have changed. */
  readonly onChange: () => void;
}

export type VipRouting = Pick<Routing, 'update' | 'announcer' | 'problem' | 'ranks'>;

/** Where this host lacks BGP sessions. The leader moves VIPs to members that lack fewer. */
export interface Ranks {
  readonly controlPlane?: RouteRank;
  readonly pools: readonly PoolRank[];
}

export class Routing {
  /** The host's address table, with the uplinks marked. */
  readonly table: AddressTable;
  readonly #deps: RoutingDeps;
  readonly #uplinks: Uplinks;
  readonly #announcers = new Map<string, RouteAnnouncer>();
  /**
   * For peers that are configured as the default gateway: the last known address. It is kept while
   * the default route is missing, so that the session stays and reports why it is down.
   */
  readonly #gateways = new Map<string, string>();
  /** This host's peers in the spec. */
  #peers: readonly BgpPeerSpec[] = [];
  /**
   * Whether sessions may start with the peers that come from Kubernetes BGPPeer resources. Such
   * peers must never get the routes of control-plane VIPs. Their sessions therefore start only
   * after those routes have been restricted to the peers that the operator has put in the spec.
   */
  #admitsResources = false;
  #unsafeAggregates: ReadonlySet<string> = new Set();
  #alarms: RoutingAlarm[] = [];
  #spec: Spec | null = null;
  #vips: ReadonlyMap<string, VipSpec> = new Map();
  /** Null while routing is unused. */
  #timer: Timer | null = null;
  #isLeaving = false;
  /** When this agent got its first peer. */
  #peeredAt: Millis | null = null;
  #isRestarting = true;
  readonly #nextHopRules = new WeakMap<ClusterState, ReturnType<typeof nextHopRule>>();
  readonly #sessionRanks = new SessionRanks();
  #ranks: Ranks = { pools: [] };
  #rankTimer: Timer | null = null;

  constructor(deps: RoutingDeps) {
    this.#deps = deps;
    this.#uplinks = new Uplinks(deps);
    this.table = { ...deps.table, links: () => this.#uplinks.links() };
  }

  /** Call after a change of the spec, the members or the host, before VIPs are placed. */
  update(): void {
    const { spec } = this.#deps.view().state;
    if (this.#isLeaving || (this.#timer === null && !usesRouting(spec))) return;
    this.#poll();
    if (spec === this.#spec) return;
    this.#spec = spec;
    const hasResources = spec.bgp?.peers.some(({ owner }) => owner) === true;
    const limited = (vip: VipSpec): VipSpec =>
      hasResources && vip.announce === 'bgp' ? { ...vip, peers: [specPeers] } : vip;
    this.#vips = new Map(spec.vips.map((vip) => [vip.address, limited(vip)]));
    for (const announcer of this.#announcers.values()) announcer.refresh();
    if (!hasResources) this.#admitsResources = false;
    else if (!this.#admitsResources) queueMicrotask(() => this.#admitResources());
  }

  /**
   * Returns a factory for the announcer of the VIPs that are held under one lease or grant.
   * @param group the name of that lease or grant
   */
  announcer(group: string): AnnouncerFactory {
    return (neighbors) => {
      const announcer = new RouteAnnouncer({
        clock: this.#deps.clock,
        group,
        isNextHop: (address) => !this.#isLeaving && this.#isNextHop(address),
        neighbors,
        sinks: this.#deps,
        announcementOf: (address) => this.#announcementOf(address),
        sessionsWith: (peers) => this.#sessionsWith(peers),
        mayAggregate: (prefix) => !this.#unsafeAggregates.has(prefix),
        isOnLink: (address) => this.#isOnLink(address),
      });
      this.#announcers.get(group)?.clear();
      this.#announcers.set(group, announcer);
      return announcer;
    };
  }

  /**
   * Why this host cannot announce the address, or null if it can. A BGP session that is down
   * normally does not count as such a problem, because the router may have kept the routes. It only
   * worsens the host's rank.
   */
  problem(address: string, { announce, ecmp, arp, peers }: Announcement): string | null {
    // For a pool with both ECMP and ARP, the holder needs no BGP session. Routed clients reach the
    // VIP through the routes of other hosts, and clients on the link reach the holder by ARP.
    if (announce === undefined || (ecmp && arp && announce === 'bgp')) return null;
    const family = ipFamily(address) ?? 4;
    if (announce === 'route') return this.#deps.route.problem(family);
    // A stopping agent closes its sessions for a graceful restart. That is no problem to report,
    // because the routers keep its routes and it still serves its VIPs.
    if (this.#isLeaving) return null;
    const only = peers ?? this.#vips.get(address)?.peers;
    const wanted = only && this.#sessionsWith(only);
    const sessions = this.#deps.bgp.sessions().filter(({ peer }) => wanted?.includes(peer) ?? true);
    if (sessions.length === 0) return `this host has no BGP peer${peers ? ' of this pool' : ''}`;
    if (sessions.some(({ families }) => families.includes(family))) return null;
    // A session that is merely down is reported to the leader through the host's rank, and not as a
    // problem.
    if (this.#sessionRanks.awaitsSession(family, wanted)) return null;
    return `no BGP session for IPv${family} is established (see \`holdfast bgp status\`)`;
  }

  ranks(): Ranks {
    return this.#ranks;
  }

  sessions(): readonly BgpSessionStatus[] {
    return this.#deps.bgp.sessions();
  }

  alarms(): readonly RoutingAlarm[] {
    const unsupported = this.sessions()
      .filter(({ gracefulRestart }) => gracefulRestart === false)
      .map(({ peer }) => ({
        ...restartAlarm(peer, 'the router does not offer it'),
        remedy: 'enable graceful restart, or its helper mode, on the router',
      }));
    return [...this.#alarms, ...unsupported];
  }

  /**
   * Prepares the routers for the agent's stop. This host still serves its VIPs when this returns.
   * Where graceful restart applies, routers keep this host's routes. All other routes get the
   * graceful shutdown community (RFC 8326), so that routers prefer other hosts.
   *
   * If the whole host is shutting down, no graceful restart begins, because routers would keep
   * sending clients to the host for a minute after it is off. The check for a shutdown adds no
   * delay: it runs during the time that routers are given anyway to switch to other hosts.
   */
  async leave(): Promise<void> {
    const { bgp, clock, view } = this.#deps;
    const { state, selfId } = view();
    this.#isLeaving = true;
    this.#rankTimer?.cancel();
    this.#timer?.cancel();
    const kept = poolsKeptInRestart(selfId, state);
    const hasEcmp = [...this.#announcers.values()].some((each) => each.hasEcmp);
    const routersHaveSwitched = hasEcmp ? sleep(clock, GRACEFUL_SHUTDOWN_MS) : null;
    const isShutdown = hasEcmp && kept.size > 0 && (await this.#isHostShuttingDown());
    const isLost = (pool: PoolSpec): boolean =>
      kept.has(pool.name) && (isShutdown || !this.#mayKeep(pool));
    const lost = state.spec.pools?.filter(isLost) ?? [];
    if (kept.size > 0 && !isShutdown) bgp.beginRestart();
    bgp.setGracefulShutdown(true);
    await routersHaveSwitched;
    // The spec enables graceful restart for the `lost` pools, so the leader expects routers to keep
    // this host's routes. But they will not, because the host is shutting down or the routers lack
    // graceful restart. To tell the leader so, this host reports the worst rank for those pools.
    this.#ranks = { ...this.#ranks, pools: [...this.#ranks.pools, ...lost.flatMap(unroutedRanks)] };
  }

  async #isHostShuttingDown(): Promise<boolean> {
    const { clock, isHostShuttingDown } = this.#deps;
    const answer = isHostShuttingDown(GRACEFUL_SHUTDOWN_MS);
    return (await within(clock, GRACEFUL_SHUTDOWN_MS, answer)) === true;
  }

  /**
   * Whether any of the pool's routers might keep this host's routes during a graceful restart. A
   * router whose session is down counts as one that might. So the result is false only if all
   * sessions are established and no router has offered graceful restart.
   */
  #mayKeep({ peers }: PoolSpec): boolean {
    const wanted = peers && this.#sessionsWith(peers);
    return this.sessions().some(
      ({ peer, state, gracefulRestart }) =>
        wanted?.includes(peer) !== false && (gracefulRestart ?? state !== 'established'),
    );
  }

  async stop(): Promise<void> {
    this.#deps.route.configure(null);
    await this.#deps.bgp.stop();
  }

  #admitResources(): void {
    if (this.#isLeaving) return;
    this.#admitsResources = true;
    this.#poll();
    this.#deps.onChange();
  }

  /** Returns whether the uplinks or the peers have changed. */
  #poll(): boolean {
    const { clock, bgp, route, view, ipOf, onChange } = this.#deps;
    const { state, selfId } = view();
    const self = memberById(state, selfId);
    this.#timer?.cancel();
    this.#timer = usesRouting(state.spec)
      ? atBeat(clock, POLL_MS, () => {
          if (this.#poll()) onChange();
        })
      : null;

    const mayHold = self !== undefined && self.joinsAs !== 'witness';
    const used = new Set(mayHold ? announcements(state.spec).map((it) => it.announce) : []);
    const own = mayHold ? peersOf(state.spec, self.name, state.kubernetes?.peerHosts) : [];
    const hasOtherPeers = this.#select(
      own.filter(({ owner }) => owner === undefined || this.#admitsResources),
      unsafeAggregates(state, selfId),
    );
    const peers = this.#resolve(this.#peers, state.spec);
    bgp.setPeers(peers);
    if (this.#isRestarting && peers.length > 0) this.#checkRestart();
    this.#rank(state, peers);
    bgp.setGracefulShutdown(self?.draining === true);
    route.configure(used.has('route') ? (state.spec.routes ?? defaultRoutes) : null);
    if (used.size === 0) return this.#uplinks.clear();
    const voters = state.members
      .filter(({ joinsAs }) => joinsAs === 'voter')
      .flatMap(({ address }) => ipOf(hostOf(address)) ?? []);
    const addresses = peers.map(({ address }) => address);
    const interfaces = addresses.flatMap((address) => peerInterface(address) ?? []);
    return this.#uplinks.find([...addresses, ...voters], interfaces) || hasOtherPeers;
  }

  /**
   * After the agent's start, decides when to tell routers that its routes are complete
   * (End-of-RIB). A router then drops each route that it has kept through the restart and has not
   * been sent again. So this waits, up to a limit, until the host holds all VIPs that it should
   * announce.
   */
  #checkRestart(): void {
    const { clock, bgp, view } = this.#deps;
    const { state, quorum } = view();
    this.#peeredAt ??= clock.now();
    const ageMs = clock.now() - this.#peeredAt;
    const announcers = [...this.#announcers.values()];
    const isMissing = (address: string): boolean =>
      this.#isNextHop(address) && !announcers.some((it) => it.holds(address));
    const addresses = [...(state.services?.allocations.keys() ?? [])];
    const isComplete = ageMs >= MIN_RESTART_MS && quorum && !addresses.some(isMissing);
    if (!isComplete && ageMs < MAX_RESTART_MS) return;
    this.#isRestarting = false;
    // End-of-RIB must follow the routes that the announcers have queued in earlier microtasks.
    queueMicrotask(() => bgp.endRestart());
  }

  #isNextHop(address: string): boolean {
    const { state, selfId, divergence } = this.#deps.view();
    const vip = state.services?.allocations.get(address);
    if (vip === undefined || divergence === 'excluded') return false;
    const rule = this.#nextHopRules.get(state) ?? nextHopRule(state);
    this.#nextHopRules.set(state, rule);
    return rule(selfId, vip);
  }

  /**
   * Stores this host's peers, and the aggregate prefixes that it must not announce. Both can change
   * without any change of the spec. Returns whether the peers have changed.
   */
  #select(peers: readonly BgpPeerSpec[], unsafe: ReadonlySet<string>): boolean {
    const hasOtherPeers = !sameData(peers, this.#peers);
    const hasOtherAggregates = unsafe.symmetricDifference(this.#unsafeAggregates).size > 0;
    this.#peers = peers;
    this.#unsafeAggregates = unsafe;
    if (hasOtherPeers || hasOtherAggregates) {
      for (const announcer of this.#announcers.values()) announcer.refresh();
    }
    return hasOtherPeers;
  }

  #rank(state: ClusterState, peers: readonly BgpPeer[]): void {
    const { vips, pools = [] } = state.spec;
    const { clock, bgp, onChange } = this.#deps;
    const now = clock.now();
    const changesAt = this.#sessionRanks.observe(peers, bgp.sessions(), now);
    this.#rankTimer?.cancel();
    this.#rankTimer = Number.isFinite(changesAt) ? clock.after(changesAt - now, onChange) : null;
    const isRanked = ({ announce, ecmp }: Announcement): boolean => announce === 'bgp' && !ecmp;
    const controlPlane = onePerFamily(vips.filter(isRanked).map(({ address }) => address))
      .map(([family]) => this.#sessionRanks.rank(family, now, this.#sessionsWith([specPeers])))
      .reduce(addRanks, bestRank);
    const ranked = pools.filter(isRankedPool);
    const poolRanks = ranked.flatMap(({ name, addresses, ecmp, peers: only }) =>
      onePerFamily(addresses).map(([family, range]) => ({
        subject: rankSubject(name, range),
        ...this.#sessionRanks.rank(family, now, only && this.#sessionsWith(only)),
        ...(!ecmp && this.#areOnLink(addresses, family) && { isOnLink: true }),
      })),
    );
    this.#ranks = {
      ...(controlPlane.asSuccessor > 0 && { controlPlane }),
      pools: poolRanks.filter(({ asSuccessor }) => asSuccessor > 0),
    };
  }

  #isOnLink(address: string): boolean {
    return this.#uplinks.addressed.some((link) => isNear(address, link));
  }

  #areOnLink(ranges: readonly string[], family: IpFamily): boolean {
    const firsts = firstAddresses({ addresses: ranges });
    return firsts.every((address) => ipFamily(address) !== family || this.#isOnLink(address));
  }

  #resolve(specs: readonly BgpPeerSpec[], spec: Spec): readonly BgpPeer[] {
    const { vips } = spec;
    const peers = new Map<string, BgpPeer>();
    /**
     * The addresses of the peers that the operator has put in the spec, as opposed to those from
     * Kubernetes BGPPeer resources. They come first in `specs`, so that a later BGPPeer with the
     * same address can be recognized and is not allowed to replace them.
     */
    const ofSpec = new Set<string>();
    this.#alarms = [];
    for (const each of specs) {
      const { name, hosts: _, nodeSelectors, owner, passwordSecret, ...settings } = each;
      const { families, localAs, peerAs, holdTimeMs, gracefulRestart, ...peer } = settings;
      const address = this.#addressOf(peer.address);
      if (address === undefined) {
        this.#alarms.push({
          code: 'bgp-no-gateway',
          subject: peer.address,
          message: `BGP peer ${peer.address}: this host has no default gateway`,
        });
      } else if (owner !== undefined && ofSpec.has(address)) {
        this.#alarms.push({
          code: 'bgp-peer-ignored',
          subject: name,
          message: `the BGPPeer ${name} is ignored: ${address} is a peer in the spec`,
        });
      } else if (address === peer.address || !peers.has(address)) {
        // One router may be configured twice: by its address, and as the default gateway. The entry
        // with the address wins.
        const holdTimeSeconds = Math.floor(holdTimeMs / 1_000);
        if (owner === undefined) ofSpec.add(address);
        const obstacle = gracefulRestart && restartObstacle(each, spec);
        if (obstacle) this.#alarms.push(restartAlarm(address, `it receives ${obstacle}`));
        peers.set(address, {
          ...peer,
          address,
          localAsn: localAs,
          peerAsn: peerAs,
          holdTimeSeconds,
          ...(gracefulRestart && !obstacle && { restartMs: RESTART_MS }),
          ...(passwordSecret && {
            passwordFile: this.#deps.passwordFileOf(passwordSecret.version),
          }),
          ...(owner && vips.some(({ announce }) => announce === 'bgp') && { ignoresStalls: true }),
          ...(families && { families: families.map((it) => (it === 'ipv4' ? 4 : 6)) }),
        });
      }
    }
    return [...peers.values()];
  }

  #sessionsWith(peers: readonly string[]): readonly string[] {
    return this.#peers
      .filter((peer) => isAmong(peers, peer))
      .map(({ address }) => this.#gateways.get(address) ?? address);
  }

  #addressOf(peer: string): string | undefined {
    const family = gatewayPeers.get(peer);
    if (family === undefined) return peer;
    const route = this.#deps.table.defaultRoute(family);
    const ip = route?.gateway;
    const gateway = ip != null && isLinkLocal6(ip) ? `${ip}%${route?.interface}` : ip;
    if (gateway != null && gateway !== this.#gateways.get(peer)) {
      this.#gateways.set(peer, gateway);
      for (const announcer of this.#announcers.values()) announcer.refresh();
    }
    return this.#gateways.get(peer);
  }

  #announcementOf(address: string): Announcement {
    if (this.#timer === null) return {};
    const { spec, services } = this.#deps.view().state;
    const vip = services?.allocations.get(address);
    const own = spec.pools?.find(({ name }) => name === vip?.pool);
    const isCurrent = own !== undefined && (vip?.retainedFor || poolContains(own, address));
    return (
      this.#vips.get(address) ??
      (isCurrent ? own : undefined) ??
      // The pool that the VIP was allocated from may no longer have its address, and the controller
      // may not have updated the allocation yet. It will move the VIP to the pool that has the
      // address now, or else let the Service retain it.
      spec.pools?.find((pool) => poolContains(pool, address)) ??
      own ??
      {}
    );
  }
}

function restartAlarm(peer: string, why: string): RoutingAlarm {
  const message = `graceful restart is off for the BGP peer ${peer}: ${why}`;
  return { code: 'bgp-graceful-restart-off', subject: peer, message };
}

/** For each address family among these addresses or ranges, returns the family and one example. */
function onePerFamily(addresses: readonly string[]): readonly [IpFamily, string][] {
  return [...new Map(addresses.map((it): [IpFamily, string] => [it.includes(':') ? 6 : 4, it]))];
}

function unroutedRanks({ name, addresses }: PoolSpec): readonly PoolRank[] {
  const rank = { current: UNROUTED, asHolder: UNROUTED, asSuccessor: UNROUTED };
  return onePerFamily(addresses).map(([, range]) => ({
    subject: rankSubject(name, range),
    ...rank,
  }));
}

function addRanks(left: RouteRank, right: RouteRank): RouteRank {
  return {
    current: left.current + right.current,
    asHolder: left.asHolder + right.asHolder,
    asSuccessor: left.asSuccessor + right.asSuccessor,
  };
}
