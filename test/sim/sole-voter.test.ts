/** A sole voter that stops has no successor that could finish the move of its Service VIPs. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { defined } from '../../src/base/assert.ts';
import { decodeState, encodeState } from '../../src/cluster/state/codec.ts';
import { noServices } from '../../src/cluster/state/services.ts';
import type { SimHost } from './host.ts';
import type { SimNet } from './net.ts';
import { FIRST_SERVICE_SEED } from './options.ts';
import { allocate, calmOptions, snapshotWithSpeakers, startCluster } from './scripted.ts';
import { World } from './world.ts';

const vip = '10.1.0.1';

class Pair {
  readonly world = new World(FIRST_SERVICE_SEED);
  readonly voter: SimHost;
  readonly speaker: SimHost;
  readonly net: SimNet;
  readonly holders: () => readonly string[];

  constructor() {
    const options = calmOptions(this.world, { heartbeatMs: 75, promiseMs: 600, jitterMs: 200 });
    const { meta, data } = snapshotWithSpeakers(['n1'], ['n2'], options);
    const snapshot = { meta, data: encodeState({ ...decodeState(data), services: noServices }) };
    const { hosts, net, services } = startCluster(this.world, options, snapshot);
    this.voter = defined(hosts.get('n1'), 'the voter');
    this.speaker = defined(hosts.get('n2'), 'the speaker');
    this.net = net;
    this.holders = () => services.holders(vip);
  }

  async run(ms: number): Promise<void> {
    await this.world.run(this.world.now + ms, () => undefined);
    assert.equal(this.world.failure, null);
  }

  /** The voter holds the VIP, and the speaker's agent is down. */
  async prepare(): Promise<void> {
    await this.run(2_000);
    this.speaker.kill();
    await this.run(4_000);
    allocate(this.voter, [vip]);
    await this.run(1_000);
    assert.deepEqual(this.holders(), ['n1']);
  }

  /** Returns the simulated milliseconds that the stop took. */
  async stopVoter(): Promise<number> {
    const startedAt = this.world.now;
    let isStopped = false;
    this.voter.stop(() => {
      isStopped = true;
    });
    while (!isStopped && this.world.now < startedAt + 10_000) await this.run(10);
    assert.ok(isStopped);
    return this.world.now - startedAt;
  }
}

const delays: Readonly<Record<string, (pair: Pair) => void>> = {
  'messages to the speaker are lost for a moment': ({ net, world }) => {
    net.cut('n1', 'n2');
    world.after(100, () => net.restoreAll());
  },
  "the speaker's disk is slow": ({ speaker, world }) => speaker.disk.stall(world.now + 500),
  'its own disk is slow': ({ voter, world }) => voter.disk.stall(world.now + 400),
};

for (const [name, delay] of Object.entries(delays)) {
  test(`a sole voter hands its VIP over before it stops, although ${name}`, async () => {
    const pair = new Pair();
    await pair.prepare();
    pair.speaker.start();
    await pair.run(500);
    delay(pair);
    await pair.stopVoter();
    await pair.run(600);
    assert.deepEqual(pair.holders(), ['n2']);
  });
}

test('a sole voter does not wait for a speaker that is down', async () => {
  const pair = new Pair();
  await pair.prepare();
  assert.ok((await pair.stopVoter()) < 500);
});
