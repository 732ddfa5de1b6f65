/** An address leaves a live Service only if its author or an operator's command asks for that. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import fc from 'fast-check';
import { defined } from '../../../src/base/assert.ts';
import { poolContains } from '../../../src/cluster/spec/pools.ts';
import type { PoolSpec } from '../../../src/cluster/spec/spec.ts';
import { noFindings } from '../../../src/cluster/state/controller-findings.ts';
import { conditionsOf } from '../../../src/services/controller/conditions.ts';
import type { Service } from '../../../src/services/controller/service.ts';
import { poolStatus } from '../../../src/services/resources/status.ts';
import { high, low, type Options, type Pools, service, World } from './address-world.ts';

const WAIT_MS = 30_000;
const vip = '10.0.0.1';
const keyed = (key: string): Options => ({ annotations: { 'holdfast/sharing-key': key } });
const owner = (options: Options = {}): Service => service('owner', { namespace: 'z', ...options });
/** Older than the owner, because Services of one age are ordered by namespace. */
const guest = (options: Options = {}): Service =>
  service('guest', { namespace: 'a', loadBalancerIP: vip, ...options });
const sharer = guest({ ...keyed('k'), port: 81 });
const narrowed = { low: { addresses: ['10.0.0.2-10.0.0.3'] } };

function worldWith(...steps: readonly (readonly Service[])[]): World {
  const world = new World();
  for (const services of steps) world.settle(services);
  return world;
}

function specPool(fields: Partial<PoolSpec> = {}): PoolSpec[] {
  return [{ name: 'own', ...low, namespaces: [], interface: null, autoAssign: true, ...fields }];
}

test('when a share breaks, the Service that had the address first keeps it', () => {
  const first = owner(keyed('k'));
  const edits = [keyed('new'), {}, { ...keyed('k'), port: 81 }];
  for (const edit of [...edits, { ...keyed('k'), externalTrafficPolicy: 'Local' }]) {
    const world = worldWith([first]);
    assert.equal(world.settle([sharer, first]), '1 1');
    assert.equal(world.settle([sharer, owner(edit)]), 'AddressConflict 1');
  }
});

test('a later Service cannot take the address by an edit, but keeps it if the first leaves', () => {
  const first = owner(keyed('k'));
  const world = worldWith([first], [sharer, first]);
  assert.equal(world.settle([guest(keyed('k')), first]), 'AddressConflict 1');
  assert.equal(world.settle([sharer, first]), '1 1');
  assert.equal(world.settle([sharer]), '1');
});

test('a reinstalled Service keeps its place on a shared address, while that is reserved', () => {
  for (const [awayMs, expected] of [
    [1_000, 'AddressConflict 1'],
    [WAIT_MS, '1 2'],
  ] as const) {
    const world = worldWith([owner(keyed('k'))], [sharer, owner(keyed('k'))], [sharer]);
    world.wallNowMs += awayMs;
    assert.equal(world.settle([sharer, owner({ ...keyed('k'), uid: 'new' })]), '1 1');
    assert.equal(world.settle([sharer, owner({ ...keyed('new'), uid: 'new' })]), expected);
  }
});

test("another namespace's request waits while the owner is reinstalled", () => {
  const world = worldWith([owner()], [guest(), owner()]);
  assert.equal(world.settle([guest()]), 'AddressReserved');
  const message = world.last?.outcomes[0]?.problem?.message ?? '';
  assert.match(message, /until 1970-01-01T00:00:30Z .*`holdfast pool release 10.0.0.1`/);
  assert.doesNotMatch(message, /owner/);
  world.wallNowMs = WAIT_MS - 1;
  assert.equal(world.settle([guest()]), 'AddressReserved');
  assert.equal(world.last?.repeatAtWallMs, WAIT_MS);
  assert.equal(world.settle([guest(), owner({ uid: 'new' })]), 'AddressConflict 1');
  assert.equal(world.settle([guest(), owner({ uid: 'newer' })]), 'AddressConflict 1');
  assert.equal(world.last?.repeatAtWallMs, undefined);
});

test('the wait ends after 30 s, with `pool release`, or if the clock was far ahead', () => {
  const ends: readonly ((world: World) => unknown)[] = [
    (world) => Object.assign(world, { wallNowMs: WAIT_MS }),
    (world) => Object.assign(world, { wallNowMs: -24 * 3_600_000 }),
    (world) => assert.deepEqual(world.release('low'), []),
    (world) => assert.deepEqual(world.release(vip), []),
  ];
  for (const end of ends) {
    const world = worldWith([owner()]);
    world.release('10.0.0.2');
    assert.equal(world.settle([guest()]), 'AddressReserved');
    end(world);
    assert.equal(world.settle([guest()]), '1');
  }
});

test('the same namespace does not wait, nor does another for an address that was given up', () => {
  assert.equal(worldWith([owner()]).settle([guest({ namespace: 'z' })]), '1');
  const moved = owner({ loadBalancerIP: '10.0.0.2' });
  assert.equal(worldWith([owner()]).settle([guest(), moved]), '1 2');
});

test('an author gives an address up by changing the type or the class, or by opting out', () => {
  const edits: readonly Options[] = [
    { type: 'ClusterIP', externalIPs: ['192.0.2.1'] },
    { loadBalancerClass: 'other' },
    { annotations: { 'holdfast/ignore': 'true' } },
  ];
  for (const edit of edits) {
    const world = worldWith([owner()]);
    world.settle([owner(edit)]);
    assert.match(world.settle([guest(), owner(edit)]), /^1/);
  }
});

test('a reservation of ten minutes that 0.14.0 has stored ends after 30 s, for good', () => {
  const after = (wallNowMs: number): string => {
    const world = new World();
    const record = { key: 'z/owner', uid: 'owner', address: vip, displacedBy: '', atWallMs: 0 };
    world.state = {
      ...world.state,
      formerAddresses: [{ ...record, reservedUntilWallMs: 600_000 }],
    };
    world.wallNowMs = wallNowMs;
    return world.settle([guest()]);
  };
  assert.deepEqual([WAIT_MS - 1, WAIT_MS, 599_000].map(after), ['AddressReserved', '1', '1']);
});

test('a request that is not met is a false condition and a finding, until it is met', () => {
  const [taken, own] = ['10.0.0.1', '10.0.0.2'];
  const requests: readonly (readonly [Options, string])[] = [
    [{ annotations: { 'holdfast/addresses': taken } }, 'AddressConflict'],
    [{ loadBalancerIP: taken }, 'AddressConflict'],
    [{ loadBalancerIP: '10.9.9.9' }, 'AddressNotAllowed'],
    [{ annotations: { 'holdfast/addresses': '10.0.0' } }, 'InvalidRequest'],
    [{ annotations: { 'holdfast/pool': 'missing' } }, 'NoPool'],
    [{ ipFamilies: ['IPv4', 'IPv6'], ipFamilyPolicy: 'RequireDualStack' }, 'NoPool'],
  ];
  const blue = service('blue');
  const seen = (green: Options, pools: Pools = { low }): unknown[] => {
    world.settle([blue, service('green', green)], pools);
    const outcome = defined(world.last?.outcomes[1], 'an outcome');
    const holders = { config: { members: [], pools: [] }, owners: new Map(), ...world.state };
    const [allocated] = conditionsOf(outcome, holders);
    const { pending, lost } = world.state.findings ?? noFindings;
    return [...outcome.addresses, allocated?.status, allocated?.reason, pending.count, lost.count];
  };
  const world = worldWith([blue, service('green')]);
  for (const [request, reason] of requests) {
    assert.deepEqual(seen(request), [own, 'False', reason, 1, 0]);
    assert.match(world.state.findings?.pending.first[0]?.message ?? '', /^it still has 10.0.0.2/);
    assert.deepEqual(seen({}), [own, 'True', 'Pool', 0, 0]);
  }
  const preferring: Options = { ipFamilies: ['IPv4', 'IPv6'], ipFamilyPolicy: 'PreferDualStack' };
  assert.deepEqual(seen(preferring), [own, 'True', 'Pool', 0, 0]);
  assert.deepEqual(seen({ loadBalancerIP: own }, { low: high }), [own, 'True', 'Pool', 0, 0]);
});

test("a full pool's last address is reserved too", () => {
  const [world, pools] = [new World(), { low: { addresses: [vip] } }];
  const pending = service('pending');
  world.settle([owner()], pools);
  assert.equal(world.settle([pending], pools), 'AddressReserved');
  const renamed = service('renamed', { namespace: 'z' });
  assert.equal(world.settle([pending, renamed], pools), 'PoolExhausted 1');
});

test('test runs in namespaces of their own wait as long for a small pool', () => {
  const [world, pools] = [new World(), { low: { addresses: [vip] } }];
  const run = (namespace: string): string =>
    world.settle([service('web', { namespace, uid: namespace })], pools);
  assert.equal(run('run-1'), '1');
  assert.equal(run('run-2'), 'AddressReserved');
  assert.match(world.last?.outcomes[0]?.problem?.message ?? '', /until 1970-01-01T00:00:30Z/);
  assert.equal(world.last?.repeatAtWallMs, WAIT_MS);
  world.wallNowMs = WAIT_MS;
  assert.equal(run('run-2'), '1');
});

test('a reserved address is the last that another namespace gets', () => {
  const world = worldWith([owner()], []);
  const pools = { low: { addresses: [vip], priority: 1 }, high };
  assert.equal(world.settle([service('new')], pools), '11');
});

test('a Service waits as long to join an address that others still share', () => {
  const first = owner(keyed('k'));
  for (const request of [{}, { loadBalancerIP: vip }]) {
    const world = worldWith([first], [sharer, first], [first]);
    const third = service('third', { ...keyed('k'), port: 82, ...request });
    assert.equal(world.settle([third, first]), 'AddressReserved 1');
    world.wallNowMs = WAIT_MS;
    assert.equal(world.settle([third, first]), '1 1');
  }
});

test('Services that shared an address across namespaces are restored in any order', () => {
  const pair = [service('x', { ...keyed('k'), port: 81 }), owner(keyed('k'))];
  for (const early of pair) {
    const world = worldWith(pair, []);
    assert.equal(world.settle([early]), '1');
    assert.equal(world.settle(pair), '1 1');
  }
});

test('a Service retains its address through any edit of its AddressPool, until released', () => {
  const edits: readonly Pools[] = [
    narrowed,
    { low: { ...low, namespaces: ['other'] }, high },
    { low: { ...low, serviceSelectors: [{ matchLabels: { app: 'other' } }] }, high },
    { low: high, other: { ...low, namespaces: ['other'] } },
  ];
  for (const pools of edits) {
    const world = worldWith([owner()]);
    assert.equal(world.settle([owner()], pools), '1PoolChanged');
    assert.equal(world.settle([owner()]), '1');
    world.settle([owner()], pools);
    assert.deepEqual(world.release('low'), ['z/owner']);
    assert.match(world.settle([owner()], pools), /^(2|11)$/);
  }
});

test('a retained address is named in the condition, and is given to no other Service', () => {
  const world = worldWith([owner()]);
  world.settle([owner()], narrowed);
  const { used, free, conditions } = poolStatus(world.pools[0], undefined, [
    ...world.state.allocations.values(),
  ]);
  assert.deepEqual([used, free, conditions?.[0]?.status], [1, 2, 'True']);
  assert.match(conditions?.[0]?.message ?? '', /10.0.0.1 of z\/owner.*pool release low/);
  const moved = owner({ loadBalancerIP: '10.0.0.2' });
  assert.equal(world.settle([guest(), moved], narrowed), 'AddressNotAllowed 2');
});

test('an author moves a Service by its request, its pool annotation or its labels', () => {
  const selecting = (color: string, pool: object) => ({
    ...pool,
    serviceSelectors: [{ matchLabels: { color } }],
  });
  const pools = { low: selecting('red', low), high: selecting('blue', high) };
  const world = new World();
  assert.equal(world.settle([owner({ labels: { color: 'red' } })], pools), '1');
  assert.equal(world.settle([owner({ labels: { color: 'blue' } })], pools), '11');
  for (const edit of [
    { loadBalancerIP: '10.0.0.11' },
    { annotations: { 'holdfast/pool': 'high' } },
  ]) {
    const retaining = worldWith([owner()]);
    assert.equal(retaining.settle([owner()], { ...narrowed, high }), '1PoolChanged');
    assert.equal(retaining.settle([owner(edit)], { ...narrowed, high }), '11');
  }
});

test("a confirmed edit of the spec takes an address away, but a namespace's label does not", () => {
  const selecting = (tier: string) => specPool({ namespaceSelectors: [{ matchLabels: { tier } }] });
  const after = (specPools: PoolSpec[], tier: string): string => {
    const world = new World();
    world.specPools = selecting('gold');
    world.namespaces.set('z', { tier: 'gold' });
    world.settle([owner()], {});
    world.specPools = specPools;
    world.namespaces.set('z', { tier });
    return world.settle([owner()], { high });
  };
  assert.equal(after(selecting('gold'), 'tin'), '1PoolChanged');
  assert.equal(after(selecting('tin'), 'gold'), '11');
  assert.equal(after(specPool(narrowed.low), 'gold'), '2');
  assert.equal(after([], 'gold'), '11');
});

test('a pool that is missing from a restored snapshot gives its addresses back', () => {
  for (const pools of [{}, { high }] as Pools[]) {
    const world = new World();
    world.settle([], pools);
    const snapshot = world.state;
    world.specPools = specPool();
    const named = { annotations: { 'holdfast/pool': 'own' } };
    const [a, b] = [service('a', named), service('b', named)];
    world.settle([service('gone', named)], pools);
    world.settle([b], pools);
    assert.equal(world.settle([a, b], pools), '3 2');

    Object.assign(world, { state: snapshot, specPools: [] });
    const unnamed = service('b');
    assert.match(world.settle([a, unnamed], pools), /^NoPool (NoPool|11)$/);
    world.specPools = specPool();
    assert.equal(world.settle([a, unnamed], pools), '3 2');
  }
});

const addresses = ['10.0.0.1', '10.0.0.2', '10.0.0.11'];
const keys = fc.constantFrom('a/x', 'a/y', 'b/x', 'c/x', 'c/y');
const settings: fc.Arbitrary<Options> = fc.record(
  {
    loadBalancerIP: fc.constantFrom(...addresses),
    port: fc.constantFrom(81, 82, 83),
    annotations: fc.constantFrom(
      ...['k', 'k', 'k', 'l'].map((it) => ({ 'holdfast/sharing-key': it })),
    ),
    externalTrafficPolicy: fc.constantFrom('Cluster', 'Cluster', 'Local'),
  },
  { requiredKeys: ['port'] },
);
const poolEdits = fc.constantFrom<Pools>(
  {},
  { low },
  { high },
  narrowed,
  { low, high },
  { low: high, high: low },
  { low: { addresses: [vip] } },
  { low: { ...low, namespaces: ['a'] }, high },
  { low: { ...low, namespaceSelectors: [{ matchLabels: { tier: 'gold' } }] }, high },
);

interface Step {
  readonly apply?: readonly [key: string, options: Options];
  readonly remove?: string;
  readonly pools?: Pools;
  readonly label?: readonly [namespace: string, tier: string];
  readonly waitMs?: number;
  readonly release?: string;
}

const steps: fc.Arbitrary<Step> = fc.oneof(
  { weight: 8, arbitrary: fc.record({ apply: fc.tuple(keys, settings) }) },
  { weight: 3, arbitrary: fc.record({ remove: keys }) },
  { weight: 2, arbitrary: fc.record({ pools: poolEdits }) },
  fc.record({ label: fc.tuple(fc.constantFrom('a', 'b'), fc.constantFrom('gold', 'tin')) }),
  fc.record({ waitMs: fc.constantFrom(1_000, WAIT_MS - 1_000, WAIT_MS) }),
  fc.record({ release: fc.constantFrom('low', 'high', ...addresses) }),
);

const namespaceOf = (key: string): string => key.split('/')[0] ?? '';

/** Runs steps, and checks each against its own record of who had which address. */
class History {
  readonly #world = new World();
  readonly #services = new Map<string, Service>();
  #pools: Pools = { low };
  #created = 0;
  /** Each Service's address. */
  #held = new Map<string, string>();
  /** As `KEY ADDRESS`: the shared or withdrawn addresses to which a Service may move back. */
  readonly #forcedOff = new Set<string>();
  readonly #mayBeFirst = new Set<string>();
  /** The Services with an address, in the order in which they got it. */
  #arrivals: string[] = [];
  #deleted: { key: string; address: string; untilMs: number }[] = [];

  constructor() {
    for (const namespace of 'abc') this.#world.namespaces.set(namespace, { tier: 'gold' });
  }

  run(step: Step, commitsBeforeCrash: number | undefined): void {
    const released = this.#perform(step);
    this.#world.commitsBeforeCrash = commitsBeforeCrash;
    this.#world.settle([...this.#services.values()], this.#pools);
    const before = this.#held;
    this.#held = new Map(
      this.#world.last?.outcomes.flatMap((it) => it.addresses.map((ip) => [it.service.key, ip])),
    );
    const edited = step.apply?.[0];
    for (const [key, address] of before) {
      const [live, now] = [this.#services.get(key), this.#held.get(key)];
      if (live === undefined || now === address || released.includes(key)) continue;
      const isRequested = now !== undefined && live.requested.includes(now);
      const returns = this.#forcedOff.has(`${key} ${now}`);
      const first = this.#firstAt(address, before);
      const isSoleFirst = first.join() === key;
      const endsSharing = !isSoleFirst && (key === edited || first.includes(edited ?? ''));
      assert.ok(isRequested || returns || endsSharing, `${key} lost ${address}`);
    }
    for (const [key, address] of before) {
      if (this.#held.get(key) === address) continue;
      const isShared = [...this.#held.values()].includes(address);
      const isOffered = this.#world.pools.some((it) => !it.deleted && poolContains(it, address));
      if (isShared || !isOffered || released.includes(key))
        this.#forcedOff.add(`${key} ${address}`);
    }
    this.#noteArrivals(before);
  }

  /** Returns the Services whose address the operator has released. */
  #perform({ apply, remove, pools, label, waitMs = 0, release }: Step): readonly string[] {
    const world = this.#world;
    world.wallNowMs += waitMs;
    this.#pools = pools ?? this.#pools;
    if (label) world.namespaces.set(label[0], { tier: label[1] });
    if (apply) {
      const [key, options] = apply;
      const [namespace = '', name = ''] = key.split('/');
      const uid = this.#services.get(key)?.uid ?? `${this.#created++}`;
      this.#services.set(key, service(name, { ...options, namespace, uid }));
    }
    const address = this.#held.get(remove ?? '');
    if (remove) this.#services.delete(remove);
    if (remove && address)
      this.#deleted.push({ key: remove, address, untilMs: world.wallNowMs + WAIT_MS });
    this.#deleted = this.#deleted.filter(({ untilMs }) => untilMs > world.wallNowMs);
    if (release === undefined) return [];
    this.#deleted = this.#deleted.filter((it) => it.address !== release && release.includes('.'));
    return world.release(release);
  }

  /**
   * The Services that may be the first on the address. That is one, unless several came in one step
   * or a reinstalled Service may have kept its place.
   */
  #firstAt(address: string, held: ReadonlyMap<string, string>): string[] {
    const users = this.#arrivals.filter((key) => held.get(key) === address);
    return users.filter((key, at) => at === 0 || this.#mayBeFirst.has(key));
  }

  #noteArrivals(before: ReadonlyMap<string, string>): void {
    const arrived = [...this.#held].filter(([key, address]) => before.get(key) !== address);
    for (const [key, address] of arrived) {
      const reserved = this.#deleted.filter((it) => it.address === address);
      const entitled = [...reserved.map((it) => it.key), ...this.#firstAt(address, before)];
      const isEntitled = entitled.some((it) => namespaceOf(it) === namespaceOf(key));
      // Once the owner is back, a Service with its sharing key may join it.
      const isOwnerBack = reserved.some((it) => this.#held.get(it.key) === address);
      assert.ok(
        reserved.length === 0 || isEntitled || isOwnerBack,
        `${key} got the reserved ${address}`,
      );
      const isTied = arrived.some(([other, it]) => other !== key && it === address);
      if (isTied || reserved.some((it) => it.key === key)) this.#mayBeFirst.add(key);
      else this.#mayBeFirst.delete(key);
    }
    for (const [key, address] of arrived) {
      this.#deleted = this.#deleted.filter((it) => it.key !== key || it.address !== address);
      this.#arrivals = [...this.#arrivals.filter((it) => it !== key), key];
    }
  }
}

test('no sequence of edits takes an address unasked, even if controllers die halfway', () => {
  const crashes = fc.option(fc.nat(3), { freq: 2, nil: undefined });
  const histories = fc.array(fc.tuple(steps, crashes), { maxLength: 40, size: 'max' });
  const property = fc.property(histories, (all) => {
    const history = new History();
    for (const [step, crash] of all) history.run(step, crash);
  });
  fc.assert(property, { seed: 1, numRuns: 100 });
});
