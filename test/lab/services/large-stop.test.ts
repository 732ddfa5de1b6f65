/** A leader with more Service VIPs than it can move before systemd would kill it. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { until } from '../harness/clock.ts';
import { createLab } from '../harness/lab.ts';
import { formSeeded } from '../harness/seeded-services.ts';
import { seededPool, untilAnswered } from '../harness/service-cluster.ts';

/** `TimeoutStopSec` in the unit, and the pods' grace period. */
const KILL_AFTER_MS = 15_000;
const vips = Array.from({ length: 4_000 }, (_, at) => `10.78.${1 + (at >> 7)}.${1 + (at & 127)}`);

test('a leader with 4,000 Service VIPs hands the control-plane VIP over, and exits', async (t) => {
  await using lab = await createLab({ hosts: 3 });
  for (const [at, host] of lab.hosts.entries())
    await host.exec(['ip', 'address', 'add', `10.78.0.${at + 1}/16`, 'dev', 'eth0']);
  const { pools, allocations } = seededPool('main', vips, 'keep');
  const ranges = pools.map((pool) => ({ ...pool, addresses: ['10.78.1.0-10.78.33.0'] }));
  const cluster = await formSeeded(lab, { timing: 'wan', pools: ranges, allocations }, []);
  const leader = lab.host('n1');
  const sample = vips.filter((_, at) => at % 100 === 99);
  await untilAnswered(lab, sample, /^n1$/);
  for (const host of lab.hosts.slice(1)) await cluster.join(host, leader);
  await until(async () => (await cluster.settled()).members.every((it) => it.role === 'voter'), {
    what: 'three voters',
  });
  assert.equal(await cluster.leader(), leader);

  const ending = await leader.agent.stop(KILL_AFTER_MS);
  const log = leader.agentLog.split('\n');
  t.diagnostic(
    log.filter((line) => / (agent\.stop|node\.hand|vip\.withdrawn )/.test(line)).join('\n'),
  );
  assert.match(leader.agentLog, / node\.handed-over /);
  assert.equal(ending.code, 0);
  await untilAnswered(lab, [lab.vip, ...sample], /^n[23]$/);
});
