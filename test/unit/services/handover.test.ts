/** When a returning holder may claim a VIP whose connections are partly on another host. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate } from 'node:timers/promises';
import { silentLogger } from '../../../src/base/log.ts';
import { recordOf, revocationStamp } from '../../../src/cluster/state/former-owners.ts';
import type { ClusterState } from '../../../src/cluster/state/state.ts';
import {
  ConnectionHandover,
  type ConnectionHandoverDeps,
} from '../../../src/services/holder/handover.ts';
import type { PoolInterfaces } from '../../../src/services/holder/pool-interfaces.ts';
import { ROUTER_LAG_MS } from '../../../src/services/holder/ring.ts';
import type { NextHops } from '../../../src/vip/responder.ts';

const vip = '10.0.0.200';
const otherMac = '02:00:00:00:00:02';
const presumedMac = '02:00:00:00:00:03';
const state = {
  spec: {},
  members: [{ id: 'a' }, { id: 'b' }],
  services: {
    allocations: new Map([[vip, { pool: 'main' }]]),
    assignments: new Map([[vip, { owner: 'a', revoked: false }]]),
    formerOwners: new Map([[vip, [{ id: 'b', releasedWallMs: 0 }]]]),
  },
} as unknown as ClusterState;
const places = {
  links: [{ name: 'eth0', index: 2, mac: '02:00:00:00:00:01' }],
  place: () => ({ interface: 'eth0' }),
} as unknown as PoolInterfaces;

function begin(macOf: (id: string) => string | undefined, first = state) {
  const due: (() => void)[] = [];
  const runTimers = (): void => {
    for (const step of due.splice(0)) step();
  };
  let endDump = (): void => undefined;
  let failDump = (_error: Error): void => undefined;
  let written: NextHops | null | undefined;
  const tracked: unknown[] = [];
  const deps = {
    selfId: 'a',
    log: silentLogger,
    holds: () => false,
    hasAdopted: () => false,
    membersOn: () => ({
      macOf,
      connectionsMacOf: ({ id }: { id: string }) => macOf(id) ?? presumedMac,
      mayBeRunning: () => true,
      presumeSilent: () => undefined,
      probes: { probe: () => new Promise(() => undefined) },
    }),
    clock: {
      now: () => 0,
      wallNow: () => 0,
      after(delayMs: number, step: () => void) {
        if (delayMs === 0) due.push(step);
        return { cancel: () => undefined };
      },
    },
    table: {
      track: (_address: string, link: unknown) => tracked.push(link),
      untrack: () => tracked.pop(),
      prune: () => [].values(),
      hasConnections: async () => false,
      addExisting: () =>
        new Promise<void>((resolve, reject) => {
          endDump = resolve;
          failDump = reject;
        }),
      forward(_address: string, hops: NextHops | null) {
        written = hops;
        return true;
      },
    },
  } as unknown as ConnectionHandoverDeps;
  const handover = new ConnectionHandover(deps, places);
  handover.follow(first);
  return {
    handover,
    tracked,
    runTimers,
    endDump: () => endDump(),
    failDump: () => failDump(new Error('no conntrack')),
    next: () => (written === null ? null : written?.next),
    hops: () => written,
  };
}

test('a VIP is not ready to be claimed before the kernel forwards its packets', async () => {
  // The other host is known before the conntrack dump ends.
  const { handover, runTimers, endDump, next } = begin(() => otherMac);
  await setImmediate();
  runTimers();
  endDump();
  await setImmediate();
  assert.deepEqual([handover.isReady(vip), next()], [false, undefined]);

  runTimers();
  assert.deepEqual([handover.isReady(vip), next()], [true, otherMac]);
});

test('nor is it when the other host has answered from another NIC than presumed', async () => {
  let mac: string | undefined;
  const { handover, runTimers, endDump, next } = begin(() => mac);
  endDump();
  await setImmediate();
  runTimers();
  assert.deepEqual([handover.isReady(vip), next()], [true, presumedMac], 'it awaits no probe');
  mac = otherMac;
  assert.deepEqual([handover.isReady(vip), next()], [false, presumedMac]);
});

test('if conntrack cannot be read, the kernel stops dropping unknown packets', async () => {
  const { handover, runTimers, failDump, next } = begin(() => otherMac);
  failDump();
  await setImmediate();
  runTimers();
  assert.deepEqual([handover.isReady(vip), next()], [true, null]);
});

test('an owner that is failed over does not pass the packets of an adopter to the last host', async () => {
  const members = ['a', 'b', 'c'].map((id) => ({ id, macs: [`mac of ${id}`] }));
  const stateWith = (revoked: boolean, ...records: object[]): ClusterState =>
    ({
      ...state,
      members,
      services: {
        ...state.services,
        assignments: new Map([[vip, { owner: 'a', revoked }]]),
        formerOwners: new Map([[vip, [...records, { id: 'b', releasedWallMs: -60_000 }]]]),
      },
    }) as unknown as ClusterState;
  const { handover, runTimers, endDump, next, hops } = begin(
    (id) => `mac of ${id}`,
    stateWith(false),
  );
  endDump();
  await setImmediate();
  runTimers();
  handover.displace(vip, 'mac of c');
  assert.equal(next(), 'mac of c');
  // The record of a failover is backdated, to before the owner noticed the adopter.
  handover.follow(stateWith(true, recordOf('a', revocationStamp(0, [true]))));
  const exception = { maxHops: 0, to: null, until: ROUTER_LAG_MS };
  assert.deepEqual(hops(), { next: 'mac of b', exception });
});

test('a ring outlasts a missing interface, and follows one that is recreated', () => {
  const { handover, tracked } = begin(() => otherMac);
  const mac = '02:00:00:00:00:01';
  const follow = (...links: object[]): unknown[] => {
    handover.follow(state, { ...places, links } as unknown as PoolInterfaces);
    return tracked;
  };
  assert.deepEqual(follow(), [{ index: 2, mac }]);
  assert.deepEqual(follow({ name: 'eth0', index: 9, mac }), [{ index: 9, mac }]);
  assert.deepEqual(follow({ name: 'eth0', index: 9, mac: otherMac }), [
    { index: 9, mac: otherMac },
  ]);
});
