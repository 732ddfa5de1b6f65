/** When an address of another load balancer counts as silent, and how many probes that takes. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { sleep } from '../../../src/base/clock.ts';
import type { AddressReply } from '../../../src/cluster/service-probes.ts';
import { AnswerWatch } from '../../../src/services/controller/answer-watch.ts';
import type { Answer } from '../../../src/services/controller/foreign-addresses.ts';
import { HEAD_START_MS, HeadStart } from '../../../src/services/controller/head-start.ts';
import type { NodeHost } from '../../../src/services/controller/node-macs.ts';
import { ManualClock } from '../lb/manual-clock.ts';

class Fixture {
  readonly answering: Set<string>;
  readonly idle = new Set<string>();
  addresses: readonly string[];
  answerer: AddressReply = { mac: 'm', host: 'n1' };
  nodes: readonly NodeHost[] = [];
  answers: ReadonlyMap<string, Answer> = new Map();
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
      this.answers = this.#watch.follow(targets, this.nodes);
      for (const [address, answer] of this.answers) if (answer === 'silent') silent.add(address);
      await this.#clock.advance(50);
    }
    return [...silent].sort();
  }

  async #probe(addresses: readonly string[]): Promise<AddressReply[]> {
    this.probes += addresses.length;
    const isLost = this.losses-- > 0;
    const outcomes = addresses.map((it) =>
      this.answering.has(it) && !isLost ? this.answerer : 'silent',
    );
    await sleep(this.#clock, outcomes.includes('silent') ? 350 : 20);
    return outcomes;
  }
}

test('a pause of 2.5 s is no silence, and a stop is noticed for all addresses', async () => {
  for (const addresses of [['a'], ['a', 'b', 'c']]) {
    const fixture = new Fixture(...addresses);
    assert.deepEqual(await fixture.run(2_000), []);
    fixture.losses = 8;
    assert.deepEqual(await fixture.run(4_000), []);
    fixture.answering.clear();
    assert.deepEqual(await fixture.run(4_000), addresses);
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
  assert.deepEqual(await fixture.run(4_000), ['a', 'b', 'c']);
});

test("a device's answer does not keep a Service without endpoints waiting", async () => {
  const fixture = new Fixture('a', 'b');
  fixture.answerer = { mac: 'm' };
  fixture.idle.add('b');
  fixture.answering.delete('b');
  assert.deepEqual(await fixture.run(17_000), ['b']);
});

test('the last of 50 Nodes without a member is named within the head start', async () => {
  const fixture = new Fixture('a');
  fixture.answerer = { mac: 'm' };
  fixture.nodes = Array.from({ length: 50 }, (_, at) => ({
    name: `n${at}`,
    addresses: [`${at}`],
    runsMember: false,
  }));
  fixture.answering.add('49');
  await fixture.run(HEAD_START_MS);
  assert.deepEqual(fixture.answers.get('a'), { mac: 'm', host: 'n49' });
});

test('each head start ends by itself', async () => {
  const clock = new ManualClock();
  const seen: string[][] = [];
  const starts: HeadStart = new HeadStart(clock, () => seen.push([...starts.follow(['a', 'b'])]));
  starts.follow(['a']);
  await clock.advance(10_000);
  assert.equal(starts.follow(['a', 'b']).size, 2);
  for (let step = 0; step < 12; step++) await clock.advance(5_000);
  assert.deepEqual(seen, [['b'], []]);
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
