/**
 * Decides whether a member that fails the probes of some VIPs is taken to fail for all VIPs of
 * their group, which is one pool and address family. Only a sample is probed, so a broken node
 * would otherwise lose its VIPs one by one. But a pod or a NetworkPolicy can drop SYNs on one node,
 * so the failures of one namespace, or tenant, must not move the VIPs of the others. Pure.
 *
 * Say the namespaces `shop` and `blog` each have a VIP, and n2 fails for that of `shop`:
 * - If n2 answers for `blog`, it loses only the VIP of `shop`.
 * - If it fails for `blog` too, it loses both, and gets no new ones.
 * - If `blog` has not been probed on n2 yet, nothing more happens until it has.
 */
import { tenantOf } from '../../cluster/state/probes.ts';
import type { Allocation } from '../../cluster/state/services.ts';

/** This many failed tenants, or VIPs of the only tenant, count even if other VIPs answer. */
const MANY_FAILURES = 8;
/** Bounds the findings. Each namespace has its own share, so that none can crowd out another. */
const MAX_FAILURES_PER_TENANT = 64;

/** What is known of one member. */
export interface Evidence {
  /** The VIPs of the group. */
  readonly all: readonly Allocation[];
  /** Those that can be probed on the member, and are known to answer. */
  readonly testable: readonly Allocation[];
  /** Those for which the member is silent while another member answers. */
  readonly failed: readonly Allocation[];
  /** Whether the member has answered for another VIP since it last failed. */
  readonly answersOthers: boolean;
  /**
   * Its node has all pods of each failed VIP. A NetworkPolicy then sees the prober's address only
   * through this node, because the others masquerade it first.
   */
  readonly mayBePolicy: boolean;
  /** Its node has a pod of a `Local` Service, so there is a VIP to spare. */
  readonly hasLocal: boolean;
}

/** Which VIPs a member's failure covers: those that it has failed, or its whole group. */
export type Scope = 'failed' | 'all-but-local' | 'all';

/**
 * A node that has all pods and answers for no VIP is either broken, or has a NetworkPolicy that
 * excludes the probers. Its `Cluster` VIPs move in both cases, because a needless move costs
 * little. Its `Local` VIPs may have nowhere to go, and under a policy would be reported as failing
 * although their clients are served. They are spared until many VIPs have failed.
 */
export function scopeOf(evidence: Evidence): Scope {
  const { failed, answersOthers, mayBePolicy, hasLocal } = evidence;
  if ((mayBePolicy && answersOthers) || !isGeneral(evidence)) return 'failed';
  return mayBePolicy && hasLocal && failed.length < MANY_FAILURES ? 'all-but-local' : 'all';
}

function isGeneral({ all, testable, failed, answersOthers }: Evidence): boolean {
  const tenants = new Set(failed.map(tenantOf));
  const hasFailedTenant = (vip: Allocation): boolean => tenants.has(tenantOf(vip));
  const isOnlyTenant = tenants.size === 1 && all.every(hasFailedTenant);
  if ((isOnlyTenant ? failed.length : tenants.size) >= MANY_FAILURES) return true;
  if (answersOthers) return false;
  // With the policy Cluster, the other nodes reach the same pods, so the node is the likely cause.
  const isNodeLikely = failed.some(({ localMembers }) => localMembers === null);
  return isOnlyTenant || tenants.size > 1 || (isNodeLikely && testable.every(hasFailedTenant));
}

/** Whether a member's failure for this VIP may be recorded in addition to its others. */
export function hasCapacity(failed: readonly Allocation[], vip: Allocation): boolean {
  const tenant = tenantOf(vip);
  return failed.filter((it) => tenantOf(it) === tenant).length < MAX_FAILURES_PER_TENANT;
}
