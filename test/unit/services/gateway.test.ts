/** The routes through a pool's gateway, and the warning for a pool without one. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate } from 'node:timers/promises';
import { silentLogger } from '../../../src/base/log.ts';
import { outranks } from '../../../src/cluster/route-rank.ts';
import { specToDocument } from '../../../src/cluster/spec/document.ts';
import { parseSpecDocument } from '../../../src/cluster/spec/parse.ts';
import { gatewaySlots, gatewayWarnings } from '../../../src/cluster/spec/pool-gateway.ts';
import type { PoolSpec } from '../../../src/cluster/spec/spec.ts';
import { noServices } from '../../../src/cluster/state/services.ts';
import { type ClusterState, emptyState } from '../../../src/cluster/state/state.ts';
import { Gateways, type GatewaysDeps } from '../../../src/services/gateway/gateways.ts';
import {
  CONFIRM_EVERY_MS,
  type Liveness,
  observe,
  rankOf,
} from '../../../src/services/gateway/liveness.ts';
import { gatewayRoutes } from '../../../src/services/gateway/plan.ts';
import { returnPathProblems } from '../../../src/services/gateway/return-path.ts';
import { PoolInterfaces } from '../../../src/services/holder/pool-interfaces.ts';
import type { Link } from '../../../src/vip/ports.ts';
import { FakeClock } from '../../conformance/fakes.ts';

const link = (index: number, name: string, cidrs: readonly string[]): Link => ({
  index,
  name,
  mac: `02:00:00:00:00:0${index}`,
  up: true,
  loopback: false,
  carrierChanges: 0,
  carriers: [],
  defaultRouteOf: index === 1 ? [4, 6] : [],
  addresses: cidrs.map((cidr) => {
    const [address = '', length] = cidr.split('/');
    return { address, prefixLength: Number(length) };
  }),
});
const links = [
  link(1, 'mgmt', ['10.0.0.1/24', 'fd00::1/64']),
  link(2, 'lan', ['10.0.1.1/24']),
  link(3, 'dmz', ['fe80::3/64']),
];

const pool = (fields: Partial<PoolSpec>): PoolSpec => ({
  name: 'dmz',
  namespaces: [],
  interface: 'dmz',
  autoAssign: true,
  addresses: ['10.0.50.16/28', 'fd50::200-fd50::220'],
  ...fields,
});

function stateOf(pools: readonly PoolSpec[], leased: readonly string[] = []): ClusterState {
  const common = { pool: 'dmz', services: [], sharingKey: '', localMembers: null };
  const allocations = new Map(leased.map((address) => [address, { ...common, address }]));
  return {
    ...emptyState,
    spec: { ...emptyState.spec, pools },
    services: { ...noServices, allocations },
  };
}

const placesOf = (state: ClusterState): PoolInterfaces =>
  new PoolInterfaces(state, links, { interface: null, interfaces: {} });

function routesOf(state: ClusterState, ownAddress = '10.0.0.1'): string[] {
  return gatewayRoutes(state, placesOf(state), ownAddress).map((route) => {
    const subnets = route.subnets.map((it) => `${it.address}/${it.prefixLength}`);
    const flags = `${route.hasAddress ? ' addressed' : ''}${route.isNodeLink ? ' node' : ''}`;
    return `${route.ranges} via ${route.gateway} on ${route.interface} [${subnets}]${flags}`;
  });
}

test('each family with a gateway gets a route on the interface of the pool', () => {
  assert.deepEqual(routesOf(stateOf([pool({ gateway: ['10.0.50.1/24', 'fe80::1'] })])), [
    '10.0.50.16-10.0.50.31 via 10.0.50.1 on dmz [10.0.50.1/24]',
    'fd50::200-fd50::220 via fe80::1 on dmz []',
  ]);
  assert.deepEqual(routesOf(stateOf([pool({})])), []);
  assert.deepEqual(routesOf(stateOf([pool({ gateway: ['10.0.50.1'], interface: 'absent' })])), []);
});

test("without an interface, it is the one in the gateway's subnet", () => {
  const addresses = ['10.0.0.200', '10.0.1.1-10.0.1.9'];
  const state = stateOf([pool({ addresses, interface: null, gateway: ['10.0.1.254'] })]);
  const expected = `${addresses} via 10.0.1.254 on lan [10.0.1.1/24] addressed`;
  assert.deepEqual(routesOf(state), [expected]);
  assert.deepEqual(routesOf(state, '10.0.1.1'), [`${expected} node`]);
});

test('a DHCP pool and a deleted one route only the addresses in use', () => {
  for (const fields of [{ dhcp: true, addresses: [] }, { deleted: true }] as const) {
    const pools = [pool({ ...fields, gateway: ['10.0.50.1'] })];
    assert.deepEqual(routesOf(stateOf(pools)), []);
    assert.deepEqual(routesOf(stateOf(pools, ['10.0.50.17'])), [
      '10.0.50.17 via 10.0.50.1 on dmz []',
    ]);
  }
});

test('slots are distinct, and do not depend on the position of a pool', () => {
  const pools = Array.from({ length: 64 }, (_, at) =>
    pool({ name: `p${at}`, gateway: ['10.0.50.1'] }),
  );
  const slots = [...gatewaySlots(pools).values()].sort((a, b) => a - b);
  assert.deepEqual(
    slots,
    Array.from({ length: 63 }, (_, at) => at + 1),
  );
  assert.equal(
    gatewaySlots(pools.slice(2, 3)).get('p2'),
    gatewaySlots(pools.slice(0, 3)).get('p2'),
  );
});

test('a pool is pointed out for each family whose replies take another link', () => {
  const familiesOf = (fields: Partial<PoolSpec>): number[] => {
    const state = stateOf([pool(fields)]);
    return returnPathProblems(state, placesOf(state)).map(({ family }) => family);
  };
  assert.deepEqual(familiesOf({}), [4, 6]);
  assert.deepEqual(familiesOf({ gateway: ['10.0.50.1'] }), [6]);
  for (const fields of [
    { interface: 'mgmt' },
    { interface: 'none' },
    { interface: 'absent' },
    { interface: null, interfaces: ['dmz', 'mgmt'] },
    { announce: 'route' },
  ] as const)
    assert.deepEqual(familiesOf(fields), [], JSON.stringify(fields));
});

test('a failure is reported and retried only while a pool has a gateway', async () => {
  const members = [{ id: 'n1', address: '10.0.0.1:7443', joinsAs: 'voter', macs: [] }];
  const withPool = (fields: Partial<PoolSpec>): ClusterState =>
    ({ ...stateOf([pool(fields)]), members }) as unknown as ClusterState;
  let state = withPool({});
  const timers: (() => void)[] = [];
  const gateways = new Gateways({
    clock: { after: (_delayMs: number, step: () => void) => timers.push(step) },
    kernel: { apply: () => Promise.reject(new Error('no nft')) },
    log: silentLogger,
    selfId: 'n1',
    state: () => state,
    places: () => placesOf(state),
    ipOf: (host: string) => host,
  } as unknown as GatewaysDeps);
  const outcome = async (): Promise<unknown> => {
    gateways.changed();
    timers.shift()?.();
    await setImmediate();
    return [gateways.alarms().map(({ code }) => code), timers.length];
  };
  gateways.start();
  assert.deepEqual(await outcome(), [[], 0]);
  state = withPool({ gateway: ['10.0.50.1'] });
  assert.deepEqual(await outcome(), [['service-gateway-failing'], 1]);
  state = withPool({});
  assert.deepEqual(await outcome(), [[], 0]);
});

test('a link that comes back gets its routes at once, also during a check', async () => {
  const members = [{ id: 'n1', address: '10.0.0.1:7443', joinsAs: 'voter', macs: [] }];
  const state = {
    ...stateOf([pool({ gateway: ['10.0.50.1'] })]),
    members,
  } as unknown as ClusterState;
  let current = links;
  let writes = 0;
  const gateways = new Gateways({
    clock: { now: () => 0, after: () => ({ cancel: () => undefined }) },
    kernel: {
      apply: async () => {
        writes += 1;
        return [];
      },
      answers: () => true,
      close: () => undefined,
    },
    log: silentLogger,
    selfId: 'n1',
    state: () => state,
    places: () => new PoolInterfaces(state, current, { interface: null, interfaces: {} }),
    ipOf: (host: string) => host,
  } as unknown as GatewaysDeps);
  const writesAfter = (changed: Link[]): number => {
    current = changed;
    gateways.hostChanged();
    return writes;
  };
  const down = links.map((it) => ({ ...it, up: it.name !== 'dmz' }));
  gateways.start();
  await setImmediate();
  assert.equal(writesAfter([...links, link(4, 'veth1', [])]), 1, "a pod's link");
  assert.equal(writesAfter(down), 2);
  await setImmediate();
  assert.equal(writesAfter(links), 3);
  await setImmediate();

  assert.equal(writesAfter(down), 4);
  assert.equal(writesAfter(links), 4, 'the check is still running');
  await setImmediate();
  assert.equal(writes, 5);
  gateways.stop();
  assert.equal(writesAfter(down), 5);
});

test('a link that is up before it accepts routes gets them in the next check', async () => {
  const members = [{ id: 'n1', address: '10.0.0.1:7443', joinsAs: 'voter', macs: [] }];
  const state = {
    ...stateOf([pool({ gateway: ['fd50::1'] })]),
    members,
  } as unknown as ClusterState;
  const clock = new FakeClock();
  let current = links.map((it) => ({ ...it, up: it.name !== 'dmz' }));
  let [writes, isRefused] = [0, false];
  const gateways = new Gateways({
    clock,
    kernel: {
      apply: async () => {
        writes += 1;
        if (isRefused) throw new Error('Permission denied');
        return [];
      },
      answers: () => true,
    },
    log: silentLogger,
    selfId: 'n1',
    state: () => state,
    places: () => new PoolInterfaces(state, current, { interface: null, interfaces: {} }),
    ipOf: (host: string) => host,
  } as unknown as GatewaysDeps);
  const outcomeAfter = async (delayMs: number): Promise<unknown> => {
    clock.advance(delayMs);
    await setImmediate();
    return [writes, gateways.alarms().map(({ code }) => code)];
  };
  gateways.start();
  assert.deepEqual(await outcomeAfter(0), [1, []]);
  [current, isRefused] = [links, true];
  gateways.hostChanged();
  assert.deepEqual(await outcomeAfter(0), [2, []]);
  // A failure that lasts is reported, and is then retried less often.
  assert.deepEqual(await outcomeAfter(500), [3, ['service-gateway-failing']]);
  assert.deepEqual(await outcomeAfter(500), [3, ['service-gateway-failing']]);
});

test('a gateway that is not a list gets one error', () => {
  const { spec } = stateOf([pool({ gateway: ['10.0.50.1/24'] })]);
  const text = JSON.stringify(specToDocument({ clusterName: 'c', revision: 1, spec }));
  const document: unknown = JSON.parse(text.replace('["10.0.50.1/24"]', '"10.0.50.1/24"'));
  assert.throws(
    () => parseSpecDocument(document, { unsupportedDataPath: () => null }),
    ({ message }: Error) => {
      assert.deepEqual(message.match(/gateway: .*/g), [
        'gateway: must be a list (is 10.0.50.1/24)',
      ]);
      return true;
    },
  );
});

test("a gateway is compared with the host's addresses and subnets", () => {
  const warningOf = (gateway: string): string =>
    gatewayWarnings(pool({ gateway: [gateway] }), ['10.0.50.11/24']).join();
  assert.match(warningOf('10.0.50.11'), /is a member's own address/);
  assert.match(warningOf('10.0.50.255'), /is the broadcast address/);
  assert.equal(warningOf('10.0.50.1') + warningOf('10.0.60.0/31'), '');
});

test("a holder yields if only it has lost the gateway, and not in a router's outage", () => {
  type Outage = readonly [from: number, to: number];
  const moves = (...outages: readonly [holder: Outage, other: Outage]): boolean => {
    let seen: readonly Liveness[] = [];
    for (let now = 0; now < 90_000; now += 500) {
      seen = outages.map(([from, to], at) => observe(seen[at], now < from || now >= to, now));
      if (outranks(rankOf(seen[1]), rankOf(seen[0]))) return true;
    }
    return false;
  };
  assert.equal(moves([10_000, 60_000], [0, 0]), true);
  assert.equal(moves([10_000, 14_000], [0, 0]), false);
  assert.equal(moves([10_000, 60_000], [13_000 + CONFIRM_EVERY_MS, 57_000]), false);
});
