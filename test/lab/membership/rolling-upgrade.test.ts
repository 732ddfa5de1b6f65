/**
 * A rolling upgrade under client traffic from a real build of the latest release, and the way
 * back. The VIP moves between versions in both directions while the wire observer checks for a
 * second holder. The cluster has Service VIPs and a speaker.
 */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { root } from '../../../packaging/bundle.ts';
import type { CreatedToken } from '../../../src/cluster/operations.ts';
import { FORMAT_VERSION } from '../../../src/cluster/state/state.ts';
import { version } from '../../../src/config/version.ts';
import { relaying, statusOf, withAgentOf } from '../harness/agent-view.ts';
import { until } from '../harness/clock.ts';
import { type Cluster, steadyTiming } from '../harness/cluster.ts';
import { handsOver, moveTo } from '../harness/hand-over.ts';
import { type Host, launcher } from '../harness/host.ts';
import { type Lab, logTails } from '../harness/lab.ts';
import { assertNeverTwo, Observer } from '../harness/observer.ts';
import type { TrafficReport } from '../harness/programs/traffic-child.ts';
import { buildRelease, latestRelease, olderFormatRelease } from '../harness/released-build.ts';
import { Scene } from '../harness/scene.ts';
import { formSeeded, scan } from '../harness/seeded-services.ts';
import { untilHealthy, untilServedBy, untilStatus } from '../harness/service.ts';
import type { Outcome } from '../harness/shell.ts';
import { perFailure } from '../harness/traffic.ts';
import { Writes } from './membership-writes.ts';

const voters = ['n1', 'n2', 'n3'];
const serviceVips = ['10.77.0.161', '10.77.0.162', '10.77.0.163', '10.77.0.164'];

const hasOlderFormat = latestRelease.format < FORMAT_VERSION;

/** Three voters, and n4 as a speaker. */
async function formWithServices(lab: Lab): Promise<Cluster> {
  const addresses = ['10.77.0.160/29'];
  const pool = { name: 'main', addresses, interface: null, namespaces: [], autoAssign: true };
  const allocations = serviceVips.map((address) => ({
    address,
    pool: pool.name,
    services: [{ key: `shop/${address}`, uid: address, ports: [{ protocol: 'tcp', port: 80 }] }],
    sharingKey: '',
    localMembers: null,
  }));
  const seed = { timing: steadyTiming, pools: [pool], allocations, balances: true };
  const cluster = await formSeeded(lab, seed, lab.hosts.slice(1, 3));
  const [voter, speaker] = [lab.host('n1'), lab.host('n4')];
  const created = await voter.json(['token', 'create', '--role', 'speaker']);
  const { token, caHash } = created as CreatedToken;
  await speaker.must([
    'join',
    voter.address,
    '--token',
    token,
    '--ca-hash',
    caHash,
    '--name',
    'n4',
  ]);
  await speaker.startAgent();
  return cluster;
}

/** Waits until one host answers for each Service VIP, and the speaker for at least one. */
async function untilSpeakerHolds(lab: Lab): Promise<void> {
  let holders: string[] = [];
  await until(
    async () => {
      holders = [...(await scan(lab, serviceVips)).values()];
      // Only the old version spreads VIPs by itself, and it does not know this request.
      for (const host of holders.includes('n4') ? [] : lab.hosts.slice(0, 3)) {
        await withAgentOf(host, (agent) => agent.rebalanceServices({ dryRun: false })).catch(
          () => undefined,
        );
      }
      return holders.includes('n4') && holders.every((name) => /^n\d$/.test(name));
    },
    { everyMs: 500, what: 'the speaker to hold a Service VIP', saw: () => holders },
  );
}

async function upgrade({ cluster }: Scene, host: Host, program = launcher): Promise<void> {
  await host.stopAgent();
  host.program = program;
  await host.startAgent();
  await cluster.settled();
  await untilHealthy(cluster.hosts);
}

async function untilRelayed({ lab, cluster }: Scene): Promise<void> {
  await relaying({ lab: { ...lab, hosts: cluster.hosts } });
}

async function untilAllRun(viewer: Host, wanted: string): Promise<void> {
  await untilStatus(viewer, `all members to run ${wanted}`, ({ members }) =>
    members.every((member) => member.version === wanted),
  );
}

async function rollingUpgrade(scene: Scene): Promise<void> {
  const { cluster, lab } = scene;
  const speaker = lab.host('n4');
  await untilRelayed(scene);
  await untilHealthy(cluster.hosts);
  const holder = await scene.holder();
  const [first, second] = cluster.hosts.filter((host) => host !== holder) as [Host, Host];
  await using traffic = await scene.traffic({ everyMs: 20, streams: 6 });
  await using writes = Writes.start(cluster);

  const upgradeFollower = async (host: Host): Promise<void> => {
    const before = await traffic.report();
    const { term } = (await statusOf(holder)).cluster;
    await upgrade(scene, host);
    await untilServedBy(traffic, voters);
    const { failures, streamEnds } = await traffic.report();
    const failed = failures.filter(({ started }) => started > before.until);
    assert.deepEqual(failed, [], `connections failed while ${host.name} was upgraded`);
    assert.equal((await statusOf(holder)).cluster.term, term);
    if (host === first) assert.deepEqual(streamEnds, []);
  };

  await upgradeFollower(first);
  await untilSpeakerHolds(lab);
  await handsOver(holder, () => moveTo(first));
  await untilServedBy(traffic, voters);
  // An old speaker gets grants from a new leader, and then a new speaker from an old leader.
  await untilSpeakerHolds(lab);
  await handsOver(first, () => moveTo(holder));
  await untilServedBy(traffic, voters);
  await upgrade(scene, speaker);
  await upgradeFollower(second);
  await untilSpeakerHolds(lab);
  await handsOver(holder, () => upgrade(scene, holder));
  await untilRelayed(scene);
  await untilServedBy(traffic, voters);
  await writes.stop();

  assertUnharmed(await traffic.stop());
}

function assertUnharmed(report: TrafficReport): void {
  assert.deepEqual(report.streamEnds, [], 'long-lived connections must survive with relay');
  // A SYN sent during a handover is retransmitted, and then served.
  const errors = [...perFailure(report)].filter(([reason]) => reason !== 'lost');
  assert.deepEqual(errors, []);
}

async function withScene(
  options: Parameters<typeof Scene.create>[0],
  run: (scene: Scene) => Promise<void>,
): Promise<void> {
  const scene = await Scene.create(options);
  try {
    await run(scene);
    assertNeverTwo(await scene.observer.report(scene.lab.vip));
  } catch (error) {
    throw new Error(`${String(error)}\n${logTails(scene.lab)}`, { cause: error });
  } finally {
    await scene.close();
  }
}

/** Once every member supports the new format, a host with the old program cannot join. */
async function assertOldHostIsRefused(scene: Scene): Promise<void> {
  const { lab, cluster } = scene;
  const { stderr } = await lab.client.cli(cluster.joinArgs(lab.client, await scene.holder()));
  const refusal = `uses format ${FORMAT_VERSION}; this version supports ${latestRelease.format}`;
  assert.match(stderr, new RegExp(refusal));
}

/** Runs the script with which the packages decide whether to upgrade, against this host's agent. */
function askPackage(host: Host): Promise<Outcome> {
  const script = readFileSync(join(root, 'packaging/packages/preinst'), 'utf8').replace(
    '/usr/bin/holdfast member list',
    `${host.program} member list --data-dir ${host.dataDir}`,
  );
  return host.exec(['sh', '-c', script]);
}

test(`rolling upgrade from ${latestRelease.version} under client traffic`, async () => {
  const program = await buildRelease(latestRelease);
  await withScene({ program, hosts: 4, form: formWithServices }, async (scene) => {
    const { lab, cluster } = scene;
    assert.equal((await cluster.status()).self.version, latestRelease.version);
    assert.equal((await askPackage(lab.host('n1'))).code, 0);
    const serviceObserver = await Observer.start(lab, serviceVips, 20);
    await rollingUpgrade(scene);

    await (await scene.holder()).killAgent();
    await cluster.settled();
    await using traffic = await scene.traffic({ everyMs: 20 });
    await untilServedBy(traffic, voters);
    if (hasOlderFormat) await assertOldHostIsRefused(scene);
    await untilSpeakerHolds(lab);
    for (const vip of serviceVips) assertNeverTwo(await serviceObserver.report(vip));
  });
});

test(`a finished upgrade goes back to ${latestRelease.version} under client traffic`, async () => {
  const program = await buildRelease(latestRelease);
  await withScene({ program, hosts: 4, form: formWithServices }, async (scene) => {
    const { lab, cluster } = scene;
    const [n1, members] = [lab.host('n1'), [...cluster.hosts, lab.host('n4')]];
    for (const host of members) await upgrade(scene, host);
    await untilAllRun(n1, version);
    await n1.must(['token', 'create', '--description', 'by the new version']);
    const spec = await n1.json(['get', 'spec']);

    await untilRelayed(scene);
    await using traffic = await scene.traffic({ everyMs: 20, streams: 6 });
    for (const host of members) await upgrade(scene, host, program);
    await untilAllRun(n1, latestRelease.version);
    await untilServedBy(traffic, voters);
    await untilSpeakerHolds(lab);
    assertUnharmed(await traffic.stop());
    assert.deepEqual(await n1.json(['get', 'spec']), spec);
    assert.match(await n1.must(['token', 'list']), /by the new version/);
  });
});

test(`members of ${olderFormatRelease.version} stop under a new leader, and lose no data`, async () => {
  await withScene({ program: await buildRelease(olderFormatRelease) }, async (scene) => {
    const { cluster } = scene;
    const holder = await scene.holder();
    const upgraded = cluster.hosts.find((host) => host !== holder) as Host;
    const old = cluster.hosts.filter((host) => host !== upgraded);
    const refusal = await askPackage(upgraded);
    assert.equal(refusal.code, 1);
    assert.match(refusal.stderr, /runs 0\.13\.0.*to 0\.15\.0 first/s);

    // An operator replaces the program by hand.
    await upgrade(scene, upgraded);
    await moveTo(upgraded);
    await upgraded.must(['token', 'create', '--description', 'by the new leader']);
    for (const host of old) {
      await until(() => !host.agentRuns, { what: `${host.name} to exit` });
      assert.match(host.agentLog, /has format version 13, but this version supports 12/);
    }

    assert.equal((await askPackage(holder)).code, 0, 'a stopped agent can be upgraded');
    for (const host of old) host.program = launcher;
    await Promise.all(old.map((host) => host.startAgent()));
    await cluster.settled();
    assert.match(await holder.must(['token', 'list']), /by the new leader/);
  });
});
