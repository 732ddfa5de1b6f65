/**
 * A rolling upgrade under client traffic from a real build of each released version. The VIP moves
 * between versions in both directions while the wire observer checks for a second holder.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { askStatus, relaying } from '../harness/agent-view.ts';
import { until } from '../harness/clock.ts';
import { handsOver, moveTo } from '../harness/hand-over.ts';
import { type Host, launcher } from '../harness/host.ts';
import { logTails } from '../harness/lab.ts';
import { assertNeverTwo } from '../harness/observer.ts';
import { buildRelease, type Release, releases } from '../harness/released-build.ts';
import { Scene } from '../harness/scene.ts';
import { untilHealthy, untilServedBy } from '../harness/service.ts';
import { perFailure } from '../harness/traffic.ts';
import { Writes } from './membership-writes.ts';

const members = ['n1', 'n2', 'n3'];
/** Needs format 7. */
const addNamedBackend = ['backend', 'add', 'localhost:6443'];

async function upgrade({ cluster }: Scene, host: Host): Promise<void> {
  await host.stopAgent();
  host.program = launcher;
  await host.startAgent();
  await cluster.settled();
  await untilHealthy(cluster.hosts);
}

async function rollingUpgrade(scene: Scene, release: Release): Promise<void> {
  const { cluster } = scene;
  const hasRelay = release.format >= 6;
  if (hasRelay) await relaying(scene);
  await untilHealthy(cluster.hosts);
  const holder = await scene.holder();
  const [first, second] = cluster.hosts.filter((host) => host !== holder) as [Host, Host];
  await using traffic = await scene.traffic({ everyMs: 20, streams: 6 });
  await using writes = Writes.start(cluster);

  const upgradeFollower = async (host: Host): Promise<void> => {
    const before = await traffic.report();
    const { term } = (await askStatus(holder)).cluster;
    await upgrade(scene, host);
    await untilServedBy(traffic, members);
    const { failures, streamEnds } = await traffic.report();
    const failed = failures.filter(({ started }) => started > before.until);
    assert.deepEqual(failed, [], `connections failed while ${host.name} was upgraded`);
    assert.equal((await askStatus(holder)).cluster.term, term);
    if (host === first) assert.deepEqual(streamEnds, []);
  };

  await upgradeFollower(first);
  await handsOver(holder, () => moveTo(first));
  await untilServedBy(traffic, members);
  assert.match((await first.cli(addNamedBackend)).stderr, /newer version/);
  await handsOver(first, () => moveTo(holder));
  await untilServedBy(traffic, members);
  await upgradeFollower(second);
  await handsOver(holder, () => upgrade(scene, holder));
  await relaying(scene);
  await untilServedBy(traffic, members);
  await writes.stop();

  if (!hasRelay) return;
  const report = await traffic.stop();
  assert.deepEqual(report.streamEnds, [], 'long-lived connections must survive with relay');
  // A SYN sent during a handover is retransmitted, and then served.
  const errors = [...perFailure(report)].filter(([reason]) => reason !== 'lost');
  assert.deepEqual(errors, []);
}

for (const release of releases) {
  test(`rolling upgrade from ${release.version} under client traffic`, async () => {
    const scene = await Scene.create({ program: await buildRelease(release) });
    const { lab, cluster, observer } = scene;
    try {
      assert.equal((await cluster.status()).self.version, release.version);
      await rollingUpgrade(scene, release);

      await (await scene.holder()).killAgent();
      await cluster.settled();
      await using traffic = await scene.traffic({ everyMs: 20 });
      await untilServedBy(traffic, members);
      await until(async () => (await scene.holder()).must(addNamedBackend), {
        what: 'the upgraded cluster to accept the new format',
      });
      assertNeverTwo(await observer.report(lab.vip));
    } catch (error) {
      throw new Error(`${String(error)}\n${logTails(lab)}`, { cause: error });
    } finally {
      await scene.close();
    }
  });
}
