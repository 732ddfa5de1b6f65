/**
 * Decides whether a member that fails the probes of some VIPs is taken to fail for all VIPs of
 * their group, which is one pool and address family. Pure.
 *
 * Only a sample of the VIPs is probed, so without such a rule a broken node would lose its VIPs
 * only one by one. But one namespace's pods or NetworkPolicy can also cause SYNs to be dropped on
 * one node. So the failures of a single namespace, called a tenant here, must not move the VIPs of
 * other namespaces.
 *
 * Say the namespaces `shop` and `blog` each have a VIP, and n2 fails the probes of the VIP of
 * `shop`:
 * - If n2 answers for `blog`, it loses only the VIP of `shop`.
 * - If n2 fails for `blog` too, it loses both VIPs, and gets no new ones.
 * - If `blog` has not been probed on n2 yet, n2 loses the VIP of `shop`, and the rest waits for
 *   that probe.
 */
import { tenantOf } from '../../cluster/state/probes.ts';
import type { Allocation } from '../../cluster/state/services.ts';

/**
 * A member that fails for this many namespaces is taken to fail for all VIPs, even if it answers
 * for other namespaces. If all VIPs of the group belong to one namespace, this many failed VIPs
 * have the same effect.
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
   * Whether a NetworkPolicy could explain the failures, because all pods of each failed VIP are on
   * the member's node. A probe through this node then reaches the pod with the prober's own
   * address, which a policy may reject. A probe through another node is masqueraded, and may pass
   * the same policy.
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
 * Decides which VIPs a member is taken to fail for.
 *
 * `all-but-local` is for a node that answers for no VIP, and that has all pods of the VIPs that it
 * fails. Such a node may be broken, or a NetworkPolicy may only be excluding the probers. Its VIPs
 * of `Cluster` Services move either way, because a needless move costs little. But a VIP of a
 * `Local` Service may have no other node to go to. If a policy is the cause, that VIP would be
 * reported as failing although its clients are served. So the failure is extended to `Local`
 * Services only once many VIPs have failed.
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
  // If a failed VIP belongs to a `Cluster` Service, probes through the other nodes reach the same
  // pods, and those probes are answered. So the fault is more likely in this node than in the pods.
  const isNodeLikely = failed.some(({ localMembers }) => localMembers === null);
  return isOnlyTenant || tenants.size > 1 || (isNodeLikely && testable.every(hasFailedTenant));
}

/** Whether a member's failure for this VIP may be recorded in addition to its others. */
export function hasCapacity(failed: readonly Allocation[], vip: Allocation): boolean {
  const tenant = tenantOf(vip);
  return failed.filter((it) => tenantOf(it) === tenant).length < MAX_FAILURES_PER_TENANT;
}
