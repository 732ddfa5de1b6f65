/**
 * Notices that kube-proxy takes a VIP's clients for pods.
 *
 * Suppose that the LAN is 192.168.1.0/24, and kube-proxy's `clusterCIDR` is 192.168.0.0/16. n1
 * holds the VIP of a `Local` Service with pods on n1 and n2. kube-proxy lets pods reach all of a
 * Service's endpoints, without SNAT, so it sends half of the LAN's connections to n2. The replies
 * go from n2 straight to the client, with the pod's address, and the client ignores them.
 *
 * `Cluster` Services are not affected, because kube-proxy applies SNAT to all their clients. Nor is
 * IPVS mode, in which the pod range has no part in choosing an endpoint.
 *
 * A VIP may have no clients on the LAN at all: a routed VIP's can be anywhere, and
 * `loadBalancerSourceRanges` can exclude the LAN. For such VIPs, the finding is only advice. The
 * same goes for a host with Cilium beside kube-proxy, because Cilium's tunnel applies SNAT itself.
 */
import type { Clock, Millis } from '../../base/clock.ts';
import { ipFamily } from '../../base/ip.ts';
import { commonSubnet } from '../../base/subnet.ts';
import { abridged } from '../../base/words.ts';
import type { Detection } from '../../cluster/findings/finding.ts';
import { podRangeSubject } from '../../cluster/findings/service-texts.ts';
import { subnetOf } from '../../cluster/spec/pools.ts';
import type { Allocation } from '../../cluster/state/services.ts';
import { controlPlanePool } from '../../cluster/state/vip-services.ts';
import type { Link } from '../../vip/ports.ts';
import { decodeMap } from '../avoidance/map-codec.ts';
import type { ProxySettings } from '../avoidance/proxy-settings.ts';
import type { PoolInterfaces } from './pool-interfaces.ts';
import { ciliumInterface } from './proxy-watch.ts';

const REFRESH_MS: Millis = 10_000;
const MAX_ALARMS = 4;
const MAX_NAMED_VIPS = 5;

export interface PodRangeDeps {
  readonly clock: Clock;
  /** This member's address. */
  readonly ownAddress: () => string;
  /** The VIPs with Services that this host holds, and that kube-proxy may forward. */
  readonly held: () => readonly Allocation[];
  readonly places: () => Pick<PoolInterfaces, 'place' | 'links' | 'otherLinks'>;
  /** Whether this is a control-plane VIP that is announced as a route. */
  readonly isAnnounced: (address: string) => boolean;
  /** Null if kube-proxy does not serve its settings. Never rejects. */
  readonly readSettings: () => Promise<ProxySettings | null>;
  readonly endpointMap: () => Uint8Array | null;
}

/** What the endpoint map says about one port of a `Local` Service. */
interface LocalPort {
  /** Absent if all clients are admitted. */
  readonly sourceRanges: readonly string[] | undefined;
  readonly hasSeveralNodes: boolean;
}

/** By VIP. */
type LocalPorts = ReadonlyMap<string, readonly LocalPort[]>;

/** Reads nothing while this host holds no VIP with a `Local` Service. */
export class PodRange {
  readonly #deps: PodRangeDeps;
  /** The subnets that kube-proxy took for pods at the last reading. Empty if that failed. */
  #ranges: readonly string[] = [];
  #readAt: Millis = Number.NEGATIVE_INFINITY;
  /** The result of {@link #localPorts}, and the endpoint map that it is from. */
  #decoded: { readonly map: Uint8Array; readonly ports: LocalPorts } | null = null;

  constructor(deps: PodRangeDeps) {
    this.#deps = deps;
  }

  alarms(): readonly Detection[] {
    const held = this.#deps.held().filter(({ localMembers }) => localMembers !== null);
    if (held.length === 0) {
      this.#ranges = [];
      return [];
    }
    this.#refresh();
    if (this.#ranges.length === 0) return [];
    const alarms = [...Map.groupBy(held, podRangeSubject)].flatMap(([subject, vips]) =>
      this.#alarm(subject, vips),
    );
    const isAdvice = ({ severity }: Detection): number => Number(severity === 'advice');
    return alarms.sort((a, b) => isAdvice(a) - isAdvice(b)).slice(0, MAX_ALARMS);
  }

  #refresh(): void {
    const { clock, readSettings } = this.#deps;
    if (clock.now() - this.#readAt < REFRESH_MS) return;
    this.#readAt = clock.now();
    void readSettings().then((settings) => {
      this.#ranges = settings?.isIpvs === false ? (settings.podNetworks ?? []) : [];
    });
  }

  #alarm(subject: string, held: readonly Allocation[]): Detection[] {
    // A pool may span several networks. Finding the interface of each of thousands of VIPs would
    // take too long, so one VIP stands for those that differ only in their last part.
    const neighbors = Map.groupBy(
      held,
      (it) => `${it.address.replace(/\w*$/, '')} ${it.interface}`,
    );
    const overlapping = [...neighbors.values()].flatMap((vips) => {
      const overlap = vips[0] && this.#overlap(vips[0]);
      return overlap ? { overlap: overlap.text, onLan: overlap.isRouted ? [] : vips } : [];
    });
    const overlap = overlapping[0]?.overlap;
    if (overlap === undefined) return [];
    const vips = overlapping.flatMap((it) => it.onLan);
    const code = 'kube-proxy-pod-range';
    const cause = `kube-proxy's pod range ${overlap}, so it takes the clients there for pods`;
    if (this.#deps.places().links.some(({ name }) => name === ciliumInterface)) {
      const message = `${cause}; a Local Service may fail for them unless Cilium uses a tunnel`;
      return [{ code, subject, severity: 'advice', message }];
    }
    const affected = vips.filter((vip) => this.#losesClients(vip)).map((it) => it.address);
    if (affected.length === 0) {
      const message = `${cause}; a Local Service with pods on several nodes would fail for them`;
      return [{ code, subject, severity: 'advice', message }];
    }
    const message =
      `${cause}, and their connections to Local Services' pods on other nodes time out; ` +
      `this affects Service VIP ${abridged(affected.sort(), MAX_NAMED_VIPS)}`;
    return [{ code, subject, message }];
  }

  /**
   * Names the pod range and the clients' network, if the range includes this host's address in that
   * network. An overlap alone is not enough, because a network such as 10.0.0.0/8 may leave a part
   * of its addresses to the pods.
   */
  #overlap({ address: vip, pool }: Allocation): { text: string; isRouted: boolean } | undefined {
    const places = this.#deps.places();
    const { interface: name, isRouted = false } = places.place(vip, pool);
    const ownAddress = this.#deps.ownAddress();
    // Where the clients of a routed VIP are is not known. The hosts' own network stands in for it.
    const isUsed = (link: Link): boolean =>
      isRouted || pool === controlPlanePool
        ? link.addresses.some(({ address }) => address === ownAddress)
        : link.name === name;
    for (const link of [...places.links.filter(isUsed), ...places.otherLinks(vip, pool)]) {
      const networks = link.addresses
        .filter(({ address }) => ipFamily(address) === ipFamily(vip))
        .map(({ address, prefixLength }) => ({ address, text: subnetOf(address, prefixLength) }));
      // On an interface without an address, only the VIP shows which network the clients are in.
      if (networks.length === 0 && !isRouted)
        networks.push({ address: vip, text: `the network of pool ${pool}` });
      for (const { address, text } of networks) {
        const range = this.#ranges.find((it) => commonSubnet(it, address) !== null);
        if (range !== undefined)
          return { text: `${range} includes ${text} on ${link.name}`, isRouted };
      }
    }
    return undefined;
  }

  /**
   * Whether the VIP admits clients in the pod range, and has pods on several nodes. False while
   * this member has no endpoint map, because only that map has the source ranges.
   */
  #losesClients({ address }: Allocation): boolean {
    if (this.#deps.isAnnounced(address)) return false;
    const overlapsPods = (source: string): boolean =>
      this.#ranges.some((range) => commonSubnet(range, source) !== null);
    const ports = this.#localPorts().get(address) ?? [];
    return ports.some((it) => it.hasSeveralNodes && (it.sourceRanges?.some(overlapsPods) ?? true));
  }

  /** Decoding the map takes time, so this is called only once an overlap has been found. */
  #localPorts(): LocalPorts {
    const map = this.#deps.endpointMap();
    if (map === null) return new Map();
    if (this.#decoded?.map !== map) this.#decoded = { map, ports: localPortsOf(map) };
    return this.#decoded.ports;
  }
}

function localPortsOf(map: Uint8Array): LocalPorts {
  try {
    const ports = decodeMap(map).routes.flatMap(({ endpoints, localVips = [], sourceRanges }) => {
      const hasSeveralNodes = endpoints.some(({ node }) => node !== endpoints[0]?.node);
      const sources = sourceRanges?.map(String);
      return localVips.map((vip) => ({ vip, hasSeveralNodes, sourceRanges: sources }));
    });
    return Map.groupBy(ports, ({ vip }) => vip);
  } catch {
    // The map comes from another host. A damaged one must not keep `status` from answering.
    return new Map();
  }
}
