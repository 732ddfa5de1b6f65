/** Mutants of the comparison of histories. See hunt.ts for what they are. */
import type { Mutant } from './hunt.ts';

const file = 'test/sim/rollback.test.ts';
const minority = 'test/sim/restored-minority.test.ts';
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
    patches: [
      {
        file: `${folder}/peer-histories.ts`,
        find: 'catch(() => null)',
        replace: 'catch(() => [])',
      },
    ],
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
  {
    name: 'divergence notice without a second comparison',
    stands: 'H4',
    by: {
      file,
      title: 'a leader sends no notice to a member that it has admitted during the confirmation',
    },
    patches: [
      {
        file: `${folder}/peer-histories.ts`,
        find: 'if (isMember && !this.#differs(to, report, view)) return;',
        replace: '',
      },
    ],
  },
  {
    name: 'diverged log replaced during a write',
    stands: 'H5',
    by: { file, title: 'a speaker replaces its log only after its pending write' },
    patches: [
      {
        file: 'src/cluster/node/node.ts',
        find: 'if (this.#outstanding.oldestAt() !== null) return false;',
        replace: '',
      },
    ],
  },
  {
    name: 'diverged member keeps its role',
    stands: 'H6',
    by: { file: minority, title: 'a leader that is excluded releases the VIP at once' },
    patches: [{ file: `${folder}/history-check.ts`, find: 'this.#deps.stepDown();', replace: '' }],
  },
  {
    name: 'divergence notice of a minority followed',
    stands: 'H8',
    by: { file: minority, title: 'a restored sole voter that boots first stays out' },
    patches: [
      { file: `${folder}/disputes.ts`, find: 'backers.length > others.length', replace: 'true' },
    ],
  },
  {
    name: 'diverged minority leader followed',
    stands: 'H9',
    by: { file: minority, title: 'a restored sole voter that boots first stays out' },
    patches: [
      {
        file: `${folder}/history-check.ts`,
        find: 'this.own.disputes.isMinority(from) || ',
        replace: '',
      },
    ],
  },
];
