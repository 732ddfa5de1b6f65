/**
 * n1 is restored to when it was the only voter, and so is its own quorum. It knows the speakers n2
 * and n3, and n4 as a learner. The third voter n5 and the speaker n6 joined later.
 */
import assert from 'node:assert/strict';
import { cpSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, beforeEach, test } from 'node:test';
import { ApiServer } from '../harness/api-server.ts';
import { until } from '../harness/clock.ts';
import { untilCleared, untilFinding } from '../harness/findings.ts';
import type { Host } from '../harness/host.ts';
import { addNode } from '../harness/kube-node.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { shell } from '../harness/proxied-cluster.ts';
import { untilStatus } from '../harness/service.ts';
import { copyLog, RollbackSite } from './rollback-site.ts';

let lab: Lab;
let site: RollbackSite;
let [n1, n2, n3, n4, n5, n6] = [] as unknown as [Host, Host, Host, Host, Host, Host];
let sound: readonly Host[];
let restoreFirst: () => void;
const logLengths = new Map<Host, number>();

before(async () => {
  lab = await createLab({ hosts: 6, ipv6: true });
  [n1, n2, n3, n4, n5, n6] = lab.hosts as [Host, Host, Host, Host, Host, Host];
  sound = lab.hosts.slice(1);
  site = await RollbackSite.form(lab, 'speaker');
  const { cluster } = site;
  await Promise.all([ApiServer.startAll([n4, n5]), cluster.raft.join(n4, n1)]);
  await site.exposeLocal('web', 2);
  restoreFirst = copyLog(n1);
  await Promise.all([cluster.raft.join(n5, n1), cluster.raft.join(n6, n1, ['--role', 'speaker'])]);
  await addNode(cluster.api, n6);
  cluster.startProxy(n6);
  await site.exposeLocal('late', 6);
  await n1.must(['pool', 'add', 'newer', '10.77.0.230']);
  for (const host of sound) {
    await untilStatus(host, 'three voters', ({ members }) =>
      members.some(({ name, role }) => name === 'n5' && role === 'voter'),
    );
  }
  await killAgents();
  for (const { dataDir, directory } of sound)
    cpSync(join(dataDir, 'raft'), join(directory, 'raft-copy'), { recursive: true });
});
after(() => lab?.close());

beforeEach(async () => {
  await killAgents();
  restoreFirst();
  for (const { dataDir, directory } of sound) {
    rmSync(join(dataDir, 'raft'), { recursive: true });
    cpSync(join(directory, 'raft-copy'), join(dataDir, 'raft'), { recursive: true });
  }
  for (const host of lab.hosts) {
    logLengths.set(host, host.agentLog.length);
  }
});

async function killAgents(): Promise<void> {
  await Promise.all(site.cluster.raft.running().map((host) => host.killAgent()));
}

async function start(...hosts: Host[]): Promise<void> {
  await Promise.all(hosts.map((host) => host.startAgent()));
}

async function startAlone(): Promise<void> {
  await start(n1);
  await untilStatus(n1, 'its own quorum', ({ cluster }) => cluster.quorum === true);
}

function assertUnharmed(hosts: readonly Host[]): void {
  for (const host of hosts) {
    const log = host.agentLog.slice(logLengths.get(host));
    assert.equal(/.*node\.(diverged|log-discarded|failed).*/.exec(log)?.[0], undefined, host.name);
  }
}

async function untilMajorityServes(): Promise<void> {
  const remedy = /log of n1 .*neither votes.*--replace n1/;
  await untilFinding([n1], 'unknown', 'log-rolled-back', remedy);
  for (const { warnings } of await untilFinding([n4, n5], 'degraded', 'log-rolled-back', remedy))
    assert.doesNotMatch(warnings.join(), /(replace|reset) n[2-6]/);
  assert.match(await n4.must(['get', 'spec']), /name: newer/);
  await site.untilServed({ web: 'n2', late: 'n6' });
  assert.match(await site.observer.waitForQuiet(lab.vip), /^n[45]$/);
  const request = `curl -fks --noproxy '*' --max-time 1 https://${lab.vip}:6443/readyz`;
  await until(() => shell(lab.client, request), { what: 'the API server to answer' });
}

test('the restored voter boots first: the others wait for their majority, which then serves', async () => {
  await startAlone();
  await start(n2, n3, n4, n6);
  for (const host of [n2, n4, n6]) {
    await untilStatus(host, 'a finding', ({ findings = [] }) =>
      findings.some(({ code }) => code === 'log-rolled-back'),
    );
  }
  assertUnharmed(sound);
  await untilStatus(
    n1,
    'the advice to replace n1',
    ({ verdict, warnings }) =>
      verdict !== 'healthy' && /more voters than n1 knows.*replace n1/.test(warnings.join()),
  );
  await start(n5);
  await untilMajorityServes();
  assertUnharmed(sound);
});

test('the others have a leader: the restored voter stays out, until it joins again', async () => {
  // A restored host often gets its network only after its agent has started.
  const rules = ['dport', 'sport'].map((port) => `tcp ${port} 7443 drop;`).join(' ');
  await shell(
    n1,
    `nft 'table inet late { chain in { type filter hook input priority 0; ${rules} }; }'`,
  );
  await start(...sound);
  await untilStatus(n4, 'a quorum', ({ cluster }) => cluster.quorum === true);
  await startAlone();
  await shell(n1, 'nft delete table inet late');
  await untilMajorityServes();
  assertUnharmed(sound);

  await n1.stopAgent();
  await n1.must(['reset', '--yes']);
  await site.cluster.raft.join(n1, n4, ['--replace', 'n1']);
  await untilCleared([n1, n4, n5], 'log-rolled-back');
  await site.movePod('web', 1);
});
