/** The VIP controller on an in-memory kernel: its actions, their order, and when it releases. */
import assert from 'node:assert/strict';
import { mock, test } from 'node:test';
import { type Fields, silentLogger } from '../../../src/base/log.ts';
import { VipController } from '../../../src/vip/controller.ts';
import { memberOf, WITHDRAWALS_PER_PLAN } from '../../../src/vip/plan.ts';
import type { VipDesired, VipPlacement, VipTransition } from '../../../src/vip/ports.ts';
import { FakeClock, FakeKernel } from '../../conformance/fakes.ts';

const MARGIN_MS = 60;
const A: VipPlacement = { address: '10.0.0.100', interface: 'eth0' };
const B: VipPlacement = { address: 'fd00::100', interface: 'eth0' };
const CLAIM_OF_A = [
  'add 10.0.0.100 dev eth0 valid_lft 3',
  'open until 400',
  'send eth0 arp request 10.0.0.100 is at 02:00:00:00:00:01',
  'send eth0 arp reply 10.0.0.100 is at 02:00:00:00:00:01',
];

interface Bench {
  readonly clock: FakeClock;
  readonly kernel: FakeKernel;
  readonly controller: VipController;
  readonly transitions: string[];
}

/** A started controller on a host with eth0 and eth1, and nothing held. */
function bench(log = silentLogger, mayLeaveLater?: (address: string) => boolean): Bench {
  const clock = new FakeClock();
  const kernel = new FakeKernel(clock);
  kernel.plug('eth0', { addresses: [{ address: '10.0.0.1', prefixLength: 24 }] });
  kernel.plug('eth1');
  const controller = new VipController({
    clock,
    table: kernel,
    fence: kernel,
    link: kernel,
    log,
    marginMs: MARGIN_MS,
    ...(mayLeaveLater && { mayLeaveLater }),
  });
  const transitions: string[] = [];
  controller.onChange(({ address, held, reason, epoch }: VipTransition) => {
    transitions.push(`${address} ${held ? 'held' : 'gone'} in ${epoch}: ${reason}`);
  });
  controller.start();
  kernel.told();
  return { clock, kernel, controller, transitions };
}

const leading = (deadline: number, vips = [A], epoch = 7): VipDesired => ({
  vips,
  hold: { epoch, deadline },
  reason: 'leader',
});
const following = (vips = [A]): VipDesired => ({ vips, hold: null, reason: 'not-leader' });

/** A bench that holds `vips` until 400 ms unless renewed. */
function holding(vips = [A]): Bench {
  const all = bench();
  all.controller.set(leading(400, vips));
  all.kernel.told();
  all.transitions.splice(0);
  return all;
}

function renewFor(forMs: number, { clock, controller }: Pick<Bench, 'clock' | 'controller'>): void {
  for (const end = clock.now() + forMs; clock.now() < end; clock.advance(100)) {
    controller.renew(clock.now() + 400);
  }
}

test('an extended lease outlasts a stall, and its extender is stopped before the fence', () => {
  const { clock, kernel } = bench();
  const calls: string[] = [];
  const extender = {
    leaseUntil: (epoch: number) => (epoch === 7 && clock.now() > 0 ? 900 : 0),
    setFenceOpen: (isOpen: boolean) => void calls.push(...kernel.told(), `extender ${isOpen}`),
  };
  const parts = { clock, table: kernel, fence: kernel, link: kernel, log: silentLogger };
  const controller = new VipController({ ...parts, marginMs: MARGIN_MS, extender });
  controller.start();
  controller.set(leading(400));
  assert.equal(calls.at(-1), 'extender true');

  clock.pause(800);
  clock.advance(39);
  assert.ok(controller.holding());

  kernel.told();
  calls.length = 0;
  clock.advance(1);
  assert.deepEqual([controller.holding(), calls], [false, ['extender false']]);
});

test('a pause before the fence is opened does not undo an extension', () => {
  const { clock, kernel } = bench();
  const leaseUntil = (): number => (kernel.told().includes('open until 400') ? 900 : 0);
  const opened = mock.method(kernel, 'open');
  const parts = { clock, table: kernel, fence: kernel, link: kernel, log: silentLogger };
  const extender = { leaseUntil, setFenceOpen: () => undefined };
  const controller = new VipController({ ...parts, marginMs: MARGIN_MS, extender });
  controller.start();

  controller.set(leading(400));

  assert.deepEqual(
    opened.mock.calls.map((call) => call.arguments[0]),
    [400, 900],
  );
});

test('a slow fence does not keep the controller from returning to the event loop', () => {
  const { clock, kernel } = bench();
  const opened = mock.method(kernel, 'open');
  // The other thread extends the lease during each of the first ten calls.
  const leaseUntil = (): number => 400 + 30 * Math.min(10, opened.mock.callCount());
  const parts = { clock, table: kernel, fence: kernel, link: kernel, log: silentLogger };
  const extender = { leaseUntil, setFenceOpen: () => undefined };
  const controller = new VipController({ ...parts, marginMs: MARGIN_MS, extender });
  controller.start();

  controller.set(leading(400));

  assert.equal(opened.mock.callCount(), 2);
});

test('start() removes what a former process left', () => {
  const clock = new FakeClock();
  const kernel = new FakeKernel(clock);
  kernel.plug('eth0');
  kernel.put([A], 60);
  kernel.told();
  const parts = { clock, table: kernel, fence: kernel, link: kernel, log: silentLogger };

  new VipController({ ...parts, marginMs: MARGIN_MS }).start();

  assert.deepEqual(kernel.told(), ['del 10.0.0.100']);
  assert.deepEqual(kernel.ours(), []);
});

test('set() without a hold closes the fence around the VIP in advance', () => {
  const { kernel, controller } = bench();

  controller.set(following());

  assert.deepEqual(kernel.told(), ['guard 10.0.0.100@eth0']);
  assert.equal(controller.holding(), false);
  assert.deepEqual(controller.view(), [
    {
      ...A,
      heldHere: false,
      sinceWallMs: 1_800_000_000_000,
      reason: 'not-leader',
      transitions: 0,
    },
  ]);
});

test('set() leaves the kernel alone while only the leader changes', () => {
  const { kernel, controller } = bench();
  controller.set(following());
  Object.assign(kernel, {
    ours: () => assert.fail('addresses listed'),
    arm: () => assert.fail('fence armed'),
  });

  controller.set({ ...following(), reason: 'n3 leads' });

  assert.equal(controller.view()[0]?.reason, 'n3 leads');
});

test('set() claims in the order fence, address, opening, announcement', () => {
  const { kernel, controller, transitions } = bench();

  controller.set(leading(400));

  assert.deepEqual(kernel.told(), ['guard 10.0.0.100@eth0', ...CLAIM_OF_A]);
  assert.deepEqual(transitions, ['10.0.0.100 held in 7: leader']);
  assert.equal(controller.view()[0]?.heldHere, true);
});

test('an existing unfenced address is not blocked while it is taken over', () => {
  const { kernel, controller } = bench();
  const addresses = [
    { address: '10.0.0.1', prefixLength: 24 },
    { address: '10.0.0.100', prefixLength: 24 },
  ];
  kernel.plug('eth0', { addresses });
  kernel.told();

  controller.set(leading(400));

  const steps = kernel.told();
  assert.deepEqual(steps, ['open until 400', 'guard 10.0.0.100@eth0', ...CLAIM_OF_A]);
});

test('an awaited VIP is fenced in advance, and claimed without waiting', () => {
  const { kernel, controller } = bench();
  controller.set({ ...leading(400, []), awaited: [A] });
  assert.deepEqual(kernel.told(), ['guard 10.0.0.100@eth0']);
  assert.equal(controller.holding(), false);

  controller.set(leading(400));

  assert.deepEqual(kernel.told(), CLAIM_OF_A);
});

test('an IPv6 VIP is announced by an unsolicited advertisement', () => {
  const { kernel, controller } = bench();

  controller.set(leading(400, [B]));

  assert.equal(kernel.told().at(-1), 'send eth0 na fd00::100 is at 02:00:00:00:00:01');
});

test('set() is idempotent', () => {
  const { kernel, controller } = holding();

  controller.set(leading(400));

  assert.deepEqual(kernel.told(), []);
});

test('a claim that took too long is undone before it is announced', () => {
  const { clock, kernel, controller, transitions } = bench();
  kernel.before.set('add', () => clock.pause(400));

  controller.set(leading(400));

  assert.deepEqual(kernel.told(), [
    'guard 10.0.0.100@eth0',
    'add 10.0.0.100 dev eth0 valid_lft 3',
    'del 10.0.0.100',
  ]);
  assert.equal(kernel.fenceIsOpen(), false);
  assert.deepEqual(transitions, []);
});

test('set() does not claim when less than the margin is left', () => {
  const { kernel, controller } = bench();

  controller.set(leading(MARGIN_MS));

  assert.deepEqual(kernel.told(), ['guard 10.0.0.100@eth0']);
  assert.equal(controller.view()[0]?.reason, 'the lease has expired');
});

test('renew() opens the fence each time and refreshes the lifetime once a second', () => {
  const { clock, kernel, controller } = holding();
  const adds: number[] = [];
  for (let round = 1; round <= 100; round++) {
    clock.advance(30);
    controller.renew(clock.now() + 400);
    const lines = kernel.told().filter((line) => !line.startsWith('send'));
    assert.equal(lines[0], `open until ${clock.now() + 400}`);
    if (lines.some((line) => line.startsWith('add'))) adds.push(clock.now());
  }

  assert.deepEqual(adds, [1020, 2040]);
  assert.equal(controller.counters().fenceRenewals, 100);
  assert.equal(controller.counters().claims, 1);
});

test('without a renewal it releases one margin before the deadline', () => {
  const { clock, kernel, controller, transitions } = holding();
  clock.advance(400 - MARGIN_MS - 1);
  assert.equal(controller.holding(), true);
  kernel.told();

  clock.advance(1);

  assert.deepEqual(kernel.told(), ['shut', 'del 10.0.0.100']);
  assert.deepEqual(transitions, ['10.0.0.100 gone in 7: the lease has expired']);
  assert.equal(controller.counters().lateDrops, 0);
});

test('a renewed lease after a drop claims again at once', () => {
  const { clock, kernel, controller } = holding();
  clock.advance(390);
  kernel.told();

  controller.renew(800);

  assert.equal(kernel.told()[0], 'add 10.0.0.100 dev eth0 valid_lft 3');
  assert.equal(controller.holding(), true);
});

test('after a pause past the deadline a stale renewal releases instead of renewing', () => {
  const { clock, kernel, controller } = holding();
  clock.pause(500);

  controller.renew(450);

  assert.deepEqual(kernel.told(), ['shut', 'del 10.0.0.100']);
  assert.equal(controller.counters().lateDrops, 1);
});

test('after a pause past the deadline no announcement leaves', () => {
  const { clock, kernel } = holding();
  clock.pause(500);

  clock.advance(1);

  assert.deepEqual(kernel.told(), ['shut', 'del 10.0.0.100']);
});

test('set() without a hold has released when it returns', () => {
  const { kernel, controller, transitions } = holding([A, B]);

  controller.set(following([A, B]));

  assert.deepEqual(kernel.told(), ['shut', 'del 10.0.0.100', 'del fd00::100']);
  assert.deepEqual(transitions, [
    '10.0.0.100 gone in 7: not-leader',
    'fd00::100 gone in 7: not-leader',
  ]);
  assert.equal(controller.counters().withdrawals, 2);
});

test('a VIP that is no longer desired is removed, and the others stay', () => {
  const { kernel, controller } = holding([A, B]);

  controller.set(leading(400, [B]));

  assert.deepEqual(kernel.told(), ['del 10.0.0.100', 'guard fd00::100@eth0']);
  assert.equal(kernel.fenceIsOpen(), true);
  assert.deepEqual(kernel.ours(), [B]);
});

test('a hundred VIPs are released at once, and the log counts those beyond one batch', () => {
  const lines: string[] = [];
  const info = (event: string, fields?: Fields): void =>
    void lines.push(`${event} ${fields?.count ?? 1}`);
  const { clock, kernel, controller, transitions } = bench({ ...silentLogger, info });
  const vips = Array.from({ length: 100 }, (_, at) => ({ ...A, address: `10.0.0.${100 + at}` }));
  controller.set(leading(400, vips));
  clock.advance(100);
  assert.equal(kernel.ours().length, 100);
  lines.length = 0;
  transitions.length = 0;

  controller.set(following(vips));

  assert.deepEqual(kernel.ours(), []);
  assert.deepEqual([transitions.length, controller.counters().withdrawals], [100, 100]);
  assert.deepEqual(lines, [...Array(32).fill('vip.withdrawn 1'), 'vip.withdrawn-more 68']);
});

test('each VIP counts its transitions', () => {
  const { controller } = holding();

  controller.set(following());
  controller.set(leading(400, [A, B], 8));

  assert.deepEqual(
    controller.view().map(({ transitions }) => transitions),
    [3, 1],
  );
});

test('a VIP that moves to another interface is never on both', () => {
  const { kernel, controller } = holding();

  controller.set(leading(400, [{ ...A, interface: 'eth1' }]));

  assert.deepEqual(kernel.told().slice(0, 3), [
    'guard 10.0.0.100@eth1 10.0.0.100@eth0',
    'del 10.0.0.100',
    'add 10.0.0.100 dev eth1 valid_lft 3',
  ]);
});

test('another tenure starts from nothing', () => {
  const { kernel, controller, transitions } = holding();

  controller.set(leading(500, [A], 8));

  assert.deepEqual(kernel.told().slice(0, 3), [
    'shut',
    'del 10.0.0.100',
    'add 10.0.0.100 dev eth0 valid_lft 3',
  ]);
  assert.deepEqual(transitions, [
    '10.0.0.100 gone in 7: a new term began',
    '10.0.0.100 held in 8: leader',
  ]);
});

test('a removed address is restored and announced immediately', () => {
  const { kernel, controller, transitions } = holding();

  kernel.steal(A.address);

  assert.deepEqual(kernel.told(), CLAIM_OF_A);
  assert.equal(controller.counters().repairs, 1);
  assert.deepEqual(transitions, []);
});

test('without its fence it releases at once, and claims again behind a new one', () => {
  const { clock, kernel, controller, transitions } = holding();
  kernel.removeFence();

  controller.renew(430);
  assert.deepEqual(kernel.told().slice(0, 4), [
    'shut',
    'del 10.0.0.100',
    'guard 10.0.0.100@eth0',
    'add 10.0.0.100 dev eth0 valid_lft 3',
  ]);
  assert.deepEqual(transitions, [
    '10.0.0.100 gone in 7: another process removed the fence, and no VIP is held without one',
    '10.0.0.100 held in 7: leader',
  ]);

  clock.advance(100);
  kernel.told();
  kernel.removeFence();
  controller.renew(clock.now() + 400);
  assert.deepEqual(kernel.told(), ['shut', 'del 10.0.0.100']);
  assert.equal(
    controller.view()[0]?.reason,
    'another process removed the fence, and no VIP is held without one',
  );

  clock.advance(900);
  controller.renew(clock.now() + 400);
  assert.deepEqual(kernel.told(), [], 'no fight at full speed');

  clock.advance(100);
  controller.renew(clock.now() + 400);
  assert.deepEqual(kernel.told().slice(0, 2), [
    'guard 10.0.0.100@eth0',
    'add 10.0.0.100 dev eth0 valid_lft 3',
  ]);
  assert.equal(controller.counters().fenceLosses, 2);
});

test('an interface that is missing or down is waited for', () => {
  const { clock, kernel, controller } = bench();
  kernel.unplug('eth0');
  controller.set(leading(10_000));
  assert.equal(controller.view()[0]?.reason, 'interface eth0 does not exist');
  assert.deepEqual(controller.eligibility(), {
    eligible: false,
    reason: 'interface eth0 does not exist',
  });

  kernel.plug('eth0', { up: false });
  assert.equal(controller.view()[0]?.reason, 'interface eth0 is down or has no carrier');
  assert.equal(controller.holding(), false);

  clock.advance(50);
  kernel.plug('eth0', { up: true });
  assert.equal(controller.holding(), true);
  assert.equal(controller.eligibility().eligible, true);
});

test('a VIP whose interface vanishes is not held any more', () => {
  const { kernel, controller, transitions } = holding();

  kernel.unplug('eth0');

  assert.equal(controller.holding(), false);
  assert.deepEqual(transitions, ['10.0.0.100 gone in 7: interface eth0 does not exist']);
});

test('a lost carrier keeps the address, and its return announces it again', () => {
  const { clock, kernel, controller } = holding();
  renewFor(5_000, { clock, controller });
  kernel.plug('eth0', { up: false });
  assert.equal(controller.holding(), true);
  assert.equal(controller.view()[0]?.reason, 'interface eth0 is down or has no carrier');
  kernel.told();

  kernel.plug('eth0', { up: true });
  clock.advance(0);

  assert.deepEqual(
    kernel.told().filter((line) => line.startsWith('send')),
    CLAIM_OF_A.slice(2),
  );
});

test('a link with a new MAC is announced again', () => {
  const { clock, kernel, controller } = holding();
  renewFor(5_000, { clock, controller });
  kernel.told();

  kernel.plug('eth0', { mac: '02:00:00:00:00:99' });
  clock.advance(0);

  assert.ok(kernel.told().includes('send eth0 arp reply 10.0.0.100 is at 02:00:00:00:00:99'));
});

test('announcements are frequent after a claim, and then slow down', () => {
  const { clock, kernel, controller } = bench();
  controller.set(leading(60_000));
  const at: number[] = [];
  for (let now = 0; now <= 22_000; now += 100) {
    if (kernel.told().some((line) => line.includes('arp reply'))) at.push(now);
    clock.advance(100);
  }

  assert.deepEqual(at, [0, 100, 500, 1000, 2000, 12_000, 22_000]);
});

test('an address that the kernel refuses is no claim, and says why', () => {
  const { kernel, controller, transitions } = bench();
  kernel.before.set('add', () => {
    throw new Error('Permission denied');
  });

  controller.set(leading(400));

  assert.equal(controller.view()[0]?.reason, 'Permission denied');
  assert.equal(controller.holding(), false);
  assert.deepEqual(transitions, []);
});

test('without a fence nothing is claimed, and the reason is reported', () => {
  const { kernel, controller } = bench();
  kernel.before.set('guard', () => {
    throw new Error('the program nft is not installed');
  });

  controller.set(leading(400));

  assert.deepEqual(kernel.told(), ['guard 10.0.0.100@eth0']);
  assert.equal(controller.view()[0]?.reason, 'fence: the program nft is not installed');
});

test('a failed release throws, after everything else was tried', () => {
  const { kernel, controller } = holding([A, B]);
  kernel.before.set('del', () => {
    kernel.before.clear();
    throw new Error('Operation not permitted');
  });

  assert.throws(() => controller.set(following([A, B])), {
    code: 'vip-stuck',
    message: 'the VIP could not be withdrawn: Operation not permitted',
  });

  assert.equal(kernel.fenceIsOpen(), false);
  assert.deepEqual(kernel.told().slice(0, 3), ['shut', 'del 10.0.0.100', 'del fd00::100']);
});

test('an address that cannot be removed is fenced, even after the fence was lost', () => {
  const { kernel, controller } = holding();
  kernel.removeFence();
  kernel.before.set('del', () => {
    throw new Error('Operation not permitted');
  });

  assert.throws(() => controller.renew(430), { code: 'vip-stuck' });

  assert.equal(kernel.told().at(-1), 'guard 10.0.0.100@eth0');
  assert.equal(kernel.fenceIsOpen(), false);
});

test('stop() releases, removes the fence, and does nothing afterwards', () => {
  const { clock, kernel, controller } = holding();

  controller.stop();

  assert.deepEqual(kernel.told(), ['shut', 'del 10.0.0.100', 'unguard']);
  controller.renew(9_000);
  kernel.plug('eth0');
  clock.advance(10_000);
  assert.deepEqual(kernel.told(), []);
});

test('set() with an expired hold releases', () => {
  const { clock, kernel, controller } = holding();
  clock.pause(400);

  controller.set(leading(400));

  assert.equal(controller.holding(), false);
  assert.ok(kernel.told().includes('del 10.0.0.100'));
});

test('a fence is not opened for a VIP that could not be put', () => {
  const { kernel, controller } = bench();
  kernel.before.set('add', () => {
    throw new Error('no room');
  });

  controller.set(leading(400));

  assert.equal(controller.holding(), false);
  assert.equal(kernel.fenceIsOpen(), false);
});

test('after a drop, kernel events are deferred briefly', () => {
  const { clock, kernel, controller } = holding();
  kernel.removeFence();

  controller.set(following());
  kernel.plug('eth0');
  assert.deepEqual(kernel.told(), ['shut', 'del 10.0.0.100']);
  clock.advance(99);
  assert.deepEqual(kernel.told(), []);

  clock.advance(1);
  assert.deepEqual(kernel.told(), ['guard 10.0.0.100@eth0']);
});

test('all VIPs are put before the fence opens, and announced before anything else', () => {
  const { kernel, controller } = bench();
  controller.set(following([A, B]));
  kernel.told();

  controller.set(leading(400, [A, B]));

  const told = kernel.told().map((line) => line.split(' ').slice(0, 2).join(' '));
  assert.deepEqual(told.slice(0, 3), ['add 10.0.0.100', 'add fd00::100', 'open until']);
  assert.deepEqual([...new Set(told.slice(3))], ['send eth0']);
});

test('a VIP that moves to another interface waits for the fence there', () => {
  const all = holding();
  let lags = true;
  Object.assign(all.kernel, { lags: () => lags });
  const moved = { ...A, interface: 'eth1' };

  all.controller.set(leading(400, [moved]));
  assert.deepEqual(all.kernel.ours(), []);

  lags = false;
  renewFor(200, all);
  assert.deepEqual(all.kernel.ours(), [moved]);
});

test('a new VIP waits until the whole fence covers it, and the others stay', () => {
  const all = holding();
  const lagging = new Set([B.address]);
  Object.assign(all.kernel, { lags: (address: string) => lagging.has(address) });

  all.controller.set(leading(400, [A, B]));
  renewFor(1_000, all);
  assert.deepEqual(all.transitions, []);

  lagging.clear();
  renewFor(200, all);
  assert.deepEqual(all.transitions, ['fd00::100 held in 7: leader']);
});

test('a VIP that is already on its link waits while no part of the fence covers it', () => {
  const all = holding();
  let lacks = true;
  Object.assign(all.kernel, { lags: () => true, lacks: () => lacks });
  all.kernel.put([B], 60);

  all.controller.set(leading(400, [A, B]));
  renewFor(500, all);
  assert.equal(all.controller.holds(B.address), false);

  lacks = false;
  renewFor(200, all);
  assert.equal(all.controller.holds(B.address), true);
});

const MANY = Array.from({ length: 300 }, (_, at) => ({
  ...A,
  address: `10.1.${at >> 8}.${at & 255}`,
}));

/** Holds `A` and `MANY`; all but `urgent` may leave later. */
function holdingMany(urgent?: VipPlacement): Bench {
  const all = bench(silentLogger, (address) => address !== urgent?.address);
  all.controller.set(leading(400, [A, ...MANY]));
  all.clock.advance(100);
  assert.equal(all.kernel.ours().length, 301);
  all.transitions.length = 0;
  return all;
}

/** Advances by single milliseconds, and returns the most VIPs that left in one. */
function largestBatch(
  { clock, controller, kernel }: Bench,
  eachMs = (): void => undefined,
): number {
  let [before, largest] = [kernel.ours().length, 0];
  for (let ms = 0; ms < 100; ms++) {
    controller.renew(clock.now() + 400);
    clock.advance(1);
    eachMs();
    const now = kernel.ours().length;
    [before, largest] = [now, Math.max(largest, before - now)];
  }
  return largest;
}

test('many removed VIPs leave in batches, each fenced until it has gone', () => {
  const all = holdingMany();
  const { controller, kernel } = all;
  let fenced: readonly VipPlacement[] = [A, ...MANY];
  const arm = kernel.arm.bind(kernel);
  kernel.arm = (vips) => {
    fenced = vips;
    arm(vips);
  };

  controller.set(leading(400, [A]));
  assert.deepEqual([kernel.ours().length, controller.isWithdrawing()], [301, true]);
  const largest = largestBatch(all, () => {
    assert.ok(kernel.ours().every(memberOf(fenced)));
    assert.equal(controller.isWithdrawing(), kernel.ours().length > 1);
  });

  assert.equal(largest, WITHDRAWALS_PER_PLAN);
  assert.deepEqual(kernel.ours(), [A]);
  assert.equal(all.transitions.length, MANY.length);
});

test('many VIPs change their interface in batches, and none is on both', () => {
  const all = holdingMany();
  const moved = MANY.map((vip) => ({ ...vip, interface: 'eth1' }));

  all.controller.set(leading(400, [A, ...moved]));
  largestBatch(all, () => {
    const ours = all.kernel.ours().map(({ address }) => address);
    assert.equal(new Set(ours).size, ours.length);
    assert.ok(ours.length >= 301 - 2 * WITHDRAWALS_PER_PLAN);
  });

  assert.deepEqual(new Set(all.kernel.ours()), new Set([A, ...moved]));
});

test('a VIP that may not leave later goes at once, ahead of those that wait', () => {
  const urgent = MANY.at(-1) ?? A;
  const { controller } = holdingMany(urgent);

  controller.set(leading(400, [A]));

  assert.deepEqual([controller.holds(urgent.address), controller.isWithdrawing()], [false, true]);
});

test('VIPs that wait for their withdrawal go with the hold, and are not claimed again', () => {
  for (const next of [following(), leading(900, [A], 8)]) {
    const all = holdingMany();
    all.controller.set(leading(400, [A]));

    all.controller.set(next);

    assert.equal(all.controller.isWithdrawing(), false);
    assert.deepEqual(all.kernel.ours(), next.hold === null ? [] : [A]);
  }
});

test('held VIPs are released in batches before the fence is armed on a new link', () => {
  const all = holdingMany();
  const { kernel } = all;
  const covered = new Set<string>();
  const arm = kernel.arm.bind(kernel);
  let armed: readonly VipPlacement[] = [];
  Object.assign(kernel, {
    uncovered: (places: readonly VipPlacement[]) => places.filter((it) => !covered.has(it.address)),
    lacks: (address: string) => !covered.has(address) && armed.some((it) => it.address === address),
    arm: (vips: readonly VipPlacement[], elsewhere: readonly VipPlacement[]) => {
      const here = new Set(kernel.ours().map(({ address }) => address));
      assert.ok(elsewhere.every(({ address }) => covered.has(address) || !here.has(address)));
      armed = elsewhere;
      arm(vips);
    },
  });

  kernel.plug('eth2', { addresses: [{ address: '10.1.255.1', prefixLength: 16 }] });
  all.controller.check();
  assert.equal(largestBatch(all), 256);
  assert.deepEqual(kernel.ours(), [A]);
  assert.equal(armed.length, MANY.length);

  for (const { address } of MANY) covered.add(address);
  renewFor(500, all);
  assert.equal(kernel.ours().length, 1 + MANY.length);
});
