/**
 * What `make test` runs, and one closing line for all of it: `N passed, N failed`, and the names of
 * what has failed. The quick checks come first, and end the run where they fail; meanwhile the
 * Debian is made on which packages are tried.
 *
 * The lab mostly waits, so several of its files run at once (lanes.ts), the longest first. The test
 * VM comes last: an emulated machine is slow enough by itself, and both its agents and the kernel's
 * tools keep time. What only computes runs beside it, on the processor that it mostly leaves.
 */
import { spawn } from 'node:child_process';
import { globSync } from 'node:fs';
import { Readable } from 'node:stream';
import { text } from 'node:stream/consumers';
import { run as runTests } from 'node:test';
import { spec, type TestEvent } from 'node:test/reporters';
import { sideBySide } from './lanes.ts';
import { Tally } from './tally.ts';

/**
 * Whatever keeps time goes first. The kernel weighs sessions before it looks at priorities within
 * them, and each agent leads one: so this is a session too, and a light one (sched(7), "The
 * autogroup feature"; not every kernel has it).
 */
const lightly = 'echo 10 2>/dev/null > /proc/self/autogroup; exec "$@"';
const whenIdle = [
  ...['setsid', '--wait', 'sh', '-c', lightly, 'sh'],
  ...['setpriv', '--pdeathsig', 'TERM', 'chrt', '--idle', '0', 'nice', '-n', '19'],
];

/** Files of the lab at the same time, also where another process takes one of two processors. */
const filesAtOnce = 2;
/** Who begins with the short ones waits in the end for a long one alone. */
const longest = [
  ...['relay', 'migration', 'ansible', 'campaign', 'membership-recover', 'lb-health'],
  ...['forwarder-proxy', 'failover', 'forwarder-nftables', 'recipes', 'forwarder-proxy-nft'],
  ...['restart', 'workers', 'readme', 'elsewhere', 'forwarder-http', 'lb-places', 'lb-user'],
  ...['upgrade', 'power', 'contents', 'witness'],
];
/** Nothing hangs for ever; no file takes nearly as long. */
const hungAfterMs = 1_800_000;

/** What the runner says of a whole file. */
const COUNT = /^(?:tests|suites|pass|fail|cancelled|skipped|todo|duration_ms) [\d.]+$/;

const tally = new Tally();

/** A test file in a process of its own. */
async function file(name: string): Promise<void> {
  const tests = runTests({
    files: [name],
    timeout: hungAfterMs,
    // As the agent runs: suites that take real-time priority ask for it.
    execArgv: ['--single-threaded-gc'],
  });
  tally.follow(tests);
  for await (const line of Readable.from(withoutCounts(tests)).compose(new spec())) {
    process.stdout.write(String(line));
  }
}

/** They are told for all files together. */
async function* withoutCounts(events: AsyncIterable<TestEvent>): AsyncGenerator<TestEvent> {
  for await (const event of events) {
    const isCount = event.type === 'test:diagnostic' && COUNT.test(event.data.message);
    if (!isCount) yield event;
  }
}

/** One of package.json's scripts; what it says is told when it has ended. */
async function script(name: string, how: 'now' | 'when idle' = 'now'): Promise<boolean> {
  const argv = ['npm', 'run', '--silent', name];
  const [program = '', ...args] = how === 'now' ? argv : [...whenIdle, ...argv];
  const child = spawn(program, args, { stdio: ['ignore', 'pipe', 'inherit'] });
  const ended = new Promise<boolean>((resolve) => {
    child.once('close', (code) => resolve(code === 0));
  });
  const said = await text(child.stdout);
  const isWell = await ended;
  console.log(`npm run ${name}: ${isWell ? 'well' : 'FAILED'}\n${said}`);
  tally.read(name, said, isWell);
  return isWell;
}

async function compute(): Promise<void> {
  for (const name of ['mutants', 'seeds']) await script(name, 'when idle');
}

function end(): never {
  console.log(`${tally.slowestFiles()}\n`);
  console.log(tally.closingLines());
  process.exit(tally.failures.length === 0 ? 0 : 1);
}

function place(file: string): number {
  const at = longest.findIndex((name) => file.endsWith(`/${name}.test.ts`));
  return at < 0 ? longest.length : at;
}

const hosts = script('make-hosts');
const isWell = (await script('ok')) && (await script('bundle'));
if (!(await hosts) || !isWell || !(await script('pack-quickly'))) end();

const kernel = globSync(
  ['lab/*/*', 'conformance/*', 'packages/*', '*'].map((place) => `test/${place}.test.ts`),
  { exclude: ['test/tidy.test.ts'] },
);
const inOrder = kernel.sort().toSorted((a, b) => place(a) - place(b));
await sideBySide(inOrder, file, { always: filesAtOnce });
await Promise.all([script('vm-only'), compute()]);
end();
