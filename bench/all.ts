/** `make bench`: runs a short version of every comparison and prints one table of ratios. */
import { spawnSync } from 'node:child_process';
import { mkdirSync, rmSync, writeFileSync } from 'node:fs';
import { availableParallelism } from 'node:os';
import { quantile } from '../test/lab/harness/gaps.ts';
import { type Headline, readHeadlines } from './brief.ts';

const benches: readonly (readonly [name: string, settings: Readonly<Record<string, string>>])[] = [
  ['failover', { RUNS: '2' }],
  ['idle', { SECONDS: '15' }],
  ['proposals', { ROUNDS: '3', SECONDS: '1', CLIENTS: '1,64' }],
  ['balancing', { ROUNDS: '3' }],
  ['relay', { STREAMS: '300', RATE: '100' }],
  ['ipvs', { ROUNDS: '1', SECONDS: '1' }],
];

const gathered = new URL('../.cache/headlines.jsonl', import.meta.url).pathname;
mkdirSync(new URL('.', `file://${gathered}`), { recursive: true });
rmSync(gathered, { force: true });
writeFileSync(gathered, '');

const failed = benches.filter(([name, settings]) => {
  console.error(`\n${name}`);
  const program = new URL(`${name}.ts`, import.meta.url).pathname;
  const env = { ...process.env, ...settings, BRIEF: gathered, FRESH: '1' };
  return spawnSync(process.execPath, [program], { env, stdio: 'inherit' }).status !== 0;
});

function row({ what, who, peer, better, shares }: Headline): string {
  const [low, median, high] = [0, 0.5, 1].map((q) => quantile(shares, q).toFixed(2));
  const spread = shares.length > 1 ? ` (${low} to ${high})` : '';
  return `| ${what} | ${who} | ${peer} | ${median}${spread} | ${better} |`;
}

const summary = `Ratios of Holdfast to the peer in the same round: median (minimum to maximum).
The methods are in docs/reference/benchmarks.md.

| Measurement | Holdfast | Peer | Ratio | Better |
|---|---|---|---|---|
${readHeadlines(gathered).map(row).join('\n')}

${availableParallelism()} CPUs, Node ${process.versions.node}. \`ipvs\` was measured in an
emulated machine.
`;
console.log(`\n${summary}`);
if (failed.length > 0) console.error(`failed: ${failed.map(([name]) => name).join(', ')}`);
process.exitCode = failed.length === 0 ? 0 : 1;
