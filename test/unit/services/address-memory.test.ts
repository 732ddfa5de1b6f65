/** Former addresses, deleted pools and tenants, through the controller and the replicated state. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import fc from 'fast-check';
import { noFindings } from '../../../src/cluster/state/controller-findings.ts';
import { MAX_FORMER_ADDRESSES } from '../../../src/cluster/state/former-addresses.ts';
import type { Service } from '../../../src/services/controller/service.ts';
import { high, low, type Pools, service, World } from './address-world.ts';

const [a, b, c, d] = [service('a'), service('b'), service('c'), service('d')];

test('other Services get a former address last, the longest unused first', () => {
  const world = new World();
  world.settle([a, b]);
  world.settle([a]);
  assert.equal(world.settle([c, d]), '3 2');
  assert.equal(world.settle([service('0'), a, c, d]), 'PoolExhausted 1 3 2');
});

test('a Service that is replaced between two reconciliations keeps its address', () => {
  const world = new World();
  world.settle([b, c]);
  assert.equal(world.settle([a, service('c', { uid: 'new' })]), '3 2');
});

test('a former address is spared in favor of an equal pool, but not of a less preferred one', () => {
  const one = { addresses: ['10.0.0.1'] };
  for (const [first, expected] of [
    [one, '11'],
    [{ ...one, priority: 1 }, '1'],
  ] as const) {
    const world = new World();
    world.settle([a], { first, high });
    assert.equal(world.settle([b], { first, high }), expected);
  }
});

test('a deleted pool serves its own Services until they are released', () => {
  const world = new World();
  const pinned = service('b', { loadBalancerIP: '10.0.0.3' });
  world.settle([a, pinned]);
  const late = service('d', { loadBalancerIP: '10.0.0.2' });
  assert.equal(
    world.settle([a, pinned, c, late], {}),
    '1PoolDeleted 3PoolDeleted NoPool AddressNotAllowed',
  );
  for (const pools of [{ low: { addresses: ['x'] } }, { team: { ...low, namespaces: ['team'] } }])
    assert.equal(world.settle([a, pinned], pools), '1PoolDeleted 3PoolDeleted');
  assert.equal(world.settle([a, pinned], { high }), '1PoolDeleted 3PoolDeleted');
  world.release('10.0.0.1');
  assert.equal(world.settle([a, pinned], { high }), '11 3PoolDeleted');
  assert.equal(world.settle([a, pinned], { high, renamed: low }), '1 3');
  assert.deepEqual(
    world.pools.map(({ name }) => name),
    ['high', 'renamed'],
  );
});

test('undoing a released edit of a range restores the addresses, and they then stay', () => {
  const world = new World();
  world.settle([b]);
  assert.equal(world.settle([a, b]), '2 1');
  world.settle([a, b], { low: high });
  world.release('low');
  assert.equal(world.settle([a, b], { low: high }), '11 12');
  assert.equal(world.settle([a, b]), '2 1');
  assert.equal(world.settle([a, b], { low, high }), '2 1');
});

test('after a day, a returning pool leaves a working address alone', () => {
  const world = new World();
  world.settle([a]);
  world.settle([a], { high });
  world.release('low');
  world.settle([a], { high });
  world.wallNowMs += 24 * 3_600_000;
  assert.equal(world.settle([a], { low, high }), '11');
});

test('Services rejoin each time that they change their policy one after the other', () => {
  const world = new World();
  const annotations = { 'holdfast/sharing-key': 'k' };
  const settle = (policies: string): string =>
    world.settle(
      [...policies].map((it, at) =>
        service(`s${at}`, {
          annotations,
          port: 80 + at,
          externalTrafficPolicy: it === 'L' ? 'Local' : 'Cluster',
        }),
      ),
    );
  assert.deepEqual(['CCC', 'LCC', 'LLC', 'LLL', 'LLC', 'CLC', 'CCC'].map(settle), [
    '1 1 1',
    '1 2 2',
    '1 1 2',
    '1 1 1',
    '1 1 2',
    '1 3 1',
    '1 1 1',
  ]);
});

test("sharing by Cilium's key across namespaces needs the consent of both", () => {
  const sharer = (namespace: string, others: string, port: number): Service => {
    const annotations = {
      'io.cilium/lb-ipam-sharing-key': 'k',
      'lbipam.cilium.io/sharing-cross-namespace': others,
    };
    return service(namespace, { namespace, port, annotations });
  };
  const settle = (others: string): string =>
    new World().settle([sharer('x', others, 80), sharer('y', '*', 81)]);
  assert.deepEqual(['', 'z', 'z, y', '*'].map(settle), ['1 2', '1 2', '1 1', '1 1']);
});

test("one namespace's externalIPs cannot fill the port table", () => {
  const world = new World();
  const ports = Array.from({ length: 1_000 }, (_, at) => ({ port: 1_000 + at }));
  const externalIPs = ['10.0.0.1', '10.0.0.2', '10.0.0.3'];
  const greedy = service('greedy', { type: 'ClusterIP', ports, externalIPs });
  assert.equal(world.settle([a, b, c, greedy]), '1 2 3 ExternalIPNotAssigned');
  const uses = [...world.state.allocations.values()].flatMap(({ services }) => services);
  assert.equal(uses.flatMap((use) => use.ports).length, 3 + 1_024);
});

test('a Service that had an address counts as lost, and a new one as pending', () => {
  const world = new World();
  world.settle([a, b]);
  const narrowed = { low: { addresses: ['10.0.0.1'] } };
  world.settle([a, b], narrowed);
  world.release('low');
  world.settle([a, b, c], narrowed);
  const { lost, pending } = world.state.findings ?? noFindings;
  assert.deepEqual(
    [lost, pending].map(({ first }) => first.map((it) => it.subject)),
    [[b.key], [c.key]],
  );
  world.settle([a, b, c]);
  assert.deepEqual(world.state.findings, noFindings);
});

test('the memory is bounded, and restores thousands of Services', () => {
  const world = new World();
  const pools = { large: { addresses: ['10.0.0.0/16'] } };
  const many = (prefix: string): Service[] =>
    Array.from({ length: 3_000 }, (_, at) => service(`${prefix}${at}`));
  world.settle(many('x'), pools);
  const before = world.settle(many('y'), pools);
  world.settle([], pools);
  assert.equal(world.state.formerAddresses?.length, MAX_FORMER_ADDRESSES);
  assert.equal(world.settle(many('y'), pools), before);
});

test('any history converges, and deleting all pools changes no address', () => {
  const options = fc.record(
    {
      loadBalancerIP: fc.constantFrom('10.0.0.1', '10.0.0.11'),
      port: fc.constantFrom(81, 82, 83),
      annotations: fc.constant({ 'holdfast/sharing-key': 'k' }),
      externalTrafficPolicy: fc.constant('Local'),
    },
    { requiredKeys: [] },
  );
  const pools = fc.constantFrom<Pools>({}, { low }, { high }, { low, high }, { low: high });
  const rounds = fc.array(fc.tuple(fc.array(options, { maxLength: 5 }), pools));
  const addresses = (text: string): string => text.replaceAll(/[a-z]/gi, '');
  const property = fc.property(rounds, (history) => {
    const world = new World();
    for (const [round, specs] of history) {
      const services = round.map((each, at) => service(`s${at}`, each));
      const before = addresses(world.settle(services, specs));
      assert.equal(addresses(world.settle(services, {})), before);
      assert.equal(addresses(world.settle(services, specs)), before);
    }
  });
  fc.assert(property, { seed: 1 });
});
