/** Mutants of the rules for grants. See hunt.ts for what they are. */
import { FIRST_SERVICE_SEED } from '../options.ts';
import type { Mutant } from './hunt.ts';

const by = { seeds: 300, after: FIRST_SERVICE_SEED };
const member = 'src/cluster/grants/grants.ts';
const ledger = 'src/cluster/grants/ledger.ts';

export const grants: readonly Mutant[] = [
  {
    name: 'grant counted from its receipt',
    stands: 'G2',
    by,
    patches: [{ file: member, find: 'grant.askedAt +', replace: 'this.#deps.clock.now() +' }],
  },
  {
    name: 'grant to a lagging member',
    stands: 'G4',
    by,
    patches: [{ file: ledger, find: 'if (request.applied < revokedAt) return;', replace: '' }],
  },
  {
    name: 'grants of the former leader not waited out',
    stands: 'G6',
    by,
    patches: [{ file: ledger, find: 'expiresAt: this.#inheritedUntil,', replace: 'expiresAt: 0,' }],
  },
  {
    name: 'short grant counted from its issue',
    stands: 'G7',
    by: {
      file: 'test/unit/cluster/grants.test.ts',
      title: 'a short grant ends before the next leader reassigns, however late it was issued',
    },
    patches: [{ file: ledger, find: 'Math.max(0, issuedAt - this.provenAt)', replace: '0' }],
  },
  {
    name: "voters' contact with the former leader ignored",
    stands: 'G7',
    by: {
      file: 'test/raft/lease.test.ts',
      title: 'a new leader knows when any of its voters last had a leader',
    },
    patches: [
      {
        file: 'src/raft/roles/candidate.ts',
        find: 'core.now - (m.leaderlessMs ?? 0)',
        replace: '0',
      },
    ],
  },
  {
    name: "a resigned leader's own term ignored",
    stands: 'G7',
    by: {
      file: 'test/raft/lease.test.ts',
      title: 'a former leader counts as having had a leader until it resigned',
    },
    patches: [{ file: 'src/raft/core.ts', find: 'this.leaderSeenAt = this.now;', replace: '' }],
  },
  {
    name: 'long grants counted from before the election',
    stands: 'G6',
    by: {
      file: 'test/unit/cluster/grants.test.ts',
      title: 'a new leader counts from before its election only if the grants were short',
    },
    patches: [
      {
        file: 'src/cluster/grants/grantor.ts',
        find: 'hasShortGrants(state) ? leaderlessSince : now',
        replace: 'leaderlessSince',
      },
    ],
  },
  {
    name: 'grant without a drift margin',
    stands: 'G2',
    // The overlap is at most 20 ms, which message delays hide in random runs.
    by: {
      file: 'test/unit/cluster/grants.test.ts',
      title: 'the slowest clock ends a grant before the fastest leader reassigns',
    },
    patches: [{ file: member, find: 'leaseMs(grant.lengthMs)', replace: 'grant.lengthMs' }],
  },
];
