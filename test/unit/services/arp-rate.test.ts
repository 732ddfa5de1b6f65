/** The ARP packets on each switch port, and the time of a failover, with 4 and 20 members. */
import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { defined } from '../../../src/base/assert.ts';
import { Segment, type SegmentHost } from './segment.ts';

const SWITCH_LIMIT = 15;
const vipsUpTo = (count: number): string[] =>
  Array.from({ length: count }, (_, at) => `10.0.1.${at}`);
const vips = vipsUpTo(8);
const networks = {
  'a plain network': {},
  'no beacons': { passesBeacons: false },
  'no pings': { passesPings: false },
  'neither beacons nor pings': { passesBeacons: false, passesPings: false },
};

function assertQuiet(t: TestContext, segment: Segment, when: string): void {
  const peak = segment.takePeak();
  t.diagnostic(`${when}: ${peak}`);
  assert.ok(peak <= SWITCH_LIMIT, `${peak} packets in a second: ${when}`);
}

const allHeld = (segment: Segment, all = vips): boolean =>
  all.every((vip) => segment.holders(vip).length === 1);

/** Whether the first VIP's holder sends new connections to the host, and its state there. */
function viewOf(segment: Segment, host: SegmentHost): string {
  const vip = defined(vips[0], 'a VIP');
  const { spreads } = defined(segment.holders(vip)[0], 'a holder').responder;
  const isUsed = spreads.plans.get(vip)?.macs.includes(host.mac);
  const state = spreads.peers.find(({ mac }) => mac === host.mac)?.state;
  return `${state}, ${isUsed ? 'used' : 'left out'}`;
}

for (const size of [4, 20]) {
  for (const [network, filters] of Object.entries(networks)) {
    const passesPings = !('passesPings' in filters);
    // Without pings, a host also answers the others' ARP requests, for which it must leave room.
    const options = { vips, ...(!passesPings && { arpRateLimit: 10 }) };
    const create = (): Segment => Object.assign(new Segment(), filters);

    test(`${size} members with spread VIPs and ${network} stay quiet`, async (t) => {
      const segment = create();
      const cluster = segment.addCluster(size, { ...options, isSpread: true });
      const last = defined(cluster.hosts.at(-1), 'a host');
      await segment.run(size * 1_000 + 3_000);
      segment.takePeak();
      await segment.run(11_000);
      assertQuiet(t, segment, 'idle');
      for (const host of cluster.hosts.slice(0, 4)) {
        await cluster.stop(host);
        assert.ok(allHeld(segment));
        await segment.run(1_000);
        cluster.start(host);
        await segment.run(2_000);
      }
      assertQuiet(t, segment, 'rolling restart');
      await cluster.stop(last);
      await segment.run(8_000);
      assertQuiet(t, segment, 'stopped agent');
      assert.equal(viewOf(segment, last), 'passive, used');

      last.isPlugged = false;
      const leftOutMs = await segment.until(
        () => viewOf(segment, last) === 'passive, left out',
        20_000,
      );
      assert.ok(leftOutMs <= (passesPings ? 500 : 500 + size * 500), `${leftOutMs} ms`);
      await segment.until(() => viewOf(segment, last) !== 'passive, left out');
      assert.equal(viewOf(segment, last), 'gone, left out');
      await segment.run(500);
      last.isPlugged = true;
      // It may be booting, which only the lack of beacons can show.
      const returned = 'passesBeacons' in filters ? 'passive, used' : 'passive, left out';
      await segment.until(() => viewOf(segment, last) === returned);
      await segment.run(3_000);
      assert.equal(viewOf(segment, last), returned);
      assertQuiet(t, segment, 'dead host');
      cluster.start(last);
      await segment.until(() => viewOf(segment, last).endsWith('used'), 20_000);
      assert.match(viewOf(segment, last), /used$/);
    });

    if ('passesBeacons' in filters) continue;

    test(`${size} members without a quorum and ${network} stay quiet`, async (t) => {
      const segment = create();
      const cluster = segment.addCluster(size, options);
      await segment.run(4_000);
      segment.takePeak();
      for (const host of cluster.hosts) host.hasGrant = false;
      await segment.run(12_000);
      assertQuiet(t, segment, 'no quorum');
      const [first, second] = cluster.hosts as SegmentHost[];
      defined(first, 'a host').isPlugged = false;
      const adoptedMs = await segment.until(() => allHeld(segment));
      t.diagnostic(`adopted after ${adoptedMs} ms`);
      assert.ok(adoptedMs <= (passesPings ? 800 : 3_000), `${adoptedMs} ms`);
      await segment.run(4_000);
      assert.deepEqual(first?.agent?.held(), cluster.vipsOf(defined(first, 'a host')));
      cluster.kill(defined(second, 'a host'));
      await segment.run(5_000);
      assert.ok(allHeld(segment));
      assertQuiet(t, segment, 'adoption');
    });

    test(`a standby of ${size} members with ${network} stays quiet`, async (t) => {
      const segment = create();
      const primary = segment.addCluster(1, { vips, pool: { shared: 'primary' } });
      await segment.run(4_000);
      const standby = segment.addCluster(size, { ...options, pool: { shared: 'standby' } });
      await segment.run(2_000);
      segment.takePeak();
      await segment.run(12_000);
      assertQuiet(t, segment, 'standing by');
      assert.deepEqual(
        standby.hosts.flatMap(({ agent }) => agent?.held() ?? []),
        [],
      );
      defined(primary.hosts[0], 'a host').isPlugged = false;
      const takeoverMs = await segment.until(() => allHeld(segment));
      assert.ok(takeoverMs <= 2_450, `${takeoverMs} ms`);
      await segment.run(4_000);
      assertQuiet(t, segment, 'takeover');
    });
  }
}

test('a host whose beacons end is left out after three rounds, or stays if it answers', async () => {
  const segment = new Segment();
  const cluster = segment.addCluster(4, { vips, isSpread: true });
  const [holder, , dead, stopped] = cluster.hosts as [SegmentHost, ...SegmentHost[]];
  assert.ok(dead && stopped);
  await segment.run(5_000);
  assert.equal(viewOf(segment, dead), 'active, used');
  dead.isPlugged = false;
  cluster.kill(stopped);
  await segment.run(700);
  const both = (): string[] => [viewOf(segment, dead), viewOf(segment, stopped)];
  assert.deepEqual(both(), ['passive, left out', 'passive, used']);
  await segment.run(5_700);
  assert.deepEqual(both(), ['gone, left out', 'passive, used']);

  holder.isPlugged = false;
  await segment.run(6_000);
  holder.isPlugged = true;
  await segment.run(300);
  assert.deepEqual(both(), ['gone, left out', 'passive, used']);
});

test('many VIPs fail over at once, or within a configured limit', async (t) => {
  const many = vipsUpTo(80);
  for (const arpRateLimit of [undefined, SWITCH_LIMIT]) {
    const segment = new Segment();
    const cluster = segment.addCluster(2, { vips: many, ...(arpRateLimit && { arpRateLimit }) });
    const [dead, survivor] = cluster.hosts as [SegmentHost, SegmentHost];
    await segment.until(() => allHeld(segment, many), 20_000);
    await segment.run(30_000);
    const unannounced = new Set(cluster.vipsOf(dead));
    cluster.kill(dead);
    dead.onClaim = ({ address }) => unannounced.delete(address);
    cluster.reassign(dead);
    const tookMs = await segment.until(() => unannounced.size === 0, 20_000);
    t.diagnostic(`40 VIPs with the limit ${arpRateLimit}: ${tookMs} ms`);
    assert.ok(tookMs <= (arpRateLimit ? 12_000 : 50), `${tookMs} ms`);
    if (arpRateLimit === undefined) continue;
    survivor.hasGrant = false;
    await segment.run(10_000);
    assertQuiet(t, segment, 'with a limit');
  }
});

for (const passesPings of [true, false]) {
  test(`a host whose VIPs go to 8 others stays quiet, ${passesPings ? 'with' : 'without'} pings`, async (t) => {
    const segment = Object.assign(new Segment(), { passesPings });
    const cluster = segment.addCluster(9, { vips, hasOneOwner: true });
    await segment.run(8_000);
    segment.takePeak();
    await cluster.stop(defined(cluster.hosts[0], 'a host'));
    await segment.run(5_000);
    assertQuiet(t, segment, 'stop');
  });
}
