/**
 * A speaker claims another member's address, stalls in its turn to stop, or keeps asking for one.
 * Other members' clients notice nothing, in both families, with a real API server and kube-proxy.
 */
import assert from 'node:assert/strict';
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { parse, stringify } from 'yaml';
import { TURN_MS } from '../../../src/cluster/grants/stop-turns.ts';
import { harm, ServiceTraffic } from '../../kubernetes/service-traffic.ts';
import { statusOf, withAgentOf } from '../harness/agent-view.ts';
import { monotonicMs, patienceMs, until } from '../harness/clock.ts';
import type { Host } from '../harness/host.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { Sampler } from '../harness/sampler.ts';
import { SpreadCluster } from '../harness/spread-cluster.ts';

const vips = ['10.77.0.201', 'fd77::201'];

let lab: Lab;
let cluster: SpreadCluster;
let holder: Host;
let rogue: Host;

before(async () => {
  lab = await createLab({ hosts: 4, ipv6: true });
  cluster = await SpreadCluster.form(lab);
  [holder, rogue] = [lab.host('n2'), lab.host('n4')];
  for (const name of ['n3', 'n4']) await lab.host('n1').must(['member', 'drain', name]);
  await cluster.expose('web', vips);
  await (await Sampler.start(lab.client)).untilNodes(vips, holder.name);
  await lab.host('n1').must(['member', 'undrain', 'n3']);
});
after(() => lab?.close());

async function assertUnharmedBy(act: () => Promise<void>): Promise<void> {
  await using traffic = await ServiceTraffic.start(lab, vips, { silenceTimeoutMs: patienceMs });
  await act();
  await traffic.served();
  await traffic.settled();
  for (const vip of vips) assert.deepEqual(harm(await traffic.report(vip)), {}, vip);
}

async function hasTurn(host: Host): Promise<boolean> {
  return (await withAgentOf(host, (agent) => agent.requestStopTurn({ name: host.name }))).ok;
}

async function restartWith(host: Host, change: object): Promise<void> {
  const path = join(host.dataDir, 'agent.yaml');
  await host.stopAgent();
  writeFileSync(path, stringify({ ...parse(readFileSync(path, 'utf8')), ...change }));
  await host.startAgent();
}

test("a speaker cannot report another member's IP address with another port", () =>
  assertUnharmedBy(async () => {
    const [voter, own] = [lab.host('n1'), `${rogue.address}:7443`];
    for (const { name, address } of [voter, holder]) {
      await restartWith(rogue, { advertise: `${address}:7000`, log: { level: 'debug' } });
      await until(() => rogue.agentLog.includes(`the member ${name} has the address ${address}`), {
        what: 'the refusal',
      });
      const { members } = await statusOf(voter);
      assert.equal(members.find((member) => member.name === rogue.name)?.address, own);
    }
    await restartWith(rogue, { advertise: own });
  }));

test('a speaker that stalls keeps its turn to stop', () =>
  assertUnharmedBy(async () => {
    const stalled = lab.host('n3');
    let askedAt = 0;
    await until(
      () => {
        askedAt = monotonicMs();
        return hasTurn(stalled);
      },
      { everyMs: 200, what: 'the first turn' },
    );
    stalled.pauseAgent();
    try {
      await until(() => hasTurn(rogue), { everyMs: 200, what: 'the next turn' });
      assert.ok(monotonicMs() - askedAt >= TURN_MS, 'two members have a turn');
    } finally {
      stalled.resumeAgent();
    }
  }));

test('a speaker that keeps asking for its turn to stop does not block the holder', () =>
  assertUnharmedBy(async () => {
    await until(() => hasTurn(rogue), { everyMs: 200, what: 'the first turn' });
    await until(async () => !(await hasTurn(rogue)) && hasTurn(holder), {
      everyMs: 200,
      what: "the holder's turn",
    });
    await holder.stopAgent();
    for (const vip of vips) assert.equal((await cluster.holderOf(vip)).name, 'n3');
  }));
