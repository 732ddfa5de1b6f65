/**
 * `make bench`: every comparison with a peer once, short, and one table of ratios, on stdout and in
 * docs/benchmarks.md. The benches themselves have the spreads, the pictures and the long runs.
 */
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

const page = `# Beside its peers

\`make bench\` runs every comparison once, short, on one machine, and writes this table: Holdfast's
figure as a share of the peer's in the same round (median, lowest to highest). Long runs, with their
methods: [failover](failover.md), [idle hosts](idle.md), [writes](proposals.md),
[balancing](balancing.md).

| what | Holdfast | peer | share | better is |
|---|---|---|---|---|
${readHeadlines(gathered).map(row).join('\n')}

${availableParallelism()} processors, Node ${process.versions.node}. \`ipvs\` was measured in an
emulated machine.
`;
console.log(`\n${page}`);
if (failed.length === 0) writeFileSync(new URL('../docs/benchmarks.md', import.meta.url), page);
else console.error(`failed: ${failed.map(([name]) => name).join(', ')}; the page is as it was`);
process.exitCode = failed.length === 0 ? 0 : 1;
