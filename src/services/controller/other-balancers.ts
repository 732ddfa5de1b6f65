/**
 * Decides which Services are left to another load balancer. Such a Service has no allocation, so no
 * member, of whatever version, announces or fences its address. Pure.
 */
import { nowhere } from '../../base/interface-selector.ts';
import { ipFamily } from '../../base/ip.ts';
import { printable } from '../../base/words.ts';
import { poolContains } from '../../cluster/spec/pools.ts';
import type { PoolSpec } from '../../cluster/spec/spec.ts';
import type { Allocation } from '../../cluster/state/services.ts';
import type { AddressMemory } from './address-memory.ts';
import { type Answer, type ForeignAddress, isOutsider } from './foreign-addresses.ts';
import type { NodeHost } from './node-macs.ts';
import type { Problem } from './outcome.ts';
import type { ControllerConfig } from './protocol.ts';
import type { LeftTo, Service } from './service.ts';
import type { KubeNode, Topology } from './topology.ts';
import { answeredProblem, contestedPoolProblem, unverifiedProblem } from './wait-problems.ts';

/**
 * For this long after Holdfast gave a Service its address, no client is assumed to depend on that
 * address yet. Holdfast then yields if another load balancer replaces it.
 */
const NEW_FOR_MS = 5 * 60_000;
const MAX_NAME_CHARS = 64;
const defaultClass = 'holdfast';

export interface OtherBalancersInput {
  readonly config: Pick<ControllerConfig, 'pools' | 'vips' | 'openVips' | 'connection'>;
  readonly allocations: ReadonlyMap<string, Allocation>;
  readonly memory: AddressMemory;
  readonly reserved: ReadonlySet<string>;
  readonly topology: Pick<Topology, 'hasEndpoint' | 'isServing' | 'runsMember'>;
  readonly nodes: readonly KubeNode[];
  readonly wallNowMs: number;
  /** Looks up who answers ARP or NDP for the addresses. If absent, nobody is assumed to answer. */
  readonly answersFor?:
    | ((
        addresses: readonly ForeignAddress[],
        nodes: readonly NodeHost[],
      ) => ReadonlyMap<string, Answer>)
    | undefined;
  /**
   * Returns the UIDs of those Services that must still wait, to let another load balancer give them
   * an address first; see `head-start.ts`.
   */
  readonly stillWaiting?: ((uids: readonly string[]) => ReadonlySet<string>) | undefined;
  /**
   * Whether another controller has overwritten the Service's status before, and Holdfast has
   * written its own address back.
   */
  readonly wasRestored?: ((service: Service) => boolean) | undefined;
}

/** Another load balancer would announce or replace a new address of a pool. */
export interface Contest {
  /**
   * The other load balancer is known to run. If not, Holdfast only waits a while for it to serve a
   * new Service, and then goes ahead.
   */
  readonly isCertain: boolean;
  /**
   * The ARP or NDP answer that revealed it may come from a node, and so from a load balancer in
   * this cluster.
   */
  readonly isFromNode: boolean;
  readonly problem: Problem;
}

export interface OtherBalancers {
  readonly services: readonly Service[];
  /** The pools that another load balancer competes for, by name. */
  readonly contestedPools: ReadonlyMap<string, Contest>;
}

/** Another load balancer's address for which a host answers, or may answer. */
interface Occupied extends ForeignAddress {
  readonly answer: Exclude<Answer, 'silent'>;
}

export function withOtherBalancers(
  services: readonly Service[],
  input: OtherBalancersInput,
): OtherBalancers {
  const foreign = foreignServices(services, input);
  const occupied = occupiedAmong([...foreignAddresses(foreign, input).values()], input);
  const contestedPools = contestsOf(occupied.values(), input);
  const occupiedOf = ({ isManaged, ingress }: Service): Occupied[] =>
    isManaged ? ingress.flatMap((it) => occupied.get(it) ?? []) : [];
  const needsAddress = (service: Service): boolean =>
    (service.isManaged && service.ingress.length === 0 && contestedPools.size > 0) ||
    occupiedOf(service).some((it) => asksToLeave(service, it));
  const needy = occupied.size === 0 ? [] : services.filter(needsAddress);
  const waiting = waitingAmong(needy, contestedPools, input);
  if (foreign.size === 0) return { services, contestedPools };
  const allocated = allocatedUids(input);
  const mark = (plain: Service): Service => {
    const service = waiting.has(plain.uid) ? { ...plain, givesHeadStart: true } : plain;
    if (!foreign.has(plain)) return service;
    const own = occupiedOf(service);
    const marked = { ...service, wroteIngress: false, occupied: own.map(({ address }) => address) };
    // Is the other load balancer still running? That it has written the status once does not show
    // that. A second write does, and so does a node that answers for its address. MetalLB is
    // assumed to run: it always writes again, and could choose another address then.
    const isRunning =
      service.annotatedBy === 'MetalLB' ||
      input.wasRestored?.(service) ||
      own.some(({ answer }) => typeof answer === 'object' && !isOutsider(answer));
    if (allocated.has(service.uid) && !isRunning)
      return { ...marked, keepsStatus: own.some(({ answer }) => answer === 'checking') };
    const obstacle = own.find((it) => mustWaitFor(service, it));
    if (obstacle === undefined) return { ...marked, isYielded: !asksForAnother(service) };
    return { ...marked, isYielded: true, leftTo: leftToOf(service, obstacle, input) };
  };
  return { services: services.map(mark), contestedPools };
}

/**
 * The UIDs of the Services that must still wait, to give another load balancer a head start in
 * serving them. kube-vip serves a new Service only once it has a ready endpoint, however long its
 * pod takes to start. So while a node answers for another load balancer, the wait of a Service
 * without an address is timed from its first ready endpoint.
 */
function waitingAmong(
  needy: readonly Service[],
  contestedPools: ReadonlyMap<string, Contest>,
  { topology, stillWaiting }: OtherBalancersInput,
): ReadonlySet<string> {
  const nodeAnswers = [...contestedPools.values()].some(({ isFromNode }) => isFromNode);
  const awaitsEndpoint = ({ key, ingress }: Service): boolean =>
    nodeAnswers && ingress.length === 0 && !topology.hasEndpoint(key);
  const uidsOf = (some: readonly Service[]): string[] => some.map(({ uid }) => uid);
  const timed = stillWaiting?.(uidsOf(needy.filter((it) => !awaitsEndpoint(it)))) ?? [];
  return new Set([...uidsOf(needy.filter(awaitsEndpoint)), ...timed]);
}

function occupiedAmong(
  targets: readonly ForeignAddress[],
  { config, answersFor, nodes, topology }: OtherBalancersInput,
): Map<string, Occupied> {
  const hosts = (targets.length === 0 ? [] : nodes).map(({ name, addresses }) => ({
    name,
    // These addresses are probed to learn the nodes' MACs. Leave out a member's address that lies
    // in a pool, or that member would report it as an address that a Service is waiting for.
    addresses: addresses.filter(
      (it) => !topology.runsMember(name) || !config.pools.some((pool) => poolContains(pool, it)),
    ),
    runsMember: topology.runsMember(name),
  }));
  const answers = answersFor?.(targets, hosts);
  const occupied = new Map<string, Occupied>();
  for (const target of targets) {
    const answer = answers?.get(target.address) ?? 'silent';
    if (answer !== 'silent') occupied.set(target.address, { ...target, answer });
  }
  return occupied;
}

function contestsOf(
  occupied: Iterable<Occupied>,
  { config }: OtherBalancersInput,
): Map<string, Contest> {
  const contests = new Map<string, Contest>();
  for (const target of occupied) {
    const { answer, pool, balancer } = target;
    if (typeof answer === 'string') continue;
    const isMetalLb = balancer === 'MetalLB';
    // An answer for MetalLB's address proves that MetalLB runs. It answers from user space, so
    // unlike kube-vip it leaves no address on an interface when it stops.
    const isCertain = isMetalLb && answer.host !== undefined && answer.configured === undefined;
    const isFromNode = !isOutsider(answer);
    const evidence = { ...target, address: answer.insteadOf ?? target.address };
    // MetalLB competes for all pools, because it replaces every address outside its own ranges. If
    // its controller finds such an address as it starts, it can choose as the replacement the
    // address of a Service that it has not read yet, and so renumber that Service too.
    for (const { name } of config.pools.filter((it) => isMetalLb || it.name === pool)) {
      const known = contests.get(name);
      const isStronger = (isCertain && !known?.isCertain) || (isFromNode && !known?.isFromNode);
      if (known === undefined || isStronger)
        contests.set(name, {
          isCertain,
          isFromNode,
          problem: contestedPoolProblem(evidence, answer, isCertain),
        });
    }
  }
  return contests;
}

function mustWaitFor(service: Service, target: Occupied): boolean {
  const { answer, pool } = target;
  if (answer === 'checking') return true;
  if (answer === 'unknown') return pool !== '' && !asksToLeave(service, target);
  // A Service that asks for another address need not wait for a device that is not a node. But its
  // request may be meant for the other load balancer, so it first gives that one a head start.
  return !(isOutsider(answer) && asksToLeave(service, target) && !service.givesHeadStart);
}

function leftToOf(service: Service, target: Occupied, { config }: OtherBalancersInput): LeftTo {
  const { answer, balancer: name } = target;
  if (answer === 'checking') return { name, problem: null };
  if (answer === 'unknown') return { name, problem: unverifiedProblem(target) };
  const problem = answeredProblem(service, target, answer, config.connection.loadBalancerClass);
  return { name, host: answer.host, problem };
}

function allocatedUids({ allocations }: OtherBalancersInput): Set<string> {
  return new Set([...allocations.values()].flatMap((it) => it.services.map(({ uid }) => uid)));
}

/**
 * The Services whose status has an address from another controller, except those that Holdfast has
 * served for a while.
 */
function foreignServices(services: readonly Service[], input: OtherBalancersInput): Set<Service> {
  const { config, allocations, memory, wallNowMs } = input;
  const candidates = services.filter((service) => {
    const { isManaged, isIgnored, ingress, wroteIngress, otherWriter, annotatedBy } = service;
    if (wroteIngress && (otherWriter ?? annotatedBy) === undefined) return false;
    if (!(isManaged || isIgnored) || ingress.length === 0 || service.hasStaleIngress) return false;
    const isServed = (address: string): boolean =>
      config.vips.includes(address) ||
      allocations.get(address)?.services.some(({ uid }) => uid === service.uid) === true;
    const sharesVip = config.openVips?.vips.some((it) => it.services.includes(service.key));
    return !sharesVip && !ingress.some(isServed);
  });
  if (candidates.length === 0) return new Set();
  const uids = allocatedUids(input);
  const isForeign = (service: Service): boolean => {
    const { uid, ingress, wroteIngress, allocatedWallMs } = service;
    const isNew = wallNowMs < (allocatedWallMs ?? wallNowMs) + NEW_FOR_MS;
    if (uids.has(uid)) return !wroteIngress && isNew && !hasOwnClass(service, input);
    // Holdfast's field manager in the status may be from an earlier installation. So the address
    // counts as ours only if this cluster has recorded it as the Service's former address.
    const isLeaving = ingress.some((address) =>
      memory.of(service, ipFamily(address)).some((it) => it.uid === uid && it.address === address),
    );
    return !(wroteIngress && isLeaving && allocatedWallMs !== undefined);
  };
  return new Set(candidates.filter(isForeign));
}

/**
 * Whether only Holdfast serves the Service's class. That is certain for the class `holdfast`.
 * Another controller may serve a custom class too. This is assumed if a known load balancer has
 * left its traces on the Service, or if the status has been overwritten a second time.
 */
function hasOwnClass(service: Service, { wasRestored }: OtherBalancersInput): boolean {
  const { loadBalancerClass, annotatedBy, competitor } = service;
  if (loadBalancerClass === undefined) return false;
  if (loadBalancerClass === defaultClass) return true;
  return (annotatedBy ?? competitor) === undefined && wasRestored?.(service) !== true;
}

function foreignAddresses(
  services: ReadonlySet<Service>,
  { config, allocations, reserved, topology }: OtherBalancersInput,
): Map<string, ForeignAddress> {
  const targets = new Map<string, ForeignAddress>();
  for (const service of [...services].filter(({ isManaged }) => isManaged)) {
    for (const family of service.families) {
      const address = service.ingress.find((it) => ipFamily(it) === family);
      if (address === undefined || reserved.has(address) || allocations.has(address)) continue;
      const pool = config.pools.find((it) => !it.deleted && poolContains(it, address));
      if (pool !== undefined && !needsSilence(pool)) continue;
      const isIdle =
        targets.get(address)?.isIdle !== false && !topology.isServing(service.key, address);
      targets.set(address, { address, pool: pool?.name ?? '', balancer: nameOf(service), isIdle });
    }
  }
  return targets;
}

/**
 * Whether an address in this pool is taken over only once no other host answers for it. That does
 * not apply to a pool without ARP or NDP. Nor does it apply to a pool that is shared with another
 * cluster, whose holders take turns with whoever else answers.
 */
function needsSilence(pool: PoolSpec): boolean {
  const usesArp = pool.announce === undefined || pool.arp === true;
  return usesArp && pool.interface !== nowhere && pool.shared === undefined;
}

function asksForAnother({ requested, ingress, namesOwnPool, wantsDhcp }: Service): boolean {
  return Boolean(namesOwnPool || wantsDhcp) || requested.some((it) => !ingress.includes(it));
}

function asksToLeave(service: Service, { address, pool }: ForeignAddress): boolean {
  const requested = service.requested.find((it) => ipFamily(it) === ipFamily(address));
  if (requested !== undefined) return requested !== address;
  return service.namesOwnPool === true && service.pool !== pool;
}

function nameOf({ competitor, annotatedBy, otherWriter }: Service): string {
  const writer = otherWriter && printable(otherWriter, MAX_NAME_CHARS);
  return competitor?.name ?? annotatedBy ?? writer ?? 'another load balancer';
}
