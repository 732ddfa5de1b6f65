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
import type { Claim } from '../../../src/vip/ports.ts';
import { FakeClock } from '../../conformance/fakes.ts';
import { checkInvariants } from '../../conformance/vip-invariants.ts';

const [API, SECOND] = ['10.0.0.100', '10.0.0.101'];
const [PRINTER, N2] = ['02:aa:00:00:00:01', '02:00:00:00:00:02'];
const MINUTE_MS = 60_000;

const vip = (address: string, more: Partial<VipSpec> = {}): VipSpec => ({
  address,
  interface: null,
  onConflict: 'defend',
  ...more,
});

/** The member n1, on a link where a printer has the addresses in `printer`. */
function member(vips: readonly VipSpec[], clock = new FakeClock(), disk = { text: '' }) {
  const printer = new Set<string>();
  const probed: string[] = [];
  const armed = new Set<string>();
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
    fence: { ...host.fence, arm: (places) => armed.add(places.map((it) => it.address).join()) },
    source: {
      ...host.source,
      listen: (_vips, onClaim) => {
        hear = onClaim;
      },
    },
    link: {
      ...host.link,
      async probe(_name, { addresses, onAnswer, onRepliesRead }) {
        probed.push(...addresses);
        await turn();
        for (const address of addresses) if (printer.has(address)) onAnswer?.(address, PRINTER);
        onRepliesRead?.();
        return new Map(addresses.map((it) => [it, printer.has(it) ? [PRINTER] : []]));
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
    const members = [{ id: 'n2', name: 'n2', macs: [N2] }];
    state = { ...emptyState, members, spec: { vips: next } } as unknown as ClusterState;
    decide();
  };
  checkInvariants(local, assert.fail);
  local.start();
  setSpec(vips);
  return {
    local,
    printer,
    probed,
    armed,
    setSpec,
    hearsHolder: (address: string) => hear({ address, mac: N2 }),
    held: () => [API, SECOND].filter((address) => local.holds(address)),
    warnings: () => local.alarms().map(({ message }) => message),
    wins() {
      local.probeForConflicts();
      hold = { epoch: 3, deadline: clock.now() + 60 * MINUTE_MS };
      decide();
    },
    async pass(ms = 0) {
      clock.advance(ms);
      await turn();
      await turn();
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
  await n1.pass(1_000);
  assert.deepEqual([n1.held(), n1.warnings(), n1.probed], [[API, SECOND], [], [API]]);
  assert.deepEqual([...n1.armed], [`${API},${SECOND}`], 'the fence never has to be rebuilt');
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

test('a VIP that has had no holder for long is left to the device', async () => {
  const n1 = member([vip(API)]);
  n1.hearsHolder(API);
  n1.printer.add(API);
  await n1.pass(6 * MINUTE_MS);

  n1.wins();
  await n1.pass();
  assert.deepEqual(n1.held(), []);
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
  ['a reboot', 3 * MINUTE_MS, [API]],
  ['a long stop', 6 * MINUTE_MS, []],
] as const) {
  test(`after ${after}, the only voter holds ${held.length} VIPs that a device has`, async () => {
    const [clock, disk] = [new FakeClock(), { text: '' }];
    const killed = member([vip(API)], clock, disk);
    killed.wins();
    await killed.pass();
    await killed.pass(20 * MINUTE_MS);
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
