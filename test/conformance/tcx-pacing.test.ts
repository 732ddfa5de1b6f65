/** A running agent attaches and detaches TCX programs one per turn. Needs root and Linux 6.6. */
import assert from 'node:assert/strict';
import { after, afterEach, beforeEach, test } from 'node:test';
import { EbpfFence } from '../../src/linux/bpf/fence.ts';
import { attachTcxFirst, detachTcxById, queryTcx, Tcx } from '../../src/linux/bpf/syscall.ts';
import { paceTcxChanges } from '../../src/linux/bpf/tcx-pacing.ts';
import { interfaceIndex } from '../../src/linux/libc.ts';
import { DIRECTIONS } from '../../src/linux/netlink/traffic-control.ts';
import { withRights } from '../../src/linux/process/capabilities.ts';
import { rawNow } from '../../src/linux/process/clock.ts';
import { ebpfResponders } from '../../src/linux/responder/responder.ts';
import { FakeClock } from './fakes.ts';
import { EVERY_ANSWER, fenceBench, VIPS } from './fence-bench.ts';
import { loadForeignProgram } from './foreign-program.ts';
import { run } from './netns.ts';

const { answers, close } = fenceBench();
after(close);
const OTHERS = [1, 2, 3].map((at) => ({ address: `10.90.${at}.1`, interface: `vlan${at}` }));
for (const { interface: name } of OTHERS) run(`ip link add ${name} type veth peer name ${name}p`);
const eth0 = interfaceIndex('eth0');
const indexes = [eth0, ...OTHERS.map((vip) => interfaceIndex(vip.interface))];

let clock: FakeClock;
let fence: EbpfFence;
beforeEach(() => {
  clock = new FakeClock();
  fence = new EbpfFence();
  paceTcxChanges(clock);
});
afterEach(() => {
  paceTcxChanges(null);
  fence.disarm();
  for (const id of queryTcx(eth0, Tcx.ingress)?.ids ?? []) detachTcxById(eth0, id, Tcx.ingress);
});

function programCount(): number {
  const chains = indexes.flatMap((index) => DIRECTIONS.map((side) => queryTcx(index, Tcx[side])));
  return chains.flatMap((chain) => chain?.ids ?? assert.fail('this kernel has no TCX')).length;
}

/** The distinct numbers of attached programs that follow each other. */
function countsOverTime(): readonly number[] {
  const counts = new Set([programCount()]);
  for (let step = 0; step < 100; step++) {
    clock.advance(20);
    counts.add(programCount());
  }
  return [...counts];
}

test('the filter fences alone until TCX follows, one program at a time', async () => {
  fence.arm([...VIPS, ...OTHERS]);
  assert.deepEqual([programCount(), fence.intact(), fence.gaps()], [0, true, []]);
  assert.deepEqual(await answers(), []);
  fence.open(rawNow() + 600_000);
  assert.deepEqual(await answers(), EVERY_ANSWER);

  assert.deepEqual(countsOverTime(), [0, 1, 2, 3, 4, 5, 6, 7, 8]);
  fence.arm(VIPS);
  assert.deepEqual(countsOverTime(), [8, 7, 6, 5, 4, 3, 2]);
});

test('an interface that is needed again keeps its fence', () => {
  fence.arm(OTHERS);
  clock.advance(2_000);
  fence.arm([]);
  fence.arm(OTHERS);
  assert.deepEqual([countsOverTime(), fence.intact()], [[6], true]);
});

test('a responder that is needed again keeps its program', () => {
  const responder = ebpfResponders.create();
  responder.arm(OTHERS);
  clock.advance(2_000);
  responder.disarm();
  responder.arm(OTHERS);
  assert.deepEqual([countsOverTime(), responder.intact()], [[6], true]);
  responder.disarm();
  paceTcxChanges(null);
  assert.equal(programCount(), 0);
});

test('it does not wait where a foreign program would bypass the filter', () => {
  attachTcxFirst(eth0, loadForeignProgram(), Tcx.ingress);
  fence.arm(VIPS);
  assert.deepEqual([queryTcx(eth0, Tcx.ingress)?.ids.length, fence.intact()], [2, true]);
});

test('losing the filter before TCX has followed is noticed', () => {
  fence.arm(VIPS);
  run('tc filter del dev eth0 ingress');
  assert.deepEqual([fence.intact(), fence.lines(2)], [false, 0]);
});

test('a change that failed is repeated at once, also after other interfaces were attached', () => {
  fence.arm(VIPS);
  clock.advance(2_000);
  const vips = [...VIPS, ...OTHERS.slice(0, 1)];
  fence.arm(vips);
  withRights(new Set(), () => clock.advance(2_000));
  assert.deepEqual([programCount(), fence.intact()], [2, false]);

  fence.arm(vips);
  assert.deepEqual([programCount(), fence.intact()], [4, true]);
});
