/**
 * Decides on which of this host's interfaces each Service VIP belongs, or why the host cannot hold
 * it. Pure.
 *
 * For example, if eth1 has the address 10.0.0.11/24, the VIP 10.0.0.200 goes on eth1, because that
 * interface is in the VIP's subnet. A pool, a Service or the host's agent.yaml can name another
 * interface. To *place* a VIP is to make this choice.
 *
 * An instance never changes. The holder builds a new one when the links, the spec or the members
 * change.
 */

import { defined } from '../../base/assert.ts';
import { autoInterface, nowhere } from '../../base/interface-selector.ts';
import { hostOf } from '../../cluster/assign.ts';
import {
  firstAddresses,
  poolContains,
  poolOverlapsSubnet,
  subnetOf,
} from '../../cluster/spec/pools.ts';
import { announcementOf } from '../../cluster/spec/routing.ts';
import type { PoolSpec } from '../../cluster/spec/spec.ts';
import { findVip } from '../../cluster/spec/vip-index.ts';
import type { ClusterState } from '../../cluster/state/state.ts';
import type { AgentConfig } from '../../config/agent-config.ts';
import { findLink } from '../../lan/links.ts';
import type { VipRouting } from '../../routing/agent/routing.ts';
import { type PlacedVip, placeVips } from '../../vip/agent/placement.ts';
import { isNear } from '../../vip/interface-choice.ts';
import type { Link } from '../../vip/ports.ts';

type LocalChoice = Pick<AgentConfig, 'interface' | 'interfaces'>;

const noLocalChoice: LocalChoice = { interface: null, interfaces: {} };

export class PoolInterfaces {
  /**
   * The links that could carry a Service VIP. The interfaces of pods are left out, because they
   * come and go often, and each change would make the holder place all VIPs again.
   */
  readonly links: Link[];
  /** The names of the links that a pool lists in its `interfaces`. */
  readonly listedLinks = new Set<string>();
  /** By interface name, the IPv6 link-local address of each of `links` that has one. */
  readonly linkLocals = new Map<string, string>();
  readonly ownMacs: ReadonlySet<string>;
  /** The MACs of the interfaces on which this host would hold Service VIPs. */
  readonly carrierMacs: readonly string[];
  /**
   * The MACs of all members, including removed ones. A switch with ARP suppression answers from its
   * own cache, and so may still answer for a VIP with the MAC of a removed member.
   */
  readonly memberMacs: ReadonlySet<string>;
  /** This host's subnets that overlap a pool, as CIDRs. */
  readonly subnets: readonly string[];
  /** By name, the pools of which this host can hold no address, and why. */
  readonly refusedPools = new Map<string, string>();
  /** If two instances have the same fingerprint, they place every VIP in the same way. */
  readonly fingerprint: string;
  readonly #currentMacs: ReadonlySet<string>;
  readonly #pools: ReadonlyMap<string, PoolSpec>;
  readonly #config: LocalChoice;
  readonly #routing: Pick<VipRouting, 'problem'> | undefined;
  /**
   * By address, the interface that the VIP's Service has chosen from its pool's `interfaces`. The
   * constructor fills this only after it has computed `refusedPools`, which it does by trying
   * sample addresses of each pool. Otherwise one Service's choice of an unusable interface could
   * make the host refuse the whole pool.
   */
  readonly #chosen: ReadonlyMap<string, string> = new Map();
  /**
   * The addresses that must never become Service VIPs, each with the reason: those of this host, of
   * the members and of the control plane. The fence would drop their traffic.
   */
  readonly #reserved = new Map<string, string>();

  constructor(
    state: ClusterState,
    all: readonly Link[],
    config: LocalChoice,
    routing?: Pick<VipRouting, 'problem'>,
  ) {
    const { spec, members, removedMacs } = state;
    this.#routing = routing;
    this.#config = config;
    this.#pools = new Map(spec.pools?.map((pool) => [pool.name, pool]));
    this.ownMacs = new Set(all.flatMap(({ mac }) => mac ?? []));
    this.#currentMacs = new Set(members.flatMap(({ macs }) => macs));
    this.memberMacs = new Set([...this.#currentMacs, ...removedMacs]);
    const links = all.map((link) => ({ ...link, addresses: hostAddresses(link, spec.vips) }));
    this.subnets = subnetsOf(links, spec.pools ?? []);
    const placed = Object.keys(config.interfaces).map((address) => this.#place(address, '', links));
    for (const { name, addresses } of this.#pools.values()) {
      const firsts = firstAddresses({ addresses }).map((it) => this.#place(it, name, links));
      placed.push(...firsts);
      for (const link of firsts.flatMap(({ address }) => this.#listed(address, name, links)))
        this.listedLinks.add(link.name);
      const problem = firsts.every((vip) => vip.problem !== null) ? firsts[0]?.problem : null;
      if (problem != null && !this.#canHoldRetained(state, name, links))
        this.refusedPools.set(name, problem);
    }
    const selected = new Set([...placed.map((vip) => vip.interface), ...this.listedLinks]);
    for (const { dhcp, interface: wanted } of this.#pools.values()) {
      if (dhcp) selected.add(findLink(links, wanted ?? config.interface ?? '', '')?.name ?? null);
    }
    this.carrierMacs = links.flatMap(({ name, mac }) => (selected.has(name) && mac) || []);
    this.links = links
      .filter(
        ({ name, addresses, isUplink }) => isUplink || selected.has(name) || addresses.length > 0,
      )
      .map((link) => (selected.has(link.name) ? link : { ...link, carriers: [] }));
    for (const { name, addresses } of this.links) {
      for (const { address } of addresses) this.#reserved.set(address, `configured on ${name}`);
      const link = all.find((it) => it.name === name);
      const linkLocal = link?.addresses.find(({ address }) => address.startsWith('fe80:'));
      if (linkLocal !== undefined) this.linkLocals.set(name, linkLocal.address);
    }
    for (const { name, address } of members)
      this.#reserved.set(hostOf(address), `the address of ${name}`);
    for (const { address } of spec.vips) this.#reserved.set(address, 'a control-plane VIP');
    this.#chosen = chosenInterfaces(state);
    const reserved = [...this.#reserved.keys()];
    this.fingerprint = JSON.stringify([
      this.links,
      placed,
      spec.pools,
      reserved,
      [...this.#chosen],
    ]);
  }

  /**
   * If an AddressPool's range is edited to a wrong subnet, its Services retain their addresses. The
   * host must not refuse the whole pool then, because it can still hold those.
   */
  #canHoldRetained({ services }: ClusterState, name: string, links: readonly Link[]): boolean {
    const pool = defined(this.#pools.get(name), 'a pool of the spec');
    if (pool.owner !== 'kubernetes') return false;
    return [...(services?.allocations.values() ?? [])].some(
      ({ address, pool: own }) =>
        own === name &&
        !poolContains(pool, address) &&
        this.#place(address, name, links).problem === null,
    );
  }

  /** Whether the Services in `state` choose the same interfaces as when this instance was built. */
  hasChoicesOf(state: ClusterState): boolean {
    const chosen = chosenInterfaces(state);
    if (chosen.size !== this.#chosen.size) return false;
    return [...chosen].every(([address, name]) => this.#chosen.get(address) === name);
  }

  /** The VIP's interface on this host, or the problem that keeps the host from holding the VIP. */
  place(
    address: string,
    pool: string,
  ): Pick<PlacedVip, 'interface' | 'problem' | 'isRouted' | 'tunnel'> {
    const use = this.#reserved.get(address);
    if (use !== undefined) return { interface: null, problem: `${address} is ${use}` };
    return this.#place(address, pool, this.links);
  }

  /**
   * If the pool lists several interfaces, the holder answers on all that are up. Returns those
   * links, apart from the one that {@link place} has chosen.
   */
  otherLinks(address: string, pool: string): readonly Link[] {
    const listed = this.#listed(address, pool, this.links);
    if (listed.length < 2) return [];
    const own = this.place(address, pool).interface;
    return listed.filter(({ name, up }) => up && name !== own);
  }

  /**
   * The names of the pool's listed interfaces that are down. An interface without an address is
   * left out, because it is probably unused on this host.
   */
  failedLinks(address: string, pool: string): readonly string[] {
    return this.#listed(address, pool, this.links)
      .filter(({ up, addresses }) => !up && addresses.length > 0)
      .map(({ name }) => name);
  }

  /** Whether the pool only gives Services their addresses, and no host is meant to hold them. */
  isAssignOnly(pool: string): boolean {
    return this.#pools.get(pool)?.interface === nowhere;
  }

  sharedRole(pool: string): PoolSpec['shared'] {
    return this.#pools.get(pool)?.shared;
  }

  /**
   * Whether the MAC belongs to this cluster. A removed member still counts, except in a pool that
   * two clusters share, because the removed host may have joined the other cluster.
   */
  isMember(mac: string, pool: string): boolean {
    return (this.sharedRole(pool) === undefined ? this.memberMacs : this.#currentMacs).has(mac);
  }

  #place(address: string, pool: string, links: readonly Link[]): PlacedVip {
    const wanted = this.#selector(address, this.#pools.get(pool), links);
    const announcement = announcementOf(this.#pools.get(pool) ?? {});
    const [placed] = placeVips(
      [{ address, interface: wanted, onConflict: 'defend', ...announcement }],
      links,
      noLocalChoice,
    );
    const problem = placed?.problem ?? this.#routing?.problem(address, announcement) ?? null;
    return { ...defined(placed, 'a placement'), problem };
  }

  /**
   * The interface that the configuration asks for, for this VIP. Null means whichever interface is
   * in the VIP's subnet.
   *
   * A choice for this one address comes first, from agent.yaml or else from the Service. Next is
   * the pool's interface, and then a link in the VIP's subnet. The general `interface` in
   * agent.yaml was chosen for the control-plane VIP, so it is only a fallback.
   */
  #selector(address: string, pool: PoolSpec | undefined, links: readonly Link[]): string | null {
    const { interface: hostChoice, interfaces } = this.#config;
    const isAuto = pool?.interface === autoInterface;
    const named = isAuto || pool === undefined ? null : this.#named(address, pool, links);
    if (named === nowhere) return nowhere;
    const forAddress = interfaces[address];
    if (forAddress !== undefined) return forAddress;
    const chosen = this.#chosen.get(address);
    if (chosen !== undefined) return chosen;
    const isRouted = pool?.announce !== undefined;
    const hostLink = hostChoice === null ? undefined : findLink(links, hostChoice, address);
    const isOnHostLink = hostLink !== undefined && isNear(address, hostLink);
    if (named !== null) {
      const hasStandIn = isOnHostLink || (isRouted && hostLink !== undefined);
      return hasStandIn && findLink(links, named, address) === undefined ? hostChoice : named;
    }
    if (isOnHostLink) return hostChoice;
    if (links.some((link) => link.mac !== null && !link.loopback && isNear(address, link)))
      return null;
    return hostChoice ?? (isAuto ? autoInterface : null);
  }

  /**
   * The interface that the pool names. If the pool lists several, this prefers one that is up, and
   * among those one in the VIP's subnet.
   */
  #named(address: string, pool: PoolSpec, links: readonly Link[]): string | null {
    const listed = this.#listed(address, pool.name, links);
    const up = listed.filter((link) => link.up);
    const first = up.find((link) => isNear(address, link)) ?? up[0] ?? listed[0];
    return first?.name ?? pool.interfaces?.[0] ?? pool.interface;
  }

  /**
   * This host's links among the pool's `interfaces`, or only the one that the Service has chosen.
   * Empty if agent.yaml names an interface for this address, which overrides the list.
   */
  #listed(address: string, pool: string, links: readonly Link[]): readonly Link[] {
    const chosen = this.#chosen.get(address);
    const selectors = chosen === undefined ? this.#pools.get(pool)?.interfaces : [chosen];
    if (selectors === undefined || this.#config.interfaces[address] !== undefined) return [];
    return [...new Set(selectors.flatMap((it) => findLink(links, it, address) ?? []))];
  }
}

function chosenInterfaces({ spec, services }: ClusterState): ReadonlyMap<string, string> {
  const chosen = new Map<string, string>();
  for (const { name, interfaces } of spec.pools ?? []) {
    if (interfaces === undefined) continue;
    for (const { address, pool, interface: link = '' } of services?.allocations.values() ?? []) {
      if (pool === name && interfaces.includes(link)) chosen.set(address, link);
    }
  }
  return chosen;
}

function subnetsOf(links: readonly Link[], pools: readonly PoolSpec[]): string[] {
  const all = links
    .filter(({ mac, loopback }) => mac !== null && !loopback)
    .flatMap(({ addresses }) => addresses)
    .flatMap(({ address, prefixLength }) => subnetOf(address, prefixLength) ?? []);
  return [...new Set(all)].filter((it) => pools.some((pool) => poolOverlapsSubnet(pool, it)));
}

/**
 * The link's addresses that really belong to this host. Control-plane VIPs and link-local addresses
 * are left out. So is all of `kube-ipvs0`, to which kube-proxy in IPVS mode adds every Service VIP
 * on every node.
 */
function hostAddresses(link: Link, vips: ClusterState['spec']['vips']): Link['addresses'] {
  if (link.name === 'kube-ipvs0') return [];
  return link.addresses.filter(
    ({ address }) => !address.startsWith('fe80:') && findVip(vips, address) === undefined,
  );
}
