/**
 * How long a voter's agent takes from its start until it is ready. This build and some releases
 * take turns on one host of a running cluster.
 *
 *     VERSIONS=0.8.0,0.9.0 node bench/startup.ts   by default, the last release
 */

import { root } from '../packaging/bundle.ts';
import { defined } from '../src/base/assert.ts';
import { lasting, monotonicMs } from '../test/lab/harness/clock.ts';
import { quantile } from '../test/lab/harness/gaps.ts';
import { buildRelease, releases } from '../test/lab/harness/released-build.ts';
import { Scene } from '../test/lab/harness/scene.ts';
import { table } from '../test/lab/harness/story.ts';

const ROUNDS = 7;
/** Lets the work that follows a start end before the next one. */
const PAUSE_MS = 1_500;

const versions = process.env.VERSIONS?.split(',');
const chosen = versions
  ? releases.filter((it) => versions.includes(it.version))
  : releases.slice(-1);
const programs = new Map<string, string>();
for (const release of chosen) programs.set(release.version, await buildRelease(release));
// The other hosts keep the oldest version, and with it a state format that all can read.
const oldest = defined([...programs.values()][0], 'a release in VERSIONS');
programs.set('this build', `${root}/bin/holdfast`);

const scene = await Scene.create({ program: oldest, timing: 'auto' });
await using lab = scene.lab;
const host = lab.host('n3');
const timesMs = new Map([...programs.keys()].map((name): [string, number[]] => [name, []]));
for (let round = 0; round <= ROUNDS; round++) {
  for (const [name, program] of programs) {
    await host.stopAgent();
    host.program = program;
    const startedAt = monotonicMs();
    await host.startAgent();
    // The first round fills the caches.
    if (round > 0) timesMs.get(name)?.push(monotonicMs() - startedAt);
    await scene.cluster.settled();
    await lasting(PAUSE_MS);
  }
}
const rows = [...timesMs].map(([name, times]) => [
  name,
  ...[0.5, 0, 1].map((rank) => quantile(times, rank).toFixed(0)),
]);
console.log(table([['version', 'median ms', 'minimum', 'maximum'], ...rows]));
