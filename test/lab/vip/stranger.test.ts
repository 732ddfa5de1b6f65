/**
 * The only voter starts while another host answers for its VIP. After a quick restart it takes the
 * VIP back. After a long stop, a restore or a copy of its disk, it leaves the VIP to that host.
 */
import assert from 'node:assert/strict';
import { existsSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { statusOf } from '../harness/agent-view.ts';
import { arping } from '../harness/client-view.ts';
import { until } from '../harness/clock.ts';
import { Cluster } from '../harness/cluster.ts';
import { metric, metricsOf } from '../harness/endpoints.ts';
import type { Host } from '../harness/host.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { must } from '../harness/shell.ts';

let lab: Lab;
let voter: Host;
let other: Host;

before(async () => {
  lab = await createLab({ hosts: 2, ownClocks: true });
  [voter, other] = lab.hosts as [Host, Host];
  await (await Cluster.initialise(lab, voter, [], 'auto')).settled();
});
after(() => lab?.close());

function atDevice(verb: 'add' | 'del'): Promise<unknown> {
  return must(['ip', '-n', lab.client.namespace, 'addr', verb, `${lab.vip}/24`, 'dev', 'eth0']);
}

async function untilHeld(host: Host): Promise<void> {
  await until(async () => (await statusOf(host)).vips[0]?.heldHere === true, {
    what: `${host.name} to claim the VIP`,
  });
}

/** Starts an agent, and checks that it leads but leaves the VIP to `user`. */
async function startsWithoutClaim(host: Host, user: Host): Promise<void> {
  const from = host.agentLog.length;
  await host.startAgent();
  await leadsWithoutClaim(host, user, from);
}

/** @param from where in the agent's log to begin */
async function leadsWithoutClaim(host: Host, user: Host, from: number): Promise<void> {
  const says = `does not hold ${lab.vip}: a non-member host, ${user.mac}, answers for`;
  const status = await until(
    async () => {
      const seen = await statusOf(host);
      const isDecided = seen.vips[0]?.heldHere === true || seen.warnings.join().includes(says);
      return isDecided && seen.cluster.quorum ? seen : undefined;
    },
    { what: `${host.name} to lead`, saw: () => host.agentLog.slice(from) },
  );
  assert.equal(status.verdict, 'down');
  assert.deepEqual(await arping(host === voter ? other : lab.client, lab.vip), [user.mac]);
  assert.match(host.agentLog.slice(from), /vip\.stranger .*blocks=true/);
  assert.doesNotMatch(host.agentLog.slice(from), /vip\.claimed/);
}

test('a quick restart takes the VIP back from a device, and names the device', async () => {
  await until(() => existsSync(join(voter.dataDir, 'recent-vips')), { what: 'the record' });
  await atDevice('add');
  for (const end of [() => voter.killAgent(), () => voter.stopAgent()]) {
    await end();
    await voter.startAgent();
    await untilHeld(voter);
    const says = `${lab.vip} is also in use by ${lab.client.mac}`;
    await until(async () => (await statusOf(voter)).warnings.join().includes(says), { what: says });
  }
});

test('a start after two minutes leaves the address to the device until it is gone', async () => {
  await voter.stopAgent();
  voter.setWallClock(120);

  await startsWithoutClaim(voter, lab.client);
  const metrics = await metricsOf(voter);
  assert.equal(metric(metrics, 'holdfast_vip_conflicts_total'), 1);
  assert.equal(metric(metrics, 'holdfast_vip_held', [lab.vip]), 0);

  await atDevice('del');
  await untilHeld(voter);
  await voter.stopAgent();
  voter.setWallClock(0);
});

test('an agent that has hung for two minutes leaves the address to its new user', async () => {
  await voter.startAgent();
  await untilHeld(voter);
  voter.pauseAgent();
  await until(async () => (await arping(other, lab.vip)).length === 0, { what: 'the fence' });
  await atDevice('add');
  voter.setWallClock(120);
  // The agent's clock takes a second to follow.
  await sleep(1_100);
  const from = voter.agentLog.length;
  voter.resumeAgent();

  await leadsWithoutClaim(voter, lab.client, from);
  await atDevice('del');
  await voter.stopAgent();
  voter.setWallClock(0);
});

test('a copy of the disk does not take the VIP from the original', async () => {
  await voter.startAgent();
  await untilHeld(voter);
  await voter.must(['snapshot', 'save', join(lab.directory, 'saved')]);
  await voter.stopAgent();
  await must(['cp', '-a', voter.dataDir, other.dataDir]);
  await voter.startAgent();
  await untilHeld(voter);
  // The operator wrongly confirms that the original is off.
  writeFileSync(join(other.dataDir, 'moved'), '');

  await startsWithoutClaim(other, voter);
});

test('a restored cluster does not take the VIP from the running one', async () => {
  // The restore is on a host that has just held the VIP itself.
  await voter.stopAgent();
  await untilHeld(other);
  await until(() => existsSync(join(other.dataDir, 'recent-vips')), { what: 'the record' });
  await other.stopAgent();
  await other.must(['snapshot', 'restore', join(lab.directory, 'saved'), '--yes']);
  await voter.startAgent();
  await untilHeld(voter);

  await startsWithoutClaim(other, voter);
});
