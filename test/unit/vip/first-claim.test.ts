// A non-member's reply to a probe blocks the first claim of that one VIP, and not its failover.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate as turn } from 'node:timers/promises';
import { inMemoryHost } from '../../../src/agent/warm-up/in-memory-host.ts';
import { silentLogger } from '../../../src/base/log.ts';
import type { VipDuty } from '../../../src/cluster/assign.ts';
import type { VipSpec } from '../../../src/cluster/spec/spec.ts';
import { type ClusterState, emptyState } from '../../../src/cluster/state/state.ts';
import type { ClusterView } from '../../../src/cluster/view.ts';
import { LocalVips } from '../../../src/vip/agent/local-vips.ts';
import type { Claim, Link } from '../../../src/vip/ports.ts';
import { FakeClock } from '../../conformance/fakes.ts';
import { checkInvariants } from '../../conformance/vip-invariants.ts';

const [API, SECOND] = ['10.0.0.100', '10.0.0.101'];
const [PRINTER, N2, REMOVED] = ['02:aa:00:00:00:01', '02:00:00:00:00:02', '02:00:00:00:00:03'];
const LINK_LOCAL = 'fe80::1';
const MINUTE_MS = 60_000;

const vip = (address: string, more: Partial<VipSpec> = {}): VipSpec => ({
  address,
  interface: null,
  onConflict: 'defend',
  ...more,
});

const withLinkLocal = (link: Link): Link => ({
  ...link,
  addresses: [...link.addresses, { address: LINK_LOCAL, prefixLength: 64 }],
});

/** The member n1, on a link where a printer has the addresses in `printer`. */
function member(vips: readonly VipSpec[], clock = new FakeClock(), disk = { text: '' }) {
  const printer = new Set<string>();
  const replier = { mac: PRINTER };
  /** The MACs that reply after the printer. */
  const laterRepliers: string[] = [];
  const probed: string[] = [];
  const senders = new Map<string, string | undefined>();
  const armed = new Set<string>();
  const n2Macs = [N2];
  let hear = (_claim: Claim): void => undefined;
  let state = emptyState;
  let hold: VipDuty['hold'] = null;
  const host = inMemoryHost('10.0.0.1');
  const decide = (): void => {
    assert.equal(local.place(state), null, 'a device never makes a member ineligible');
    local.take({ vips: [], hold, reason: 'decided' });
  };
  const local = new LocalVips({
    ...host,
    clock,
    log: silentLogger,
    table: { ...host.table, links: () => host.table.links().map(withLinkLocal) },
    fence: { ...host.fence, arm: (places) => armed.add(places.map((it) => it.address).join()) },
    source: {
      ...host.source,
      listen: (_vips, onClaim) => {
        hear = onClaim;
      },
    },
    link: {
      ...host.link,
      async probe(_name, { addresses, source, onAnswer, onRepliesRead }) {
        probed.push(...addresses);
        for (const address of addresses) senders.set(address, source);
        await turn();
        for (const address of addresses) if (printer.has(address)) onAnswer?.(address, replier.mac);
        onRepliesRead?.();
        const macs = [replier.mac, ...laterRepliers];
        return new Map(addresses.map((it) => [it, printer.has(it) ? macs : []]));
      },
    },
    recentFile: {
      read: () => disk.text,
      write: (text) => {
        disk.text = text;
      },
    },
    view: () => ({ term: 3, state, selfId: 'n1' }) as unknown as ClusterView,
    promiseMs: () => 230,
    placeLater: () => undefined,
    onChange: decide,
  });
  const setSpec = (next: readonly VipSpec[]): void => {
    const members = [{ id: 'n2', name: 'n2', macs: [...n2Macs] }];
    const removedMacs = [REMOVED];
    state = {
      ...emptyState,
      members,
      removedMacs,
      spec: { vips: next },
    } as unknown as ClusterState;
    decide();
  };
  checkInvariants(local, assert.fail);
  local.start();
  setSpec(vips);
  return {
    local,
    printer,
    replier,
    laterRepliers,
    probed,
    senders,
    armed,
    n2Macs,
    setSpec,
    hearsHolder: (address: string) => hear({ address, mac: N2 }),
    held: () => [API, SECOND].filter((address) => local.holds(address)),
    warnings: () => local.alarms().map(({ message }) => message),
    wins() {
      local.probeForConflicts();
      hold = { epoch: 3, deadline: clock.now() + 60 * MINUTE_MS };
      decide();
    },
    loses() {
      hold = null;
      decide();
    },
    async pass(ms = 0) {
      clock.advance(ms);
      await turn();
      await turn();
    },
    async passSeconds(seconds: number) {
      for (let passed = 0; passed < seconds; passed++) await this.pass(1_000);
    },
  };
}

test('a failover does not wait for the probe, which only names the device', async () => {
  const n1 = member([vip(API)]);
  n1.printer.add(API);
  n1.hearsHolder(API);

  n1.wins();
  assert.deepEqual(n1.held(), [API]);

  await n1.pass();
  assert.deepEqual(n1.held(), [API]);
  assert.deepEqual(n1.warnings(), [`${API} is also in use by ${PRINTER}, which is not a member`]);
});

test('a VIP that was never held stays with the device in a failover, until that has gone', async () => {
  const n1 = member([vip(API), vip(SECOND)]);
  n1.printer.add(API);
  n1.hearsHolder(SECOND);

  n1.wins();
  await n1.pass();
  assert.deepEqual(n1.held(), [SECOND]);
  const [blocked] = n1.local.placed();
  assert.equal(blocked?.heldBack, `a non-member host, ${PRINTER}, answers for ${API}`);
  assert.equal(blocked?.problem, null, 'relaying for another holder must go on');

  n1.probed.length = 0;
  n1.printer.clear();
  await n1.passSeconds(5);
  assert.deepEqual([n1.held(), n1.warnings()], [[API, SECOND], []]);
  assert.deepEqual(new Set(n1.probed), new Set([API]));
  assert.deepEqual([...n1.armed], [`${API},${SECOND}`], 'the fence never has to be rebuilt');
});

test("a VIP is not taken during another cluster's failover", async () => {
  const n1 = member([vip(API)]);
  n1.printer.add(API);
  n1.wins();
  await n1.passSeconds(10);

  for (let failovers = 0; failovers < 3; failovers++) {
    n1.printer.clear();
    await n1.passSeconds(4);
    n1.printer.add(API);
    await n1.passSeconds(1);
    assert.deepEqual(n1.held(), []);
  }
});

test('an IPv6 probe has a sender only if the VIP is defended', async () => {
  const [defended, unheld] = ['fd00::100', 'fd00::101'];
  const n1 = member([API, defended, unheld].map((it) => vip(it, { interface: 'eth0' })));
  for (const address of [API, defended]) n1.hearsHolder(address);

  n1.wins();

  const senders = [API, defended, unheld].map((it) => n1.senders.get(it));
  assert.deepEqual(senders, [undefined, LINK_LOCAL, undefined]);
});

test("a former member's reply refuses a new VIP, and a member's reply does not", async () => {
  for (const [mac, used] of [
    [REMOVED, [{ address: API, mac: REMOVED }]],
    [N2, []],
  ] as const) {
    const n1 = member([]);
    n1.printer.add(API);
    n1.replier.mac = mac;
    assert.deepEqual(await n1.local.findUsed([vip(API)]), used);
  }
});

test('with `yield`, a failover leaves the VIP to the device', async () => {
  const n1 = member([vip(API), vip(SECOND, { onConflict: 'yield' })]);
  n1.printer.add(SECOND);
  for (const address of [API, SECOND]) n1.hearsHolder(address);

  n1.wins();
  assert.deepEqual(n1.held(), [API]);
  await n1.pass();
  assert.deepEqual(n1.held(), [API]);
});

test('a conflict ends when the log shows that the replier is a member', async () => {
  const vips = [vip(API, { onConflict: 'yield' })];
  const n1 = member(vips);
  n1.printer.add(API);
  n1.local.probeForConflicts();
  await n1.passSeconds(2);
  assert.equal(n1.warnings().length, 1);

  n1.n2Macs.push(PRINTER);
  n1.setSpec(vips);
  await n1.passSeconds(1);
  assert.deepEqual(n1.warnings(), []);
  n1.printer.clear();
  n1.wins();
  await n1.pass();
  assert.deepEqual(n1.held(), [API]);
});

test('a conflict ends when the log shows that both repliers are members', async () => {
  const vips = [vip(API, { onConflict: 'yield' })];
  const n1 = member(vips);
  n1.printer.add(API);
  n1.local.probeForConflicts();
  await n1.passSeconds(2);
  n1.replier.mac = '02:00:00:00:00:77';
  await n1.passSeconds(2);
  assert.equal(n1.warnings().length, 1);

  n1.n2Macs.push(PRINTER, n1.replier.mac);
  n1.setSpec(vips);
  await n1.passSeconds(1);
  assert.deepEqual(n1.warnings(), []);
});

test('a device that has replied beside a new member is not forgotten with it', async () => {
  const vips = [vip(API, { onConflict: 'yield' })];
  const n1 = member(vips);
  n1.printer.add(API);
  n1.laterRepliers.push('02:00:00:00:00:77');
  n1.local.probeForConflicts();
  await n1.passSeconds(2);

  n1.n2Macs.push(PRINTER);
  n1.setSpec(vips);
  n1.printer.clear();
  await n1.passSeconds(3);
  n1.wins();
  await n1.pass();
  assert.deepEqual(n1.held(), []);
});

/** The wall clock steps after a suspension too, which the monotonic clock does not count. */
class SteppedClock extends FakeClock {
  steppedMs = 0;
  override wallNow = (): number => super.wallNow() + this.steppedMs;
}

for (const [after, passedMs, steppedMs, held] of [
  ['half a minute without a holder', MINUTE_MS / 2, 0, [API]],
  ['two minutes without a holder', 2 * MINUTE_MS, 0, []],
  ['a forward step of the clock', 0, 2 * MINUTE_MS, [API]],
  ['a backward step of the clock', 1_000, -10 * MINUTE_MS, [API]],
  ['two minutes and a backward step of the clock', 2 * MINUTE_MS, -2 * MINUTE_MS, []],
] as const) {
  test(`after ${after}, a new leader holds ${held.length} VIPs that a device has`, async () => {
    const clock = new SteppedClock();
    const n1 = member([vip(API)], clock);
    n1.hearsHolder(API);
    n1.printer.add(API);
    clock.steppedMs = steppedMs;
    await n1.pass(passedMs);

    n1.wins();
    await n1.pass();
    assert.deepEqual(n1.held(), held);
  });
}

for (const [after, stalledMs, held] of [
  ['an hour', 0, [API]],
  ['a stall of two minutes', 2 * MINUTE_MS, []],
] as const) {
  test(`a holder that loses its lease after ${after} claims ${held.length} VIPs again`, async () => {
    const clock = new SteppedClock();
    const n1 = member([vip(API)], clock);
    n1.wins();
    await n1.pass();
    await n1.pass(59 * MINUTE_MS);
    n1.printer.add(API);
    clock.pause(stalledMs);
    // The overdue save may run before the release.
    await n1.pass();
    n1.loses();

    n1.wins();
    await n1.pass();
    assert.deepEqual(n1.held(), held);
  });
}

for (const [after, isAcknowledged, held] of [
  ['a forward step of the clock', true, [API]],
  ['a suspension', false, []],
] as const) {
  test(`a holder that loses its lease just after ${after} claims ${held.length} VIPs again`, async () => {
    const clock = new SteppedClock();
    const n1 = member([vip(API)], clock);
    n1.wins();
    await n1.passSeconds(15);
    n1.printer.add(API);
    const sentBefore = clock.now();
    clock.steppedMs = 2 * MINUTE_MS;
    for (let heartbeats = 0; heartbeats < 3; heartbeats++) {
      await n1.pass(50);
      // After a suspension, only the replies to earlier heartbeats can still arrive.
      n1.local.confirmed(isAcknowledged ? clock.now() : sentBefore);
    }
    await n1.pass(50);
    n1.loses();

    n1.wins();
    await n1.pass();
    assert.deepEqual(n1.held(), held);
  });
}

test('a step of the clock does not cost a holder its VIP, nor a later restart', async () => {
  const [clock, disk] = [new SteppedClock(), { text: '' }];
  const killed = member([vip(API)], clock, disk);
  killed.wins();
  await killed.pass();
  killed.printer.add(API);
  clock.steppedMs = 10 * MINUTE_MS;
  killed.setSpec([vip(API)]);
  await killed.passSeconds(10);
  assert.deepEqual(killed.held(), [API]);

  const n1 = member([vip(API)], clock, disk);
  n1.printer.add(API);
  n1.wins();
  assert.deepEqual(n1.held(), [API]);
});

test('a failover of many VIPs waits for no probe, although each is announced seldom', async () => {
  const more = Array.from({ length: 510 }, (_, at) =>
    vip(`fd00::${at + 1}`, { interface: 'eth0' }),
  );
  const n1 = member([vip(API), ...more]);
  n1.hearsHolder(API);
  n1.printer.add(API);
  await n1.pass(160_000);

  n1.wins();
  for (let turns = 0; turns < 100 && n1.held().length === 0; turns++) await n1.pass(1);
  assert.deepEqual(n1.held(), [API]);
});

test('a leader probes a VIP that enters the spec, and forgets a conflict that leaves it', async () => {
  const n1 = member([vip(API)]);
  n1.printer.add(SECOND);
  n1.wins();
  await n1.pass();

  n1.setSpec([vip(API), vip(SECOND)]);
  assert.deepEqual(n1.held(), [API]);
  await n1.pass();
  assert.deepEqual([n1.held(), n1.warnings().length], [[API], 1]);

  n1.setSpec([vip(API)]);
  await n1.pass(1_000);
  assert.deepEqual(n1.warnings(), []);
});

test('an address that was found free just before it was added is not probed again', async () => {
  const n1 = member([]);
  n1.printer.add(SECOND);
  n1.wins();

  const added = [vip(API), vip(SECOND), vip('10.0.0.102', { interface: 'none' })];
  assert.deepEqual(await n1.local.findUsed(added), [{ address: SECOND, mac: PRINTER }]);
  n1.setSpec([vip(API)]);

  assert.deepEqual([n1.held(), n1.probed, n1.warnings()], [[API], [API, SECOND], []]);
});

test('the takeover of a migration waits for no probe', async () => {
  const n1 = member([vip(API, { interface: 'none' })]);
  n1.wins();
  await n1.pass(10 * MINUTE_MS);

  n1.setSpec([vip(API)]);
  assert.deepEqual(n1.held(), [API]);
});

for (const [after, stopMs, held] of [
  ['a restart', 45_000, [API]],
  ['a stop of two minutes', 2 * MINUTE_MS, []],
] as const) {
  test(`after ${after}, the only voter holds ${held.length} VIPs that a device has`, async () => {
    const [clock, disk] = [new FakeClock(), { text: '' }];
    const killed = member([vip(API)], clock, disk);
    killed.wins();
    await killed.pass();
    await killed.pass(20 * MINUTE_MS - 1);
    const later = new FakeClock();
    later.advance(clock.now() + stopMs);

    const n1 = member([vip(API)], later, disk);
    n1.printer.add(API);
    n1.wins();
    await n1.pass();
    assert.deepEqual(n1.held(), held);
  });
}

test('a record that is damaged or from the future does not count', async () => {
  const clock = new FakeClock();
  const n1 = member([vip(API), vip(SECOND)], clock, {
    text: `${API} \0\0\n\n${SECOND} ${clock.wallNow() + MINUTE_MS}`,
  });
  n1.printer.add(API).add(SECOND);

  n1.wins();
  await n1.pass();
  assert.deepEqual(n1.held(), []);
});

test('a VIP that fits no interface is reported, and costs the others nothing', async () => {
  const n1 = member([vip(API), vip('192.168.9.9'), vip(SECOND, { interface: 'eth9' })]);

  n1.wins();
  await n1.pass();

  assert.deepEqual(n1.held(), [API]);
  assert.match(n1.local.misplacement() ?? '', /192\.168\.9\.9/);
});
