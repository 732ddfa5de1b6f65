/**
 * `make fuzz`: calls each parser with damaged inputs, in this process. Nothing is sent or written.
 * The run fails if a parser throws an error that it does not declare, or does not return.
 */
import { randomInt } from 'node:crypto';
import { inspect, parseArgs } from 'node:util';
import { createContext, Script } from 'node:vm';
import { errorCode } from '../../src/base/errors.ts';
import { inputOf, MAX_SEED, outcomeOf } from './inputs.ts';
import type { Target } from './target.ts';
import { targets } from './targets.ts';

/** Each target runs for this long in turn, so that slow parsers do not take all the time. */
const TURN_MS = 100;
/** A turn that lasts this long is in an endless loop. */
const HANG_MS = 120_000;

interface Tally {
  readonly target: Target;
  /** Also the number of the input that is being parsed. */
  inputs: number;
  accepted: number;
  slowest: { readonly cpuMs: number; readonly number: number };
}

const { values } = parseArgs({
  options: {
    minutes: { type: 'string', default: '1' },
    seed: { type: 'string', default: String(randomInt(MAX_SEED)) },
    target: { type: 'string' },
    input: { type: 'string' },
  },
});
const seed = Number(values.seed);
const minutes = Number(values.minutes);
const chosen = targets.filter(({ name }) => values.target?.split(',').includes(name) ?? true);
/** One line for each place that has thrown, so that a frequent finding is printed only once. */
const findings = new Set<string>();

function refuse(message: string): never {
  console.error(message);
  process.exit(2);
}

function report(target: Target, number: number, error: unknown): void {
  const place = /\n\s+at .*/.exec(inspect(error))?.[0] ?? String(error);
  if (findings.has(target.name + place)) return;
  findings.add(target.name + place);
  console.log(`\nmake fuzz TARGET=${target.name} SEED=${seed} INPUT=${number}\n${inspect(error)}`);
}

function cpuMs(): number {
  const { user, system } = process.threadCpuUsage();
  return (user + system) / 1_000;
}

function takeTurn(tally: Tally): void {
  const { target } = tally;
  for (const end = performance.now() + TURN_MS; performance.now() < end; tally.inputs++) {
    const input = inputOf(target, seed, tally.inputs);
    const before = cpuMs();
    const outcome = outcomeOf(target, input);
    const spent = cpuMs() - before;
    if (spent > tally.slowest.cpuMs) tally.slowest = { cpuMs: spent, number: tally.inputs };
    if (outcome === 'accepted') tally.accepted++;
    else if (outcome !== 'refused') report(target, tally.inputs, outcome.undeclared);
  }
}

function run(): void {
  console.log(`Fuzzing ${chosen.length} targets for ${minutes} min with SEED=${seed}`);
  const tallies = chosen.map(
    (target): Tally => ({ target, inputs: 0, accepted: 0, slowest: { cpuMs: 0, number: 0 } }),
  );
  // Only a script's timeout can interrupt an endless loop on this thread.
  const [script, context] = [new Script('turn()'), createContext()];
  const end = performance.now() + minutes * 60_000;
  do {
    for (const tally of tallies) {
      context.turn = () => takeTurn(tally);
      try {
        script.runInContext(context, { timeout: HANG_MS });
      } catch (error) {
        if (errorCode(error) !== 'ERR_SCRIPT_EXECUTION_TIMEOUT') throw error;
        report(tally.target, tally.inputs++, 'the parser did not return');
      }
    }
  } while (performance.now() < end);
  console.log(`\n${'TARGET'.padEnd(20)}    INPUTS  ACCEPTED  SLOWEST`);
  for (const { target, inputs, accepted, slowest } of tallies) {
    const counts = [inputs, accepted].map((count) => String(count).padStart(10)).join('');
    const slow = `${Math.round(slowest.cpuMs)} ms of CPU, INPUT=${slowest.number}`;
    console.log(`${target.name.padEnd(20)}${counts}  ${slow}`);
  }
  const total = tallies.reduce((sum, { inputs }) => sum + inputs, 0);
  console.log(
    `\n${total} inputs, ${findings.size} findings, ${Math.round(cpuMs() / 1e3)} s of CPU`,
  );
}

function replay(target: Target, number: number): void {
  const input = inputOf(target, seed, number);
  const isText = Buffer.from(String(input)).equals(input) && !input.includes(0);
  console.log(isText ? JSON.stringify(String(input)) : input.toString('hex'));
  const outcome = outcomeOf(target, input);
  if (typeof outcome === 'string') console.log(outcome);
  else report(target, number, outcome.undeclared);
}

if (chosen.length !== (values.target?.split(',') ?? targets).length) {
  refuse(`TARGET must list some of: ${targets.map(({ name }) => name).join(', ')}`);
}
if (!/^\d+$/.test(values.seed) || seed > MAX_SEED) refuse(`SEED must be from 0 to ${MAX_SEED}`);
if (!(minutes > 0)) refuse('MINUTES must be a positive number');
if (values.input === undefined) run();
else if (chosen.length !== 1 || !/^\d+$/.test(values.input)) {
  refuse('INPUT must be a number, and needs the TARGET and the SEED that the run has printed');
} else for (const target of chosen) replay(target, Number(values.input));
process.exitCode = findings.size > 0 ? 1 : 0;
