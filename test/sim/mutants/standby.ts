/** Mutants of the standby thread. See hunt.ts for what they are. */
import { FIRST_STANDBY_SEED } from '../options.ts';
import type { ByTest, Mutant } from './hunt.ts';

const bySeeds = { seeds: 300, after: FIRST_STANDBY_SEED };
const shared = 'src/cluster/standby/shared-lease.ts';
const renewer = 'src/cluster/standby/renewer.ts';
const extension = 'src/raft/extension.ts';

function byTest(title: string): ByTest {
  return { file: 'test/unit/cluster/standby.test.ts', title };
}

function without(file: string, find: string): Pick<Mutant, 'stands' | 'patches'> {
  return { stands: 'R15', patches: [{ file, find, replace: '' }] };
}

export const standby: readonly Mutant[] = [
  {
    name: 'standby: its promise does not bind the main thread',
    stands: 'R15',
    by: bySeeds,
    patches: [
      { file: extension, find: 'if (core.isReleased(term, leader)) return;', replace: 'return;' },
    ],
  },
  {
    name: 'standby: a round counts without a quorum',
    stands: 'R15',
    by: bySeeds,
    patches: [{ file: renewer, find: 'acknowledged.get(id) ?? 0));', replace: 'round));' }],
  },
  {
    name: 'standby: a promise longer than the disk covers',
    by: bySeeds,
    ...without(renewer, 'if (promiseMs > mandate.promiseLimitMs) return;'),
  },
  // The simulator does not interleave two threads within a turn, which the next ones need.
  {
    name: 'standby: an expired promise is extended',
    by: byTest('does not extend an expired promise: the main thread may be voting'),
    ...without(shared, 'if (clock.now() >= this.#get(Cell.until)) return false;'),
  },
  {
    name: 'standby: the last extension of a mandate is lost',
    by: byTest('stays bound when its standby thread ends'),
    ...without('src/cluster/standby/mandates.ts', 'issuer.collectExtension();'),
  },
  {
    name: 'standby: a shut fence is renewed',
    by: byTest('leaves a shut fence shut'),
    ...without(shared, 'if (this.#get(Cell.isFenceOpen) === 1) '),
  },
  {
    name: 'standby: the cells are used without the lock',
    stands: 'R15',
    by: byTest('a read waits for the write that another thread has begun'),
    patches: [
      { file: shared, find: '(this.#lock, 0, 0, 1) !== 0', replace: '(this.#lock, 0, 0, 1) < 0' },
    ],
  },
  {
    name: 'standby: an acknowledgement counts for another mandate',
    stands: 'R15',
    by: byTest('counts no acknowledgement from before a change of the voters'),
    patches: [
      {
        file: renewer,
        find: 'message.mandateId === this.#rounds?.mandate.id',
        replace: 'this.#rounds !== null',
      },
    ],
  },
];
