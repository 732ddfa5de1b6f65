/** Mutants of the comparison of histories. See hunt.ts for what they are. */
import type { Mutant } from './hunt.ts';

const file = 'test/sim/rollback.test.ts';
const folder = 'src/cluster/history';

export const histories: readonly Mutant[] = [
  {
    name: 'entries compared by their terms alone',
    stands: 'H1',
    by: { file, title: 'a speaker notices a reused term, although the leader has written past it' },
    patches: [{ file: `${folder}/checksums.ts`, find: 'crc32(entry.data)', replace: '0' }],
  },
  {
    name: 'checksums lost in a compaction',
    stands: 'H1',
    by: {
      file,
      title: 'a diverged voter keeps its log and stays out, also where the leader has compacted',
    },
    patches: [{ file: `${folder}/checksums.ts`, find: '= 32_768', replace: '= 0' }],
  },
  {
    name: 'divergence notice from an unconfirmed leader',
    stands: 'H4',
    by: { file, title: 'a deposed leader that reaches only the speakers discards no log' },
    patches: [{ file: `${folder}/peer-histories.ts`, find: 'if (isConfirmed) ', replace: '' }],
  },
  {
    name: 'delayed divergence notice followed',
    stands: 'H4',
    by: {
      file,
      title: 'a delayed notice does not discard the log that has replaced the diverged one',
    },
    patches: [
      {
        file: `${folder}/history-check.ts`,
        find: 'if (this.own.isCurrent(message)) ',
        replace: '',
      },
    ],
  },
];
