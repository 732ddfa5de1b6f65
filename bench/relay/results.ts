/** The relay benchmark's tables: each contender's figures, and ours relative to the peers'. */
import { duration, table } from '../../test/lab/harness/story.ts';
import type { Headline } from '../brief.ts';
import { type Verdict, WAIT_MS } from './verdict.ts';

export interface Result extends Verdict {
  readonly story: string;
  readonly contender: string;
}

export function row(it: Result): readonly string[] {
  const reasons = it.reasons.length === 0 ? '' : ` (${it.reasons.join(', ')})`;
  return [
    it.story,
    it.contender,
    `${it.lostStreams}`,
    `${it.refused} of ${it.attempts}${reasons}`,
    `${it.waited}`,
    duration(it.longestWaitMs),
    duration(it.troubleMs),
    duration(it.gapMs),
    it.resetMs > 0 ? duration(it.resetMs) : '',
  ];
}

export function figures(results: readonly Result[]): string {
  const head = [
    ...['what happens', 'who', 'lasting ones lost', 'new ones refused'],
    ...[`waited over ${WAIT_MS} ms`, 'longest wait', 'refused or late until'],
    ...['nobody answered', 'last reset'],
  ];
  return table([head, ...results.map(row)]);
}

const compared = [
  ['lasting connections lost', (it: Verdict) => it.lostStreams],
  // Refusing immediately avoids delays, so only the sum of both is meaningful.
  ['new connections refused or late', (it: Verdict) => (it.refused + it.waited) / it.attempts],
  ['time in which nobody answered', (it: Verdict) => it.gapMs],
  ["time until a dead server's clients are reset", (it: Verdict) => it.resetMs],
] as const;

/** Nothing, where the peer has lost nothing. */
function share(
  results: readonly Result[],
  story: string,
  of: (it: Verdict) => number,
): readonly number[] {
  const [ours, theirs] = results.filter((it) => it.story === story).map(of);
  return ours === undefined || theirs === undefined || theirs === 0 ? [] : [ours / theirs];
}

const storiesIn = (results: readonly Result[]): readonly string[] => [
  ...new Set(results.map(({ story }) => story)),
];

export function shares(results: readonly Result[]): string {
  const rows = storiesIn(results).map((story) => [
    story,
    ...compared.map(([, of]) => share(results, story, of)[0]?.toFixed(2) ?? ''),
  ]);
  return table([['what happens', ...compared.map(([what]) => what)], ...rows]);
}

export function headlines(results: readonly Result[]): readonly Headline[] {
  const beside = { who: 'relay', peer: 'keepalived and HAProxy', better: 'less' } as const;
  return storiesIn(results).flatMap((story) =>
    compared.flatMap(([what, of]) => {
      const found = share(results, story, of);
      return found.length === 0 ? [] : { what: `${what}, ${story}`, ...beside, shares: found };
    }),
  );
}
