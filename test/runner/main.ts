/**
 * Runs the suites of test/suites.ts, and ends with one summary.
 *
 *   (no option)    the core list
 *   --area=A,B     these areas in full
 *   --all          all but the extra areas; resumes an unfinished run, also of another commit
 *   --extra        the extra areas, likewise
 *   --fresh        with either: starts over
 *   --shard=I/N    only the Ith of N parts of about equal duration
 *   --record       stores the durations of the steps that pass
 *   --lanes=N      runs at least N lab files at once
 */
import { readFileSync, writeFileSync } from 'node:fs';
import { parseArgs } from 'node:util';
import { areas, core, extraAreas, type Suite } from '../suites.ts';
import { commitOf, Journal } from './journal.ts';
import { sideBySide } from './lanes.ts';
import { FILES_AT_ONCE, type FileStep, planOf, shardOf } from './plan.ts';
import { atIdlePriority, runCommand, runFile } from './steps.ts';
import { Tally } from './tally.ts';

const durationsFile = 'test/runner/durations.json';
const flag = { type: 'boolean', default: false } as const;
const { values: options } = parseArgs({
  options: {
    area: { type: 'string' },
    shard: { type: 'string', default: '1/1' },
    lanes: { type: 'string' },
    all: flag,
    extra: flag,
    fresh: flag,
    record: flag,
  },
});

function refuse(message: string): never {
  console.error(message);
  process.exit(2);
}

function selectedSuites(): readonly Suite[] {
  const known = new Map(Object.entries(areas));
  const named = (name: string): Suite =>
    known.get(name) ?? refuse(`there is no area "${name}": use ${[...known.keys()].join(', ')}`);
  if (options.extra) return extraAreas.map(named);
  if (options.all) return [...known.keys()].filter((it) => !extraAreas.includes(it)).map(named);
  return options.area?.split(/[ ,]+/).map(named) ?? [core];
}

const always = Number(options.lanes ?? FILES_AT_ONCE);
if (!Number.isInteger(always) || always < 1) refuse('LANES must be a positive integer');
const durations = JSON.parse(readFileSync(durationsFile, 'utf8')) as Record<string, number>;
const [shard = 0, shards = 0] = /^(\d+)\/(\d+)$/.exec(options.shard)?.slice(1).map(Number) ?? [];
if (shard < 1 || shard > shards) refuse('SHARD must be I/N, with I from 1 to N, such as 2/4');
if (shards > 1 && options.record) refuse('RECORD would change the division; run it without SHARD');
const plan = shardOf(planOf(selectedSuites(), durations), durations, shard, shards);
const part = shards > 1 ? `-${shard}-of-${shards}` : '';
const journalFile = `.cache/test-${options.extra ? 'extra' : 'all'}${part}.json`;
const journal = options.all || options.extra ? new Journal(journalFile) : null;
if (options.fresh) journal?.clear();
const commit = commitOf('.');
const total = Object.values(plan).flat().length - plan.preparation.length;
const tally = new Tally();
const phases: string[] = [];
let finished = 0;
let resumed = 0;

function secondsSince(start: number): number {
  return Math.round((performance.now() - start) / 1_000);
}

function record(name: string, seconds: number): void {
  durations[name] = seconds;
  writeFileSync(durationsFile, `${JSON.stringify(durations, Object.keys(durations).sort(), 2)}\n`);
}

async function step(name: string, run: () => Promise<boolean>): Promise<boolean> {
  const earlier = journal?.passed.get(name);
  if (earlier !== undefined) {
    finished += 1;
    resumed += 1;
    console.log(
      `[${finished}/${total}] ${name}: passed on ${earlier.commit} in ${earlier.seconds} s`,
    );
    return true;
  }
  const start = performance.now();
  const passed = await run();
  const seconds = secondsSince(start);
  finished += 1;
  console.log(`[${finished}/${total}] ${name}: ${passed ? 'passed' : 'FAILED'} in ${seconds} s`);
  if (passed) journal?.add(name, { commit, seconds });
  if (passed && options.record) record(name, seconds);
  return passed;
}

async function file(each: FileStep): Promise<void> {
  await step(each.name, () => runFile(each, tally));
}

function command(line: string, wrapper: readonly string[] = []): Promise<boolean> {
  return step(line, () => runCommand(line, tally, wrapper));
}

async function inBackground(): Promise<void> {
  for (const line of plan.background) await command(line, atIdlePriority);
}

async function phase(name: string, run: () => Promise<unknown>): Promise<void> {
  const start = performance.now();
  await run();
  phases.push(`${secondsSince(start)} s  ${name}`);
}

function end(): never {
  const passed = tally.failures.length === 0;
  console.log(`\nSlowest files:\n${tally.slowestFiles()}\n\n${phases.join('\n')}\n`);
  if (journal !== null) console.log(`Steps by commit:\n${journal.summary()}\n`);
  if (passed) journal?.clear();
  if (resumed > 0) console.log(`Not counted: ${resumed} steps that passed in an earlier run.`);
  console.log(tally.closingLines());
  process.exit(passed ? 0 : 1);
}

if (journal?.passed.size) console.log(`Resuming; FRESH=1 starts over.\n${journal.summary()}`);
await phase('setup', async () => {
  for (const line of plan.preparation) {
    console.log(line);
    // Its own message stays last on the screen.
    if (!(await runCommand(line, tally))) process.exit(1);
  }
});
await phase('in total, after setup', async () => {
  await phase('quick checks', async () => {
    for (const line of plan.gates) if (!(await command(line))) end();
  });
  const background = inBackground();
  // The Kubernetes files are closest to what users run, so an interrupted run should have them.
  for (const each of plan.exclusive) await phase(each.name, () => file(each));
  await phase('concurrent files', () => sideBySide(plan.concurrent, file, { always }));
  for (const line of plan.last) await command(line);
  await background;
});
end();
