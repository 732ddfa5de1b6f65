/**
 * A new leader may claim the VIP only after it has applied the first log entry of its term (rule R5
 * of docs/design/lease.md). This file recognizes that moment.
 */
import type { Ready } from '../../raft/rawnode.ts';
import type { Term } from '../../raft/types.ts';

/**
 * Whether applying the committed entries of `ready` lets this new leader claim the VIP. Clients are
 * waiting, so the caller then applies the entries before it sends the messages of `ready`. False if
 * the entries change the membership, because a removed member must get its message first.
 */
export function letsClaim({ lease, committed }: Ready, appliedTerm: Term): boolean {
  return (
    lease.role === 'leader' &&
    appliedTerm < lease.term &&
    committed.at(-1)?.term === lease.term &&
    committed.every(({ type }) => type !== 'conf-change')
  );
}
