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
import type { Problem } from './outcome.ts';
import type { ControllerConfig } from './protocol.ts';
import type { Service, WaitProblem } from './service.ts';
import type { Topology } from './topology.ts';

/** For this long after a Service got its address, no client is assumed to depend on that. */
const NEW_FOR_MS = 5 * 60_000;
const MAX_NAME_CHARS = 64;

/** An address in a Service's status that this cluster does not serve. */
export interface ForeignAddress {
  readonly address: string;
  /** Empty if it is in none. */
  readonly pool: string;
  /** The name of the load balancer that has assigned it. */
  readonly balancer: string;
  /** It has no endpoint, so even a running load balancer may not answer for it. */
  readonly isIdle: boolean;
}

/** `unknown`: no member can probe the address. */
export type Answer = 'checking' | 'answered' | 'silent' | 'unknown';

export interface OtherBalancersInput {
  readonly config: Pick<ControllerConfig, 'pools' | 'vips' | 'openVips' | 'connection'>;
  readonly allocations: ReadonlyMap<string, Allocation>;
  readonly memory: AddressMemory;
  readonly reserved: ReadonlySet<string>;
  readonly topology: Pick<Topology, 'isServing'>;
  readonly wallNowMs: number;
  /** Without it, every address counts as silent. */
  readonly answersFor?:
    | ((addresses: readonly ForeignAddress[]) => ReadonlyMap<string, Answer>)
    | undefined;
}

export interface OtherBalancers {
  readonly services: readonly Service[];
  /** By the name of a pool, the load balancer that would announce or replace a new address. */
  readonly contestedPools: ReadonlyMap<string, string>;
}

export function withOtherBalancers(
  services: readonly Service[],
  input: OtherBalancersInput,
): OtherBalancers {
  const foreign = foreignServices(services, input);
  const targets = foreignAddresses(foreign, input);
  const answers = input.answersFor?.([...targets.values()]);
  const contestedPools = new Map<string, string>();
  if (foreign.size === 0) return { services, contestedPools };
  for (const { address, pool, balancer } of targets.values()) {
    if (answers?.get(address) !== 'answered') continue;
    contestedPools.set(pool, balancer);
    // MetalLB replaces every address outside its ranges. If its controller finds one as it starts,
    // it can choose the address of a Service that it has not read yet, and renumber that one too.
    if (balancer === 'MetalLB')
      for (const { name } of input.config.pools) contestedPools.set(name, balancer);
  }
  const mark = (service: Service): Service => {
    const marked = { ...service, wroteIngress: false, isYielded: !asksForAnother(service) };
    for (const target of service.ingress.flatMap((it) => targets.get(it) ?? [])) {
      const answer = answers?.get(target.address) ?? 'silent';
      const mayReplace = answer === 'unknown' && target.pool === '' && !marked.isYielded;
      if (answer === 'silent' || mayReplace || !service.isManaged) continue;
      const isUnverified = answer === 'unknown' && target.pool !== '';
      const reason = isUnverified ? 'AddressUnverified' : 'OtherLoadBalancer';
      const problem: WaitProblem | null =
        answer === 'checking' ? null : { reason, message: explain(service, target, answer, input) };
      return { ...marked, isYielded: true, leftTo: { name: target.balancer, problem } };
    }
    return marked;
  };
  return { services: services.map((it) => (foreign.has(it) ? mark(it) : it)), contestedPools };
}

export function contestedPoolProblem(balancer: string): Problem {
  const message =
    `${balancer} still serves Services, and would announce or replace an address from Holdfast; ` +
    "to take this one over, create it again with Holdfast's `loadBalancerClass`, " +
    `or stop ${balancer}`;
  return { reason: 'OtherLoadBalancer', message };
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
  const uids = new Set(
    [...allocations.values()].flatMap((it) => it.services.map(({ uid }) => uid)),
  );
  const isForeign = (service: Service): boolean => {
    const { uid, ingress, wroteIngress, allocatedWallMs } = service;
    const isNew = wallNowMs < (allocatedWallMs ?? wallNowMs) + NEW_FOR_MS;
    if (uids.has(uid)) return !wroteIngress && isNew;
    // A field manager outlives its installation, so only this cluster's own record counts.
    const isLeaving = ingress.some((address) =>
      memory.of(service, ipFamily(address)).some((it) => it.uid === uid && it.address === address),
    );
    return !(wroteIngress && isLeaving && allocatedWallMs !== undefined);
  };
  return new Set(candidates.filter(isForeign));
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

function nameOf({ competitor, annotatedBy, otherWriter }: Service): string {
  const writer = otherWriter && printable(otherWriter, MAX_NAME_CHARS);
  return competitor?.name ?? annotatedBy ?? writer ?? 'another load balancer';
}

function explain(
  { competitor }: Service,
  { address, pool, balancer }: ForeignAddress,
  answer: Answer,
  { config }: OtherBalancersInput,
): string {
  const fact = `${balancer} has given it ${address}`;
  const stop = competitor?.remedy ?? `stop ${balancer}`;
  if (pool === '') {
    return (
      `${fact}; to take it over, create it again with \`loadBalancerClass: ` +
      `${config.connection.loadBalancerClass}\`, or add that address to a pool and ${stop}`
    );
  }
  if (answer === 'answered')
    return `${fact}, which Holdfast announces once no host answers for it; ${stop}`;
  return (
    `${fact}, and no member can check whether a host still answers for it; join or upgrade a ` +
    `member on the link of the pool ${pool}`
  );
}
