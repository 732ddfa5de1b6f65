/** Departed members are still tried for their established connections, for a while. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { SILENCE_GRACE_MS, STALL_MS } from '../../../src/base/silence.ts';
import { Departed } from '../../../src/lb/kernel/departed.ts';
import type { ForwardPlan, RelayMember } from '../../../src/lb/ports.ts';
import { ManualClock } from './manual-clock.ts';

function member(last: number, alive = true): RelayMember {
  const address = `10.0.0.${last}`;
  const place = { name: `n${last}`, address, port: 6443, mode: 'masquerade' } as const;
  return { ...place, weight: 1, fresh: alive, alive };
}

function planOf(members: readonly RelayMember[]): ForwardPlan {
  const end = { name: 'api', address: '10.0.0.100', port: 6443, protocol: 'tcp' } as const;
  const relay = { link: 'eth0', leads: true, ownFirst: false, members, macs: [] };
  return { ...end, scheduler: 'round-robin', backends: [], relay };
}

class World {
  readonly clock = new ManualClock();
  readonly silent = new Set<string>();
  probes = 0;
  ends = 0;
  isCutOff = false;
  readonly departed = new Departed({
    clock: this.clock,
    returnsPackets: async (address) => {
      this.probes += 1;
      return !this.silent.has(address);
    },
    isCutOff: () => this.isCutOff,
    onEnd: () => this.ends++,
  });

  tried(members: readonly RelayMember[], frontend = 'api'): readonly string[] {
    const { relay } = this.departed.joinTo({ ...planOf(members), name: frontend });
    return (relay?.members ?? [])
      .filter(({ alive }) => alive)
      .map(({ name, fresh, hasLeft }) =>
        hasLeft === true ? `${name}, ${fresh ? 'all' : 'established only'}` : name,
      );
  }
}

const [one, two, three] = [member(1), member(2), member(3)];

test('a departed member is tried last, until it expires or returns', async () => {
  const world = new World();
  assert.deepEqual(world.tried([one, two, three]), ['n1', 'n2', 'n3']);
  assert.deepEqual(world.tried([one, two]), ['n1', 'n2', 'n3, established only']);
  assert.deepEqual(world.tried([one, two, three]), ['n1', 'n2', 'n3']);
  assert.deepEqual(world.tried([one, three]), ['n1', 'n3', 'n2, established only']);
  await world.clock.advance(300_000);
  assert.equal(world.ends, 1, 'only the last one was still away');
  assert.deepEqual(world.tried([one, three]), ['n1', 'n3']);
});

test('a member that was dead when it left is never tried or probed', async () => {
  const world = new World();
  world.tried([one, member(2, false)]);
  assert.deepEqual(world.tried([one]), ['n1']);
  await world.clock.advance(SILENCE_GRACE_MS);
  assert.equal(world.probes, 0);
});

test('a departed member outlasts a short silence, and is skipped after a long one', async () => {
  const world = new World();
  world.tried([one, two, three]);
  world.tried([one]);
  world.silent.add(two.address).add(three.address);
  await world.clock.advance(SILENCE_GRACE_MS - 1);
  assert.equal(world.ends, 0);
  world.silent.delete(two.address);
  await world.clock.advance(SILENCE_GRACE_MS);
  world.silent.add(two.address);
  await world.clock.advance(SILENCE_GRACE_MS - 1);
  assert.equal(world.ends, 1);
  assert.deepEqual(world.tried([one]), ['n1', 'n2, established only']);
});

test('frontends share the probes of a host, which end when the agent stops', async () => {
  const world = new World();
  for (const frontend of ['api', 'ingress']) {
    world.tried([one, two], frontend);
    world.tried([one], frontend);
  }
  await world.clock.advance(0);
  world.departed.stop();
  await world.clock.advance(SILENCE_GRACE_MS);
  assert.equal(world.probes, 1);
});

test('a departed member outlasts a stall of the network, and then gets its grace', async () => {
  const world = new World();
  world.tried([one, two]);
  world.tried([one]);
  world.silent.add(two.address);
  world.isCutOff = true;
  await world.clock.advance(STALL_MS);
  world.isCutOff = false;
  await world.clock.advance(SILENCE_GRACE_MS);
  assert.deepEqual(world.tried([one]), ['n1', 'n2, established only']);
  await world.clock.advance(SILENCE_GRACE_MS);
  assert.deepEqual(world.tried([one]), ['n1']);
});
