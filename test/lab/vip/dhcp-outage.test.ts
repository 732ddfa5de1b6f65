/** A VIP from an authoritative Kea: a lost lease is no outage, and a refused one is counted. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { clientMac } from '../../../src/lan/dhcp/identity.ts';
import { askStatus } from '../harness/agent-view.ts';
import { ApiServer } from '../harness/api-server.ts';
import { monotonicMs, until } from '../harness/clock.ts';
import { Cluster } from '../harness/cluster.ts';
import { HomeRouter } from '../harness/home-router.ts';
import type { Host } from '../harness/host.ts';
import { createLab } from '../harness/lab.ts';
import { must } from '../harness/shell.ts';

async function unleasedMs(host: Host): Promise<number[]> {
  const outages = (await askStatus(host)).vips[0]?.unanswered?.newest ?? [];
  return outages.filter(({ reason }) => /no DHCP lease/.test(reason)).map(({ forMs }) => forMs);
}

test('only the time without a DHCP lease is downtime', async () => {
  await using lab = await createLab({ hosts: 2 });
  const router = new HomeRouter(lab.client);
  const restartKea = (owner: string): Promise<void> =>
    router.startKea({
      subnet: '10.77.0.0/24',
      first: '10.77.0.140',
      last: '10.77.0.159',
      authoritative: true,
      reservations: [{ 'hw-address': clientMac(owner), 'ip-address': lab.vip }],
    });
  const untilVerdict = (isDown: boolean): Promise<unknown> =>
    until(
      async () =>
        (await Promise.all(lab.hosts.map((host) => askStatus(host)))).every(
          ({ verdict }) => (verdict === 'down') === isDown,
        ),
      { what: `the VIP to be ${isDown ? 'down' : 'up'}`, everyMs: 100 },
    );
  for (const { namespace } of lab.hosts)
    await must(['ip', '-n', namespace, 'route', 'add', 'default', 'via', lab.client.address]);
  await restartKea('api');
  await ApiServer.startAll(lab.hosts);
  const cluster = await Cluster.form({ ...lab, vips: ['dhcp:api'] }, { members: 2 });
  await untilVerdict(false);

  await restartKea('api');
  const from = router.dhcpLog.length;
  await until(() => router.dhcpLog.includes(`lease ${lab.vip} has been alloc`, from), {
    what: 'a renewal',
  });
  for (const host of lab.hosts) assert.deepEqual(await unleasedMs(host), []);

  await restartKea('another');
  await untilVerdict(true);
  const downAt = monotonicMs();
  for (const host of lab.hosts) assert.equal((await unleasedMs(host)).length, 1);
  const downMs = monotonicMs() - downAt;
  await restartKea('api');
  await cluster.settled();
  await until(async () => /it had no DHCP lease/.test(await lab.host('n1').must(['events'])), {
    what: 'the recorded outage',
    everyMs: 500,
  });
  for (const host of lab.hosts)
    assert.deepEqual(
      (await unleasedMs(host)).map((ms) => ms >= downMs),
      [true],
    );
  assert.doesNotMatch((await lab.host('n1').cli(['status'])).stdout, /no downtime/);
});
