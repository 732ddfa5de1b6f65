/**
 * The members that have lost a Service VIP or given it up, and may still serve its connections.
 * A hint for connection handover: the right to hold the VIP does not depend on it.
 *
 * After a VIP has moved from a to b to c, the list is [b, a]. The holder c sends the packets of a
 * connection that it does not know to b, which sends those that it does not know to a.
 */
import type { Millis, NodeId } from '../../raft/types.ts';

/** How long a former owner serves its connections, unless it reports that some are still open. */
export const HANDOVER_MS: Millis = 3_600_000;
/**
 * A more recent record shows a planned move: no automatic one follows it yet, and the new holder
 * may skip its probe. A failover is recorded as this old, which members of all versions understand.
 */
export const FRESH_MOVE_MS: Millis = 30_000;
/** A renewal to this time ends a handover, which members of all versions understand. */
export const ENDED_WALL_MS = 0;
/**
 * The leader says whether an owner has failed by adding one of these fractions to the whole
 * milliseconds of the record's time. A record's age tells less, because it depends on two hosts'
 * clocks. The time is stored as a double, so members of all versions preserve the fraction.
 */
const FAILURE_MARK_MS: Millis = 0.5;
const PLANNED_MARK_MS: Millis = 0.25;
const CLOCK_SKEW_MS: Millis = 2_000;
/** Equals MAX_HOPS in linux/responder/handover.h. */
export const MAX_FORMER_OWNERS = 4;

export interface FormerOwner {
  readonly id: NodeId;
  readonly releasedWallMs: number;
}

/** By address, the most recent first. */
export type FormerOwners = ReadonlyMap<string, readonly FormerOwner[]>;

/** Which of a command's revocations leave a former owner. */
export interface PlannedMoves {
  readonly addresses: readonly string[];
  readonly nowWallMs: number;
}

/** The leader's clock may be ahead of this host's. */
export function isRecent({ releasedWallMs }: FormerOwner, nowWallMs: number): boolean {
  return Math.abs(nowWallMs - releasedWallMs) < HANDOVER_MS;
}

/** Whether the record is as old as that of a failover in the last seconds. */
export function isFreshFailover({ releasedWallMs }: FormerOwner, nowWallMs: number): boolean {
  return Math.abs(nowWallMs - releasedWallMs - FRESH_MOVE_MS) < CLOCK_SKEW_MS;
}

/** The time that the leader records for an owner that has not failed. */
export function plannedTime(nowWallMs: number): number {
  return Math.floor(nowWallMs) + PLANNED_MARK_MS;
}

/**
 * The time that the leader records for the revocations of one command, given whether each VIP's
 * owner has failed. The records share that time, so a command with both kinds gets no mark. Its
 * age then shows a failover: that can reset a drained host's clients, but lets no client hang.
 */
export function revocationTime(nowWallMs: number, haveFailed: readonly boolean[]): number {
  if (!haveFailed.includes(true)) return plannedTime(nowWallMs);
  return Math.floor(nowWallMs) - FRESH_MOVE_MS + (haveFailed.includes(false) ? 0 : FAILURE_MARK_MS);
}

/**
 * Whether the owner in a record that has just arrived has failed. Leaders before 0.12.0 mark no
 * record, so only the age can tell for theirs.
 */
export function isFailover({ releasedWallMs }: FormerOwner, nowWallMs: number): boolean {
  const mark = releasedWallMs % 1;
  if (mark !== 0) return mark === FAILURE_MARK_MS;
  return Math.abs(nowWallMs - releasedWallMs - FRESH_MOVE_MS) < FRESH_MOVE_MS / 2;
}

export interface Renewal {
  readonly address: string;
  readonly id: NodeId;
}

/** Whether the member is a former owner for which half of the time has passed. */
export function needsRenewal(
  formers: FormerOwners | undefined,
  { address, id }: Renewal,
  nowWallMs: number,
): boolean {
  const former = formers?.get(address)?.find((it) => it.id === id);
  if (former === undefined || !isRecent(former, nowWallMs)) return false;
  return nowWallMs - former.releasedWallMs >= HANDOVER_MS / 2;
}

export interface Renewals {
  readonly owners: readonly Renewal[];
  readonly nowWallMs: number;
}

/** Restarts the time of former owners that still have connections, or ends it. */
export function withRenewals(before: FormerOwners, renewed: Renewals | undefined): FormerOwners {
  if (renewed === undefined) return before;
  const after = new Map(before);
  for (const { address, id } of renewed.owners) {
    const owners = after
      .get(address)
      ?.map((it) => (it.id === id ? { id, releasedWallMs: renewed.nowWallMs } : it));
    if (owners !== undefined) after.set(address, owners);
  }
  return after;
}

/** Follows a host that has joined again as another member. */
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
 * Records the revocations that `planned` names, and drops the owner in any other. Also drops
 * expired entries and those of freed addresses.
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
    const first =
      planned && isPlanned.has(address) ? [{ id, releasedWallMs: planned.nowWallMs }] : [];
    after.set(address, [...first, ...others].slice(0, MAX_FORMER_OWNERS));
  }
  for (const [address, owners] of after) {
    const isOver = owners.every((it) => planned && !isRecent(it, planned.nowWallMs));
    if (isOver || !allocated.has(address)) after.delete(address);
  }
  return after;
}
