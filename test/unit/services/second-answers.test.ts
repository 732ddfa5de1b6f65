/** When a holder reports that a member's host answers for its VIP, and what the search costs. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { silentLogger } from '../../../src/base/log.ts';
import { findingOf } from '../../../src/cluster/findings/finding.ts';
import { judge } from '../../../src/cluster/findings/verdict.ts';
import type { ClusterState } from '../../../src/cluster/state/state.ts';
import { SecondAnswers } from '../../../src/services/probe/second-answers.ts';
import { ManualClock } from '../lb/manual-clock.ts';

const mac = '02:00:00:00:00:02';

class Holder {
  readonly vips: readonly string[];
  answered: readonly string[] = [];
  isGranted = true;
  lacksStrictArp = false;
  probes = 0;
  batches = 0;
  readonly #clock = new ManualClock();
  readonly #watch: SecondAnswers;

  constructor(count: number, { pool = {}, owner = 'a', grantMs = 1_000 } = {}) {
    this.vips = Array.from({ length: count }, (_, at) => `10.0.1.${at}`);
    const state = {
      spec: { pools: [{ name: 'p', ...pool }] },
      members: [{ id: 'b', name: 'n2', macs: [mac] }],
      services: {
        grantMs,
        allocations: new Map(this.vips.map((it) => [it, { pool: 'p' }])),
        assignments: new Map(this.vips.map((it) => [it, { owner, revoked: false }])),
      },
    } as unknown as ClusterState;
    this.#watch = new SecondAnswers({
      clock: this.#clock,
      log: silentLogger,
      selfId: 'a',
      state: () => state,
      held: () => this.vips,
      isGranted: () => this.isGranted,
      lacksStrictArp: () => this.lacksStrictArp,
      places: () => ({
        place: () => ({ interface: 'eth0', problem: null }),
        linkLocals: new Map(),
      }),
      link: {
        probe: async (_name, { addresses, onLateAnswer }) => {
          this.probes += addresses.length;
          this.batches++;
          for (const address of addresses.filter((it) => this.answered.includes(it)))
            this.#clock.after(125, () => onLateAnswer?.(address, mac));
          return new Map(addresses.map((it) => [it, []]));
        },
      },
    });
    this.#watch.update();
  }

  /** The members that were reported at some point in this time. */
  async run(seconds: number): Promise<string> {
    const names = new Set<string | undefined>();
    for (let step = 0; step < 2 * seconds; step++) {
      await this.#clock.advance(500);
      for (const { subject } of this.#watch.alarms()) names.add(subject);
    }
    return [...names].join();
  }
}

test('a second answer for any one VIP is reported within 50 s, until it ends', async () => {
  for (const count of [1, 7, 200]) {
    for (let delay = 1; delay < 40; delay += 5) {
      const holder = new Holder(count);
      assert.equal(await holder.run(delay), '');
      holder.answered = holder.vips.slice(-1);
      assert.equal(await holder.run(50), 'n2');
      holder.answered = [];
      await holder.run(15);
      assert.equal(await holder.run(30), '');
    }
  }
});

test('a former holder that answers for its grant and 10 s is not reported', async () => {
  for (const grantSeconds of [1, 12]) {
    const holder = new Holder(3, { grantMs: grantSeconds * 1_000 });
    for (let pause = 20; pause < 50; pause++) {
      holder.answered = holder.vips;
      assert.equal(await holder.run(grantSeconds + 10), '');
      holder.answered = [];
      assert.equal(await holder.run(pause), '');
    }
  }
});

test('a VIP costs one probe in 30 s, and none where other members may answer', async () => {
  const holders = [
    new Holder(12),
    new Holder(12, { pool: { announce: 'bgp' } }),
    new Holder(12, { pool: { announce: 'bgp', ecmp: true, arp: true }, owner: 'b' }),
    new Holder(12, { pool: { shared: 'primary' } }),
    Object.assign(new Holder(12), { isGranted: false }),
    Object.assign(new Holder(12), { lacksStrictArp: true }),
  ];
  for (const holder of holders) {
    await holder.run(21);
    holder.probes = 0;
    await holder.run(60);
  }
  assert.deepEqual(
    holders.map(({ probes }) => probes),
    [24, 0, 0, 0, 0, 0],
  );
});

test('a few VIPs cost one batch in 30 s', async () => {
  const holder = new Holder(8);
  await holder.run(21);
  holder.batches = 0;
  await holder.run(90);
  assert.equal(holder.batches, 3);
});

test('a node that reports IPVS without strictARP is not reported a second time', () => {
  const twice = ['n2', 'n3'].map((subject) =>
    findingOf({ code: 'service-vip-answered-twice', subject, message: subject }, { name: 'n1' }),
  );
  const ipvs = findingOf({ code: 'kube-proxy-strict-arp', message: 'IPVS' }, { name: 'n2' });
  assert.deepEqual(judge([...twice, ipvs], 'n1').findings, [twice[1], ipvs]);
});
