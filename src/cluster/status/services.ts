/** Services, pools and holders for the status document. Pure, and linear in the number of VIPs. */

import { abridged, count } from '../../base/words.ts';
import type { Detection } from '../findings/finding.ts';
import { resourcesOf } from '../spec/ownership.ts';
import { hasOnlySkippedAddresses, ONLY_SKIPPED, poolSize } from '../spec/pools.ts';
import type { PoolSpec } from '../spec/spec.ts';
import { noFindings } from '../state/controller-findings.ts';
import { MAX_DHCP_LEASES } from '../state/lan.ts';
import { countInPool, retainedUses } from '../state/pool-usage.ts';
import { probeReason } from '../state/probes.ts';
import { type Allocation, noServices } from '../state/services.ts';
import { allocationAt, vipsWithServices } from '../state/vip-services.ts';
import { deadNodeRisk } from './dead-nodes.ts';
import type { ServicesStatus, ServiceVipStatus } from './document.ts';
import type { StatusFacts } from './facts.ts';
import { networkProblems } from './link-test.ts';
import { policyAdvice } from './proxy-words.ts';
import {
  assignOnlyPools,
  type Holding,
  hasRules,
  holdings,
  impairmentReason,
  isNoNode,
} from './service-holders.ts';
import { spreadSummary, vipSpread } from './spread.ts';

const MAX_LISTED = 10;
const MAX_WARNINGS = 3;

type Facts = Pick<StatusFacts, 'view' | 'local' | 'allServices'>;
type Risk = NonNullable<ServicesStatus['atRisk']>[number];

/** Undefined while the cluster has no pool, no Service and no refused resource. */
export function servicesStatus(facts: Facts): ServicesStatus | undefined {
  const { spec, members, services = noServices } = facts.view.state;
  const { pending, lost, refused, reserved } = services.findings ?? noFindings;
  const vips = [...services.allocations.values(), ...vipsWithServices(facts.view.state)];
  const known = vips.length + pending.count + lost.count + refused.count;
  if (spec.pools === undefined && known === 0) return undefined;
  const {
    held = [],
    problems = [],
    proxy,
    admitsAllPorts,
    reversePath,
    returnPath,
  } = facts.local.serviceVips ?? {};
  const serviceProxy = facts.local.serviceVips?.serviceProxy?.();
  const holdingOf = holdings(facts);
  const all = vips.map((vip) => ({ vip, holding: holdingOf(vip) }));
  const inState = (state: Holding['state']) => all.filter(({ holding }) => holding.state === state);
  const [unheld, idle, served] = [inState('no-holder'), inState('no-endpoints'), inState('held')];
  const dropped = inState('not-forwarded');
  const [standby, unknown] = [inState('standby'), inState('unknown')];
  const unannounced = inState('unannounced');
  const assigning = assignOnlyPools(spec);
  const moving = unheld.filter(({ holding }) => holding.isMoving).length;
  const atRisk = risks(facts, [...served, ...unknown]);
  const silent = [
    ...new Set(services.probes?.silent).intersection(new Set(served.map(({ vip }) => vip.address))),
  ];
  const network = networkProblems(facts.view.state, services.allocations.values());
  const byPool = Map.groupBy(vips, ({ pool }) => pool);
  const isNode = services.nodeIds.length === 0 || services.nodeIds.includes(facts.view.selfId);
  const limit = facts.allServices === true ? undefined : MAX_LISTED;
  return {
    count: new Set(all.flatMap(({ vip }) => vip.services.map(({ key }) => key))).size,
    vipCount: all.length,
    states: {
      held: served.length,
      standby: standby.length,
      unannounced: unannounced.length,
      'no-endpoints': idle.length,
      'no-holder': unheld.length,
      'not-forwarded': dropped.length,
      unknown: unknown.length,
    },
    heldHere: held.length,
    ...(moving > 0 && { moving }),
    ...(atRisk.length > 0 && { atRisk }),
    ...(pending.count > 0 && { pending }),
    ...(lost.count > 0 && { lost }),
    ...(refused.count > 0 && { refused }),
    ...spreadSummary(facts),
    pools: (spec.pools ?? []).map((pool) => ({
      name: pool.name,
      addresses: pool.addresses,
      ...sizeOf(pool, reserved.find((it) => it.pool === pool.name)?.count),
      ...(pool.deleted && { deleted: pool.deleted }),
      ...(pool.dhcp && { dhcp: pool.dhcp }),
      ...usageOf(pool, byPool.get(pool.name) ?? [], limit),
      ...(pool.shared && { shared: pool.shared }),
      ...(pool.onQuorumLoss && { onQuorumLoss: pool.onQuorumLoss }),
    })),
    ...(facts.allServices === true && { addressPools: resourcesOf(spec).pools }),
    holders: [...Map.groupBy([...served, ...dropped], ({ holding }) => holding.holder ?? '')]
      .map(([name, { length }]) => ({ name, vips: length }))
      .sort((a, b) => b.vips - a.vips || (a.name < b.name ? -1 : 1)),
    problems: problems.filter(({ subject }) => !assigning.has(subject)).slice(0, limit),
    impaired: members.flatMap(({ id, name }) => {
      const impaired = services.forwarding?.impaired.find((it) => it.id === id);
      const failure = services.probes?.failures.find((it) => it.id === id);
      if (impaired && isNoNode(facts.view.state, impaired)) return [];
      if (impaired) {
        const reason = impairmentReason(impaired, impaired.unserved, serviceProxy);
        return { name, reason, ...(hasRules(impaired) && !failure && { hasRules: true as const }) };
      }
      if (failure === undefined) return [];
      const advice = failure.kind === 'syn' ? policyAdvice(serviceProxy) : '';
      return { name, reason: probeReason(failure) + advice };
    }),
    ...(silent.length > 0 && { silent }),
    ...(network.length > 0 && { network }),
    ...(reversePath && { reversePath: reversePath() }),
    ...(returnPath && { returnPath: returnPath() }),
    ...(proxy && isNode && { proxy }),
    ...(admitsAllPorts && { admitsAllPorts }),
    ...(serviceProxy && serviceProxy.kind !== 'unknown' && { serviceProxy }),
    vips: [...unheld, ...dropped, ...unknown, ...idle, ...standby, ...served, ...unannounced]
      .slice(0, limit)
      .map(({ vip, holding: { isMoving: _, risk: __, ...holding } }) => ({
        address: vip.address,
        pool: vip.pool,
        services: vip.services.map(({ key }) => key),
        ports: vip.services.flatMap(({ ports }) => ports.map((it) => `${it.port}/${it.protocol}`)),
        policy: vip.localMembers === null ? 'Cluster' : 'Local',
        ...holding,
        ...vipSpread(facts, vip),
        ...holderState(facts, vip.address),
      })),
  };
}

function holderState({ view, local }: Facts, address: string): { holderState?: string } {
  const isOwner = view.state.services?.assignments.get(address)?.owner === view.selfId;
  const state = isOwner ? local.serviceVips?.stateOf?.(address) : undefined;
  return state === undefined ? {} : { holderState: state };
}

function usageOf(
  pool: PoolSpec,
  vips: readonly Allocation[],
  limit: number | undefined,
): Pick<ServicesStatus['pools'][number], 'allocated' | 'retained'> {
  const retained = retainedUses(vips);
  return {
    allocated: countInPool(pool, vips),
    ...(retained.length > 0 && {
      retained: { count: retained.length, first: retained.slice(0, limit) },
    }),
  };
}

function sizeOf(
  pool: PoolSpec,
  reserved = 0,
): Pick<ServicesStatus['pools'][number], 'size' | 'emptyBecause'> {
  const size = pool.dhcp ? MAX_DHCP_LEASES : poolSize(pool) - reserved;
  if (size > 0) return { size };
  const emptyBecause = hasOnlySkippedAddresses(pool)
    ? `it ${ONLY_SKIPPED}`
    : 'its addresses belong to hosts or are control-plane VIPs';
  return { size, emptyBecause };
}

function risks(
  { view: { state }, local }: Facts,
  served: readonly { readonly vip: Allocation; readonly holding: Holding }[],
): Risk[] {
  const { findings } = state.services ?? noServices;
  const labels = (addresses: readonly string[]): string[] =>
    addresses.slice(0, MAX_LISTED).map((address) => {
      const services = allocationAt(state, address)?.services.map(({ key }) => key) ?? [];
      return labelOf({ address, services });
    });
  const dead = (findings?.deadEndpoints ?? []).map((each) => ({
    ...deadNodeRisk(each, state.kubernetes?.marksDeadPods === true, local),
    count: each.count,
    vips: labels(each.addresses),
  }));
  const byCause = Map.groupBy(served, ({ holding }) => holding.risk?.cause);
  const doubtful = [...byCause.values()].flatMap((all) => {
    const risk = all[0]?.holding.risk;
    if (risk === undefined) return [];
    return [{ ...risk, count: all.length, vips: labels(all.map(({ vip }) => vip.address)) }];
  });
  return [...dead, ...doubtful];
}

function labelOf({ address, services }: Pick<ServiceVipStatus, 'address' | 'services'>): string {
  return `${address} (${abridged(services)})`;
}

const unserved = [
  { state: 'no-holder', one: 'has no holder', many: 'without a holder' },
  { state: 'not-forwarded', one: 'is not forwarded', many: 'not forwarded' },
] as const;

/** @param isDown whether the cluster serves no VIP at all */
export function serviceFaults(status: ServicesStatus | undefined, isDown = false): Detection[] {
  if (status === undefined) return [];
  const faults = unserved.flatMap(({ state, one, many }): Detection[] => {
    const kind = { code: `service-${state}`, severity: isDown ? 'down' : 'degraded' } as const;
    const [first, ...listed] = status.vips.filter((vip) => vip.state === state);
    const others = status.states[state] - (first === undefined ? 0 : 1);
    const labels = vipList(listed.map(labelOf), others);
    const more = `${count(others, 'more Service VIP')} ${many}: ${labels}`;
    const detailed = (vip: ServiceVipStatus): Detection => ({
      ...kind,
      subject: vip.address,
      message: `Service VIP ${labelOf(vip)} ${one}: ${vip.reason}`,
    });
    return [
      ...(first ? [detailed(first)] : []),
      ...(others > 0 ? [{ ...kind, subject: '*', message: more }] : []),
    ];
  });
  const risks = (status.atRisk ?? []).map(
    ({ cause, count, vips, node, remedy }): Detection => ({
      code: node === undefined ? 'service-at-risk' : 'node-unreachable',
      subject: node ?? cause,
      ...(remedy && { remedy }),
      message: `${cause}; this affects Service VIP ${vipList(vips, count)}`,
    }),
  );
  return [...faults, ...risks];
}

function vipList(labels: readonly string[], total: number): string {
  const shown = labels.slice(0, MAX_LISTED);
  const rest = total - shown.length;
  if (rest === 0) return shown.join(', ');
  const some = shown.length === 0 ? '' : `${shown.join(', ')} and ${rest} more; `;
  return `${some}see \`holdfast service list\``;
}

/** Findings that are not known to affect a client. */
export function serviceAdvice(status: ServicesStatus | undefined): Detection[] {
  const exhausted = status?.pools.filter((it) => !it.deleted && it.allocated >= it.size) ?? [];
  const full = exhausted.filter((it) => it.emptyBecause === undefined || it.allocated > 0);
  const empty = exhausted.filter((it) => !full.includes(it)).slice(0, MAX_WARNINGS);
  const names = abridged(full.map(({ name }) => name));
  const some = <T>(items: readonly T[] = []): readonly T[] => items.slice(0, MAX_WARNINGS);
  const found = (code: Detection['code'], subject: string, message: string): Detection => ({
    code,
    subject,
    message,
  });
  const silentVips = abridged(status?.silent ?? [], MAX_LISTED);
  const advice = policyAdvice(status?.serviceProxy);
  const silent = `no node answers probes for Service VIP ${silentVips}${advice}`;
  return [
    ...(full.length === 0
      ? []
      : [
          found(
            'pool-exhausted',
            names,
            `no free address in pool ${names}: new Services may stay pending`,
          ),
        ]),
    ...empty.map(({ name, emptyBecause }) =>
      found('pool-exhausted', name, `no free address in pool ${name}: ${emptyBecause}`),
    ),
    ...(status?.silent ? [found('service-silent', '', silent)] : []),
    ...some(status?.network).map(({ message, hint }) => ({
      ...found('service-network', message, message),
      remedy: hint,
    })),
    ...some(status?.impaired).map((it) => found('member-impaired', it.name, impairedText(it))),
    ...some(status?.spread?.leftOut).map(({ name, reason }) =>
      found('spread-member-left-out', name, `${name} is left out of spread Services: ${reason}`),
    ),
    ...some(status?.problems).map((it) =>
      found('cannot-hold-services', it.subject, problemText(it)),
    ),
  ];
}

export function impairedText(member: NonNullable<ServicesStatus['impaired']>[number]): string {
  const effect = member.hasRules ? 'is avoided for Service VIPs' : 'cannot forward Service traffic';
  return `${member.name} ${effect}: ${member.reason}`;
}

export function problemText({ subject, reason }: ServicesStatus['problems'][number]): string {
  return `this host cannot hold Service VIPs${subject === '*' ? '' : ` (${subject})`}: ${reason}`;
}
