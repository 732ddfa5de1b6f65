/** When an address of another load balancer counts as silent, and how many probes that takes. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { sleep } from '../../../src/base/clock.ts';
import type { ProbeOutcome } from '../../../src/cluster/service-probes.ts';
import { AnswerWatch } from '../../../src/services/controller/answer-watch.ts';
import { ManualClock } from '../lb/manual-clock.ts';

class Fixture {
  readonly answering: Set<string>;
  readonly idle = new Set<string>();
  addresses: readonly string[];
  probes = 0;
  losses = 0;
  readonly #clock = new ManualClock();
  readonly #watch = new AnswerWatch(
    { clock: this.#clock, findAnswers: (addresses) => this.#probe(addresses) },
    () => undefined,
  );

  constructor(...addresses: string[]) {
    this.addresses = addresses;
    this.answering = new Set(addresses);
  }

  /** The addresses that have counted as silent at some point in this time. */
  async run(forMs: number): Promise<string[]> {
    const silent = new Set<string>();
    for (let ms = 0; ms < forMs; ms += 50) {
      const targets = this.addresses.map((address) => ({
        address,
        pool: 'p',
        balancer: 'other',
        isIdle: this.idle.has(address),
      }));
      for (const [address, answer] of this.#watch.follow(targets))
        if (answer === 'silent') silent.add(address);
      await this.#clock.advance(50);
    }
    return [...silent].sort();
  }

  async #probe(addresses: readonly string[]): Promise<ProbeOutcome[]> {
    this.probes += addresses.length;
    const isLost = this.losses-- > 0;
    const outcomes = addresses.map((it) =>
      this.answering.has(it) && !isLost ? 'answered' : 'silent',
    );
    await sleep(this.#clock, outcomes.includes('silent') ? 350 : 20);
    return outcomes;
  }
}

test('two lost probes are no silence, and a stop is noticed for all addresses', async () => {
  for (const addresses of [['a'], ['a', 'b', 'c']]) {
    const fixture = new Fixture(...addresses);
    assert.deepEqual(await fixture.run(2_000), []);
    fixture.losses = 2;
    assert.deepEqual(await fixture.run(4_000), []);
    fixture.answering.clear();
    assert.deepEqual(await fixture.run(2_000), addresses);
  }
});

test('a load balancer that still runs gets time to fail over', async () => {
  const fixture = new Fixture('a', 'b');
  await fixture.run(1_000);
  fixture.answering.delete('b');
  assert.deepEqual(await fixture.run(9_000), []);
  assert.deepEqual(await fixture.run(7_000), ['b']);
});

test('silence without an endpoint counts only once the load balancer has stopped', async () => {
  const fixture = new Fixture('a', 'b', 'c');
  for (const address of ['b', 'c']) {
    fixture.idle.add(address);
    fixture.answering.delete(address);
  }
  assert.deepEqual(await fixture.run(30_000), []);
  fixture.idle.delete('b');
  assert.deepEqual(await fixture.run(5_000), []);
  fixture.answering.clear();
  assert.deepEqual(await fixture.run(2_000), ['a', 'b', 'c']);
});

test('many addresses cost few probes, and none cost nothing', async () => {
  const fixture = new Fixture(...Array.from({ length: 400 }, (_, at) => `${at}`));
  await fixture.run(19_000);
  const { probes } = fixture;
  assert.ok(probes < 460, `${probes}`);
  fixture.addresses = [];
  await fixture.run(30_000);
  assert.equal(fixture.probes, probes);
});
