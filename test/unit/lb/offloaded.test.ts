/** The order in which an IPVS forwarder and its helper process get their work. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate as nextTurn } from 'node:timers/promises';
import { OffloadedForwarder } from '../../../src/lb/helper/offloaded.ts';
import type { ToHelper } from '../../../src/lb/helper/protocol.ts';
import type { ForwardPlan } from '../../../src/lb/ports.ts';
import type { Child } from '../../../src/process/child.ts';
import { ManualClock } from './manual-clock.ts';

const MARKS = { byPlan: [['10.0.0.100 tcp 1', 7]], last: 7 } as const;

function plansOf(count: number, scheduler: ForwardPlan['scheduler']): readonly ForwardPlan[] {
  return Array.from({ length: count }, (_, at) => ({
    name: `f${at}`,
    address: '10.0.0.100',
    port: at + 1,
    protocol: 'tcp',
    scheduler,
    backends: [],
  }));
}

const LARGE = plansOf(257, 'round-robin');
const [GUEST = assert.fail()] = LARGE;

class World {
  /** Calls of the local forwarder and messages to helpers, without the single plans. */
  readonly steps: string[] = [];
  /** Local self-tests wait for this. */
  lodged: Promise<void> = Promise.resolve();
  readonly handedOver = Promise.withResolvers<void>();
  answers = true;
  endHelper = (): void => undefined;
  readonly forwarder = new OffloadedForwarder({
    clock: new ManualClock(),
    table: 'ipvs',
    helpers: { spawn: () => this.#spawn() },
    prepareHost: async () => undefined,
    local: {
      kind: 'ipvs',
      unavailable: () => null,
      set: async () => this.#note('set', undefined),
      installSelfTest: () => this.#note('installSelfTest', this.lodged),
      handOver: async () => {
        this.handedOver.resolve();
        return this.#note('handOver', MARKS);
      },
      clear: async () => this.#note('clear', undefined),
      resetBackend: async () => this.#note('resetBackend', 0),
      endIdle: async () => this.#note('endIdle', 0),
      release: async () => this.#note('release', 0),
      receive: async () => this.#note('receive', 0),
      counts: async () => this.#note('counts', []),
    },
  });

  #note<T>(method: string, result: T): T {
    this.steps.push(`local ${method}`);
    return result;
  }

  #spawn(): Child {
    let reply = (_: unknown): void => undefined;
    return {
      pid: 1,
      onMessage: (listener) => {
        reply = listener;
      },
      onExit: (listener) => {
        this.endHelper = () => listener('was terminated by SIGKILL');
      },
      kill: () => this.endHelper(),
      send: (sent) => {
        const message = sent as ToHelper;
        if ('table' in message) this.steps.push(`helper starts after mark ${message.marks?.last}`);
        if (!('call' in message)) return;
        this.steps.push(`helper ${message.call.method}`);
        if (this.answers) reply({ id: message.id });
      },
    };
  }
}

test('a small IPVS spec needs no helper, whatever its scheduler', async () => {
  const { forwarder, steps } = new World();
  await forwarder.set(plansOf(256, 'source-hash'));
  await forwarder.installSelfTest(GUEST);

  assert.deepEqual(steps, ['local set', 'local installSelfTest']);
});

test('the helper starts after local changes, and gets the plans before any other call', async () => {
  const world = new World();
  const { forwarder, steps } = world;
  const lodged = Promise.withResolvers<void>();
  world.lodged = lodged.promise;
  const first = forwarder.installSelfTest(GUEST);
  const changes = [forwarder.set(LARGE), forwarder.installSelfTest(GUEST)];
  await nextTurn();
  assert.deepEqual(steps, ['local installSelfTest']);

  lodged.resolve();
  await first;
  await world.handedOver.promise;
  await Promise.all([...changes, forwarder.release(GUEST.address)]);

  assert.deepEqual(steps.slice(1), [
    'local handOver',
    'helper starts after mark 7',
    'helper set',
    'helper release',
    'helper installSelfTest',
  ]);
});

test('a self-test gives the plans to the successor of a dead helper first', async () => {
  const world = new World();
  await world.forwarder.set(LARGE);
  world.endHelper();
  await world.forwarder.installSelfTest(GUEST);

  assert.deepEqual(world.steps.slice(-2), ['helper set', 'helper installSelfTest']);
  assert.equal(world.steps.filter((step) => step.startsWith('helper starts')).length, 2);
});

test('clear() does not wait for a helper that hangs', async () => {
  const world = new World();
  await world.forwarder.set(LARGE);
  world.answers = false;
  const refused = assert.rejects(
    world.forwarder.installSelfTest(GUEST),
    /ipvs helper process was terminated/,
  );
  await nextTurn();

  await world.forwarder.clear();

  await refused;
  assert.equal(world.steps.at(-1), 'local clear');
});
