/**
 * `make scenarios`: plays generated scenarios in parallel lanes, then shrinks those that failed.
 * README.md beside this file lists the options.
 */
import { createHash } from 'node:crypto';
import {
  appendFileSync,
  existsSync,
  globSync,
  mkdirSync,
  readFileSync,
  writeFileSync,
} from 'node:fs';
import { join } from 'node:path';
import { root } from '../../../packaging/bundle.ts';
import { requireRoot } from '../harness/lab.ts';
import { type Release, releases } from '../harness/released-build.ts';
import { describeExcuses } from './exceptions/all.ts';
import { generate } from './generate.ts';
import { Lane, outputDirectory } from './lane.ts';
import type { Result } from './play.ts';
import { describeScenario, type Scenario } from './scenario.ts';
import { shrink } from './shrink.ts';

/** One line of the result file. A later line replaces an earlier one of the same seed. */
interface SeedRecord extends Omit<Result, 'timeline' | 'logs'> {
  readonly scenario: Scenario;
  readonly shrunk?: Scenario;
}

const { SEED, SCENARIO, RELEASE, RESULTS, SHRINK } = process.env;
const laneCount = integer('LANES', process.env.LANES || '2');
const release = RELEASE ? releaseNamed(RELEASE) : null;
const scenarios = chosenScenarios();
/** Scenarios that are named are played even if they have a result. */
const isReplay = Boolean(SEED || SCENARIO);
requireRoot();
const directory = RESULTS || join(outputDirectory, release?.version ?? buildDigest());
const resultFile = join(directory, 'results.jsonl');
mkdirSync(directory, { recursive: true });
const records = readRecords();

await using lanes = new AsyncDisposableStack();
const allLanes = Array.from({ length: laneCount }, () => lanes.use(new Lane(release)));
const remaining = scenarios.filter((it) => isReplay || recordOf(it)?.error !== null);
console.log(`${remaining.length} of ${scenarios.length} scenarios to play; results: ${directory}`);
await inLanes(remaining, playSeed);
if (SHRINK !== '0') {
  const unshrunk = chosenRecords().filter((it) => it.findings.length > 0 && !it.shrunk);
  await inLanes(unshrunk, shrinkSeed);
}
summarize(chosenRecords());

function integer(name: string, text: string, least = 1): number {
  if (/^\d{1,9}$/.test(text) && Number(text) >= least) return Number(text);
  throw new Error(`${name} must be an integer of at least ${least}, not ${JSON.stringify(text)}`);
}

function releaseNamed(name: string): Release {
  const found = releases.find(({ version, commit }) => name === version || name === commit);
  if (found !== undefined) return found;
  throw new Error(`RELEASE must be one of ${releases.map(({ version }) => version).join(', ')}`);
}

function chosenScenarios(): readonly Scenario[] {
  if (SCENARIO) return [JSON.parse(readFileSync(SCENARIO, 'utf8')) as Scenario];
  if (SEED) return SEED.split(',').map((seed) => generate(integer('SEED', seed, 0)));
  const first = integer('FROM', process.env.FROM || '1', 0);
  const length = integer('SEEDS', process.env.SEEDS || '20');
  return Array.from({ length }, (_, at) => generate(first + at));
}

/** Of the product and of the checks, so that a change to either starts over. */
function buildDigest(): string {
  const hash = createHash('sha256');
  const files = globSync(['dist/**/*.js', 'test/lab/scenarios/**/*.ts'], { cwd: root });
  for (const file of files.sort()) hash.update(readFileSync(join(root, file)));
  return hash.digest('hex').slice(0, 12);
}

function readRecords(): Map<string, SeedRecord> {
  const text = existsSync(resultFile) ? readFileSync(resultFile, 'utf8') : '';
  const lines = text.split('\n').filter((line) => line !== '');
  const all = lines.map((line) => JSON.parse(line) as SeedRecord);
  return new Map(all.map((record) => [JSON.stringify(record.scenario), record]));
}

function recordOf(scenario: Scenario): SeedRecord | undefined {
  return records.get(JSON.stringify(scenario));
}

function chosenRecords(): readonly SeedRecord[] {
  return scenarios.flatMap((scenario) => recordOf(scenario) ?? []);
}

function keep(record: SeedRecord): void {
  records.set(JSON.stringify(record.scenario), record);
  appendFileSync(resultFile, `${JSON.stringify(record)}\n`);
}

async function inLanes<T>(
  items: readonly T[],
  work: (lane: Lane, item: T) => Promise<void>,
): Promise<void> {
  const queue = items.values();
  await Promise.all(
    allLanes.map(async (lane) => {
      for (const item of queue) await work(lane, item);
    }),
  );
}

function problemsOf({ findings, error }: Pick<Result, 'findings' | 'error'>): readonly string[] {
  const broken = findings.map(({ rule, message }) => `rule ${rule}: ${message}`);
  return error === null ? broken : [...broken, `error: ${error.split('\n')[0]}`];
}

/** Writes a run's scenario, timeline and logs, and returns the text for a reader. */
function save(name: string, scenario: Scenario, { timeline, error, logs }: Result): string {
  const report = `${[describeScenario(scenario), timeline, error ?? ''].join('\n\n').trim()}\n`;
  writeFileSync(join(directory, `${name}.txt`), report);
  writeFileSync(join(directory, `${name}.json`), `${JSON.stringify(scenario, null, 2)}\n`);
  for (const [source, log] of Object.entries(logs)) {
    writeFileSync(join(directory, `${name}-${source}.log`), log);
  }
  return report;
}

async function playSeed(lane: Lane, scenario: Scenario): Promise<void> {
  const result = await lane.play(scenario);
  const { findings, excused, error, seconds, cpuSeconds } = result;
  const report = save(SCENARIO ? 'replay' : `${scenario.seed}`, scenario, result);
  keep({ scenario, findings, excused, error, seconds, cpuSeconds });
  const [problem] = problemsOf(result);
  const cost = `${seconds.toFixed(0)} s, ${cpuSeconds.toFixed(0)} s of CPU`;
  console.log(`seed ${scenario.seed} (${cost}): ${problem ?? 'ok'}`);
  if (problem !== undefined) console.log(`\n${report}`);
}

async function shrinkSeed(lane: Lane, record: SeedRecord): Promise<void> {
  const { scenario, findings } = record;
  console.log(`shrinking seed ${scenario.seed}`);
  let report = `${describeScenario(scenario)}\n`;
  const shrunk = await shrink(scenario, async (candidate) => {
    const result = await lane.play(candidate);
    const fails = result.findings.some(({ rule }) => rule === findings[0]?.rule);
    if (fails) report = save(`${scenario.seed}-shrunk`, candidate, result);
    return fails;
  });
  keep({ ...record, shrunk });
  console.log(`seed ${scenario.seed} shrinks to:\n\n${report}`);
}

function summarize(all: readonly SeedRecord[]): void {
  console.log(`\n${describeExcuses(all.map(({ excused }) => excused))}\n`);
  const failed = all.filter((record) => problemsOf(record).length > 0);
  for (const record of failed) {
    const { seed, network } = record.scenario;
    console.log(`FAILED seed ${seed} (${network}): ${problemsOf(record).join('; ')}`);
  }
  const mean = (key: 'seconds' | 'cpuSeconds'): string =>
    (all.reduce((sum, record) => sum + record[key], 0) / all.length).toFixed(0);
  const cost = `on average ${mean('seconds')} s and ${mean('cpuSeconds')} s of CPU`;
  console.log(`${all.length} scenarios, ${failed.length} failed, ${cost}; see ${directory}`);
  process.exitCode = failed.length === 0 ? 0 : 1;
}
