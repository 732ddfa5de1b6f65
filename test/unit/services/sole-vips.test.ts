/** A VIP that only one member can hold, through the end of its agent and the start of the next. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate as turn } from 'node:timers/promises';
import { silentLogger } from '../../../src/base/log.ts';
import type { PoolSpec } from '../../../src/cluster/spec/spec.ts';
import { noServices } from '../../../src/cluster/state/services.ts';
import { SOLE_MS } from '../../../src/cluster/state/sole-vips.ts';
import { emptyState, type Member } from '../../../src/cluster/state/state.ts';
import { CheckedHolder } from '../../conformance/checked-holder.ts';
import { FakeResponder } from '../../conformance/fake-responder.ts';
import { FakeClock, FakeKernel } from '../../conformance/fakes.ts';

const [SOLE, MOVABLE, STRICT] = ['10.0.1.1', '10.0.1.2', '10.0.2.1'];
const common = { namespaces: [], interface: null, autoAssign: true };
const pools: readonly PoolSpec[] = [
  { ...common, name: '1', addresses: ['10.0.1.0/24'], onQuorumLoss: 'keep' },
  { ...common, name: '2', addresses: ['10.0.2.0/24'] },
];
const OTHER_MAC = '02:00:00:00:01:02';

interface Facts {
  readonly isAssigned?: boolean;
  /** Of SOLE. */
  readonly localMembers?: readonly string[];
  readonly isDrained?: boolean;
}

/** One host, whose kernel and data directory outlast its agents. */
class Fixture {
  readonly clock = new FakeClock();
  /** The one that is attached. */
  responder: FakeResponder | null = null;
  recorded: readonly string[] = [];
  recordedWallMs = 0;
  isAnsweredElsewhere = false;
  onSend: () => void = () => undefined;
  holder = this.start();

  start(): CheckedHolder {
    const table = new FakeKernel(this.clock);
    table.plug('eth0', { addresses: [{ address: '10.0.0.1', prefixLength: 16 }] });
    this.holder = new CheckedHolder(
      {
        selfId: 'n1',
        clock: this.clock,
        log: silentLogger,
        table,
        link: {
          send: () => {
            this.onSend();
            return { ok: true };
          },
          probe: async (_name, { addresses }) =>
            new Map(addresses.map((it) => [it, this.isAnsweredElsewhere ? [OTHER_MAC] : []])),
        },
        config: { interface: null, interfaces: {} },
        responders: {
          create: (_log, isStaged) => {
            const responder = new FakeResponder();
            responder.activate = () => {
              this.responder = responder;
            };
            if (!isStaged) responder.activate();
            return responder;
          },
          sweep: () => {
            this.responder = null;
          },
          soleRecord: {
            set: async (all) => {
              this.recorded = all;
              this.recordedWallMs = this.clock.wallNow();
            },
            writtenWallMs: () => this.recordedWallMs,
            left: () => this.recorded,
          },
        },
      },
      () => this.responder,
    );
    this.holder.start();
    this.assign();
    return this.holder;
  }

  assign({ isAssigned = true, localMembers = ['n1'], isDrained = false }: Facts = {}): void {
    const vip = { services: [], sharingKey: '', epoch: 1 };
    const vips = [
      { ...vip, address: SOLE, pool: '1', localMembers },
      { ...vip, address: MOVABLE, pool: '1', localMembers: null },
      { ...vip, address: STRICT, pool: '2', localMembers: ['n1'] },
    ];
    const members = [
      {
        id: 'n1',
        address: '10.0.0.1:7443',
        macs: [],
        joinsAs: 'voter',
        draining: isDrained,
        isDrainForced: isDrained,
      },
      { id: 'n2', address: '10.0.0.2:7443', macs: [OTHER_MAC], joinsAs: 'voter' },
    ] as unknown as Member[];
    const services = { ...noServices, allocations: new Map(vips.map((it) => [it.address, it])) };
    const spec = { ...emptyState.spec, pools };
    this.holder.assign(isAssigned ? vips : [], { ...emptyState, spec, members, services });
  }

  /** Returns whether SOLE was answered throughout. */
  async run(forMs: number, isGranted: boolean): Promise<boolean> {
    let isUp = true;
    for (let passed = 0; passed < forMs; passed += 5) {
      if (isGranted && passed % 100 === 0 && this.holder.controlsKernel())
        this.holder.extend(this.clock.now() + 1_000);
      this.clock.advance(5);
      this.holder.check();
      await turn();
      isUp &&= this.answered().includes(SOLE);
    }
    return isUp;
  }

  answered(): string[] {
    return [SOLE, MOVABLE, STRICT].filter((it) => this.responder?.answers(it, this.clock.now()));
  }

  hearClaim(): void {
    this.isAnsweredElsewhere = true;
    this.responder?.hear({ address: SOLE, mac: OTHER_MAC }, this.clock.now());
  }
}

async function holding(): Promise<Fixture> {
  const it = new Fixture();
  await it.run(300, true);
  assert.deepEqual([it.answered(), it.recorded], [[SOLE, MOVABLE, STRICT], [SOLE]]);
  return it;
}

test('it stays through the revocation, the stop and the next start, and no other VIP does', async () => {
  const it = await holding();
  it.assign({ isAssigned: false });
  assert.equal(await it.run(12_000, true), true);
  await it.holder.stop();
  assert.deepEqual([...(it.responder?.armed ?? [])], [SOLE]);
  assert.equal(await it.run(2_000, false), true);

  const previous = it.responder;
  it.start();
  assert.equal(it.holder.controlsKernel(), false);
  assert.equal(await it.run(2_000, false), true);
  assert.notEqual(it.responder, previous);
  assert.deepEqual([it.answered(), it.holder.controlsKernel()], [[SOLE], true]);
  assert.equal(await it.run(500, true), true);
  assert.deepEqual([it.answered(), it.holder.stateOf(SOLE)], [[SOLE, MOVABLE, STRICT], 'held']);
});

for (const [name, disturb] of Object.entries({
  'a late revocation': (it: Fixture) => it.assign({ isAssigned: false }),
  'a stall': (it: Fixture) => it.clock.pause(3_000),
})) {
  test(`it stays through ${name} at any moment of the takeover`, async () => {
    for (let afterMs = 0; afterMs <= 200; afterMs += 10) {
      const it = await holding();
      await it.holder.stop();
      it.start();
      await it.run(afterMs, false);
      disturb(it);
      assert.equal(await it.run(1_000, false), true, `after ${afterMs} ms`);
      assert.deepEqual([it.holder.controlsKernel(), it.holder.held()], [true, [SOLE]]);
    }
  });
}

test('it outlasts an agent that hangs, but not forever', async () => {
  const it = await holding();
  it.clock.pause(5_000);
  assert.deepEqual(it.answered(), [SOLE]);
  assert.equal(await it.run(1_000, false), true);
  assert.deepEqual(it.holder.held(), [SOLE]);
  it.clock.pause(SOLE_MS);
  assert.deepEqual(it.answered(), []);
});

test('neither a resumed nor a restarted agent takes it back from another holder', async () => {
  for (const restarts of [false, true]) {
    const it = await holding();
    if (restarts) await it.holder.stop();
    it.clock.pause(2_000);
    it.hearClaim();
    if (restarts) it.start();
    for (let round = 0; round < 400; round++) assert.equal(await it.run(5, false), false);
    assert.equal(it.holder.controlsKernel(), true);
  }
});

test('it is released like any other once it can move, or its member is drained by force', async () => {
  for (const facts of [{ localMembers: ['n1', 'n2'] }, { localMembers: [] }, { isDrained: true }]) {
    const it = await holding();
    it.assign({ ...facts, isAssigned: false });
    assert.deepEqual(it.answered(), []);
    await it.holder.stop();
    assert.deepEqual(it.recorded, []);
  }
});

test('an agent that stops before it has taken over leaves the VIP to the next', async () => {
  const it = await holding();
  await it.holder.stop();
  await it.start().stop();
  assert.deepEqual([await it.run(500, false), it.recorded], [true, [SOLE]]);
});

test('an agent that stops in any phase of its takeover leaves the VIP to the next', async () => {
  const it = await holding();
  await it.holder.stop();
  const previous = it.responder;
  let stops = 0;
  for (it.start(); ; it.start()) {
    await it.run(5 * stops++, false);
    if (it.holder.controlsKernel()) break;
    await it.holder.stop();
    assert.deepEqual([it.responder === previous, it.recorded], [true, [SOLE]]);
  }
  assert.ok(stops > 5);
  assert.deepEqual([it.responder === previous, it.answered()], [false, [SOLE]]);
});

/** Starts the next agent after `stopMs`, beside a device that has the sole VIP's address. */
async function besideDevice(stopMs: number): Promise<Fixture> {
  const it = await holding();
  await it.holder.stop();
  it.clock.advance(stopMs);
  it.isAnsweredElsewhere = true;
  it.start();
  await it.run(1_000, false);
  it.onSend = () => it.responder?.hear({ address: SOLE, mac: '02:00:00:00:00:99' }, it.clock.now());
  await it.run(1_000, true);
  return it;
}

test('a device that has its address does not keep the next agent from claiming it', async () => {
  const it = await besideDevice(2_000);
  assert.deepEqual([it.holder.stateOf(SOLE), it.holder.refusals()], ['held', []]);
  assert.ok(it.holder.alarms().some(({ code }) => code === 'service-vip-conflict'));
});

test('after two minutes, the next agent leaves the address to the device', async () => {
  const it = await besideDevice(120_000);
  assert.ok(it.holder.refusals().includes(SOLE));
});
