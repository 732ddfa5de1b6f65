/** Derives the `LeaseView`, from which the core's caller decides whether to hold the VIP. */
import type { Core } from './core.ts';
import { wantsRelease } from './roles/transfer.ts';
import type { LeaseView } from './types.ts';

/** The view of a node that holds no lease, which applies before the core's first output. */
export const idleLease: LeaseView = {
  role: 'follower',
  term: 0,
  leader: null,
  deadline: 0,
  claimNotBefore: 0,
  provenAt: 0,
  leaderlessSince: 0,
  ownTermCommitted: false,
  released: false,
  wantsRelease: false,
};

/** Returns `last` itself if nothing changed, so that callers can compare by identity. */
export function leaseView(core: Core, last: LeaseView): LeaseView {
  const { leadership, log, role, term, leader } = core;
  const next: LeaseView = {
    role,
    term,
    leader,
    deadline: leadership?.lease.deadline ?? 0,
    claimNotBefore: leadership?.claimNotBefore ?? 0,
    provenAt: leadership?.lease.provenAt ?? 0,
    leaderlessSince: leadership?.leaderlessSince ?? 0,
    ownTermCommitted: leadership !== null && log.handed >= leadership.ownTermIndex,
    released: leadership?.lease.released ?? false,
    wantsRelease: leadership !== null && wantsRelease(core, leadership),
  };
  const unchanged =
    next.role === last.role &&
    next.term === last.term &&
    next.leader === last.leader &&
    next.deadline === last.deadline &&
    next.claimNotBefore === last.claimNotBefore &&
    next.ownTermCommitted === last.ownTermCommitted &&
    next.released === last.released &&
    next.wantsRelease === last.wantsRelease;
  return unchanged ? last : next;
}
