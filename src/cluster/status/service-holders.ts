/** The state and the holder of each Service VIP, as far as this host can tell. Pure. */

import { nowhere } from '../../base/interface-selector.ts';
import { abridged } from '../../base/words.ts';
import type { NodeId } from '../../raft/types.ts';
import { nextHopRule, poolsKeptInRestart } from '../grants/ecmp.ts';
import { hasSeenProxy } from '../grants/forwarding.ts';
import { RESTART_MS } from '../spec/graceful-restart.ts';
import type { PoolSpec, Spec } from '../spec/spec.ts';
import { findVip } from '../spec/vip-index.ts';
import { isNodeDead } from '../state/ready-nodes.ts';
import {
  type Allocation,
  type ImpairedMember,
  isEligible,
  noServices,
  selectionProblem,
} from '../state/services.ts';
import {
  explain,
  reasons,
  recordedStates,
  type ServingState,
  treatment,
} from '../state/serving.ts';
import { SOLE_MS, soleHolders } from '../state/sole-vips.ts';
import type { ClusterState } from '../state/state.ts';
import { controlPlanePool } from '../state/vip-services.ts';
import type { ServiceVipStatus } from './document.ts';
import type { StatusFacts } from './facts.ts';
import { policyAdvice, type ServiceProxy, withProxyName } from './proxy-words.ts';

interface Facts extends Pick<StatusFacts, 'view'> {
  readonly local: Pick<StatusFacts['local'], 'name' | 'isChartPod' | 'serviceVips'> &
    Partial<Pick<StatusFacts['local'], 'eligibility'>>;
}

export interface Holding extends Pick<ServiceVipStatus, 'state' | 'holder' | 'reason'> {
  readonly isMoving?: true;
  /** Set if the VIP is not known to fail, but might: why, and what to do. */
  readonly risk?: { readonly cause: string; readonly remedy?: string };
}

export function impairmentReason(
  { fault }: ImpairedMember,
  unserved: readonly string[],
  proxy: ServiceProxy | undefined,
): string {
  const reason = fault !== null ? reasons[fault] : `${reasons.unserved} for ${abridged(unserved)}`;
  return withProxyName(reason, proxy);
}

/**
 * Whether the member's missing service proxy is explained by the fact that no member runs on a
 * Kubernetes Node. `status` then reports that fact, and not the missing proxy.
 */
export function isNoNode(
  { services }: ClusterState,
  { fault }: { fault: ServingState | null },
): boolean {
  return services?.findings?.noMemberIsNode === true && fault === 'proxy-not-synced';
}

/** Whether the member's forwarding rules are still in its kernel. */
export function hasRules({ fault }: ImpairedMember): boolean {
  return fault !== null && treatment([fault], 'forwards') === 'maybe';
}

const unheld = (reason: string): Holding => ({ state: 'no-holder', holder: null, reason });
const moving = (reason: string): Holding => ({ ...unheld(reason), isMoving: true });

/** The facts, with look-up tables that are built once and then used for every VIP. */
interface Context extends Facts {
  readonly services: NonNullable<ClusterState['services']>;
  readonly pools: ReadonlyMap<string, PoolSpec>;
  /** The members' names, by ID. */
  readonly names: ReadonlyMap<NodeId, string>;
  /** By VIP, pool or `*`, why this host cannot hold it. */
  readonly problems: ReadonlyMap<string, string>;
  /** The VIPs of shared pools that another cluster serves. */
  readonly standingBy: ReadonlySet<string>;
  /** The state of a VIP that `owner` holds, which depends on whether `owner` forwards traffic. */
  readonly heldBy: (owner: NodeId, vip: Allocation) => Holding;
}

function contextOf(facts: Facts): Context {
  const { view, local } = facts;
  const { spec, members, services = noServices } = view.state;
  const names = new Map(members.map(({ id, name }) => [id, name]));
  return {
    view,
    local,
    services,
    pools: new Map(spec.pools?.map((pool) => [pool.name, pool])),
    names,
    problems: new Map(local.serviceVips?.problems.map((it) => [it.subject, it.reason])),
    standingBy: new Set(services.forwarding?.standingBy),
    heldBy: forwardingOf(facts, names),
  };
}

/**
 * Returns a function that gives a VIP's state and holder. This host knows for certain which VIPs it
 * holds itself. For any other VIP it relies on the leader's assignment in the replicated state,
 * unless this host's copy of that state may be outdated.
 */
export function holdings(facts: Facts): (vip: Allocation) => Holding {
  const context = contextOf(facts);
  const { view, local, services, pools, heldBy } = context;
  const held = new Set(local.serviceVips?.held);
  const unattended = unattendedHoldings(context);
  // A follower that cannot write its log applies no new assignments, so its copy may be outdated.
  const isOutdated = view.leader !== view.selfId && local.eligibility?.code === 'disk-unwritable';
  const assigning = assignOnlyPools(view.state.spec);
  return (vip) => {
    if (vip.pool === controlPlanePool) return leaderHolding(facts, vip, heldBy);
    if (assigning.has(vip.pool))
      return { state: 'unannounced', holder: null, reason: 'its pool only assigns addresses' };
    if (vip.isIdle || vip.localMembers?.length === 0) {
      return { state: 'no-endpoints', holder: null, reason: 'no ready endpoint' };
    }
    if (held.has(vip.address)) {
      const assignment = services.assignments.get(vip.address);
      const owner = pools.get(vip.pool)?.ecmp ? assignment?.owner : undefined;
      return heldBy(owner ?? view.selfId, vip);
    }
    if (!view.quorum) return withoutQuorum(context, vip);
    if (isOutdated) return withOutdatedState(context, vip);
    return unattended(vip) ?? byAssignment(context, vip);
  };
}

/** The usual case: this host does not hold the VIP, and knows the leader's current assignment. */
function byAssignment(context: Context, vip: Allocation): Holding {
  const { view, services, names, standingBy, heldBy } = context;
  const assignment = services.assignments.get(vip.address);
  if (assignment === undefined) return unheld(whyUnassigned(context, vip));
  const holder = names.get(assignment.owner);
  if (holder === undefined) return moving('moving from a removed member');
  if (assignment.revoked) return moving(`moving from ${holder}`);
  if (standingBy.has(vip.address)) {
    const ready = heldBy(assignment.owner, vip);
    const reason = `another cluster serves it, and ${holder} is standing by`;
    return ready.state === 'held' ? { state: 'standby', holder: null, reason } : ready;
  }
  if (assignment.owner === view.selfId) return moving(`${holder} has not claimed it yet`);
  return heldBy(assignment.owner, vip);
}

function whyUnassigned({ view, local, names, problems }: Context, vip: Allocation): string {
  const { address, pool, localMembers, selectedMembers } = vip;
  if (localMembers?.every((id) => !names.has(id))) {
    return (
      'no ready endpoint is on a member; if a renamed host has two Nodes, delete the stale one; ' +
      `otherwise, ${speakerRemedy(local, 'their nodes')}`
    );
  }
  const unselected = selectionProblem(vip);
  if (unselected !== null) return unselected;
  const problem = problems.get(address) ?? problems.get(pool) ?? problems.get('*');
  if (problem !== undefined && isEligible(view.selfId, vip)) return problem;
  const ids = (localMembers ?? selectedMembers)?.filter((id) => isEligible(id, vip));
  const candidates = ids?.flatMap((id) => names.get(id) ?? []) ?? ['the members'];
  return `no member can hold it; run \`holdfast status\` on ${abridged(candidates)}`;
}

/**
 * Without a quorum, the assignments may no longer be true. This host names a holder only if it has
 * seen a member answer for the VIP. Otherwise it can only say whether a holder is possible.
 */
function withoutQuorum(
  { view, local, services, pools, heldBy }: Context,
  vip: Allocation,
): Holding {
  const { members } = view.state;
  const mac = local.serviceVips?.answeringMac?.(vip.address) ?? '';
  const answering = members.find(({ macs }) => macs.includes(mac));
  if (answering !== undefined) return heldBy(answering.id, vip);
  const mayBeKept =
    pools.get(vip.pool)?.onQuorumLoss === 'keep' &&
    members.some(({ id }) => id !== view.selfId && isEligible(id, vip));
  // All members' grants end at about the same time after the quorum is lost. So while this host's
  // own grant is valid, the member to which the VIP is assigned may still have a valid one too.
  const assignment = services.assignments.get(vip.address);
  const mayBeGranted =
    local.serviceVips?.isGranted === true &&
    assignment?.revoked === false &&
    assignment.owner !== view.selfId;
  if (!mayBeKept && !mayBeGranted) return unheld('no quorum');
  return { state: 'unknown', holder: null, reason: 'no quorum, so this host cannot tell' };
}

/**
 * The state of a VIP while this host cannot write its log. It then misses new assignments, so it
 * names no holder, and only points out the risks that its old state shows.
 */
function withOutdatedState({ view, services, names, heldBy }: Context, vip: Allocation): Holding {
  const reason = 'this host cannot write its log';
  const unknown = { state: 'unknown', holder: null, reason } as const;
  const owner = services.assignments.get(vip.address)?.owner ?? '';
  const last = owner !== view.selfId && names.has(owner) ? heldBy(owner, vip) : null;
  if (last?.state === 'not-forwarded') {
    const cause = `${reason}, and last knew that ${names.get(owner)} drops traffic`;
    return { ...unknown, risk: { cause, remedy: 'run `holdfast status` on the leader' } };
  }
  const nodeIds = services.nodeIds.length > 0 ? services.nodeIds : [...names.keys()];
  if (nodeIds.some((id) => id !== view.selfId && isEligible(id, vip))) return unknown;
  const cause = `${reason}, and knows of no other member that can take over`;
  return { ...unknown, risk: { cause, remedy: 'free space or repair its file system' } };
}

/**
 * A host can serve a VIP for a while after its agent has stopped: if no other member can hold the
 * VIP, or if routers keep its route during a graceful restart. The returned function gives the
 * state of such a VIP, and null for any other.
 */
function unattendedHoldings({
  view,
  services,
  names,
}: Context): (vip: Allocation) => Holding | null {
  const soleHolderOf = soleHolders(view.state);
  const { unattendedIds = [] } = services.forwarding ?? {};
  const keptPools = new Map(unattendedIds.map((id) => [id, poolsKeptInRestart(id, view.state)]));
  const isNextHop = nextHopRule(view.state);
  const restartingHopOf = (vip: Allocation): NodeId | null => {
    if (services.assignments.has(vip.address)) return null;
    return (
      unattendedIds.find((id) => keptPools.get(id)?.has(vip.pool) && isNextHop(id, vip)) ?? null
    );
  };
  return (vip) => {
    if (unattendedIds.length === 0) return null;
    const sole = soleHolderOf(vip);
    const id = sole ?? restartingHopOf(vip);
    if (id === null || id === view.selfId || !unattendedIds.includes(id)) return null;
    if (isNodeDead(view.state, id)) return null;
    const limit = sole === null ? `${RESTART_MS / 1_000} s` : `${SOLE_MS / 60_000} minutes`;
    const cause =
      `the agent on ${names.get(id)} is down, and no other member can take over; ` +
      `if that host is up, it serves clients by itself for ${limit}`;
    return { state: 'unknown', holder: null, reason: cause, risk: { cause } };
  };
}

/**
 * The state of the Services on a control-plane VIP. The VIP stays with the leader, whether or not
 * the leader can serve those Services.
 */
function leaderHolding(
  { view: { state, leader, quorum } }: Facts,
  vip: Allocation,
  heldBy: (owner: NodeId, vip: Allocation) => Holding,
): Holding {
  const { spec, members, services = noServices } = state;
  if (findVip(spec.vips, vip.address)?.interface === nowhere)
    return { state: 'unannounced', holder: null, reason: 'another tool holds it' };
  if (vip.isIdle) return { state: 'no-endpoints', holder: null, reason: 'no ready endpoint' };
  const member = members.find(({ id }) => id === leader);
  if (!quorum || member === undefined) return unheld('no quorum');
  const dropped = (fault: string): Holding => ({
    state: 'not-forwarded',
    holder: member.name,
    reason: `${member.name} holds it, but ${fault}; \`holdfast transfer\` moves it`,
  });
  if (!services.nodeIds.includes(member.id)) return dropped('it is not a Kubernetes node');
  if (!isEligible(member.id, vip))
    return dropped('externalTrafficPolicy is Local, and it has no ready endpoint');
  const holding = heldBy(member.id, vip);
  const failed = services.findings?.vipServices?.probes.find(
    ({ address, failsOn }) => address === vip.address && failsOn === member.id,
  );
  if (failed === undefined || holding.state !== 'held') return holding;
  return dropped(`other members cannot connect to port ${failed.port} of ${failed.service}`);
}

/** Judges whether the member that holds a VIP forwards its traffic. */
function forwardingOf(
  { view: { state }, local }: Facts,
  names: ReadonlyMap<NodeId, string>,
): (owner: NodeId, vip: Allocation) => Holding {
  const { spec, services = noServices } = state;
  const ecmpPools = new Set(spec.pools?.filter(({ ecmp }) => ecmp).map(({ name }) => name));
  const proxy = local.serviceVips?.serviceProxy?.();
  const unrouted = new Set(services.forwarding?.unrouted);
  const silent = new Set(services.probes?.silent);
  const impaired = services.forwarding?.impaired ?? [];
  const [statesOf, isNextHop] = [recordedStates(state), nextHopRule(state)];
  // The controller reports that no member is a Node if no Node has a member's name or address. That
  // report is disregarded once a service proxy has answered on some member, because that shows the
  // member to be a Node after all.
  const hasNoNode = services.findings?.noMemberIsNode === true && !hasSeenProxy(state);
  return (owner, vip) => {
    const { address } = vip;
    const holder = ecmpPools.has(vip.pool) ? '(ECMP)' : (names.get(owner) ?? local.name);
    const dropped = (id: NodeId, fault: string): Holding => {
      return { state: 'not-forwarded', holder, reason: `${names.get(id)} holds it, but ${fault}` };
    };
    if (unrouted.has(address)) return dropped(owner, 'no BGP session announces it');
    // In ECMP mode, the other next hops get clients too, for which they need not answer ARP.
    const hops = impaired.filter(({ id }) => id !== owner && isNextHop(id, vip));
    const faults = [owner, ...hops.map(({ id }) => id)].flatMap((id) =>
      statesOf(id, vip)
        .filter((it) => id === owner || it !== 'ignores-arp')
        .map((fault) => ({ id, fault, forwards: treatment([fault], 'forwards') })),
    );
    const culprit = faults.find(
      ({ forwards }) => forwards === 'no' || (forwards === 'maybe' && silent.has(address)),
    );
    const noNode = (id: NodeId): Holding =>
      dropped(id, `${reasons['not-a-node']}; ${speakerRemedy(local, 'the nodes')}`);
    if (culprit !== undefined) {
      const { id, fault } = culprit;
      if (isNoNode(state, culprit)) return noNode(id);
      const why = withProxyName(explain(fault, services, id, vip), proxy);
      return dropped(id, fault === 'fails-probe' ? why + policyAdvice(proxy) : why);
    }
    // If a VIP answers no probe and no member is known to be a Node, the likely cause is that its
    // holder is not a Node. That conclusion is not drawn once Nodes are known, because a
    // NetworkPolicy could then explain the silence.
    if (hasNoNode || (services.nodeIds.length === 0 && silent.has(address))) return noNode(owner);
    const isRecent = (id: NodeId): boolean => impaired.some((it) => it.id === id && it.isRecent);
    const doubtful = faults.find(({ id, forwards }) => forwards === 'maybe' && !isRecent(id));
    if (doubtful === undefined) return { state: 'held', holder, reason: '' };
    const why = withProxyName(reasons[doubtful.fault], proxy);
    const cause = `the forwarding rules of ${names.get(doubtful.id)} may be outdated: ${why}`;
    return { state: 'held', holder, reason: cause, risk: { cause } };
  };
}

function speakerRemedy({ isChartPod }: Facts['local'], nodes: string): string {
  return isChartPod
    ? `let the chart's speakers.nodeSelector and speakers.tolerations include ${nodes}`
    : `join ${nodes} with \`--role speaker\`, or run \`holdfast kubernetes add-speakers\``;
}

/**
 * The names of the pools for which Holdfast only assigns addresses to Services, while another tool
 * announces them.
 */
export function assignOnlyPools({ pools = [] }: Spec): ReadonlySet<string> {
  return new Set(pools.filter((pool) => pool.interface === nowhere).map(({ name }) => name));
}
