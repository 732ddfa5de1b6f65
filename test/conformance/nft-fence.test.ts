/** The nftables fence alone: changes reach both of its tables in the background. Needs root. */
import assert from 'node:assert/strict';
import { after, afterEach, beforeEach, test } from 'node:test';
import { NftFence } from '../../src/linux/nftables/fence.ts';
import { rawNow } from '../../src/linux/process/clock.ts';
import type { VipPlacement } from '../../src/vip/ports.ts';
import { until } from '../lab/harness/clock.ts';
import { EVERY_ANSWER, fenceBench, V4, V6, VIPS } from './fence-bench.ts';
import { run } from './netns.ts';

const { answers, putAddresses, close } = fenceBench();
after(close);

function removeAddresses(): void {
  run(`ip address del ${V4.address}/32 dev eth0`);
  run(`ip address del ${V6.address}/128 dev eth0`);
}

let fence: NftFence;
beforeEach(() => {
  putAddresses();
  removeAddresses();
  fence = new NftFence();
  fence.arm([V4]);
});
afterEach(() => fence.disarm());

const updated = (): Promise<unknown> =>
  until(() => !fence.lags('192.0.2.1'), { what: 'the updates to end' });
const tables = (): readonly string[] => run('nft -a list ruleset').match(/^table .*/gm) ?? [];

test('a new VIP lacks the fence until both tables have it, and no table is replaced', async () => {
  const before = tables();
  assert.match(before.join(), /holdfast_kept/);

  fence.arm(VIPS);
  assert.deepEqual([fence.lacks(V4.address), fence.lacks(V6.address)], [false, true]);
  await until(() => !fence.lacks(V6.address), { what: 'the update' });

  for (const table of ['holdfast', 'holdfast_kept']) {
    assert.ok(run(`nft list table netdev ${table}`).includes(V6.address), table);
  }
  assert.deepEqual(tables(), before);
  putAddresses();
  fence.open(rawNow() + 60_000);
  assert.deepEqual(await answers(), EVERY_ANSWER);
  await updated();
});

test('the kept table fences what was added, also after a flush', async () => {
  const many = Array.from({ length: 1_022 }, (_, at) => ({ ...V6, address: `fd79::${at + 1}` }));
  const elsewhere = [...many, ...VIPS].map((vip) => ({ ...vip, interface: 'eth1' }));
  fence.arm([{ ...V4, interface: 'eth1' }]);
  await updated();
  fence.arm(elsewhere, VIPS);
  await updated();
  assert.equal(fence.intact(), true);
  putAddresses();

  run('nft flush ruleset');

  assert.deepEqual(await answers(), []);
});

test('an agent that cannot release a VIP waits until both tables fence it', () => {
  putAddresses();

  fence.allowBlocking(true);
  fence.arm(VIPS);

  for (const table of ['holdfast', 'holdfast_kept']) {
    assert.ok(run(`nft list table netdev ${table}`).includes(V6.address), table);
  }
});

test('many VIPs share named sets, which follow each change in both tables', async () => {
  const many = (from: number): readonly VipPlacement[] =>
    Array.from({ length: 40 }, (_, at) => [
      { ...V4, address: `10.79.0.${from + at}` },
      { ...V6, address: `fd79::${from + at}` },
    ]).flat();
  const armedFor = async (...steps: (readonly VipPlacement[])[]): Promise<string[]> => {
    for (const vips of steps) fence.arm(vips);
    await updated();
    assert.equal(fence.intact(), true);
    const wanted = steps.at(-1)?.map(({ address }) => address) ?? [];
    for (const table of ['holdfast', 'holdfast_kept']) {
      const rules = run(`nft list table netdev ${table}`);
      const named = new Set(rules.match(/10\.7[79]\.[\d.]+|fd7[79]::\d+/g));
      assert.deepEqual(named, new Set(wanted), table);
    }
    putAddresses();
    const answered = await answers();
    removeAddresses();
    return answered;
  };
  const before = tables();

  assert.deepEqual(await armedFor([...many(1), ...VIPS]), []);
  assert.match(run('nft list chain netdev holdfast ingress0'), /ip daddr @vips4/);
  assert.deepEqual(await armedFor(many(20)), EVERY_ANSWER);
  assert.deepEqual(await armedFor(many(100), many(200), [...many(30), ...VIPS]), []);
  assert.deepEqual(await armedFor([V4]), ['fd77::100 neighbour', 'fd77::100 ping']);
  assert.deepEqual(await armedFor([...many(1), V6]), ['10.77.0.100 arp', '10.77.0.100 ping']);
  assert.deepEqual(tables(), before);
});
