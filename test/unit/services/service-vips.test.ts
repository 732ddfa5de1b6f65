/** The holder of Service VIPs on a virtual clock: revocation, refusals, failures and scale. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { silentLogger } from '../../../src/base/log.ts';
import { prng } from '../../../src/base/prng.ts';
import { queueSlice } from '../../../src/base/slices.ts';
import { RESTART_MS } from '../../../src/cluster/spec/graceful-restart.ts';
import { noServices } from '../../../src/cluster/state/services.ts';
import { emptyState } from '../../../src/cluster/state/state.ts';
import { CheckedHolder } from '../../conformance/checked-holder.ts';
import { FakeResponder } from '../../conformance/fake-responder.ts';
import { FakeClock, FakeKernel } from '../../conformance/fakes.ts';
import { linesOf } from '../cluster/alarm-lines.ts';

const [A, B] = ['10.0.8.1', '10.0.8.2'];
const MANY = Array.from({ length: 1_000 }, (_, at) => `10.0.${1 + (at >> 8)}.${at & 0xff}`);
const RIVAL = '02:00:00:00:00:99';
const addresses = [{ address: '10.0.0.1', prefixLength: 16 }];
const pool = {
  name: 'lan',
  addresses: ['10.0.0.0/8'],
  namespaces: [],
  interface: null,
  autoAssign: true,
};
const spec = { ...emptyState.spec, pools: [pool] };

function fail(): never {
  throw new Error('no memory');
}

class Fixture {
  readonly clock = new FakeClock();
  readonly kernel = new FakeKernel(this.clock);
  readonly responder = new FakeResponder();
  readonly responders = { create: () => this.responder, sweep: () => undefined };
  readonly holder: CheckedHolder = new CheckedHolder(
    {
      selfId: 'n1',
      clock: this.clock,
      log: silentLogger,
      table: this.kernel,
      link: this.kernel,
      config: { interface: null, interfaces: {} },
      responders: this.responders,
    },
    () => this.responder,
  );

  constructor(assigned: readonly string[]) {
    this.kernel.plug('eth0', { addresses });
    this.assign(assigned);
  }

  assign(assigned: readonly string[], allocated = assigned, port = 80): void {
    const services = [{ key: 'a/b', uid: '1', ports: [{ protocol: 'tcp', port }] }];
    const vip = (address: string) => ({
      address,
      services,
      pool: pool.name,
      sharingKey: '',
      localMembers: null,
      epoch: 1,
    });
    const allocations = new Map(allocated.map((address) => [address, vip(address)]));
    this.holder.assign(assigned.map(vip), {
      ...emptyState,
      spec,
      services: { ...noServices, allocations },
    });
  }

  /** Lets time pass with a grant every 100 ms. */
  run(forMs: number): void {
    for (let passed = 0; passed < forMs; passed += 100) {
      this.holder.extend(this.clock.now() + 1_000);
      this.clock.advance(100);
    }
  }

  answered(): readonly string[] {
    return this.clock.now() < this.responder.deadline ? [...this.responder.replies.keys()] : [];
  }
}

test('a VIP is held only under a grant, and a revocation is complete on return', () => {
  const it = new Fixture([A, B]);
  it.clock.advance(1_000);
  assert.deepEqual(it.answered(), []);
  it.run(100);
  assert.deepEqual(it.answered(), [A, B]);
  it.assign([B], [A, B], 443);
  assert.deepEqual(it.answered(), [B]);
  it.clock.advance(1_000);
  assert.deepEqual([it.answered(), it.holder.held()], [[], []]);
  it.run(100);
  assert.deepEqual(it.holder.held(), [B]);
  assert.deepEqual([...it.responder.ports], [[B, [{ protocol: 'tcp', port: 443 }]]]);
});

test('the responder expires only without its agent, and not before routers give up', async () => {
  const it = new Fixture([A]);
  const leftMs = (): number => it.responder.expiresAt - it.clock.now();
  it.run(100);
  for (let second = 0; second < 300; second++) {
    it.clock.advance(1_000);
    assert.ok(0.9 * leftMs() > RESTART_MS, 'also without a grant');
  }
  await it.holder.stop();
  it.clock.advance(2 * RESTART_MS);
  assert.ok(leftMs() < 0);
});

test('an address of the host or outside its subnets is refused and never fenced', () => {
  const refused = ['10.0.0.1', '10.9.0.1'];
  const it = new Fixture([A, ...refused]);
  it.run(100);
  assert.deepEqual([...it.responder.armed], [A]);
  it.assign([A], [A, ...refused]);
  it.run(5_000);
  assert.deepEqual(it.holder.refusals(), refused);
  it.assign([A]);
  assert.deepEqual(it.holder.refusals(), []);
});

test('a conflict blocks a claim while it lasts, but only raises an alarm for a held VIP', () => {
  const it = new Fixture([A]);
  it.run(100);
  it.assign([A, B]);
  it.responder.heard.push({ address: A, mac: RIVAL }, { address: B, mac: RIVAL });
  it.run(2_000);
  assert.deepEqual([it.answered(), it.holder.refusals()], [[A], [B]]);
  assert.match(linesOf(it.holder.alarms()).join(), new RegExp(`${A} is also in use by ${RIVAL}`));
  it.run(2_000);
  assert.deepEqual([it.answered(), it.holder.refusals()], [[A, B], []]);
});

test('replies follow the MAC of the link, and a link that is down refuses its pool', () => {
  const it = new Fixture([A]);
  it.run(100);
  it.kernel.plug('eth0', { addresses, mac: RIVAL });
  it.holder.hostChanged();
  assert.equal(it.responder.replies.get(A)?.[11], 0x99);
  it.kernel.plug('eth0', { addresses, up: false });
  it.holder.hostChanged();
  it.run(100);
  assert.deepEqual([it.answered(), it.holder.refusals()], [[], [pool.name]]);
});

for (const method of ['amend', 'silence', 'allow', 'claims', 'intact'] as const) {
  test(`a failure of ${method}() closes the fence, is not thrown, and heals`, (context) => {
    const it = new Fixture([A, B]);
    it.run(100);
    const failing = context.mock.method(it.responder, method, fail);
    it.assign([B]);
    assert.ok(!it.answered().includes(A));
    it.run(100);
    assert.deepEqual([it.answered(), it.holder.refusals()], [[], ['*', '!']]);
    failing.mock.restore();
    it.run(10_200);
    assert.deepEqual([it.answered(), it.holder.refusals()], [[B], []]);
  });
}

test('a failure to fence the VIPs after the grant has ended is not thrown, and heals', (context) => {
  const it = new Fixture([A, B]);
  it.run(100);
  const failing = context.mock.method(it.responder, 'arm', fail);
  it.clock.advance(2_000);
  assert.deepEqual([it.answered(), it.holder.refusals()], [[], ['*', '!']]);
  failing.mock.restore();
  it.run(10_200);
  assert.deepEqual([it.answered(), it.holder.refusals()], [[A, B], []]);
});

test('a host without eBPF refuses all Service VIPs and says why', () => {
  const it = new Fixture([A]);
  it.responders.create = fail;
  it.run(100);
  assert.deepEqual(it.holder.refusals(), ['*', '!']);
  assert.match(it.holder.problems()[0]?.reason ?? '', /need eBPF.*no memory/);
});

test('1,000 VIPs are claimed and announced in batches, and cost nothing while idle', () => {
  const it = new Fixture(MANY);
  const framesAt = new Map<number, number>();
  it.kernel.send = () => {
    framesAt.set(it.clock.now(), (framesAt.get(it.clock.now()) ?? 0) + 1);
    return { ok: true };
  };
  it.run(3_000);
  it.clock.advance(2_000);
  it.run(3_000);
  assert.ok(Math.max(...framesAt.values()) <= 256);

  framesAt.clear();
  it.kernel.links = fail;
  it.responder.arm = fail;
  it.responder.amend = fail;
  it.responder.answer = fail;
  it.run(60_000);
  assert.deepEqual([it.answered().length, framesAt.size], [1_000, 0]);
});

test('a batch of many VIPs never shares a turn with other long work', (context) => {
  const it = new Fixture(MANY);
  const otherAt = new Set<number>();
  const other = (): void => {
    otherAt.add(it.clock.now());
    queueSlice(it.clock, other);
  };
  queueSlice(it.clock, other);
  const batchAt = new Set<number>();
  context.mock.method(it.responder, 'allow', () => batchAt.add(it.clock.now()));
  it.run(3_000);

  assert.equal(it.answered().length, MANY.length);
  assert.deepEqual([...batchAt.intersection(otherAt)], []);
});

test('a failure in a queued batch closes the fence and is not thrown', (context) => {
  const it = new Fixture(MANY);
  it.run(100);
  assert.notDeepEqual(it.answered(), []);
  context.mock.method(it.responder, 'claims', fail);
  it.clock.advance(100);

  assert.deepEqual([it.answered(), it.holder.refusals()], [[], ['*', '!']]);
});

test('claiming or revoking some VIPs does not go through the others', (context) => {
  const it = new Fixture(MANY.slice(100));
  it.run(3_000);
  const arm = context.mock.method(it.responder, 'arm');
  const amend = context.mock.method(it.responder, 'amend');
  const assigned = MANY.slice(0, -50);
  it.assign(assigned);
  assert.equal(it.answered().length, 850);
  it.run(3_000);

  assert.deepEqual(new Set(it.answered()), new Set(assigned));
  assert.deepEqual(it.responder.armed, new Set(assigned));
  assert.equal(arm.mock.callCount(), 0);
  const touched = new Set(amend.mock.calls.flatMap((call) => call.arguments.slice(0, 2).flat()));
  assert.deepEqual(touched, new Set([...MANY.slice(0, 100), ...MANY.slice(-50)]));
});

test('a new MAC reaches all of many VIPs, a bounded number in each turn', (context) => {
  const it = new Fixture(MANY);
  it.run(3_000);
  const amend = context.mock.method(it.responder, 'amend');
  it.kernel.plug('eth0', { addresses, mac: RIVAL });
  it.holder.hostChanged();
  it.assign(MANY.slice(0, -1));
  assert.equal(it.answered().length, MANY.length - 1);
  it.run(3_000);

  const replies = [...it.responder.replies.values()];
  assert.equal(replies.filter((reply) => reply[11] === 0x99).length, MANY.length - 1);
  assert.ok(amend.mock.calls.every(({ arguments: [added] }) => added.length <= 256));
});

test('many VIPs come back after the responder was detached', (context) => {
  const it = new Fixture(MANY);
  it.run(3_000);
  const intact = context.mock.method(it.responder, 'intact', () => false);
  it.assign(MANY.slice(1));
  assert.deepEqual(it.answered(), []);
  intact.mock.restore();
  it.run(3_000);

  assert.deepEqual(new Set(it.answered()), new Set(MANY.slice(1)));
  assert.deepEqual(it.responder.armed, new Set(MANY.slice(1)));
});

test('following only the changes has the same result as a full pass', () => {
  const candidates = [...MANY.slice(0, 80), '10.9.0.1'];
  for (let seed = 1; seed <= 20; seed++) {
    const random = prng(seed);
    const pair = [new Fixture([]), new Fixture([])] as const;
    Object.assign(pair[1].responder, { amend: undefined });
    for (let step = 0; step < 30; step++) {
      // A full pass unfences many removed VIPs 100 ms later, so each step waits longer than that.
      const [choice, share, waitMs] = [random(), random(), 200 + 100 * Math.floor(random() * 15)];
      const assigned = candidates.filter(() => random() < share);
      const results = pair.map((it) => {
        if (choice < 0.1) it.clock.advance(2_000);
        else if (choice < 0.2) it.responder.heard.push({ address: MANY[step] ?? A, mac: RIVAL });
        else if (choice < 0.3) {
          it.kernel.plug('eth0', { addresses, mac: `02:00:00:00:01:${10 + step}` });
          it.holder.hostChanged();
        }
        it.assign(assigned, candidates);
        assert.ok(new Set(it.answered()).isSubsetOf(new Set(assigned)), `seed ${seed}`);
        it.run(waitMs);
        return [it.responder.replies, it.responder.armed, it.holder.held(), it.holder.refusals()];
      });
      assert.deepEqual(results[0], results[1], `seed ${seed}, step ${step}`);
    }
  }
});

test("while a killed agent's responder still spreads, nothing is reported or held", (t) => {
  const it = new Fixture([A]);
  const sweep = t.mock.fn();
  Object.assign(it.responders, { sweep, marker: { set() {}, isLeftSpreading: () => true } });
  const seen = (): unknown[] => [sweep.mock.callCount(), it.holder.controlsKernel(), it.answered()];
  it.holder.start();
  it.run(2_900);
  assert.deepEqual(seen(), [0, false, []]);
  it.run(300);
  assert.deepEqual(seen(), [1, true, [A]]);
});
