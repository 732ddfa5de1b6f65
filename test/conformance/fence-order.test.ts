/**
 * The fence and the relay run before foreign programs, with the unit's capabilities. Also runs in
 * the test VM, whose kernels have no TCX and (5.10) no nftables egress hook. Needs root.
 */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { release } from 'node:os';
import { after, afterEach, beforeEach, test } from 'node:test';
import { setTimeout as pause } from 'node:timers/promises';
import { Attachment, linksWithProgram, removeProgram } from '../../src/linux/bpf/attachment.ts';
import {
  attachTcxFirst,
  detachTcxById,
  loadClassifier,
  programName,
  queryTcx,
  Tcx,
} from '../../src/linux/bpf/syscall.ts';
import { createSteering } from '../../src/linux/create-steering.ts';
import { createFence } from '../../src/linux/fence/create-fence.ts';
import { probeGuards } from '../../src/linux/fence/guard-probe.ts';
import type { HostFence } from '../../src/linux/fence/host-fence.ts';
import { hasForeignProgram } from '../../src/linux/host/link-programs.ts';
import { interfaceIndex } from '../../src/linux/libc.ts';
import { NETLINK_ROUTE } from '../../src/linux/netlink/rtnetlink.ts';
import { NetlinkSocket } from '../../src/linux/netlink/socket.ts';
import {
  DIRECTIONS,
  listFilters,
  putFilter,
  RELAY_FILTER,
} from '../../src/linux/netlink/traffic-control.ts';
import {
  EVERY_RIGHT,
  takeRights,
  UNIT_RIGHTS,
  withRights,
} from '../../src/linux/process/capabilities.ts';
import { rawNow } from '../../src/linux/process/clock.ts';
import type { VipPlacement } from '../../src/vip/ports.ts';
import { until } from '../lab/harness/clock.ts';
import { EVERY_ANSWER, fenceBench, VIPS } from './fence-bench.ts';
import { EXIT, loadForeignProgram } from './foreign-program.ts';
import { run } from './netns.ts';

const { answers, announce, close } = fenceBench();
after(close);
after(takeRights(UNIT_RIGHTS));
const socket = new NetlinkSocket(NETLINK_ROUTE);
const eth0 = interfaceIndex('eth0');
const ingress = { index: eth0, direction: 'ingress' } as const;
const hasTcx = queryTcx(eth0, Tcx.ingress) !== null;
const hasEgressHook = release().localeCompare('5.16', 'en', { numeric: true }) >= 0;
const tcxIds = (): readonly number[] => queryTcx(eth0, Tcx.ingress)?.ids ?? [];

let fence: HostFence;
beforeEach(() => {
  run('tc qdisc add dev eth0 clsact');
  fence = createFence().fence;
});
afterEach(() => {
  fence.disarm();
  for (const id of tcxIds()) detachTcxById(eth0, id, Tcx.ingress);
  run('tc qdisc del dev eth0 parent ffff:fff1');
});

/** Puts programs that return TC_ACT_OK at the front, in both ways that a CNI does. */
function addForeignPrograms(): void {
  for (const direction of DIRECTIONS) {
    const command = `filter add dev eth0 ${direction} prio 1 bpf da bytecode`.split(' ');
    execFileSync('tc', [...command, '1,6 0 0 0']);
  }
  if (hasTcx) attachTcxFirst(eth0, loadForeignProgram(), Tcx.ingress);
}

/** A program that has the relay's name and returns TC_ACT_UNSPEC. */
function loadRelay(): number {
  const code = Buffer.concat([Buffer.from('b7000000ffffffff', 'hex'), EXIT]);
  return loadClassifier(code, RELAY_FILTER.programName);
}

function newRelay(): Attachment {
  return new Attachment({ filter: RELAY_FILTER, direction: 'ingress', load: loadRelay });
}

function assertOrder(...expected: readonly string[]): void {
  const filters = listFilters(socket, ingress).map(({ owner }) => owner?.programName ?? 'foreign');
  assert.deepEqual(filters, expected);
  if (hasTcx)
    assert.deepEqual(
      withRights(EVERY_RIGHT, () => tcxIds().map(programName)),
      expected,
    );
}

test("a CNI's eBPF program is told apart from the fence", () => {
  fence.arm(VIPS);
  assert.equal(hasForeignProgram('eth0'), false);
  const program = loadForeignProgram();
  if (hasTcx) attachTcxFirst(eth0, program, Tcx.ingress);
  else putFilter(socket, ingress, program, { ...RELAY_FILTER, name: 'cil_from_netdev' });
  assert.equal(hasForeignProgram('eth0'), true);
});

test('both fences and steering are available, and the host is not degraded', async () => {
  fence.arm(VIPS);

  assert.deepEqual(fence.gaps(), []);
  assert.deepEqual(fence.installed(), ['ebpf', 'nft']);
  assert.equal(run('nft list table netdev holdfast').includes('hook egress'), hasEgressHook);
  assert.equal(createSteering().gap(), null);
  const gaps = await probeGuards(UNIT_RIGHTS);
  assert.deepEqual(
    gaps.filter(({ guard }) => guard !== 'real-time'),
    [],
  );
});

test('a stopped holder stops answering even if a later program bypasses the eBPF fence', async () => {
  fence.arm(VIPS);
  addForeignPrograms();
  fence.open(rawNow() + 60_000);
  assert.deepEqual(await answers(), EVERY_ANSWER);

  fence.open(rawNow() + 200);
  await pause(200);

  assert.deepEqual(await answers(), []);
  assert.equal(fence.drops(), 0, 'the eBPF fence was bypassed');
});

test('a later program is detected, and arm() moves the fence ahead of it each time', async () => {
  fence.arm(VIPS);
  for (let round = 0; round < 2; round++) {
    addForeignPrograms();
    assert.equal(fence.intact(), false);
    assert.deepEqual(
      fence.gaps().map(({ guard }) => guard),
      ['fence-ebpf'],
    );

    fence.arm(VIPS);

    assert.equal(fence.intact(), true);
    assert.deepEqual(fence.gaps(), []);
  }
  assertOrder('holdfast_fence', 'foreign', 'foreign');
  run('nft flush ruleset');
  assert.deepEqual(await answers(), []);
  assert.deepEqual((await announce()).arrived, []);
});

test('the order settles at fence, relay, foreign, whichever was attached first', () => {
  const relay = newRelay();
  addForeignPrograms();
  fence.arm(VIPS);
  relay.attach(eth0);
  assert.deepEqual(fence.gaps(), [], 'attaching the relay does not cost the VIP');
  fence.arm(VIPS);
  assertOrder('holdfast_fence', 'holdfast_relay', 'foreign');

  addForeignPrograms();
  assert.equal(relay.runsFirst(eth0), false);
  relay.attach(eth0);
  fence.arm(VIPS);
  assert.equal(relay.runsFirst(eth0), true);
  assertOrder('holdfast_fence', 'holdfast_relay', 'foreign', 'foreign');

  const state = (): unknown => [listFilters(socket, ingress), queryTcx(eth0, Tcx.ingress)];
  const settled = state();
  relay.attach(eth0);
  fence.arm(VIPS);
  assert.deepEqual(state(), settled);
});

const U32_FILTER = 'tc filter add dev eth0 ingress prio 1 u32 match u32 0 0 flowid 1:1';

test("a previous agent's relay is replaced, also at the priority of older versions", () => {
  run(U32_FILTER);
  putFilter(socket, ingress, loadRelay(), { ...RELAY_FILTER, handle: 0x4846 });
  run('tc filter del dev eth0 ingress prio 1');
  assert.match(run('tc filter show dev eth0 ingress'), /pref 2 .* 0x4846 holdfast_relay/);
  addForeignPrograms();

  for (const relay of [newRelay(), newRelay()]) {
    relay.attach(eth0);
    assert.equal(relay.runsFirst(eth0), true);
    assertOrder('holdfast_relay', 'foreign');
  }

  assert.deepEqual(linksWithProgram(socket, RELAY_FILTER), [eth0]);
  removeProgram(socket, eth0, RELAY_FILTER);
  assertOrder('foreign');
});

for (const [obstacle, commands] of [
  ['a u32 filter at priority 1', [U32_FILTER]],
  ['an ingress qdisc', ['tc qdisc del dev eth0 clsact', 'tc qdisc add dev eth0 ingress']],
] as const) {
  test(`${obstacle} is reported, and a fence that covers only ingress is not enough`, async () => {
    for (const command of commands) run(command);

    if (hasEgressHook) fence.arm(VIPS);
    else assert.throws(() => fence.arm(VIPS), { code: 'no-fence' });

    assert.deepEqual(
      fence.gaps().map(({ guard }) => guard),
      ['fence-ebpf'],
    );
    assert.deepEqual(fence.installed(), hasTcx ? ['ebpf', 'nft'] : ['nft']);
    assert.deepEqual(await answers(), []);
    fence.open(rawNow() + 60_000);
    assert.deepEqual(await answers(), EVERY_ANSWER);
    fence.disarm();
    assert.deepEqual(tcxIds(), []);
  });
}

test('the nftables fence follows many VIPs in its named sets', async () => {
  const others = (from: number): readonly VipPlacement[] =>
    Array.from({ length: 20 }, (_, at) => [
      { address: `10.79.0.${from + at}`, interface: 'eth0' },
      { address: `fd79::${from + at}`, interface: 'eth0' },
    ]).flat();
  fence.arm(others(1));

  fence.arm([...others(10), ...VIPS]);
  await until(() => fence.lags?.('192.0.2.1') === false, { what: 'the update' });

  assert.deepEqual([fence.problem(), fence.installed()], [null, ['ebpf', 'nft']]);
  assert.doesNotMatch(run('nft list table netdev holdfast'), /10\.79\.0\.9\b|fd79::9\b/);
  fence.open(rawNow() + 3_600_000);
  run('nft flush set netdev holdfast lease');
  assert.deepEqual(await answers(), []);
  fence.open(rawNow() + 3_600_000);
  assert.deepEqual(await answers(), EVERY_ANSWER);
});
