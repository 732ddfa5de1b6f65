/** Where the addresses of each pool belong on this host, given its links and the spec. Pure. */

import { defined } from '../../base/assert.ts';
import { autoInterface, nowhere } from '../../base/interface-selector.ts';
import { hostOf } from '../../cluster/assign.ts';
import { firstAddresses, poolOverlapsSubnet, subnetOf } from '../../cluster/spec/pools.ts';
import { announcementOf } from '../../cluster/spec/routing.ts';
import type { PoolSpec } from '../../cluster/spec/spec.ts';
import { findVip } from '../../cluster/spec/vip-index.ts';
import type { ClusterState } from '../../cluster/state/state.ts';
import type { AgentConfig } from '../../config/agent-config.ts';
import { findLink } from '../../lan/links.ts';
import type { VipRouting } from '../../routing/agent/routing.ts';
import { type PlacedVip, placeVips } from '../../vip/agent/placement.ts';
import { isNear } from '../../vip/placement.ts';
import type { Link } from '../../vip/ports.ts';

type LocalChoice = Pick<AgentConfig, 'interface' | 'interfaces'>;

const noLocalChoice: LocalChoice = { interface: null, interfaces: {} };

export class PoolPlaces {
  /** The links that could carry a Service VIP. Omits those of pods, which change often. */
  readonly links: Link[];
  /** The names of the links that a pool lists in its `interfaces`. */
  readonly listedLinks = new Set<string>();
  /** By the name of one of `links`, its IPv6 link-local address. */
  readonly linkLocals = new Map<string, string>();
  readonly ownMacs: ReadonlySet<string>;
  /** Of the links on which it would hold them. */
  readonly carrierMacs: readonly string[];
  /** Including former members, whose MACs a switch with ARP suppression may still give out. */
  readonly memberMacs: ReadonlySet<string>;
  /** This host's subnets that overlap a pool, as CIDRs. */
  readonly subnets: readonly string[];
  /** By name, the pools of which this host can hold no address, and why. */
  readonly refusedPools = new Map<string, string>();
  /** Equal for two instances that place every address alike. */
  readonly fingerprint: string;
  readonly #currentMacs: ReadonlySet<string>;
  readonly #pools: ReadonlyMap<string, PoolSpec>;
  readonly #config: LocalChoice;
  readonly #routing: Pick<VipRouting, 'problem'> | undefined;
  /** By address. Empty until the pools have been placed, which one Service must not affect. */
  readonly #chosen: ReadonlyMap<string, string> = new Map();
  /** Fencing one of these would cut off the control plane. */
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
      if (problem != null) this.refusedPools.set(name, problem);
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

  /** Whether the Services still choose the same interfaces in this state. */
  hasChoicesOf(state: ClusterState): boolean {
    const chosen = chosenInterfaces(state);
    if (chosen.size !== this.#chosen.size) return false;
    return [...chosen].every(([address, name]) => this.#chosen.get(address) === name);
  }

  place(address: string, pool: string): Pick<PlacedVip, 'interface' | 'problem' | 'isRouted'> {
    const use = this.#reserved.get(address);
    if (use !== undefined) return { interface: null, problem: `${address} is ${use}` };
    return this.#place(address, pool, this.links);
  }

  /** The links on which a holder answers in addition to that of {@link place}. */
  otherLinks(address: string, pool: string): readonly Link[] {
    const listed = this.#listed(address, pool, this.links);
    if (listed.length < 2) return [];
    const own = this.place(address, pool).interface;
    return listed.filter(({ name, up }) => up && name !== own);
  }

  /** The pool's interfaces that have an address, and so are in use, but are down. */
  failedLinks(address: string, pool: string): readonly string[] {
    return this.#listed(address, pool, this.links)
      .filter(({ up, addresses }) => !up && addresses.length > 0)
      .map(({ name }) => name);
  }

  isAssignOnly(pool: string): boolean {
    return this.#pools.get(pool)?.interface === nowhere;
  }

  sharedRole(pool: string): PoolSpec['shared'] {
    return this.#pools.get(pool)?.shared;
  }

  /** A removed host may have joined the other cluster of a shared pool. */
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
   * The host's `interface` was chosen for the control-plane VIP, so a pool's interface and subnet
   * come first. Null selects by subnet.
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

  /** Of several interfaces, one that is up, preferably in the address's subnet. */
  #named(address: string, pool: PoolSpec, links: readonly Link[]): string | null {
    const listed = this.#listed(address, pool.name, links);
    const up = listed.filter((link) => link.up);
    const first = up.find((link) => isNear(address, link)) ?? up[0] ?? listed[0];
    return first?.name ?? pool.interfaces?.[0] ?? pool.interface;
  }

  /** Those of the pool's `interfaces` that this host has, unless it chooses for the address. */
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

/** In IPVS mode, kube-proxy binds every Service VIP to its dummy interface on every node. */
function hostAddresses(link: Link, vips: ClusterState['spec']['vips']): Link['addresses'] {
  if (link.name === 'kube-ipvs0') return [];
  return link.addresses.filter(
    ({ address }) => !address.startsWith('fe80:') && findVip(vips, address) === undefined,
  );
}
