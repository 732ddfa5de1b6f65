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

/** For this long after a Service got its address, no client is assumed to depend on that. */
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
  /** Without it, every address counts as silent. */
  readonly answersFor?:
    | ((
        addresses: readonly ForeignAddress[],
        nodes: readonly NodeHost[],
      ) => ReadonlyMap<string, Answer>)
    | undefined;
  /** Those of these UIDs whose head start has not ended (`head-start.ts`). */
  readonly stillWaiting?: ((uids: readonly string[]) => ReadonlySet<string>) | undefined;
  /** Whether Holdfast has already replaced another controller's address in its status once. */
  readonly wasRestored?: ((service: Service) => boolean) | undefined;
}

/** Another load balancer would announce or replace a new address of a pool. */
export interface Contest {
  /** It is known to run. Otherwise it only gets a head start. */
  readonly isCertain: boolean;
  /** The answer may be a node's, and so that of a load balancer in the cluster. */
  readonly isFromNode: boolean;
  readonly problem: Problem;
}

export interface OtherBalancers {
  readonly services: readonly Service[];
  /** By name. */
  readonly contestedPools: ReadonlyMap<string, Contest>;
}

/** An address that is not known to be silent. */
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
    // One write does not show that its writer runs. A second does, and so does a node's answer.
    // MetalLB always writes again, and could choose another address then.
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
 * The UIDs of the Services whose head start has not ended. kube-vip serves a new Service only once
 * it has a ready endpoint, however long its pod takes to start. While a node answers, the head
 * start of a Service without an address therefore begins with that endpoint.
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
    // Its member would report an address in a pool as one that a Service waits for.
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
    // MetalLB answers from user space, so it leaves nothing behind that could answer.
    const isCertain = isMetalLb && answer.host !== undefined && answer.configured === undefined;
    const isFromNode = !isOutsider(answer);
    const evidence = { ...target, address: answer.insteadOf ?? target.address };
    // MetalLB replaces every address outside its ranges. If its controller finds one as it starts,
    // it can choose the address of a Service that it has not read yet, and renumber that one too.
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
  // The request may be meant for the other load balancer, which therefore has its head start.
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

/** Those whose status is another controller's, unless Holdfast has served them for a while. */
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
    // A field manager outlives its installation, so only this cluster's own record counts.
    const isLeaving = ingress.some((address) =>
      memory.of(service, ipFamily(address)).some((it) => it.uid === uid && it.address === address),
    );
    return !(wroteIngress && isLeaving && allocatedWallMs !== undefined);
  };
  return new Set(candidates.filter(isForeign));
}

/**
 * Whether only Holdfast serves the Service's class. Another controller may serve any class but the
 * default one. That shows when it is a known load balancer, or writes the status a second time.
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

/** The holders of a shared pool take turns with whoever else answers. */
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
