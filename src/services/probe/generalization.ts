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

/**
 * A member that fails for this many namespaces is taken to fail for all VIPs, even if it answers
 * for others. If the group has only one namespace, the number applies to its VIPs.
 */
const MANY_FAILURES = 8;
/**
 * How many failed VIPs are recorded for one member and namespace. The limit is per namespace, so
 * that none can crowd out another.
 */
const MAX_FAILURES_PER_TENANT = 64;

/** What is known of one member. */
export interface Evidence {
  /** The VIPs of the group. */
  readonly all: readonly Allocation[];
  /** The group's VIPs that can be probed on the member, and are known to answer somewhere. */
  readonly testable: readonly Allocation[];
  /** The VIPs for which the member is silent while another member answers. */
  readonly failed: readonly Allocation[];
  /** Whether the member has answered for another VIP since it last failed. */
  readonly answersOthers: boolean;
  /**
   * All pods of each failed VIP are on the member's node, so a NetworkPolicy could explain the
   * failure. The policy sees the prober's address only in a probe through this node, and may reject
   * it. The other nodes masquerade the probe first.
   */
  readonly mayBePolicy: boolean;
  /**
   * The member's node has a pod of a `Local` Service, so the scope `all-but-local` makes a
   * difference.
   */
  readonly hasLocal: boolean;
}

/**
 * Which VIPs a member is taken to fail for: only those that it has failed, all of its group except
 * those of `Local` Services, or all of its group.
 */
export type Scope = 'failed' | 'all-but-local' | 'all';

/**
 * Suppose that a node has all pods of the VIPs that it fails, and answers for no VIP. It is either
 * broken, or has a NetworkPolicy that excludes the probers. Its `Cluster` VIPs move in both cases,
 * because a needless move costs little. Its `Local` VIPs may have nowhere to go, and under a
 * NetworkPolicy would be reported as failing although their clients are served. So the failure is
 * not extended to them until many VIPs have failed.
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
  // For a `Cluster` Service, the other nodes reach the same pods and get answers. So this node is
  // the likely cause, and not the pods.
  const isNodeLikely = failed.some(({ localMembers }) => localMembers === null);
  return isOnlyTenant || tenants.size > 1 || (isNodeLikely && testable.every(hasFailedTenant));
}

/** Whether a member's failure for this VIP may be recorded in addition to its others. */
export function hasCapacity(failed: readonly Allocation[], vip: Allocation): boolean {
  const tenant = tenantOf(vip);
  return failed.filter((it) => tenantOf(it) === tenant).length < MAX_FAILURES_PER_TENANT;
}
