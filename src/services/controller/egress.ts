/** Decides which pods connect out from their Service's VIP, and says why others do not. Pure. */

import { nowhere } from '../../base/interface-selector.ts';
import { ipFamily } from '../../base/ip.ts';
import { abridged } from '../../base/words.ts';
import type { EgressDescription, PodSource } from '../../cluster/service-probes.ts';
import type { PoolSpec } from '../../cluster/spec/spec.ts';
import type { Allocation, Egress } from '../../cluster/state/services.ts';
import type { Endpoint, PodsByNamespace } from './egress-endpoints.ts';
import type { Outcome, Problem } from './outcome.ts';
import type { ControllerConfig } from './protocol.ts';
import { byAge, type Service } from './service.ts';
import type { KubeNode, Topology } from './topology.ts';

/** These limits apply to each VIP, and bound the size of its allocation in the replicated state. */
const MAX_PODS = 256;
const MAX_DESTINATIONS = 2_048;
const onControlPlaneVip = 'it needs an address from a pool, not a control-plane VIP';

export interface EgressInput {
  readonly config: Pick<ControllerConfig, 'members' | 'pools' | 'vips' | 'egressFaults'>;
  readonly outcomes: readonly Outcome[];
  readonly nodes: readonly KubeNode[];
  readonly topology: Topology;
  /** By Service key. */
  readonly endpoints: ReadonlyMap<string, readonly Endpoint[]> | undefined;
  readonly pods: PodsByNamespace | undefined;
  /** The ID of the member that each Service VIP is assigned to, by address. */
  readonly owners: ReadonlyMap<string, string> | undefined;
}

export interface EgressPlan {
  readonly allocations: ReadonlyMap<string, Allocation>;
  readonly warnings: ReadonlyMap<Service, Problem>;
  /** By Service key, one for each of its VIPs. */
  readonly descriptions: ReadonlyMap<string, readonly EgressDescription[]>;
}

/** Why a Service that asks for egress cannot have it in this pool, or null. */
export function egressObstacle(service: Service, pool: PoolSpec | undefined): string | null {
  if (service.egress?.invalid !== undefined) return service.egress.invalid;
  if (service.localPods === null) return 'it needs externalTrafficPolicy: Local';
  if (pool === undefined) return onControlPlaneVip;
  if (pool.egress === false) return `the pool ${pool.name} has egress: false; use another pool`;
  if (pool.interface === nowhere) return `another tool announces the pool ${pool.name}`;
  if (pool.ecmp || (pool.shared && pool.announce))
    return `replies could reach any node that announces the pool ${pool.name}; use another pool`;
  return null;
}

export function wantsEgress({ isManaged, egress }: Service): boolean {
  return isManaged && egress !== undefined;
}

export function withEgress(owned: ReadonlyMap<string, Allocation>, input: EgressInput): EgressPlan {
  const warnings = new Map<Service, Problem>();
  const descriptions = new Map<string, readonly EgressDescription[]>();
  const users = input.outcomes
    .filter(({ service }) => wantsEgress(service))
    .sort((a, b) => byAge(a.service, b.service));
  if (users.length === 0) return { allocations: owned, warnings, descriptions };
  const planner = new Planner(owned, input);
  for (const { service, addresses } of users) {
    const vips = addresses.map((address) => planner.cover(service, address));
    planner.pair(addresses);
    descriptions.set(service.key, vips);
    const [problem] = vips.flatMap((it) => it.problem ?? []);
    if (problem !== undefined) warnings.set(service, problem);
  }
  return { allocations: planner.allocations, warnings, descriptions };
}

/**
 * The source address of a pod's outgoing connections. If the source is not the VIP, `isTransient`
 * says whether the cause will pass by itself. No Kubernetes Event is written for such a cause.
 */
type Judged = PodSource & { readonly isTransient: boolean };

class Planner {
  readonly allocations: Map<string, Allocation>;
  readonly #input: EgressInput;
  readonly #hosts: readonly string[];
  /** The pods that some VIP's egress rule already names, by pod address. */
  readonly #covered = new Map<string, { readonly vip: string; readonly node: string }>();

  constructor(owned: ReadonlyMap<string, Allocation>, input: EgressInput) {
    const { nodes, config } = input;
    this.allocations = new Map(owned);
    this.#input = input;
    this.#hosts = [
      ...nodes.flatMap(({ addresses }) => addresses),
      ...config.members.map(({ address }) => address),
      ...config.vips,
    ];
  }

  cover(service: Service, address: string): EgressDescription {
    const { config, nodes, endpoints } = this.#input;
    const vip = this.allocations.get(address);
    if (vip === undefined) return notApplied(address, onControlPlaneVip);
    const isOfFamily = (text: string): boolean => text.includes(':') === address.includes(':');
    const ofFamily = (all: readonly string[]): string[] =>
      [...new Set(all.filter(isOfFamily))].sort();
    const hosts = ofFamily(this.#hosts);
    const networks = ofFamily([
      ...nodes.flatMap((node) => node.podNetworks ?? []),
      ...(vip.egress?.networks ?? []),
      ...(service.egress?.except ?? []),
    ]);
    const pool = config.pools.find(({ name }) => name === vip.pool);
    const why =
      egressObstacle(service, pool) ??
      clusterObstacle(vip, hosts.length + networks.length) ??
      (service.ebpfHostRouting?.isCertain ? service.ebpfHostRouting.message : null) ??
      this.#dropObstacle(service, address);
    if (why !== null) return notApplied(address, why);

    const pods = new Set(vip.egress?.pods);
    const sources = (endpoints?.get(service.key) ?? [])
      .filter((it) => isOfFamily(it.address))
      .map((it) => this.#judge(it, service.namespace, address, pods));
    const egress = { pods: [...pods].sort(), hosts, networks };
    const placement = this.#placementFields(vip, egress.pods, pool);
    this.allocations.set(address, { ...vip, egress: { ...egress, ...placement } });
    return {
      address,
      problem: this.#problemOf(service, vip, sources),
      pods: sources
        .slice(0, MAX_PODS)
        .map(({ name, source, reason }) => ({ name, source, reason })),
    };
  }

  /**
   * Returns why Cilium would drop the replies to connections from this address, or null. The
   * replies arrive at ports that no Service declares, and Cilium can drop packets to such ports. If
   * it does so because of one Service, all Services that share the address are affected.
   */
  #dropObstacle(own: Service, address: string): string | null {
    const { service } =
      this.#input.outcomes.find(
        (it) => it.service.portDrop?.isCertain && it.addresses.includes(address),
      ) ?? {};
    if (service?.portDrop === undefined) return null;
    const which = service.uid === own.uid ? '' : `for ${service.key}, `;
    return `replies would be lost, as ${which}${service.portDrop.message}`;
  }

  /**
   * Makes a dual-stack Service's IPv6 VIP follow its IPv4 VIP to the same holder, because only the
   * pods on a VIP's holder connect out from that VIP.
   */
  pair(addresses: readonly string[]): void {
    const [first, second] = [4, 6].map((family) =>
      this.allocations.get(addresses.find((it) => ipFamily(it) === family) ?? ''),
    );
    if (!first?.egress || !second?.egress) return;
    const egress = { follows: first.address, ...second.egress };
    this.allocations.set(second.address, { ...second, egress });
  }

  /** Adds the endpoint to `pods` if the VIP's rule may name it. */
  #judge(endpoint: Endpoint, namespace: string, vip: string, pods: Set<string>): Judged {
    const { topology } = this.#input;
    const { address, isGenerated, isTerminating } = endpoint;
    const known = this.#input.pods?.get(namespace);
    const pod = known?.get(address);
    const { name, node } = pod ?? endpoint;
    const usual = (reason: string, isTransient = isTerminating): Judged => {
      return { name, source: null, reason, isTransient };
    };
    if (pod?.usesHostNetwork || this.#hosts.includes(address)) return usual('on the host network');
    // Reject an endpoint that is not a pod of the namespace. If the controller may not read the
    // pods, a slice that claims to come from Kubernetes is trusted instead. For such a slice, a
    // mismatch counts as transient, because the watches of pods and of slices can be a moment
    // apart.
    if (pod === undefined && !(known === null && isGenerated))
      return usual(`not a pod of the namespace ${namespace}`, isGenerated || known === undefined);
    const other = this.#covered.get(address)?.vip ?? vip;
    if (other !== vip) {
      const source = this.#holderNode(other) === node ? other : null;
      return { ...usual(`uses ${other}`), source };
    }
    if (!topology.runsMember(node)) return usual("not on a member's node");
    if (pods.size >= MAX_PODS && !pods.has(address))
      return usual(`over the limit of ${MAX_PODS} pods`);
    pods.add(address);
    this.#covered.set(address, { vip, node });
    const holder = this.#holderNode(vip);
    if (holder === undefined) return usual('the VIP has no holder', true);
    if (holder !== node) return usual(`on ${node}`);
    return { name, source: vip, reason: `on the holder, ${node}`, isTransient: false };
  }

  #holderNode(address: string): string | undefined {
    const { config, owners, topology } = this.#input;
    const holder = config.members.find(({ id }) => id === owners?.get(address));
    return holder && topology.nodeOf(holder.name);
  }

  /** The fields of an allocation's `egress` that depend on where its pods run. */
  #placementFields(
    vip: Allocation,
    pods: readonly string[],
    pool: PoolSpec | undefined,
  ): Pick<Egress, 'singlePods' | 'members' | 'follows'> {
    const byNode = Map.groupBy(pods, (it) => this.#covered.get(it)?.node ?? '');
    const singlePods = [...byNode.values()].filter((it) => it.length === 1).flat();
    // If no pod is ready, `members` lists the members that run the unready pods. The VIP can then
    // still have a holder, and those pods can connect out from it. This is not done in a pool that
    // is shared with another cluster, because there an address without a ready pod belongs to the
    // other cluster.
    const isUnserved = vip.localMembers?.length === 0 && pool?.shared === undefined;
    const members = isUnserved ? this.#input.topology.idsOn([...byNode.keys()]) : [];
    const { follows } = vip.egress ?? {};
    return {
      ...(singlePods.length > 0 && { singlePods }),
      ...(members.length > 0 && { members }),
      ...(follows !== undefined && { follows }),
    };
  }

  #problemOf(service: Service, vip: Allocation, sources: readonly Judged[]): EgressProblem | null {
    const { address, pool } = vip;
    const { bypassed = [], untranslated = [] } = this.#input.config.egressFaults ?? {};
    const holder = this.#holderNode(address) ?? 'its holder';
    if (untranslated.includes(address)) {
      const why = `${holder} cannot install its rules; run \`holdfast status\` there`;
      return notApplied(address, why).problem;
    }
    if (bypassed.includes(address)) {
      const message =
        `the default route of ${holder} does not use the interface of ${address}, so ` +
        `connections that follow it keep the node's address; give the pool ${pool} a gateway, ` +
        'or route the partner through that interface';
      return { reason: 'EgressBypassed', message };
    }
    const uncovered = sources
      .filter(({ source, isTransient }) => source !== address && !isTransient)
      .map(({ name, reason }) => `${name} (${reason})`);
    if (uncovered.length > 0) {
      const message =
        `only pods on its holder connect out from ${address}; ` +
        `not covered: ${abridged(uncovered.sort())}`;
      return { reason: 'EgressPodsNotCovered', message };
    }
    if (service.ebpfHostRouting !== undefined) {
      const message = `the pods may keep their usual source: ${service.ebpfHostRouting.message}`;
      return { reason: 'EgressUncertain', message };
    }
    if (this.#input.pods?.get(service.namespace) !== null) return null;
    const message =
      "Holdfast may not list this namespace's pods, so egress trusts its EndpointSlices; " +
      'an administrator should run `holdfast kubernetes set` to grant that, or upgrade the chart';
    return { reason: 'EgressUnverified', message };
  }
}

type EgressProblem = NonNullable<EgressDescription['problem']>;

function notApplied(address: string, why: string): EgressDescription {
  const message = `egress from ${address} is off: ${why}`;
  return { address, problem: { reason: 'EgressNotApplied', message }, pods: [] };
}

function clusterObstacle(vip: Allocation, destinations: number): string | null {
  if (vip.spread !== undefined)
    return 'replies would be spread to other nodes; set holdfast/spread: "false"';
  if (destinations <= MAX_DESTINATIONS) return null;
  return `the cluster has more than ${MAX_DESTINATIONS} node addresses and pod networks`;
}
