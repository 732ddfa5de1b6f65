/**
 * Replicated state of Service VIPs. The Kubernetes controller writes allocations, which say which
 * Services use an address. The leader writes assignments, which say which member, the VIP's
 * *owner*, is to hold it. Neither is in the spec. An owner may hold its VIPs only while it has a
 * grant, a time-limited permission from the leader.
 *
 * Moving a VIP takes two log entries. The first marks its assignment as revoked, and the second
 * names the new owner. The leader writes the second only once the old owner has applied the first,
 * or the old owner's last grant has run out. Rules such as G4 are in docs/design/grants.md.
 */
import type { Index, Millis, NodeId } from '../../raft/types.ts';
import type { ControllerFindings } from './controller-findings.ts';
import {
  type FormerAddress,
  type FormerAddressChanges,
  withFormerAddresses,
} from './former-addresses.ts';
import {
  type FormerOwners,
  type PlannedMoves,
  type Renewals,
  withRenewals,
  withRevocations,
} from './former-owners.ts';
import type { ProbeFindings } from './probes.ts';

export const MAX_ALLOCATIONS = 4_096;
/**
 * How long a grant lasts, unless a leader has committed another length. Rule G7 says when grants
 * may be shorter.
 */
export const DEFAULT_GRANT_MS: Millis = 1_000;

export interface ServicePort {
  /** `tcp`, `udp` or `sctp`. */
  readonly protocol: string;
  readonly port: number;
}

export interface ServiceUse {
  /** `namespace/name`. */
  readonly key: string;
  readonly uid: string;
  readonly ports: readonly ServicePort[];
}

export interface Spread {
  /**
   * The members in the allocation's `localMembers`, each with its number of ready endpoints. A
   * member whose endpoints are terminating counts as having 1.
   */
  readonly nodes: readonly { readonly id: NodeId; readonly endpoints: number }[];
  /** `sessionAffinity: ClientIP`. */
  readonly hasAffinity: boolean;
}

/**
 * Lets a Service's pods connect out from its VIP, by source NAT on the holder. All addresses are of
 * the VIP's IP family.
 */
export interface Egress {
  readonly pods: readonly string[];
  /** Nodes, members and control-plane VIPs. Traffic to or through them is not translated. */
  readonly hosts: readonly string[];
  /** CIDRs to which traffic is not translated. */
  readonly networks: readonly string[];
  /**
   * The pods that are the Service's only one on their node. Such a pod can keep a port of the
   * Service as its source port.
   */
  readonly singlePods?: readonly string[];
  /**
   * Set while none of the pods is ready: the members whose node runs one of them, and that may
   * therefore hold the VIP.
   */
  readonly members?: readonly NodeId[];
  /**
   * The same Service's VIP in the other IP family. The member that holds that VIP must hold this
   * one too.
   */
  readonly follows?: string;
}

export interface Allocation {
  readonly address: string;
  readonly pool: string;
  readonly services: readonly ServiceUse[];
  /** Services with the same non-empty key may share the address. */
  readonly sharingKey: string;
  /** With `externalTrafficPolicy: Local`, the members that have a ready endpoint; else null. */
  readonly localMembers: readonly NodeId[] | null;
  /** Identifies the pod selector of `Local` Services that share the address. */
  readonly selectorHash?: number;
  /** Set if the VIP is announced on only one of the pool's `interfaces`, namely this one. */
  readonly interface?: string;
  /**
   * The Service's `healthCheckNodePort`, at which the service proxy of each of `localMembers`
   * confirms that it has a local endpoint.
   */
  readonly healthCheckPort?: number;
  /** The members whose Node matches the pool's `nodeSelectors`. Absent if it has none. */
  readonly selectedMembers?: readonly NodeId[];
  /** The members that match the pool's `preferredNodeSelectors`, with the sum of the weights. */
  readonly nodeScores?: readonly { readonly id: NodeId; readonly score: number }[];
  /** No endpoint serves the VIP, so it gets no holder, and another cluster can take it over. */
  readonly isIdle?: true;
  /**
   * The leader may move the VIP to even out the members, because its pool allows that and a planned
   * move would interrupt none of its traffic.
   */
  readonly isMovable?: true;
  /** Set if the holder spreads the connections over the nodes. */
  readonly spread?: Spread;
  /** Set if pods connect out from the VIP. */
  readonly egress?: Egress;
  /**
   * The keys of the Services that share the address, in the order in which they got it. A deleted
   * Service keeps its place while the address is reserved for it. Absent for a single Service.
   * This field and the next three were added in version 13 of the state format.
   */
  readonly arrivalOrder?: readonly string[];
  /**
   * The keys of the Services that keep the address although their pool no longer offers it to them.
   * Absent rather than empty.
   */
  readonly retainedFor?: readonly string[];
  /** Identifies the pool's label selectors as they were when they last admitted all `services`. */
  readonly admissionHash?: number;
  /** The address is from a DHCP server. */
  readonly isLeased?: true;
}

/** Whether the Services' endpoints and the pool's node selectors let a member hold the VIP. */
export function isEligible(
  id: NodeId,
  {
    localMembers,
    selectedMembers,
    isIdle,
    egress,
  }: Pick<Allocation, 'localMembers' | 'selectedMembers' | 'isIdle' | 'egress'>,
): boolean {
  const hasPod = egress?.members?.includes(id) ?? (!isIdle && localMembers?.includes(id) !== false);
  return hasPod && selectedMembers?.includes(id) !== false;
}

/** Why the pool's node selectors leave the VIP without a possible holder, or null. */
export function selectionProblem(vip: Allocation | undefined): string | null {
  if (vip?.selectedMembers === undefined) return null;
  const nodes = `the nodeSelectors of the pool ${vip.pool}`;
  if (vip.selectedMembers.length === 0) {
    return `no member's Node matches ${nodes}; label a Node, or join one that matches`;
  }
  if (!vip.localMembers?.length || vip.localMembers.some((id) => isEligible(id, vip))) return null;
  return `externalTrafficPolicy is Local, but no ready endpoint is on a Node that matches ${nodes}`;
}

export type ForwardingFault = 'proxy-not-synced' | 'proxy-failing' | 'node-not-ready';

/** A live member that does not forward the traffic of all or some Service VIPs. */
export interface ImpairedMember {
  readonly id: NodeId;
  readonly fault: ForwardingFault | null;
  /**
   * The VIPs that have an endpoint on this member's node according to Kubernetes, while the node's
   * service proxy does not know of that endpoint.
   */
  readonly unserved: readonly string[];
  /**
   * Whether healthier members have taken over this member's VIPs. If so, this member also stops
   * announcing the ECMP VIPs.
   */
  readonly isAvoided: boolean;
  /** Its service proxy failed so recently that it may only be restarting. */
  readonly isRecent?: true;
}

/**
 * What the leader has found out about the members' forwarding of Service traffic. Every member uses
 * it for `status`, and to decide whether to announce ECMP VIPs.
 */
export interface Forwarding {
  /**
   * Empty until some member's service proxy has answered at its health endpoint. From then on, it
   * is the `id` that the connection to Kubernetes had at that time.
   */
  readonly proxySeenBy: string;
  readonly impaired: readonly ImpairedMember[];
  /**
   * The VIPs that another Holdfast cluster is serving, in pools that both clusters share. Their
   * owner in our cluster does not answer for them meanwhile. Absent if there are none.
   */
  readonly standingBy?: readonly string[];
  /** Absent rather than empty. */
  readonly egressFaults?: EgressFaults;
  /** Members whose agent is down, but whose host may still serve VIPs. Absent rather than empty. */
  readonly unattendedIds?: readonly NodeId[];
  /** VIPs that no BGP session announces. Absent rather than empty. */
  readonly unrouted?: readonly string[];
}

/**
 * A Service can ask that its pods connect out from its VIP (egress). These lists name the VIPs for
 * which that fails even for pods on the holder's own node, by cause.
 */
export interface EgressFaults {
  /** The holder's default route uses another interface. */
  readonly bypassed: readonly string[];
  /** The holder cannot install its rules. */
  readonly untranslated: readonly string[];
}

/**
 * Which member a Service VIP is assigned to. The record stays until that member is known to have
 * released the VIP, even if the VIP's allocation or the member has been removed.
 */
export interface Assignment {
  readonly owner: NodeId;
  readonly revoked: boolean;
  /**
   * The index of the log entry that assigned or revoked the VIP. It grows with each move, and so
   * tells a later holder from an earlier one.
   */
  readonly index: Index;
}

export interface ServiceState {
  /** By address. */
  readonly allocations: ReadonlyMap<string, Allocation>;
  /** By address. */
  readonly assignments: ReadonlyMap<string, Assignment>;
  /**
   * For each member, the index of the latest log entry that took a VIP from it. The member gets no
   * grant until it has applied that entry, because it would take the grant to cover that VIP too.
   */
  readonly revokedAt: ReadonlyMap<NodeId, Index>;
  /** Members that hold a Service VIP only if no other member can. */
  readonly excludedIds: readonly NodeId[];
  /**
   * The members that are Kubernetes Nodes. Other members run no kube-proxy, and so get no Service
   * VIP. The list is empty while no Node is known, and then excludes nobody.
   */
  readonly nodeIds: readonly NodeId[];
  /** Members whose Node is not ready or has no network. */
  readonly notReadyIds?: readonly NodeId[];
  readonly forwarding?: Forwarding;
  readonly probes?: ProbeFindings;
  /** Absent rather than empty. */
  readonly formerOwners?: FormerOwners;
  /** Oldest first; absent rather than empty. */
  readonly formerAddresses?: readonly FormerAddress[];
  readonly findings?: ControllerFindings;
  /** No outstanding grant has more time left than this (rule G6). */
  readonly grantMs: Millis;
}

export const noServices: ServiceState = {
  allocations: new Map(),
  assignments: new Map(),
  revokedAt: new Map(),
  excludedIds: [],
  nodeIds: [],
  grantMs: DEFAULT_GRANT_MS,
};

export interface SetAllocations {
  readonly type: 'set-allocations';
  /** Added, or replaced by address. */
  readonly put: readonly Allocation[];
  readonly remove: readonly string[];
  /** Null leaves the list unchanged. */
  readonly excludedIds: readonly NodeId[] | null;
  /** Absent leaves the list unchanged. */
  readonly nodeIds?: readonly NodeId[];
  /** Absent leaves the list unchanged. */
  readonly notReadyIds?: readonly NodeId[];
  readonly former?: FormerAddressChanges;
  /** Absent leaves them unchanged. */
  readonly findings?: ControllerFindings;
}

export interface Reassignment {
  readonly address: string;
  /** Null leaves the VIP unassigned. */
  readonly owner: NodeId | null;
  /**
   * The index of the entry that revoked the VIP from its previous owner, for whose release the
   * leader has waited. 0 for a VIP that was unassigned.
   */
  readonly after: Index;
}

export interface PlaceVips {
  readonly type: 'place-vips';
  readonly revoke: readonly string[];
  readonly assign: readonly Reassignment[];
  /** Null leaves the length unchanged. */
  readonly grantMs: Millis | null;
  /** Absent leaves it unchanged. */
  readonly forwarding?: Forwarding;
  readonly planned?: PlannedMoves;
  readonly renewed?: Renewals;
  /** Absent leaves them unchanged. */
  readonly probes?: ProbeFindings;
}

export function withAllocations(services: ServiceState, command: SetAllocations): ServiceState {
  const allocations = new Map(services.allocations);
  for (const address of command.remove) allocations.delete(address);
  for (const allocation of command.put) allocations.set(allocation.address, allocation);
  const { formerAddresses: before = [], ...rest } = services;
  const formerAddresses = command.former ? withFormerAddresses(before, command.former) : before;
  return {
    ...rest,
    ...(formerAddresses.length > 0 && { formerAddresses }),
    ...(command.findings && { findings: command.findings }),
    allocations,
    excludedIds: command.excludedIds ?? services.excludedIds,
    nodeIds: command.nodeIds ?? services.nodeIds,
    ...(command.notReadyIds && { notReadyIds: command.notReadyIds }),
  };
}

/**
 * Applies a command's revocations and assignments. If a VIP's assignment has changed since the
 * leader made its decision, that decision is out of date, and is skipped.
 */
export function withPlacement(
  services: ServiceState,
  command: PlaceVips,
  index: Index,
  memberIds: ReadonlySet<NodeId>,
): ServiceState {
  const assignments = new Map(services.assignments);
  const revoked = new Map<string, NodeId>();
  const revokedAt = new Map([...services.revokedAt].filter(([id]) => memberIds.has(id)));
  for (const address of command.revoke) {
    const current = assignments.get(address);
    if (current === undefined || current.revoked) continue;
    assignments.set(address, { owner: current.owner, revoked: true, index });
    revokedAt.set(current.owner, index);
    revoked.set(address, current.owner);
  }
  for (const { address, owner, after } of command.assign) {
    const current = assignments.get(address);
    if (current !== undefined && !(current.revoked && current.index === after)) continue;
    if (owner === null || !services.allocations.has(address)) assignments.delete(address);
    else assignments.set(address, { owner, revoked: false, index });
  }
  const { forwarding, planned } = command;
  const { formerOwners: before = new Map(), ...rest } = services;
  const formerOwners = withRevocations(
    withRenewals(before, command.renewed),
    revoked,
    planned,
    services.allocations,
  );
  const grantMs = command.grantMs ?? services.grantMs;
  return {
    ...rest,
    assignments,
    revokedAt,
    grantMs,
    ...(forwarding && { forwarding }),
    ...(command.probes && { probes: command.probes }),
    ...(formerOwners.size > 0 && { formerOwners }),
  };
}

/** Whether a Service uses the address, or a member may still hold it for one. */
export function isServiceVip({ allocations, assignments }: ServiceState, address: string): boolean {
  return allocations.has(address) || assignments.has(address);
}
