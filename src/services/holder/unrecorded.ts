/**
 * A member can serve a VIP without a record in the log, as when it adopts the VIP. This file gives
 * such a member its place among the VIP's former owners. Pure.
 *
 * Suppose that n2 adopts the VIP of n1, and yields it when n1 is back. If the VIP then moves on,
 * n1 is the more recent holder of the two, and passes packets to n2. Both hosts must agree on that
 * order. If each took the other for its next host, packets would circle between them.
 */
import type { FormerOwner } from '../../cluster/state/former-owners.ts';
import type { NodeId } from '../../raft/types.ts';

export interface Place {
  /** The member goes behind the owners that have released the VIP later than this. */
  readonly servedWallMs: number;
  /** For this host's own adoption: the owner that it first saw after yielding, and when. */
  readonly yielded?: { readonly owner: NodeId; readonly wallMs: number };
}

/**
 * An adopter first stays ahead of all former owners. It does not compare their times with its own
 * clock, because a skew or a renewal could then put it behind a host that it must pass packets to.
 */
export const FIRST: Place = { servedWallMs: Number.POSITIVE_INFINITY };

/**
 * The place of an adopter that has yielded. It changes once the owner to which it has yielded has
 * released the VIP too.
 *
 * @param owner null while the VIP is between two owners
 */
export function placeAfterYield(
  place: Place,
  owner: NodeId | null,
  recorded: readonly FormerOwner[],
  nowWallMs: number,
): Place {
  const { servedWallMs, yielded } = place;
  if (Number.isFinite(servedWallMs)) return place;
  if (yielded === undefined)
    return owner === null ? place : { servedWallMs, yielded: { owner, wallMs: nowWallMs } };
  const record = recorded.find(({ id }) => id === yielded.owner && id !== owner);
  // An earlier time shows that the owner had lost the VIP before this host knew of it.
  const isLater = record !== undefined && record.releasedWallMs > yielded.wallMs;
  return isLater ? { servedWallMs: record.releasedWallMs - 1 } : place;
}

/** The log's former owners, with the record of a member that the log does not know of. */
export function withUnrecorded(
  recorded: readonly FormerOwner[],
  unrecorded: FormerOwner,
  { servedWallMs }: Place,
): readonly FormerOwner[] {
  const at = recorded.findLastIndex((it) => it.releasedWallMs > servedWallMs);
  return recorded.toSpliced(at + 1, 0, unrecorded);
}
