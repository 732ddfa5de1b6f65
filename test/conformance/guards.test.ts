/**
 * What the agent reports when it lacks the capabilities for the fence and steering, on the real
 * kernel. Needs root.
 */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { test } from 'node:test';
import { createSteering } from '../../src/linux/create-steering.ts';
import { createFence } from '../../src/linux/fence/create-fence.ts';
import { probeGuards } from '../../src/linux/fence/guard-probe.ts';
import { lostWithoutNft } from '../../src/linux/nftables/nft-monitor.ts';
import { UNIT_RIGHTS, withRights } from '../../src/linux/process/capabilities.ts';
import { enterFreshNamespace } from './netns.ts';

enterFreshNamespace();

const without = (...names: readonly string[]): ReadonlySet<string> =>
  new Set([...UNIT_RIGHTS].filter((name) => !names.includes(name)));

test("withRights() restricts this thread's capabilities, and restores them", () => {
  const effective = (): string =>
    /^CapEff:\s*(\S+)$/m.exec(readFileSync('/proc/thread-self/status', 'utf8'))?.[1] ?? '';
  const before = effective();

  // CAP_NET_ADMIN is number 12, CAP_BPF 39.
  const rights = new Set(['CAP_NET_ADMIN', 'CAP_BPF']);
  assert.equal(withRights(rights, effective), '0000008000001000');
  assert.equal(effective(), before);
});

test("both fences and steering work with the unit's capabilities", async () => {
  const { fence, gap } = withRights(UNIT_RIGHTS, createFence);

  assert.equal(fence.kind, 'ebpf+nft');
  assert.equal(gap, null);
  assert.equal(withRights(UNIT_RIGHTS, createSteering).gap(), null);
  const gaps = await probeGuards(UNIT_RIGHTS);
  // This Node was perhaps not started as an agent is, which wants real-time priority.
  assert.deepEqual(
    gaps.filter(({ guard }) => guard !== 'real-time'),
    [],
  );
});

test('without CAP_BPF only nftables guards, and the cause and remedy are reported', async () => {
  const { fence, gap } = withRights(without('CAP_BPF'), createFence);

  assert.equal(fence.kind, 'nft');
  const reason = 'create a BPF map: Operation not permitted';
  const cure = /allow CAP_BPF/;
  assert.equal(gap?.problem, `nftables alone guards the VIPs on this host: ${reason}`);
  assert.match(gap.remedy, cure);
  const steering = withRights(without('CAP_BPF'), createSteering).gap();
  assert.equal(
    steering?.problem,
    `the host firewall may block VIP traffic to the proxy: ${reason}`,
  );
  assert.match(steering.remedy, cure);
});

test('doctor as root finds what an agent with fewer capabilities would lack', async () => {
  const gaps = await probeGuards(without('CAP_BPF', 'CAP_NET_ADMIN', 'CAP_SYS_NICE'));

  assert.deepEqual(
    gaps.map(({ guard }) => guard),
    ['fence-ebpf', 'fence-nft', 'steering', 'real-time'],
  );
});

test('a missing program gets a hint to install it', async () => {
  const { PATH = '' } = process.env;
  process.env.PATH = '/nowhere';
  const gaps = await probeGuards(UNIT_RIGHTS);
  process.env.PATH = PATH;

  const nft = gaps.find(({ guard }) => guard === 'fence-nft');
  assert.equal(nft?.problem, `${lostWithoutNft}: the program nft is not installed`);
  assert.equal(nft?.remedy, 'install the package nftables');
});
