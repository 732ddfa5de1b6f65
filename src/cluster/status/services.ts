/** Services, pools and holders for the status document. Pure, and linear in the number of VIPs. */

import { abridged, count } from '../../base/words.ts';
import { poolSize } from '../spec/pools.ts';
import { maxDhcpLeases } from '../state/lan.ts';
import { type Allocation, noServices } from '../state/services.ts';
import type { ServicesStatus, ServiceVipStatus } from './document.ts';
import type { StatusFacts } from './facts.ts';

const maxListed = 10;
const maxWarnings = 3;

type Facts = Pick<StatusFacts, 'view' | 'local' | 'allServices'>;
type Holding = Pick<ServiceVipStatus, 'state' | 'holder' | 'reason'>;

/** Undefined while the cluster has no pool and no Service VIP. */
export function servicesStatus(facts: Facts): ServicesStatus | undefined {
  const { spec, services = noServices } = facts.view.state;
  if (spec.pools === undefined && services.allocations.size === 0) return undefined;
  const { held = [], problems = [] } = facts.local.serviceVips ?? {};
  const holdingOf = holdings(facts);
  const all = [...services.allocations.values()].map((vip) => ({ vip, holding: holdingOf(vip) }));
  const inState = (state: Holding['state']) => all.filter(({ holding }) => holding.state === state);
  const [unheld, idle, served] = [inState('no-holder'), inState('no-endpoints'), inState('held')];
  const allocated = tally(all.map(({ vip }) => vip.pool));
  const limit = facts.allServices === true ? undefined : maxListed;
  return {
    count: new Set(all.flatMap(({ vip }) => vip.services.map(({ key }) => key))).size,
    vipCount: all.length,
    states: { held: served.length, 'no-endpoints': idle.length, 'no-holder': unheld.length },
    heldHere: held.length,
    pools: (spec.pools ?? []).map((pool) => ({
      name: pool.name,
      addresses: pool.addresses,
      size: pool.dhcp ? maxDhcpLeases : poolSize(pool),
      ...(pool.dhcp && { dhcp: pool.dhcp }),
      allocated: allocated.get(pool.name) ?? 0,
    })),
    holders: [...tally(served.map(({ holding }) => holding.holder ?? ''))]
      .map(([name, vips]) => ({ name, vips }))
      .sort((a, b) => b.vips - a.vips || (a.name < b.name ? -1 : 1)),
    problems: problems.slice(0, limit),
    vips: [...unheld, ...idle, ...served].slice(0, limit).map(({ vip, holding }) => ({
      address: vip.address,
      pool: vip.pool,
      services: vip.services.map(({ key }) => key),
      ports: vip.services.flatMap(({ ports }) => ports.map((it) => `${it.port}/${it.protocol}`)),
      policy: vip.localMembers === null ? 'Cluster' : 'Local',
      ...holding,
    })),
  };
}

function holdings({ view, local }: Facts): (vip: Allocation) => Holding {
  const { spec, members, services = noServices } = view.state;
  const ecmpPools = new Set(spec.pools?.filter(({ ecmp }) => ecmp).map(({ name }) => name));
  const heldBy = (name: string, { pool }: Allocation): Holding => ({
    state: 'held',
    holder: ecmpPools.has(pool) ? '(ECMP)' : name,
    reason: '',
  });
  const names = new Map(members.map(({ id, name }) => [id, name]));
  const held = new Set(local.serviceVips?.held);
  const problems = new Map(local.serviceVips?.problems.map((it) => [it.subject, it.reason]));
  const unheld = (reason: string): Holding => ({ state: 'no-holder', holder: null, reason });
  const whyUnassigned = ({ address, pool, localMembers }: Allocation): string => {
    if (localMembers?.every((id) => !names.has(id))) {
      return 'no ready endpoint is on a member; join their nodes with `--role speaker`';
    }
    const problem = problems.get(address) ?? problems.get(pool) ?? problems.get('*');
    if (problem !== undefined && localMembers?.includes(view.selfId) !== false) return problem;
    const candidates = localMembers?.flatMap((id) => names.get(id) ?? []) ?? ['the members'];
    return `no member can hold it; run \`holdfast status\` on ${abridged(candidates)}`;
  };
  return (vip) => {
    if (vip.localMembers?.length === 0) {
      return { state: 'no-endpoints', holder: null, reason: 'no ready endpoint' };
    }
    if (held.has(vip.address)) return heldBy(local.name, vip);
    if (!view.quorum) return unheld('no quorum');
    const assignment = services.assignments.get(vip.address);
    if (assignment === undefined) return unheld(whyUnassigned(vip));
    const holder = names.get(assignment.owner);
    if (holder === undefined) return unheld('moving from a removed member');
    if (assignment.revoked) return unheld(`moving from ${holder}`);
    if (assignment.owner === view.selfId) return unheld(`${holder} has not claimed it yet`);
    return heldBy(holder, vip);
  };
}

function tally(keys: readonly string[]): ReadonlyMap<string, number> {
  const counts = new Map<string, number>();
  for (const key of keys) counts.set(key, (counts.get(key) ?? 0) + 1);
  return counts;
}

/** Warnings that make the verdict DEGRADED. */
export function serviceFaults(status: ServicesStatus | undefined): string[] {
  const first = status?.vips[0];
  if (status === undefined || first?.state !== 'no-holder') return [];
  const others = status.states['no-holder'] - 1;
  const line = `Service VIP ${first.address} (${abridged(first.services)}) has no holder`;
  const more = `${count(others, 'more Service VIP')} without a holder: \`holdfast service list\``;
  return [`${line}: ${first.reason}`, ...(others > 0 ? [more] : [])];
}

/** Warnings that affect no client yet. */
export function serviceAdvice(status: ServicesStatus | undefined): string[] {
  const full = status?.pools.filter(({ allocated, size }) => allocated >= size) ?? [];
  const names = abridged(full.map(({ name }) => name));
  return [
    ...(full.length === 0
      ? []
      : [`no free address in pool ${names}: new Services may stay pending`]),
    ...(status?.problems ?? []).slice(0, maxWarnings).map(problemText),
  ];
}

export function problemText({ subject, reason }: ServicesStatus['problems'][number]): string {
  return `this host cannot hold Service VIPs${subject === '*' ? '' : ` (${subject})`}: ${reason}`;
}
