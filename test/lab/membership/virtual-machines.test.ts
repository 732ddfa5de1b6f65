/** Mistakes that virtual machines invite: advertising the NAT address, and restoring a snapshot. */
import assert from 'node:assert/strict';
import { cpSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { lasting } from '../harness/clock.ts';
import { Cluster } from '../harness/cluster.ts';
import type { Host } from '../harness/host.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { shell } from '../harness/proxied-cluster.ts';
import { untilHealthy, untilStatus } from '../harness/service.ts';

let lab: Lab;
let cluster: Cluster;
let [n1, n2, n3] = [] as unknown as [Host, Host, Host];

before(async () => {
  lab = await createLab();
  [n1, n2, n3] = [lab.host('n1'), lab.host('n2'), lab.host('n3')];
  // As under Vagrant, every host has the same address on the link of its default route.
  const nat = [
    'ip link add nat0 type veth peer name nat1',
    'ip addr add 10.0.2.15/24 dev nat0',
    'ip link set nat0 up',
    'ip link set nat1 up',
    'ip route replace default via 10.0.2.2',
  ];
  for (const host of lab.hosts) await shell(host, nat.join('\n'));
  cluster = await Cluster.initialise({ ...lab, vips: [] }, n1);
});
after(() => lab?.close());

test('join names an advertised NAT address, and its remedy works', async () => {
  const { code, stderr } = await n2.cli(cluster.joinArgs(n2, n1));
  assert.equal(code, 1);
  assert.match(stderr, /n1 advertises 10.0.2.15:7443, .* nat0 on this host.* renumber n1=ADDRESS/);

  await n1.must(['member', 'renumber', `n1=${n1.address}`]);
  await n1.stopAgent();
  await n1.startAgent();
  for (const host of [n2, n3]) await cluster.join(host, n1);
  await cluster.settled();
});

test('a follower restored from a snapshot shows the cause and how to rejoin', async () => {
  const leader = await cluster.leader();
  assert.ok(leader);
  const host = leader === n3 ? n2 : n3;
  const [raft, snapshot] = [join(host.dataDir, 'raft'), join(host.directory, 'snapshot')];
  await host.stopAgent();
  cpSync(raft, snapshot, { recursive: true });
  await host.startAgent();
  await untilHealthy(lab.hosts);
  for (const at of [1, 2, 3]) await host.must(['pool', 'add', `p${at}`, `10.77.0.20${at}`]);
  await host.stopAgent();
  rmSync(raft, { recursive: true });
  cpSync(snapshot, raft, { recursive: true });

  // It may end before or after it serves its socket.
  const start = (): Promise<unknown> => host.startAgent().catch(() => undefined);
  await start();
  await host.agent.ended;
  // Some of these commands reach the agent while it starts, and some while it stops.
  const statusAfter = (ms: number): ReturnType<Host['cli']> =>
    lasting(ms).then(() => host.cli(['status']));
  const [, ...during] = await Promise.all([start(), ...[0, 100, 200, 300, 400].map(statusAfter)]);
  await host.agent.ended;
  for (const { stdout, stderr } of [...during, await host.cli(['status'])]) {
    assert.equal(stderr, '');
    assert.match(stdout, /^UNKNOWN.*\n\n! the Raft log of n\d lacks entries.* `--replace n\d`/);
    assert.doesNotMatch(stdout, /force-new-cluster|systemctl start/);
  }
  assert.match((await host.cli(['doctor'])).stdout, /lacks entries that it has acknowledged/);

  await host.must(['reset', '--yes']);
  // The leader refuses to replace a member that it has heard a moment ago.
  await untilStatus(leader, `${host.name} to be unreachable`, ({ members }) =>
    members.some(({ name, reachable }) => name === host.name && reachable === false),
  );
  await cluster.join(host, leader, ['--replace', host.name]);
  await cluster.settled();
  assert.doesNotMatch(await host.must(['status']), /lacks entries/);
});
