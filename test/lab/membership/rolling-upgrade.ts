/**
 * A rolling upgrade under client traffic from a real build of a released version. The VIP moves
 * between versions in both directions while the wire observer checks for a second holder. A
 * release that has Service VIPs is upgraded with some, and with a speaker.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { CreatedToken } from '../../../src/cluster/operations.ts';
import { FORMAT_VERSION } from '../../../src/cluster/state/state.ts';
import { relaying, statusOf, withAgentOf } from '../harness/agent-view.ts';
import { until } from '../harness/clock.ts';
import { type Cluster, steadyTiming } from '../harness/cluster.ts';
import { handsOver, moveTo } from '../harness/hand-over.ts';
import { type Host, launcher } from '../harness/host.ts';
import { type Lab, logTails } from '../harness/lab.ts';
import { assertNeverTwo, Observer } from '../harness/observer.ts';
import { buildRelease, type Release, releases } from '../harness/released-build.ts';
import { Scene } from '../harness/scene.ts';
import { formSeeded, scan } from '../harness/seeded-services.ts';
import { untilHealthy, untilServedBy } from '../harness/service.ts';
import type { Outcome } from '../harness/shell.ts';
import { perFailure } from '../harness/traffic.ts';
import { Writes } from './membership-writes.ts';

const members = ['n1', 'n2', 'n3'];
const serviceVips = ['10.77.0.161', '10.77.0.162', '10.77.0.163', '10.77.0.164'];

/** One file for all releases would run too long, so those before format 10 have their own. */
export function isEarly({ format }: Release): boolean {
  return format < 10;
}

export function hasOlderFormat({ format }: Release): boolean {
  return format < FORMAT_VERSION;
}

/** Applies a spec that needs the newest state format, and undoes it: the switch speaks no BGP. */
async function useNewFormat(host: Host): Promise<Outcome> {
  const apply = async (change: object): Promise<Outcome> => {
    const document = (await host.json(['get', 'spec'])) as { readonly spec: object };
    const input = JSON.stringify({ ...document, spec: { ...document.spec, ...change } });
    return host.cli(['apply', '-f', '-', '--yes'], { input });
  };
  const peer = { address: '10.77.0.250', peerAs: 1, localAs: 2, gracefulRestart: true };
  const outcome = await apply({ bgp: { peers: [peer] } });
  return outcome.code === 0 ? apply({ bgp: undefined }) : outcome;
}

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

async function rollingUpgrade(scene: Scene, release: Release): Promise<void> {
  const { cluster, lab } = scene;
  const speaker = lab.hosts[3];
  const voters = { lab: { ...lab, hosts: cluster.hosts } };
  const hasRelay = release.format >= 6;
  if (hasRelay) await relaying(voters);
  await untilHealthy(cluster.hosts);
  const holder = await scene.holder();
  const [first, second] = cluster.hosts.filter((host) => host !== holder) as [Host, Host];
  await using traffic = await scene.traffic({ everyMs: 20, streams: 6 });
  await using writes = Writes.start(cluster);

  const upgradeFollower = async (host: Host): Promise<void> => {
    const before = await traffic.report();
    const { term } = (await statusOf(holder)).cluster;
    await upgrade(scene, host);
    await untilServedBy(traffic, members);
    const { failures, streamEnds } = await traffic.report();
    const failed = failures.filter(({ started }) => started > before.until);
    assert.deepEqual(failed, [], `connections failed while ${host.name} was upgraded`);
    assert.equal((await statusOf(holder)).cluster.term, term);
    if (host === first) assert.deepEqual(streamEnds, []);
  };

  await upgradeFollower(first);
  if (speaker !== undefined) await untilSpeakerHolds(lab);
  await handsOver(holder, () => moveTo(first));
  await untilServedBy(traffic, members);
  if (hasOlderFormat(release)) assert.match((await useNewFormat(first)).stderr, /newer version/);
  // An old speaker gets grants from a new leader, and then a new speaker from an old leader.
  if (speaker !== undefined) await untilSpeakerHolds(lab);
  await handsOver(first, () => moveTo(holder));
  await untilServedBy(traffic, members);
  if (speaker !== undefined) await upgrade(scene, speaker);
  await upgradeFollower(second);
  if (speaker !== undefined) await untilSpeakerHolds(lab);
  await handsOver(holder, () => upgrade(scene, holder));
  await relaying(voters);
  await untilServedBy(traffic, members);
  await writes.stop();

  if (!hasRelay) return;
  const report = await traffic.stop();
  assert.deepEqual(report.streamEnds, [], 'long-lived connections must survive with relay');
  // A SYN sent during a handover is retransmitted, and then served.
  const errors = [...perFailure(report)].filter(([reason]) => reason !== 'lost');
  assert.deepEqual(errors, []);
}

/** Once the cluster has used the new format, the old program neither starts nor joins. */
async function noWayBack(scene: Scene, program: string, { format }: Release): Promise<void> {
  const { lab, cluster } = scene;
  const supports = `this version supports ${format}`;
  assert.equal(lab.client.program, program);
  const { stderr } = await lab.client.cli(cluster.joinArgs(lab.client, await scene.holder()));
  assert.match(stderr, new RegExp(`the cluster uses format ${FORMAT_VERSION}; ${supports}`));

  const stopped = cluster.hosts.find(({ agentRuns }) => !agentRuns) as Host;
  const before = stopped.agentLog.length;
  stopped.program = program;
  await stopped.startAgent().catch(() => undefined);
  await until(() => !stopped.agentRuns, { what: 'the old agent to exit' });
  assert.equal((await stopped.agent.ended).code, 1);
  assert.match(stopped.agentLog.slice(before), new RegExp(`format version \\d+, but ${supports}`));
  await upgrade(scene, stopped);
}

export function testUpgradeFrom(release: Release): void {
  test(`rolling upgrade from ${release.version} under client traffic`, async () => {
    const hasServices = release.format >= 7;
    const program = await buildRelease(release);
    const services = { hosts: 4, form: formWithServices };
    const scene = await Scene.create({ program, ...(hasServices && services) });
    const { lab, cluster, observer } = scene;
    try {
      assert.equal((await cluster.status()).self.version, release.version);
      const serviceObserver = hasServices ? await Observer.start(lab, serviceVips, 20) : null;
      await rollingUpgrade(scene, release);

      await (await scene.holder()).killAgent();
      await cluster.settled();
      await using traffic = await scene.traffic({ everyMs: 20 });
      await untilServedBy(traffic, members);
      await until(async () => (await useNewFormat(await scene.holder())).code === 0, {
        what: 'the upgraded cluster to accept the new format',
      });
      if (release === releases.findLast(hasOlderFormat)) await noWayBack(scene, program, release);
      assertNeverTwo(await observer.report(lab.vip));
      if (serviceObserver === null) return;
      await untilSpeakerHolds(lab);
      for (const vip of serviceVips) assertNeverTwo(await serviceObserver.report(vip));
    } catch (error) {
      throw new Error(`${String(error)}\n${logTails(lab)}`, { cause: error });
    } finally {
      await scene.close();
    }
  });
}

export function testReturnTo(release: Release): void {
  test(`a cluster of this version goes back to ${release.version}, which has its format`, async () => {
    const program = await buildRelease(release);
    const scene = await Scene.create({ hosts: 4, form: formWithServices });
    const { lab, observer } = scene;
    try {
      const spec = await lab.host('n1').json(['get', 'spec']);
      await using traffic = await scene.traffic({ everyMs: 20 });
      for (const host of lab.hosts) await upgrade(scene, host, program);
      await untilServedBy(traffic, members);
      await untilSpeakerHolds(lab);
      assert.deepEqual(await lab.host('n1').json(['get', 'spec']), spec);
      assertNeverTwo(await observer.report(lab.vip));
    } finally {
      await scene.close();
    }
  });
}
