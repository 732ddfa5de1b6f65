/**
 * The IP addresses at which this host reaches members and backends. It starts from the addresses in
 * the replicated state, applies the local overrides that `holdfast member renumber` has set, and
 * resolves DNS names. Every query is answered from memory.
 *
 * A wrong address can make a peer unreachable, but cannot make this host trust a stranger, because
 * peers are authenticated by their keys.
 */
import type { Alarm } from '../base/alarm.ts';
import type { Clock } from '../base/clock.ts';
import { describeError } from '../base/errors.ts';
import { isHostName } from '../base/host-name.ts';
import { inSubnet, isLoopback } from '../base/ip.ts';
import type { Logger } from '../base/log.ts';
import { hostOf } from '../cluster/assign.ts';
import type { PeerAddress } from '../cluster/ports.ts';
import { votes } from '../cluster/state/roles.ts';
import { memberById } from '../cluster/state/state.ts';
import type { ClusterView } from '../cluster/view.ts';
import {
  type AddressOverride,
  dnsCacheFile,
  type MapFile,
  overridesFile,
} from '../config/address-files.ts';
import type { Paths } from '../config/paths.ts';
import type { Link, LinkAddress } from '../vip/ports.ts';
import { DnsCache, systemLookup } from './dns-cache.ts';
import {
  type IpOf,
  type OtherIpsOf,
  pickAddress,
  resolveEach,
  resolveEndpoint,
  usableAddresses,
} from './resolve.ts';
import { vipNameAlarms } from './vip-names.ts';

export interface AddressBookDeps {
  readonly clock: Clock;
  readonly log: Logger;
  readonly paths: Paths;
  /** This member's configured `host:port`. */
  readonly advertise: string;
  readonly view: () => ClusterView;
  readonly links: () => readonly Link[];
  /** Receives the peers that have an IP address. */
  readonly onPeers: (peers: readonly PeerAddress[]) => void;
  /** A name has a new answer. */
  readonly onResolved: () => void;
}

export class AddressBook {
  readonly #deps: AddressBookDeps;
  readonly #dns: DnsCache;
  readonly #overridesFile: MapFile<AddressOverride>;
  readonly #overrides: Map<string, AddressOverride>;
  #peers: readonly PeerAddress[] = [];
  #names: ReadonlySet<string> = new Set();
  #trackedState: ClusterView['state'] | null = null;
  #vips: { readonly of: unknown; readonly addresses: readonly string[] } | null = null;
  #localAddresses: readonly LinkAddress[] = [];
  /** Set to the IP address that this member advertises, while none of its interfaces has it. */
  #lostAddress: string | null = null;

  constructor(deps: AddressBookDeps) {
    this.#deps = deps;
    this.#overridesFile = overridesFile(deps.paths);
    this.#overrides = this.#load(this.#overridesFile);
    const cacheFile = dnsCacheFile(deps.paths);
    this.#dns = new DnsCache({
      clock: deps.clock,
      log: deps.log,
      lookup: systemLookup,
      saved: this.#load(cacheFile),
      onChange: (answers) => {
        this.#save(cacheFile, answers);
        this.hostChanged();
        this.setPeers(this.#peers);
        deps.onResolved();
      },
    });
  }

  readonly ipOf: IpOf = (host) => {
    if (!isHostName(host)) return host;
    const vips = this.#vipAddresses();
    const ip = pickAddress(this.#dns.addresses(host), vips);
    if (ip === null || !isLoopback(ip) || host !== hostOf(this.#deps.advertise)) return ip;
    // Debian's /etc/hosts maps a host's own name to 127.0.1.1, while its peers resolve the name to
    // a real address. So prefer an address that this host has in the subnet of a VIP.
    const inVipSubnet = this.#localAddresses
      .filter((own) => vips.some((vip) => inSubnet(vip, own.address, own.prefixLength)))
      .map(({ address }) => address);
    return pickAddress(inVipSubnet, vips) ?? ip;
  };

  readonly otherIpsOf: OtherIpsOf = (host) =>
    usableAddresses(this.#dns.addresses(host), this.#vipAddresses()).slice(1);

  /** A member's `host:port`, after `member renumber`. */
  endpointOf({ id, address }: Pick<PeerAddress, 'id' | 'address'>): string {
    const override = this.#overrides.get(id);
    return override?.from === address ? override.to : address;
  }

  /** The members that have an IP address, each with that address. */
  locate<T extends PeerAddress>(members: readonly T[]): readonly T[] {
    return resolveEach(members, (_, member) => resolveEndpoint(this.endpointOf(member), this.ipOf));
  }

  setPeers(peers: readonly PeerAddress[]): void {
    this.#peers = peers;
    this.#deps.onPeers(this.locate(peers));
  }

  /** Call with every new view of the cluster. */
  viewChanged({ state, quorum, selfId }: ClusterView): void {
    // Drop overrides only with a quorum. Without one, the state may be outdated, and an override
    // that is still needed could look obsolete.
    if (quorum) this.#dropObsoleteOverrides(state);
    const tracked = this.#trackedState;
    if (state.spec === tracked?.spec && state.members === tracked.members) return;
    this.#trackedState = state;
    const endpoints = [this.#deps.advertise, ...state.members.map((each) => this.endpointOf(each))];
    const role = memberById(state, selfId)?.joinsAs ?? 'voter';
    const frontends = role === 'voter' ? state.spec.frontends : [];
    const hosts = new Set(endpoints.map(hostOf));
    for (const { backends } of frontends)
      for (const { address } of backends.static) hosts.add(address);
    this.#names = new Set([...hosts].filter(isHostName));
    const vips = role === 'voter' ? state.spec.vips : [];
    this.#dns.track(new Set([...this.#names, ...vips.flatMap(({ dnsName }) => dnsName ?? [])]));
  }

  /** Call at startup and whenever this host's addresses may have changed. */
  hostChanged(): void {
    const { advertise, links, log } = this.#deps;
    this.#localAddresses = links().flatMap(({ addresses }) => addresses);
    const ip = this.ipOf(hostOf(advertise));
    if (ip === null) return;
    const isLocal = isLoopback(ip) || this.#localAddresses.some(({ address }) => address === ip);
    if (isLocal && this.#lostAddress !== null) log.info('agent.address-restored', { ip });
    if (!isLocal && this.#lostAddress !== ip) log.warn('agent.address-lost', { ip });
    this.#lostAddress = isLocal ? null : ip;
  }

  alarms(): readonly Alarm<'address-lost' | 'name-unresolved' | 'vip-name-changed'>[] {
    const { quorum, state } = this.#deps.view();
    const dnsAlarms = [
      ...[...this.#names].flatMap((name) => this.#dnsAlarm(name) ?? []),
      ...vipNameAlarms(state.spec.vips, this.#dns),
    ];
    // Peers can reach a member behind NAT at an address that none of its interfaces has. So a
    // missing address raises no alarm while this member has a quorum with other voters.
    const isReachable = quorum && state.members.filter(votes).length > 1;
    if (this.#lostAddress === null || isReachable) return dnsAlarms;
    const cause = 'none of its interfaces has that address';
    const message = `this host advertises ${this.#lostAddress}, but ${cause}`;
    return [{ code: 'address-lost', message }, ...dnsAlarms];
  }

  stop(): void {
    this.#dns.track(new Set());
  }

  #vipAddresses(): readonly string[] {
    const { vips } = this.#deps.view().state.spec;
    if (this.#vips?.of !== vips) this.#vips = { of: vips, addresses: vips.map((it) => it.address) };
    return this.#vips.addresses;
  }

  #dnsAlarm(name: string): Alarm<'name-unresolved'> | null {
    const about = { code: 'name-unresolved', subject: name } as const;
    const ip = this.ipOf(name);
    const error = this.#dns.error(name);
    if (error !== null) {
      const effect = ip === null ? 'it gets no traffic' : `its last known address ${ip} is used`;
      return { ...about, message: `cannot resolve ${name} (${error}), so ${effect}` };
    }
    if (ip !== null) return null;
    const answer = this.#dns.addresses(name).join(', ');
    if (answer === '') return { ...about, message: `waiting for the first DNS answer for ${name}` };
    const message = `${name} resolves to ${answer}, which is a VIP or not routable`;
    return { ...about, message, remedy: 'correct its DNS record' };
  }

  #dropObsoleteOverrides(state: ClusterView['state']): void {
    for (const [id, { from }] of this.#overrides) {
      if (memberById(state, id)?.address === from) continue;
      this.#overrides.delete(id);
      this.#save(this.#overridesFile, this.#overrides);
    }
  }

  #load<T>(file: MapFile<T>): Map<string, T> {
    try {
      return file.read();
    } catch (error) {
      this.#deps.log.warn('agent.file-ignored', { why: describeError(error) });
      return new Map();
    }
  }

  #save<T>(file: MapFile<T>, entries: ReadonlyMap<string, T>): void {
    file.write(entries).catch((error: unknown) => {
      this.#deps.log.warn('agent.file-not-saved', { path: file.path, why: describeError(error) });
    });
  }
}
