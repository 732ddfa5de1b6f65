/** The `status` of each resource. Pure. */
import { abridged } from '../../base/words.ts';
import { poolSize } from '../../cluster/spec/pools.ts';
import type { PoolSpec } from '../../cluster/spec/spec.ts';
import { countInPool, retainedUses } from '../../cluster/state/pool-usage.ts';
import type { Allocation } from '../../cluster/state/services.ts';
import type { Refusal } from './plan.ts';

export interface Condition {
  readonly type: 'Ready' | 'Established';
  readonly status: 'True' | 'False';
  readonly reason: string;
  readonly message: string;
  readonly observedGeneration?: number;
  readonly lastTransitionTime?: string;
}

/**
 * The status to write into a resource. If a count is undefined here, that field is removed from the
 * resource's status.
 */
export interface ResourceStatus {
  readonly observedGeneration?: number;
  readonly used?: number | undefined;
  readonly free?: number | undefined;
  readonly sessions?: number | undefined;
  readonly sessionsUp?: number | undefined;
  readonly conditions?: readonly Condition[];
}

/** The sessions of all members with one peer. */
export interface PeerSessions {
  readonly name: string;
  readonly total: number;
  readonly up: number;
  /** Describes one session that is not established. */
  readonly problem: string | null;
}

/** @param pool the version in effect, if any */
export function poolStatus(
  pool: PoolSpec | undefined,
  refusal: Refusal | undefined,
  vips: readonly Allocation[],
  reserved = 0,
): ResourceStatus {
  const condition = ready(pool !== undefined, refusal);
  if (pool === undefined) return { used: undefined, free: undefined, conditions: [condition] };
  const retained = retainedUses(vips);
  const note = retained.length > 0 &&
    refusal === undefined && {
      reason: 'AddressesRetained',
      message:
        `in effect, but still serves ${abridged(retained)}; to renumber on purpose, run ` +
        `\`holdfast pool release ${pool.name}\``,
    };
  return {
    used: vips.length,
    free: pool.dhcp ? undefined : Math.max(0, poolSize(pool) - countInPool(pool, vips) - reserved),
    conditions: [{ ...condition, ...note }],
  };
}

export function peerStatus(
  isActive: boolean,
  refusal: Refusal | undefined,
  sessions: PeerSessions | undefined,
): ResourceStatus {
  const known = isActive ? sessions : undefined;
  return {
    sessions: known?.total,
    sessionsUp: known?.up,
    conditions: [ready(isActive, refusal), ...(known ? [established(known)] : [])],
  };
}

/** Adds the generation, and keeps the time of each condition whose status is unchanged. */
export function stamped(
  status: ResourceStatus,
  before: { readonly generation: number; readonly status: ResourceStatus },
  now: string,
): ResourceStatus {
  const conditions = (status.conditions ?? []).map((condition) => {
    const same = before.status.conditions?.find(
      (old) => old.type === condition.type && old.status === condition.status,
    );
    const lastTransitionTime = same?.lastTransitionTime ?? now;
    return { ...condition, observedGeneration: before.generation, lastTransitionTime };
  });
  return { ...status, observedGeneration: before.generation, conditions };
}

function ready(isActive: boolean, refusal: Refusal | undefined): Condition {
  if (refusal === undefined) {
    return { type: 'Ready', status: 'True', reason: 'Applied', message: 'in effect' };
  }
  const effect = isActive ? 'the last valid version stays in effect' : 'it has no effect';
  const message = `${refusal.message}; ${effect}`;
  return { type: 'Ready', status: 'False', reason: refusal.reason, message };
}

function established({ total, problem }: PeerSessions): Condition {
  const type = 'Established';
  if (problem !== null) return { type, status: 'False', reason: 'SessionDown', message: problem };
  return total === 0
    ? {
        type,
        status: 'False',
        reason: 'NoMembers',
        message: 'hosts and nodeSelectors match no member',
      }
    : { type, status: 'True', reason: 'SessionsUp', message: 'all sessions are established' };
}
