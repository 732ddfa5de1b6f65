/**
 * The fast gate: runs the type check, both linters and the tests that need no root, in parallel.
 * Test files share processes, because starting one for each takes as long as the tests.
 */
import { spawn } from 'node:child_process';
import { text } from 'node:stream/consumers';
import { unitFiles } from '../suites.ts';
import { expand, pathOf } from './plan.ts';

const PROCESSES = 4;
/** The durations of the slow files, in seconds. The others take about 0.25 s. */
const longest: Readonly<Record<string, number>> = {
  'lb/proxy': 13,
  'lb/worker': 10,
  'sim/sim': 9,
  'sim/speakers': 6,
  'rpc/transport': 6,
  'rpc/admin': 5,
  'agent/loop-watch': 4,
  'rpc/gate': 4,
  'rpc/join': 4,
};

function secondsOf(file: string): number {
  const [name] = /[^/]+\/[^/]+(?=\.test\.ts$)/.exec(file) ?? [];
  return longest[name ?? ''] ?? 0.25;
}

/** Balances the groups: each file, the slowest first, goes to the shortest group. */
function groupsOf(files: readonly string[]): readonly (readonly string[])[] {
  const groups = Array.from({ length: PROCESSES }, () => ({ seconds: 0, files: [] as string[] }));
  for (const file of files.toSorted((a, b) => secondsOf(b) - secondsOf(a))) {
    const least = groups.reduce((one, other) => (other.seconds < one.seconds ? other : one));
    least.files.push(file);
    least.seconds += secondsOf(file);
  }
  return groups.map(({ files }) => files);
}

interface Outcome {
  readonly output: string;
  readonly passed: boolean;
}

async function run(argv: readonly string[]): Promise<Outcome> {
  const [program = '', ...args] = argv;
  const child = spawn(program, args, { stdio: ['ignore', 'pipe', 'inherit'] });
  const ended = new Promise<boolean>((resolve) => {
    child.once('close', (code) => resolve(code === 0));
  });
  const output = await text(child.stdout);
  return { output, passed: await ended };
}

/** Prints only failures and the total. A missing total means that the process ended early. */
async function test(files: readonly string[]): Promise<boolean> {
  const argv = ['--test', '--test-isolation=none', '--test-reporter=spec', '--test-timeout=600000'];
  const { output, passed } = await run([process.execPath, ...argv, ...files]);
  const [count] = /^ℹ pass \d+$/m.exec(output) ?? [];
  const isDone = passed && count !== undefined;
  console.log(isDone ? count : output.slice(Math.max(0, output.lastIndexOf('\nℹ tests '))));
  return isDone;
}

async function script(name: string): Promise<boolean> {
  const { output, passed } = await run(['npm', 'run', '--silent', name]);
  console.log(passed ? `${name}: passed` : `${name}: FAILED\n${output}`);
  return passed;
}

const files = expand(unitFiles).map(pathOf);
const results = await Promise.all([
  ...groupsOf(files.sort()).map(test),
  ...['types', 'lint', 'tidy'].map(script),
]);
process.exitCode = results.every((passed) => passed) ? 0 : 1;
