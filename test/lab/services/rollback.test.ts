/** Voters come back with older data than the other members, as after the restore of a VM. */
import assert from 'node:assert/strict';
import { statSync, truncateSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { askStatus } from '../harness/agent-view.ts';
import { until } from '../harness/clock.ts';
import { untilCleared, untilFinding } from '../harness/findings.ts';
import type { Host } from '../harness/host.ts';
import { addNode } from '../harness/kube-node.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { untilStatus } from '../harness/service.ts';
import { copyLog, journalOf, RollbackSite } from './rollback-site.ts';

let lab: Lab;
let site: RollbackSite;
let [n1, n2, n3, n4] = [] as unknown as [Host, Host, Host, Host];

function withSite(role: 'speaker' | 'voter'): void {
  before(async () => {
    lab = await createLab({ hosts: 4, ipv6: true });
    [n1, n2, n3, n4] = [lab.host('n1'), lab.host('n2'), lab.host('n3'), lab.host('n4')];
    site = await RollbackSite.form(lab, role);
    await site.exposeLocal('web', 2);
  });
  after(() => lab?.close());
}

async function untilLevel(): Promise<void> {
  await untilStatus(n1, 'all members to have its log', ({ members }) =>
    members.every((it) => it.reachable && it.matchIndex === members[0]?.matchIndex),
  );
  await untilCleared([n1, n2, n3], 'log-rolled-back');
}

async function raiseTerm(): Promise<void> {
  await n1.killAgent();
  await n1.startAgent();
  await untilLevel();
}

function discardsOn({ agentLog }: Host): number {
  return agentLog.split('node.log-discarded').length - 1;
}

describe('one voter with speakers', () => {
  withSite('speaker');

  test('the voter loses its last writes, and the speakers take its state', async () => {
    const journal = journalOf(n1);
    const { size } = statSync(journal);
    await site.movePod('web', 3);
    await site.exposeLocal('late', 2);
    const published = await site.published();
    await n1.killAgent();
    truncateSync(journal, size);
    await n1.startAgent();

    await untilLevel();
    await site.untilServed({ web: 'n3', late: 'n2' });
    assert.deepEqual(await site.published(), published);
    assert.deepEqual([n2, n3].map(discardsOn), [1, 1]);
    await site.movePod('web', 2);
  });

  test('the voter is restored to an older term, and a VIP still follows its pod', async () => {
    const restore = copyLog(n1);
    await raiseTerm();
    await raiseTerm();
    assert.deepEqual([n2, n3].map(discardsOn), [1, 1], 'a restart discards no log');
    const { term } = (await askStatus(n2)).cluster;
    await n1.killAgent();
    restore();
    await n1.startAgent();

    await untilLevel();
    assert.ok(Number((await askStatus(n2)).cluster.term) < Number(term));
    await site.movePod('web', 3);
    await site.untilServed({ late: 'n2' });
  });

  test('a restored speaker catches up with the same leader', async () => {
    const restore = copyLog(n3);
    await site.movePod('web', 2);
    await n3.killAgent();
    restore();
    await n3.startAgent();

    await untilLevel();
    await site.untilServed({ web: 'n2' });
    await site.movePod('web', 3);
  });

  test('a speaker that joined after the snapshot gives up its VIPs, and says how to rejoin', async () => {
    const restore = copyLog(n1);
    await site.cluster.raft.join(n4, n1, ['--role', 'speaker']);
    await addNode(site.cluster.api, n4);
    site.cluster.startProxy(n4);
    await site.movePod('web', 4);
    await n1.killAgent();
    restore();
    await n1.startAgent();

    await untilFinding([n4], 'unknown', 'log-rolled-back', /no record that n4 joined.*reset --yes/);
    await untilStatus(n1, 'a fault for the unserved Service', (it) => it.verdict !== 'healthy');
    await site.movePod('web', 2);
    await n4.stopAgent();
    await n4.must(['reset', '--yes']);
    await site.cluster.raft.join(n4, n1, ['--role', 'speaker']);
    await site.movePod('web', 4);
  });
});

describe('three voters', () => {
  withSite('voter');

  test('two lose their last writes and boot first: the third keeps its data and stays out', async () => {
    const restores = [n1, n2].map(copyLog);
    await n1.must(['pool', 'add', 'lost', '10.77.0.230']);
    await site.movePod('web', 3);
    await Promise.all([n1, n2, n3].map((host) => host.killAgent()));
    for (const restore of restores) restore();
    await Promise.all([n1, n2].map((host) => host.startAgent()));
    await site.cluster.raft.settled();
    for (const at of [1, 2, 3, 4]) await n1.must(['pool', 'add', `p${at}`, `10.77.0.24${at}`]);
    await site.movePod('web', 1);

    for (const start of ['first', 'second']) {
      await n3.stopAgent();
      await n3.startAgent();
      const remedy = /log of n3 differs.*snapshot save.*get spec --local.*--replace n3/;
      const statuses = [
        ...(await untilFinding([n3], 'unknown', 'log-rolled-back', remedy)),
        ...(await untilFinding([n1, n2], 'degraded', 'log-rolled-back', remedy)),
      ];
      assert.doesNotMatch(statuses.flatMap((it) => it.warnings).join(), /not reachable|recover/);
      assert.notEqual((await n1.cli(['member', 'can-stop', 'n2'])).code, 0, start);
      assert.match(await n3.must(['get', 'spec', '--local']), /name: lost/);
      assert.doesNotMatch(await n1.must(['get', 'spec']), /name: lost/);
      await site.untilServed({ web: 'n1' });
      assert.notEqual(await site.observer.waitForQuiet(lab.vip), 'n3');
    }
  });

  test('the third follows the remedy, and serves again', async () => {
    await n3.must(['snapshot', 'save', join(lab.directory, 'diverged.snap')]);
    await n3.stopAgent();
    await n3.must(['reset', '--yes']);
    await site.cluster.raft.join(n3, n1, ['--replace', 'n3']);
    await untilCleared([n1, n2, n3], 'log-rolled-back');
    await until(() => n1.must(['member', 'can-stop', 'n2']), { what: 'n3 to count again' });
    await site.movePod('web', 3);
  });
});
