/**
 * `make bench-failover`: how long the VIP is gone when its holder is stopped, handed over from, cut
 * off, killed or paused, with each timing profile and compared with keepalived and the last
 * release. Rounds are interleaved, so that background noise affects all equally. The contenders
 * mostly wait, so two are measured side by side, each in a lab of its own.
 *
 *     RUNS=30 node bench/failover.ts        table on stdout, picture in docs/images/failover.svg
 *     ONLY=holdfast RUNS=5 node …           only contenders with this name prefix
 *     FRESH=1 node …                        forgets what an interrupted bench has measured
 *
 * Each measurement is saved immediately, so an interrupted benchmark resumes.
 */

import { writeFileSync } from 'node:fs';
import { quantile } from '../test/lab/harness/gaps.ts';
import { latestRelease } from '../test/lab/harness/released-build.ts';
import { duration, table } from '../test/lab/harness/story.ts';
import { isBrief, noteHeadlines, sharesOf } from './brief.ts';
import {
  type Contender,
  type FaultKind,
  faultKinds,
  holdfast,
  keepalived,
  released,
} from './failover/contender.ts';
import { type Measurement, measureAll } from './failover/measure.ts';
import { Ledger } from './ledger.ts';
import { peerVersion } from './peer-version.ts';
import { picture } from './picture.ts';

const runs = Number(process.env.RUNS ?? process.argv[2] ?? 10);
if (!Number.isInteger(runs) || runs < 1) throw new Error('RUNS must be a positive integer');

/** A cluster is slow to form, so each turn measures several rounds. */
const ROUNDS_IN_TURN = 5;

/** `auto` is measured once it has chosen `lan`, which it leaves beside a second cluster. */
const clusters = [holdfast('auto'), released(latestRelease), holdfast('balanced'), holdfast('wan')];
const lanes = isBrief
  ? [[holdfast('auto')], [keepalived(1)]]
  : [clusters, [keepalived(1), keepalived(0.1)]];
const everybody = lanes.flat();
const wanted = process.env.ONLY ?? '';

const ledger = new Ledger<Measurement>('failover');

function of(contender: Contender, fault: string): readonly Measurement[] {
  return ledger.entries.filter((it) => it.contender === contender.name && it.fault === fault);
}

/** The faults that this contender still needs to complete `rounds`. */
function missing(contender: Contender, rounds: number): readonly FaultKind[] {
  const left = new Map(faultKinds.map((fault) => [fault, of(contender, fault).length]));
  return Array.from({ length: rounds }, () => contender.faults)
    .flat()
    .filter((fault) => {
      const done = left.get(fault) ?? 0;
      left.set(fault, done - 1);
      return done <= 0;
    });
}

function note(measurement: Measurement): void {
  const { contender, fault, gapMs, overlapMs } = measurement;
  ledger.add(measurement);
  const twice = overlapMs > 0 ? `, two holders for ${duration(overlapMs)}` : '';
  console.error(`  ${contender}, ${fault}: gap ${duration(gapMs)}${twice}`);
}

function row(contender: Contender, fault: string): readonly string[] {
  const mine = of(contender, fault);
  const gaps = mine.map(({ gapMs }) => gapMs);
  const takeovers = mine.flatMap(({ takeoverMs }) => takeoverMs ?? []);
  const twice = mine.filter(({ overlapMs }) => overlapMs > 0);
  const stands = mine.some(({ overlapStands }) => overlapStands) ? ', and still at the end' : '';
  return [
    fault,
    contender.name,
    `${mine.length}`,
    ...[0.5, 0.95, 1].map((q) => duration(quantile(gaps, q))),
    takeovers.length === 0 ? 'never' : duration(quantile(takeovers, 0.5)),
    twice.length === 0 ? 'never' : `${twice.length} of ${mine.length} runs${stands}`,
  ];
}

async function takeTurns(lane: readonly Contender[]): Promise<void> {
  const contenders = lane.filter(({ name }) => name.startsWith(wanted));
  for (let done = 0; done < runs; done += ROUNDS_IN_TURN) {
    const rounds = Math.min(runs, done + ROUNDS_IN_TURN);
    for (const contender of contenders) {
      // Reuse the measurements of an interrupted run.
      const faults = missing(contender, rounds);
      if (faults.length === 0) continue;
      console.error(`rounds ${done + 1} to ${rounds} of ${runs}: ${contender.name}`);
      await measureAll(contender, faults, note);
    }
  }
}

await Promise.all(lanes.map(takeTurns));

const measured = (fault: string): Contender[] =>
  everybody.filter((contender) => of(contender, fault).length > 0);
const head = ['fault', 'who', 'runs', 'gap p50', 'p95', 'max', 'new holder p50', 'two holders'];
const rows = faultKinds.flatMap((fault) => measured(fault).map((who) => row(who, fault)));
console.log("The client's longest gap (a new connection every 5 ms)\n");
console.log(table([head, ...rows]));
console.log(`\nCompared with ${peerVersion('keepalived')}.`);
const panels = faultKinds.map((fault) => ({
  title: fault,
  series: measured(fault).map((who) => ({
    label: who.name,
    values: of(who, fault).map(({ gapMs }) => gapMs),
  })),
}));
const axis = {
  ticks: [1, 10, 100, 1_000, 10_000],
  label: (ms: number) => (ms < 1_000 ? `${ms} ms` : `${ms / 1_000} s`),
};
const drawing = picture("The client's longest gap after a fault of the holder", axis, panels);
if (!isBrief) writeFileSync(new URL('../docs/images/failover.svg', import.meta.url), drawing);

const takeovers = (who: string, fault: string): readonly number[] =>
  ledger.entries
    .filter((it) => it.contender.startsWith(who) && it.fault === fault)
    .map(({ takeoverMs }) => takeoverMs ?? Number.POSITIVE_INFINITY);
noteHeadlines(
  (['SIGTERM', 'cut', 'SIGKILL'] as const).map((fault) => ({
    what: `time until another host holds the VIP, after ${fault}`,
    who: 'auto',
    peer: 'keepalived, 1 s',
    better: 'less',
    shares: sharesOf(takeovers('holdfast, auto', fault), takeovers('keepalived, 1 s', fault)),
  })),
);
