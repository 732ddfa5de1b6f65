// A claim waits for the first conflict probe, and for nothing after it.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { inMemoryHost } from '../../../src/agent/warm-up/in-memory-host.ts';
import { silentLogger } from '../../../src/base/log.ts';
import type { ClusterState } from '../../../src/cluster/state/state.ts';
import { emptyState } from '../../../src/cluster/state/state.ts';
import type { ClusterView } from '../../../src/cluster/view.ts';
import { LocalVips } from '../../../src/vip/agent/local-vips.ts';
import { FakeClock, FakeKernel } from '../../conformance/fakes.ts';
import { checkInvariants } from '../../conformance/vip-invariants.ts';

const VIP = '10.0.0.100';
const DUTY = { vips: [], hold: { epoch: 3, deadline: 400 }, reason: 'leads' };

function stage(link: string | null = null) {
  const state = {
    ...emptyState,
    spec: { vips: [{ address: VIP, interface: link, onConflict: 'defend' }] },
  } as unknown as ClusterState;
  let looked: (() => void) | undefined;
  let changes = 0;
  const localVips = new LocalVips({
    ...inMemoryHost('10.0.0.1'),
    ...(link === null ? {} : { config: { interface: 'eth0', interfaces: {} } }),
    clock: new FakeClock(),
    log: silentLogger,
    link: {
      send: () => ({ ok: true }),
      probe: (_name, { onRepliesRead }) => {
        looked = onRepliesRead;
        return new Promise(() => undefined);
      },
    },
    view: () => ({ term: 3, state, selfId: 'a' }) as unknown as ClusterView,
    promiseMs: () => 230,
    placeLater: () => undefined,
    onChange: () => {
      changes++;
    },
  });
  checkInvariants(localVips, assert.fail);
  localVips.start();
  assert.equal(localVips.place(state), null);
  return { localVips, look: () => looked?.(), changes: () => changes };
}

test('a claim waits for prompt probe replies, and is then requested again', () => {
  const { localVips, look, changes } = stage();
  localVips.probeForConflicts();

  localVips.take(DUTY);
  assert.equal(localVips.vip.holds(VIP), false);
  assert.match(localVips.placed()[0]?.heldBack ?? '', /probing for address conflicts/);

  look();
  assert.equal(changes(), 1);
  localVips.take(DUTY);
  assert.equal(localVips.vip.holds(VIP), true);
});

test('no recheck is requested if no claim was waiting', () => {
  const { localVips, look, changes } = stage();
  localVips.probeForConflicts();

  look();
  assert.equal(changes(), 0);
  localVips.take(DUTY);
  assert.equal(localVips.vip.holds(VIP), true);
});

test('a VIP that another tool has is not held, and its future carrier is known', () => {
  const { localVips } = stage('none');

  localVips.take(DUTY);
  assert.equal(localVips.vip.holding(), false);
  assert.deepEqual(localVips.placed(), []);
  assert.equal(localVips.macs().length, 1);
});

/** A holder of 100 VIPs, and a state with only the first of them. */
function holderOfMany() {
  const vips = Array.from({ length: 100 }, (_, at) => ({
    address: `10.0.0.${100 + at}`,
    interface: null,
    onConflict: 'defend',
  }));
  const stateOf = (some: readonly object[]): ClusterState =>
    ({ ...emptyState, spec: { vips: some } }) as unknown as ClusterState;
  const clock = new FakeClock();
  const localVips = new LocalVips({
    ...inMemoryHost('10.0.0.1'),
    clock,
    log: silentLogger,
    view: () => ({ term: 3, state: emptyState, selfId: 'a' }) as unknown as ClusterView,
    promiseMs: () => 230,
    placeLater: () => undefined,
    onChange: () => undefined,
  });
  checkInvariants(localVips, assert.fail);
  localVips.start();
  localVips.place(stateOf(vips));
  localVips.take(DUTY);
  clock.advance(20);
  const held = (): number => vips.filter(({ address }) => localVips.holds(address)).length;
  assert.equal(held(), 100);
  return { localVips, clock, vips, stateOf, held };
}

test('a holder of many VIPs places a new spec later, and is withdrawing until it is done', () => {
  const { localVips, clock, vips, stateOf, held } = holderOfMany();
  const next = stateOf(vips.slice(0, 1));

  localVips.place(next);
  localVips.take(DUTY);
  assert.deepEqual([localVips.placed().length, localVips.isWithdrawing()], [100, true]);

  localVips.place(next);
  localVips.take(DUTY);
  assert.deepEqual([localVips.placed().length, localVips.isWithdrawing()], [1, true]);
  clock.advance(50);
  assert.deepEqual([held(), localVips.isWithdrawing()], [1, false]);
});

test('an outdated placement claims nothing', () => {
  const { localVips, vips, stateOf, held } = holderOfMany();
  localVips.place(stateOf(vips.slice(0, 1)));

  localVips.take({ ...DUTY, hold: { epoch: 5, deadline: 400 } });

  assert.equal(held(), 0);
});

test('one of many VIPs that is given to another tool goes at once', () => {
  const { localVips, vips, stateOf, held } = holderOfMany();

  localVips.place(
    stateOf(vips.map((vip, at) => (at === 99 ? { ...vip, interface: 'none' } : vip))),
  );
  localVips.take(DUTY);

  assert.equal(held(), 99);
});

test('VIPs that move to many interfaces are all held there after a few placements', () => {
  const clock = new FakeClock();
  const table = new FakeKernel(clock);
  const names = ['a', 'b', 'c', 'd', 'e'];
  for (const name of ['eth0', ...names]) table.plug(name);
  let isAskedAgain = false;
  const localVips = new LocalVips({
    ...inMemoryHost('10.0.0.1'),
    table,
    clock,
    log: silentLogger,
    view: () => ({ term: 3, state: emptyState, selfId: 'a' }) as unknown as ClusterView,
    promiseMs: () => 230,
    placeLater: () => {
      isAskedAgain = true;
    },
    onChange: () => undefined,
  });
  const moveTo = (links: readonly string[]): readonly string[] => {
    const vips = links.map((link, at) => ({ address: `10.0.0.${100 + at}`, interface: link }));
    const state = { ...emptyState, spec: { vips } } as unknown as ClusterState;
    const held: string[] = [];
    do {
      isAskedAgain = false;
      localVips.place(state);
      localVips.take(DUTY);
      const places = table.ours().map((vip) => vip.interface);
      held.push(places.sort().join());
    } while (isAskedAgain && held.length < 10);
    return held;
  };
  checkInvariants(localVips, assert.fail);
  localVips.start();
  moveTo(names.map(() => 'eth0'));

  assert.deepEqual(moveTo(names), ['a,b,eth0,eth0,eth0', 'a,b,c,d,eth0', 'a,b,c,d,e']);
});
