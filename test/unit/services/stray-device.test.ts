/** A device that has a Service VIP prevents the VIP's first claim, but not its failover. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { type Allocation, noServices } from '../../../src/cluster/state/services.ts';
import { emptyState } from '../../../src/cluster/state/state.ts';
import { ClaimProbes } from '../../../src/services/holder/claim-probes.ts';
import { FakeClock } from '../../conformance/fakes.ts';
import { linesOf } from '../cluster/alarm-lines.ts';
import { type ClusterOptions, Segment, SegmentHost } from './segment.ts';

const vip = '10.0.1.1';

function begin(options: Partial<ClusterOptions> = {}) {
  const segment = new Segment();
  const cluster = segment.addCluster(3, { vips: [vip], ...options });
  const [first, second] = cluster.hosts;
  assert.ok(first && second);
  const device = Object.assign(new SegmentHost(9), { address: vip });
  return { segment, cluster, first, second, device, plugIn: () => segment.hosts.push(device) };
}

for (const how of ['stops', 'dies']) {
  test(`a served VIP moves despite a device when its holder ${how}, with an alarm`, async () => {
    const { segment, cluster, first, second, device, plugIn } = begin();
    await segment.run(5_000);
    plugIn();
    if (how === 'stops') await cluster.stop(first);
    else cluster.failOver(Object.assign(first, { isPlugged: false, hasGrant: false }));
    await segment.run(1_000);
    assert.deepEqual(segment.holders(vip), [second]);
    assert.match(linesOf(second.agent?.alarms() ?? []).join(), new RegExp(`by ${device.mac}`));
  });
}

test('a VIP fails over despite a device while other VIPs keep moving', async () => {
  const moving = '10.0.1.2';
  const { segment, cluster, first, second, plugIn } = begin({ vips: [vip, moving] });
  await segment.run(5_000);
  plugIn();
  for (let move = 0; move < 30; move++) {
    cluster.move(moving, move % 2 === 0 ? null : second);
    await segment.run(3_000);
  }
  cluster.failOver(Object.assign(first, { isPlugged: false, hasGrant: false }));
  await segment.run(1_000);
  assert.equal(segment.holders(vip).length, 1);
});

test('one of 300 VIPs still counts as served a minute after it has moved', () => {
  const clock = new FakeClock();
  const probes = new ClaimProbes({ clock, selfId: 'n3' } as never);
  const vips = [vip, ...Array.from({ length: 299 }, (_, at) => `fd00::${at + 1}`)];
  const allocations = new Map(
    vips.map((address) => [address, { address, pool: 'p' } as Allocation]),
  );
  const assignTo = (owner: string, seconds: number): void => {
    const assignments = new Map(vips.map((it) => [it, { owner, revoked: false, index: 1 }]));
    probes.follow({ ...emptyState, services: { ...noServices, allocations, assignments } }, true);
    for (let second = 0; second < seconds; second++) {
      clock.advance(1_000);
      probes.noteRenewal();
    }
  };
  assignTo('n1', 100);
  // This is too short for the assignment to count, because n2 may still be probing.
  assignTo('n2', 65);
  assignTo('n3', 1);
  assert.ok(probes.wasServed(vip));
  clock.advance(60_000);
  assert.ok(!probes.wasServed(vip));
});

test('a VIP that its first owner has refused is refused by the next one too', async () => {
  const { segment, cluster, first, second, plugIn } = begin();
  plugIn();
  await segment.run(500);
  assert.deepEqual(first.agent?.refusals(), [vip]);
  cluster.move(vip, second);
  await segment.run(10_000);
  assert.deepEqual([segment.holders(vip), second.agent?.refusals()], [[], [vip]]);
});

for (const onQuorumLoss of ['keep', 'release'] as const) {
  for (const [when, servedMs, lostMs, isHeld] of [
    ['from before a start without a quorum do not count', 0, 30_000, false],
    ['from before two minutes without a quorum do not count', 5_000, 120_000, false],
    ['from before half a minute without a quorum count', 5_000, 30_000, true],
  ] as const) {
    test(`with \`${onQuorumLoss}\`, assignments ${when} as served`, async () => {
      const { segment, cluster, first, second, plugIn } = begin({ pool: { onQuorumLoss } });
      await segment.run(servedMs + 100);
      plugIn();
      cluster.kill(first);
      for (const host of cluster.hosts) host.hasGrant = false;
      await segment.run(2_000);
      segment.clock.advance(lostMs);
      for (const host of cluster.hosts) host.hasGrant = true;
      await segment.run(1_000);
      cluster.failOver(first);
      await segment.run(5_000);
      const expected = isHeld ? [[second], []] : [[], [vip]];
      assert.deepEqual([segment.holders(vip), second.agent?.refusals()], expected);
    });
  }
}

for (const [seconds, isHeld] of [
  [30, true],
  [70, false],
] as const) {
  test(`a VIP without an owner for ${seconds} s is ${isHeld ? 'taken from' : 'left to'} the device`, async () => {
    const { segment, cluster, second, plugIn } = begin();
    await segment.run(5_000);
    cluster.move(vip, null);
    await segment.run(seconds * 1_000);
    plugIn();
    cluster.move(vip, second);
    await segment.run(1_000);
    const expected = isHeld ? [[second], []] : [[], [vip]];
    assert.deepEqual([segment.holders(vip), second.agent?.refusals()], expected);
  });
}

for (const [event, grantsGoOn] of [
  ['a step of the clock', true],
  ['a suspension', false],
] as const) {
  test(`assignments from before ${event} ${grantsGoOn ? 'count' : 'do not count'}`, async () => {
    const { segment, cluster, first, second, plugIn } = begin();
    await segment.run(5_000);
    cluster.kill(first);
    plugIn();
    const { clock } = segment;
    const wallNow = clock.wallNow.bind(clock);
    clock.wallNow = () => wallNow() + 120_000;
    if (!grantsGoOn) clock.pause(5_000);
    await segment.run(1_000);
    cluster.failOver(first);
    await segment.run(1_000);
    const expected = grantsGoOn ? [[second], []] : [[], [vip]];
    assert.deepEqual([segment.holders(vip), second.agent?.refusals()], expected);
  });
}

test("a pool that is no longer shared leaves its VIP to the other cluster's holder", async () => {
  const segment = new Segment();
  const primary = segment.addCluster(1, { vips: [vip], pool: { shared: 'primary' } });
  const standby = segment.addCluster(3, { vips: [vip], pool: { shared: 'standby' } });
  await segment.run(10_000);
  assert.deepEqual(segment.holders(vip), primary.hosts);

  standby.stopSharing();
  for (const host of standby.hosts) {
    standby.move(vip, host);
    await segment.run(1_000);
    assert.deepEqual(segment.holders(vip), primary.hosts);
  }
});

test('a VIP whose probe waits for the ARP rate limit does not count as served', async () => {
  const others = Array.from({ length: 60 }, (_, at) => `10.0.2.${at + 1}`);
  const { segment, cluster, first, second, plugIn } = begin({
    vips: [...others, vip],
    arpRateLimit: 15,
  });
  plugIn();
  await segment.until(() => first.agent?.refusals().includes(vip) === true, 60_000);
  assert.deepEqual(first.agent?.refusals(), [vip]);
  cluster.move(vip, second);
  await segment.run(5_000);
  assert.deepEqual([segment.holders(vip), second.agent?.refusals()], [[], [vip]]);
});

test('a VIP that comes to another link is left to the device there', async () => {
  const { segment, cluster, first, second, plugIn } = begin({ pool: { interface: 'none' } });
  plugIn();
  await segment.run(10_000);
  cluster.editPool({ interface: null });
  await segment.run(500);
  assert.deepEqual(first.agent?.refusals(), [vip]);
  cluster.move(vip, second);
  await segment.run(5_000);
  assert.deepEqual([segment.holders(vip), second.agent?.refusals()], [[], [vip]]);
});
