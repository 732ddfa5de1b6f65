/**
 * The members that have lost a Service VIP or given it up, and may still serve its connections. A
 * VIP's owner is the member to which the leader has assigned it. These records only guide
 * connection handover, and have no effect on who may hold the VIP.
 *
 * After a VIP has moved from n1 to n2 to n3, the list is [n2, n1]. If the holder n3 gets a packet
 * of a connection that it does not know, it sends the packet to n2. If n2 does not know the
 * connection either, it sends the packet to n1.
 */
import type { Millis, NodeId } from '../../raft/types.ts';

/** How long a former owner serves its connections, unless it reports that some are still open. */
export const HANDOVER_MS: Millis = 3_600_000;
/**
 * A former owner's record that is younger than this shows that the VIP has just made a planned
 * move. The VIP is then not moved again automatically, and its new holder may skip its probe.
 * Neither must apply after a failover, so the record of a failover is backdated by this much, which
 * members of all versions understand.
 */
export const FRESH_MOVE_MS: Millis = 30_000;
/**
 * To end a handover, the leader sets the record's time to this value. Members of all versions then
 * see the record as expired.
 */
export const ENDED_WALL_MS = 0;
const CLOCK_SKEW_MS: Millis = 2_000;
/** Equals MAX_HOPS in linux/responder/handover.h. */
export const MAX_FORMER_OWNERS = 4;

interface WithCause {
  /** Whether the owner failed or gave the VIP up. Absent if the leader has not said which. */
  readonly cause?: 'failure' | 'planned';
}

/** The time and the cause that one command gives to all the records that it writes. */
export interface Stamp extends WithCause {
  readonly nowWallMs: number;
}

export interface FormerOwner extends WithCause {
  readonly id: NodeId;
  readonly releasedWallMs: number;
}

/** By address, the most recent first. */
export type FormerOwners = ReadonlyMap<string, readonly FormerOwner[]>;

/**
 * Accompanies a command that takes VIPs from their owners. For the VIPs in `addresses`, the owner
 * is recorded as a former owner, so that its connections are handed over.
 */
export interface PlannedMoves extends Stamp {
  readonly addresses: readonly string[];
}

/**
 * Whether the former owner may still serve connections. The record's time can be in the future,
 * because the leader's clock may be ahead of this host's.
 */
export function isRecent({ releasedWallMs }: FormerOwner, nowWallMs: number): boolean {
  return Math.abs(nowWallMs - releasedWallMs) < HANDOVER_MS;
}

/**
 * Whether the record is that of a failover which has only just happened. The leader backdates the
 * record of a failover by `FRESH_MOVE_MS`, so that members do not take it for a planned move. A
 * record of that age, give or take `CLOCK_SKEW_MS`, is therefore a new failover.
 */
export function isFreshFailover({ releasedWallMs }: FormerOwner, nowWallMs: number): boolean {
  return Math.abs(nowWallMs - releasedWallMs - FRESH_MOVE_MS) < CLOCK_SKEW_MS;
}

/**
 * The stamp for the former owners of the VIPs that one command revokes, given whether each owner
 * has failed. If only some have, the time is backdated as for a failover, and there is no cause.
 * Members then judge by the age, and treat all those owners as failed. That can reset the clients
 * of a host that was only drained, but it leaves no client of a failed host hanging.
 */
export function revocationStamp(nowWallMs: number, haveFailed: readonly boolean[]): Stamp {
  if (!haveFailed.includes(true)) return { nowWallMs, cause: 'planned' };
  const backdated = { nowWallMs: Math.floor(nowWallMs) - FRESH_MOVE_MS };
  return haveFailed.includes(false) ? backdated : { ...backdated, cause: 'failure' };
}

/**
 * Whether a record that has just arrived is of an owner that failed. Without a cause, a failure is
 * recognized by the backdated time, which depends on two hosts' clocks agreeing.
 */
export function isFailover({ releasedWallMs, cause }: FormerOwner, nowWallMs: number): boolean {
  if (cause !== undefined) return cause === 'failure';
  return Math.abs(nowWallMs - releasedWallMs - FRESH_MOVE_MS) < FRESH_MOVE_MS / 2;
}

export function recordOf(id: NodeId, { nowWallMs, cause }: Stamp): FormerOwner {
  return { id, releasedWallMs: nowWallMs, ...(cause && { cause }) };
}

export interface Renewal {
  readonly address: string;
  readonly id: NodeId;
}

/** Whether the member is a former owner of the VIP, and half of its `HANDOVER_MS` has passed. */
export function needsRenewal(
  formers: FormerOwners | undefined,
  { address, id }: Renewal,
  nowWallMs: number,
): boolean {
  const former = formers?.get(address)?.find((it) => it.id === id);
  if (former === undefined || !isRecent(former, nowWallMs)) return false;
  return nowWallMs - former.releasedWallMs >= HANDOVER_MS / 2;
}

export interface Renewals extends Stamp {
  readonly owners: readonly Renewal[];
}

/**
 * Gives the records of the named former owners a new time. The present time extends the handover,
 * for owners that still have connections. The time `ENDED_WALL_MS` ends the handover instead.
 */
export function withRenewals(before: FormerOwners, renewed: Renewals | undefined): FormerOwners {
  if (renewed === undefined) return before;
  const after = new Map(before);
  for (const { address, id } of renewed.owners) {
    const owners = after.get(address)?.map((it) => (it.id === id ? recordOf(id, renewed) : it));
    if (owners !== undefined) after.set(address, owners);
  }
  return after;
}

/**
 * Replaces the ID `from` with `to` in all records, for a host that has joined again under a new ID.
 */
export function withSuccessor(before: FormerOwners, from: NodeId, to: NodeId): FormerOwners {
  const renamed = (owner: FormerOwner): FormerOwner =>
    owner.id === from ? { ...owner, id: to } : owner;
  return new Map([...before].map(([address, owners]) => [address, owners.map(renamed)]));
}

export function recentOwners(
  services: { readonly formerOwners?: FormerOwners } | undefined,
  address: string,
  nowWallMs: number,
): readonly NodeId[] {
  const all = services?.formerOwners?.get(address) ?? [];
  return all.filter((it) => isRecent(it, nowWallMs)).map(({ id }) => id);
}

/**
 * Updates the former owners when VIPs are taken from their owners. For a VIP that `planned` names,
 * the owner becomes its most recent former owner. For any other VIP, the owner is dropped from the
 * list. Also drops the lists that have expired, and those of addresses that are no longer
 * allocated.
 *
 * @param revoked the owner of each VIP that is revoked
 */
export function withRevocations(
  before: FormerOwners,
  revoked: ReadonlyMap<string, NodeId>,
  planned: PlannedMoves | undefined,
  allocated: Pick<ReadonlySet<string>, 'has'>,
): FormerOwners {
  if (revoked.size === 0) return before;
  const after = new Map(before);
  const isPlanned = new Set(planned?.addresses);
  for (const [address, id] of revoked) {
    const others = (before.get(address) ?? []).filter((it) => it.id !== id);
    const first = planned && isPlanned.has(address) ? [recordOf(id, planned)] : [];
    after.set(address, [...first, ...others].slice(0, MAX_FORMER_OWNERS));
  }
  for (const [address, owners] of after) {
    const isOver = owners.every((it) => planned && !isRecent(it, planned.nowWallMs));
    if (isOver || !allocated.has(address)) after.delete(address);
  }
  return after;
}
