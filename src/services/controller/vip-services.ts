/**
 * Lets the Services that the spec names share a control-plane VIP. Holdfast only has to write the
 * VIP into such a Service's status. kube-proxy on the VIP's holder then forwards the Service's
 * ports to its pods. Pure.
 */
import { nowhere } from '../../base/interface-selector.ts';
import { ipFamily } from '../../base/ip.ts';
import { abridged } from '../../base/words.ts';
import type { Spec } from '../../cluster/spec/spec.ts';
import type { VipServices } from '../../cluster/state/controller-findings.ts';
import type { Allocation, ServicePort } from '../../cluster/state/services.ts';
import { controlPlanePool } from '../../cluster/state/vip-services.ts';
import { type AllocatorInput, allocate, type Plan } from './allocator.ts';
import type { Outcome, Problem } from './outcome.ts';
import type { ControllerConfig, OpenVip } from './protocol.ts';
import { byAge, MAX_PORTS_PER_ADDRESS, type Service } from './service.ts';
import { portName } from './sharing.ts';
import type { Topology } from './topology.ts';

const MAX_PROBES = 32;

export interface VipTerms {
  readonly vips: readonly OpenVip[];
  /** Why no Service at all can use these VIPs, not even one that already has the address. */
  readonly refusal?: string | undefined;
  /**
   * Why no further Service can use these VIPs. A Service that already has the address keeps it, and
   * gets a warning.
   */
  readonly obstacle?: string | undefined;
  /** The Services that had the VIPs at the last reconciliation, with their ports. */
  readonly recorded?: VipServices['vips'] | undefined;
}

export interface VipPlan extends Plan {
  /** By control-plane VIP, the Services that use it. */
  readonly vipUsers: ReadonlyMap<string, readonly Service[]>;
}

interface Decision {
  readonly vips: readonly OpenVip[];
  readonly refusal: Problem | null;
}

/** @param memberPorts the ports at which the members' agents listen */
export function openVipsOf(
  { vips, frontends }: Pick<Spec, 'vips' | 'frontends'>,
  memberPorts: readonly number[] = [],
): OpenVip[] {
  return vips.flatMap(({ address, services, interface: link }) => {
    if (services === undefined) return [];
    const taken = [
      ...frontends
        .filter(({ vip }) => vip === address)
        .map(({ name, port, protocol }) => ({ port, protocol, user: `the frontend ${name}` })),
      ...memberPorts.map((port) => ({ port, protocol: 'tcp', user: "Holdfast's agent" })),
    ];
    return [{ address, services, taken, isParked: link === nowhere }];
  });
}

/**
 * Whether kube-proxy is in IPVS mode. For a while after a reboot, nothing on the host shows
 * kube-proxy's mode. The mode that was recorded earlier is used during that time.
 */
export function isIpvsMode({ openVips, findings, connection }: ControllerConfig): boolean {
  const wasSeen = findings?.ipvsSeenBy !== undefined && findings.ipvsSeenBy === connection.id;
  return openVips?.isIpvsMode ?? wasSeen;
}

export function vipTermsOf(config: ControllerConfig, topology: Topology): VipTerms {
  const { openVips, members, servers, findings } = config;
  if (openVips === undefined) return { vips: [] };
  const recorded = findings?.vipServices?.vips;
  const api = servers.map(({ port }) => ({ port, protocol: 'tcp', user: 'the API server' }));
  const vips = openVips.vips.map((vip) => ({ ...vip, taken: [...vip.taken, ...api] }));
  if (isIpvsMode(config)) {
    const remedy = openVips.isIpvsMode
      ? 'change its mode and delete the interface kube-ipvs0'
      : 'if its mode has changed, run `holdfast kubernetes set` to detect it again';
    const refusal =
      'kube-proxy is in IPVS mode, and would add the address to every node, which cuts them off ' +
      `from the API; ${remedy}, or use a pool`;
    return { vips, refusal };
  }
  const nodeIds = topology.nodeIds();
  const nonNodes = members.filter(({ id, isBackend }) => isBackend && !nodeIds.includes(id));
  if (nonNodes.length > 0) {
    const obstacle =
      `it can move to ${abridged(nonNodes.map(({ name }) => name))}, which matches no ` +
      'Kubernetes Node and so cannot forward to pods; make every voter a Node';
    return { vips, obstacle, recorded };
  }
  // Services must not get the VIP if kube-proxy is in IPVS mode. Until the holder's Node is ready,
  // its kube-proxy may not have started, so its mode is not known, and new Services must wait.
  if (topology.notReadyIds().includes(openVips.holderId))
    return { vips, obstacle: "its holder's Node is not ready", recorded };
  return { vips, recorded };
}

/**
 * Gives control-plane VIPs to the Services that the spec names. The allocator then supplies pool
 * addresses for all other Services, and for the address families that such a VIP does not cover.
 */
export function allocateWithVips(input: AllocatorInput, terms: VipTerms): VipPlan {
  const vipUsers = new Map<string, readonly Service[]>();
  if (terms.vips.length === 0) return { ...allocate(input), vipUsers };
  const decisions = new Map<string, Decision & { readonly service: Service }>();
  const named = input.services
    .map((service) => ({ service, vips: vipsFor(service, terms.vips) }))
    .filter(({ vips }) => vips.length > 0);
  // Unchanged Services go first, then those that have added a port, then new ones. So if an edit
  // causes a conflict, the edited Service is the one that loses the address, as in a pool.
  const turn = ({ service, vips }: (typeof named)[number]): number => {
    if (vips.some(({ address }) => !service.ingress.includes(address))) return 2;
    return vips.every(({ address }) => addsNoPort(service, address, terms)) ? 0 : 1;
  };
  for (const { service, vips } of named.sort(
    (a, b) => turn(a) - turn(b) || byAge(a.service, b.service),
  )) {
    const [refusal = null] = vips.flatMap(
      (vip) => refusalOf(service, vip, vipUsers.get(vip.address) ?? [], terms) ?? [],
    );
    decisions.set(service.uid, { service, vips, refusal });
    for (const { address } of refusal === null ? vips : [])
      vipUsers.set(address, [...(vipUsers.get(address) ?? []), service]);
  }
  const services = input.services.map((it) => remainder(it, decisions.get(it.uid)));
  const plan = allocate({ ...input, services });
  const outcomes = plan.outcomes.map((outcome): Outcome => {
    const { service, vips = [], refusal = null } = decisions.get(outcome.service.uid) ?? {};
    if (service === undefined) return outcome;
    if (refusal !== null) return { ...outcome, service, problem: refusal };
    const all = [...vips.map(({ address }) => address), ...outcome.addresses];
    const isOptional = !service.needsAllFamilies && outcome.problem?.reason === 'NoPool';
    const warning = terms.obstacle && unusable(vips, 'is at risk', terms.obstacle);
    return {
      ...outcome,
      service,
      addresses: service.families.flatMap((family) => all.filter((it) => ipFamily(it) === family)),
      problem: (isOptional ? null : outcome.problem) ?? (warning || null),
      ...(isOptional && { isUnmet: false }),
      ...(vips.some(({ isParked }) => isParked) && { isParked: true }),
    };
  });
  return { ...plan, outcomes, vipUsers };
}

function addsNoPort({ uid, ports }: Service, address: string, { recorded }: VipTerms): boolean {
  const use = recorded?.find((it) => it.address === address)?.services.find((it) => it.uid === uid);
  const before = new Set(use?.ports.map(portName));
  return ports.every((it) => before.has(portName(it)));
}

/**
 * The control-plane VIPs that the Service should get, at most one for each family. It gets none in
 * a family in which it requests another address.
 */
function vipsFor(service: Service, vips: readonly OpenVip[]): OpenVip[] {
  if (!service.isManaged) return [];
  return service.families.flatMap((family) => {
    const requested = service.requested.find((address) => ipFamily(address) === family);
    const isWanted = ({ address, services }: OpenVip): boolean =>
      services.includes(service.key) &&
      ipFamily(address) === family &&
      (requested ?? address) === address;
    return vips.find(isWanted) ?? [];
  });
}

function refusalOf(
  service: Service,
  vip: OpenVip,
  users: readonly Service[],
  terms: VipTerms,
): Problem | null {
  const isPublished = service.ingress.includes(vip.address);
  const why =
    terms.refusal ??
    portProblem(service.ports, vip, users) ??
    dropProblem(service, isPublished) ??
    (isPublished ? undefined : (service.invalid ?? terms.obstacle));
  return why === undefined ? null : unusable([vip], 'cannot be used', why);
}

/**
 * Refuses the Service a control-plane VIP if Cilium may then drop packets to the VIP's other ports,
 * including the Kubernetes API's. A Service that already has the VIP loses it only if the dropping
 * is certain. A mere possibility is not enough in that case, because if Cilium did drop those
 * packets, the API would be down already.
 */
function dropProblem({ portDrop }: Service, isPublished: boolean): string | undefined {
  if (portDrop === undefined || (isPublished && !portDrop.isCertain)) return undefined;
  return `the API could become unreachable, as ${portDrop.message}`;
}

function portProblem(
  ports: readonly ServicePort[],
  vip: OpenVip,
  users: readonly Service[],
): string | undefined {
  const used = users.flatMap((it) =>
    it.ports.map((port) => ({ ...port, user: `the Service ${it.key}` })),
  );
  if (used.length + ports.length > MAX_PORTS_PER_ADDRESS)
    return `its Services would exceed ${MAX_PORTS_PER_ADDRESS} ports`;
  const wanted = new Set(ports.map(portName));
  const other = [...vip.taken, ...used].find((it) => wanted.has(portName(it)));
  return other && `${other.user} has its port ${portName(other)}; choose another port`;
}

function unusable([vip]: readonly OpenVip[], what: string, why: string): Problem {
  const message = `the control-plane VIP ${vip?.address} ${what}: ${why}`;
  return { reason: 'ControlPlaneVip', message };
}

/**
 * Returns the Service as the pool allocator should see it, that is, without the address families
 * that a control-plane VIP covers.
 *
 * A Service that was refused the VIP is presented as requesting that VIP. The allocator can never
 * meet that request, so the Service keeps any pool address that it already has, but gets no new
 * one.
 */
function remainder(service: Service, decision: Decision | undefined): Service {
  if (decision === undefined) return service;
  const addresses = decision.vips.map(({ address }) => address);
  const served = addresses.map(ipFamily);
  const isOther = (address: string): boolean => !served.includes(ipFamily(address));
  const requested = service.requested.filter(isOther);
  if (decision.refusal !== null) return { ...service, requested: [...addresses, ...requested] };
  return {
    ...service,
    requested,
    families: service.families.filter((family) => !served.includes(family)),
    ingress: service.ingress.filter(isOther),
  };
}

/**
 * What every member's `status` needs to know about the Services on control-plane VIPs. Undefined if
 * there are none.
 */
export function vipServicesOf(
  { vipUsers }: VipPlan,
  { openVips }: Pick<ControllerConfig, 'openVips'>,
  topology: Topology,
): VipServices | undefined {
  if (openVips === undefined || vipUsers.size === 0) return undefined;
  const vips = [...vipUsers].map(([address, users]): Allocation => {
    const local = users.filter(({ localPods }) => localPods !== null);
    const [first, ...others] = local
      .map(({ key }) => topology.membersWithEndpoint(key, address))
      .filter((ids) => ids.length > 0);
    const isIdle = !users.some(({ key }) => topology.isServing(key, address));
    const withoutPods = isIdle && local.length > 0 ? [] : null;
    return {
      address,
      pool: controlPlanePool,
      services: users.toSorted(byAge).map(({ key, uid, ports }) => ({ key, uid, ports })),
      sharingKey: '',
      localMembers: first?.filter((id) => others.every((ids) => ids.includes(id))) ?? withoutPods,
      ...(isIdle && { isIdle }),
    };
  });
  const probes = [...vipUsers].flatMap(([address, users]) =>
    users.flatMap(({ key: service, ports, hasSourceRanges }) => {
      const port = ports.find(({ protocol }) => protocol === 'tcp')?.port;
      if (port === undefined || hasSourceRanges || !topology.isServing(service, address)) return [];
      const fails = openVips.failing.some((it) => it.address === address && it.port === port);
      return [{ address, service, port, failsOn: fails ? openVips.holderId : '' }];
    }),
  );
  return { vips, probes: probes.slice(0, MAX_PROBES) };
}

/**
 * Warns about `Local` Services on a control-plane VIP. That VIP follows the leader and not the
 * pods, so such a Service needs a pod on every voter.
 */
export function withEndpointWarnings(
  plan: VipPlan,
  { members }: Pick<ControllerConfig, 'members'>,
  topology: Topology,
): VipPlan {
  if (plan.vipUsers.size === 0) return plan;
  const outcomes = plan.outcomes.map((outcome): Outcome => {
    const { service, addresses, problem } = outcome;
    const address = addresses.find((it) => plan.vipUsers.has(it));
    if (address === undefined || problem !== null || service.localPods === null) return outcome;
    const ids = topology.membersWithEndpoint(service.key, address);
    const lacking = members.filter(({ id, isBackend }) => isBackend && !ids.includes(id));
    if (ids.length === 0 || lacking.length === 0) return outcome;
    const message =
      `externalTrafficPolicy is Local, so it is unreachable while ${address} is on ` +
      `${abridged(lacking.map(({ name }) => name))}; run a pod on every voter, or use Cluster`;
    return { ...outcome, problem: { reason: 'ControlPlaneVip', message } };
  });
  return { ...plan, outcomes };
}
