/**
 * Are the tests strong enough? Each mutant is the product with one rule broken: a copy of the
 * sources in which exact strings, each found exactly once, are replaced. The simulator must catch
 * it within its number of seeds; or, where a fault needs a situation that chance hardly makes or
 * that costs time but no safety, the one test that is named.
 */
import { spawn } from 'node:child_process';
import { cp, mkdtempDisposable, readFile, rm, symlink, writeFile } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { assert } from '../../../src/base/assert.ts';

export interface Patch {
  /** Relative to the root of the repository. */
  readonly file: string;
  readonly find: string;
  readonly replace: string;
}

/** Seeds in a row within which the simulator catches it, wherever they begin. */
export interface BySeeds {
  readonly seeds: number;
  /** Added to each seed. */
  readonly after?: number;
}

export interface ByTest {
  readonly file: string;
  readonly title: string;
}

export interface Mutant {
  readonly name: string;
  /** A bug number from README.md, a rule from docs/design, or the release that had the fault. */
  readonly stands: string;
  readonly by: BySeeds | ByTest;
  readonly patches: readonly Patch[];
}

/** The rule or test that caught it, and after how many seeds. */
export interface Caught {
  readonly by: string;
  readonly seeds: number | null;
}

export interface Verdict {
  readonly caught: Caught | null;
  readonly output: string;
}

/**
 * A mutant that never ends has shown nothing, and is killed once it has printed nothing for this
 * long. Its whole run may take longer, because it gets little CPU time beside the labs.
 */
const PATIENCE_MS = 1_800_000;

const root = join(import.meta.dirname, '../../..');

/** The files that the simulator and the pure modules' tests need. */
const copied = ['package.json', 'src', 'proto/gen', 'test', 'bench', 'packaging'];

export interface Copy extends AsyncDisposable {
  readonly path: string;
}

/** One serves many mutants in turn: Node.js knows what it has compiled by the path of a file. */
export async function copyOfSources(): Promise<Copy> {
  const copy = await mkdtempDisposable(join(tmpdir(), 'holdfast-mutant-'));
  for (const path of copied) await cp(join(root, path), join(copy.path, path), { recursive: true });
  await symlink(join(root, 'node_modules'), join(copy.path, 'node_modules'));
  return copy;
}

/** Tries `mutant` on the copy, and leaves that as it was. */
export async function hunt({ path: dir }: Copy, mutant: Mutant, from = 1): Promise<Verdict> {
  try {
    for (const patch of mutant.patches) await apply(dir, patch);
    const { by } = mutant;
    return 'seeds' in by ? await bySeeds(dir, by, from + (by.after ?? 0)) : await byTest(dir, by);
  } finally {
    for (const { file } of mutant.patches) await cp(join(root, file), join(dir, file));
    // Otherwise the simulator would resume an earlier run.
    await rm(join(dir, '.cache'), { recursive: true, force: true });
  }
}

async function apply(dir: string, { file, find, replace }: Patch): Promise<void> {
  const path = join(dir, file);
  const text = await readFile(path, 'utf8');
  const pieces = text.split(find);
  assert(pieces.length === 2, `${file} has ${pieces.length - 1} times: ${find}`);
  await writeFile(path, pieces.join(replace));
}

async function bySeeds(dir: string, { seeds }: BySeeds, from: number): Promise<Verdict> {
  const range = ['--from', String(from), '--seeds', String(seeds), '--workers', '1'];
  const output = await run(dir, ['test/sim/main.ts', ...range]);
  assert(/ seeds failed: /.test(output), `it did not run: ${output.slice(-2_000)}`);
  const found = /^seed (\d+): ([a-z-]+) at /m.exec(output);
  if (found === null) return { caught: null, output };
  return { caught: { by: found[2] ?? '', seeds: Number(found[1]) - from + 1 }, output };
}

async function byTest(dir: string, { file, title }: ByTest): Promise<Verdict> {
  const only = `^${title.replace(/[.*+?^${}()|[\]\\]/g, '\\$&')}$`;
  const options = ['--test-reporter=tap', `--test-name-pattern=${only}`];
  const output = await run(dir, [...options, file]);
  // A copy that does not even load would fail too, and prove nothing.
  const result = output.split('\n').find((line) => line.endsWith(` - ${escaped(title)}`));
  assert(result !== undefined, `no test of that name ran: ${output.slice(-2_000)}`);
  return {
    caught: result.trimStart().startsWith('not ok') ? { by: title, seeds: null } : null,
    output,
  };
}

/** As the tap reporter prints it. */
function escaped(title: string): string {
  return title.replaceAll('#', '\\#');
}

function run(dir: string, args: readonly string[]): Promise<string> {
  return new Promise((resolve, reject) => {
    // Otherwise the parent test runner would treat the results as its own.
    const { NODE_TEST_CONTEXT: _context, ...env } = process.env;
    const child = spawn(process.execPath, args, {
      cwd: dir,
      env,
      stdio: ['ignore', 'pipe', 'pipe'],
    });
    const patience = setTimeout(() => child.kill('SIGKILL'), PATIENCE_MS).unref();
    let output = '';
    const take = (chunk: Buffer): void => {
      output += chunk.toString();
      patience.refresh();
    };
    child.stdout.on('data', take);
    child.stderr.on('data', take);
    child.on('error', reject);
    child.on('close', () => {
      clearTimeout(patience);
      resolve(output);
    });
  });
}
