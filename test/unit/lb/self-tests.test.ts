/** How trust in a kernel path is gained, lost and regained, with a manual clock. */
import assert from 'node:assert/strict';
import { suite, test } from 'node:test';
import { silentLogger } from '../../../src/base/log.ts';
import { type Candidate, SelfTests } from '../../../src/lb/kernel/self-tests.ts';
import type { Path, SelfTest } from '../../../src/lb/ports.ts';
import { ManualClock } from './manual-clock.ts';

const N2 = { name: 'n2', address: '10.0.0.12', port: 6443 };
const HERE = { name: 'n1', address: '10.0.0.11', port: 6443 };
const NFTABLES = { kind: 'nftables', port: 6443 } as const;
const API = { name: 'api', vip: '10.0.0.100', path: NFTABLES, backends: [HERE, N2] };
const DROPPED = 'a firewall drops it';

class World implements SelfTest {
  readonly clock = new ManualClock();
  readonly tried: string[] = [];
  readonly ways: string[] = [];
  fault: string | null = null;
  /** The inspections for clients that the synthetic one does not cover. */
  readonly asked: string[] = [];
  answering: Promise<void> | null = null;
  detourFault: string | null = null;
  strangerFault: string | null = null;
  /** The protocols for which the input firewall blocks every port. */
  closedFor: readonly string[] = [];
  backendLives = true;
  hasListener = true;
  readonly down = new Set<string>();
  blockedPort: number | null = null;
  changes = 0;
  closed = false;
  readonly selfTests = new SelfTests({
    clock: this.clock,
    log: silentLogger,
    selfTest: this,
    connects: async ({ address }) => this.backendLives && !this.down.has(address),
    listens: async () => this.hasListener,
    onChange: () => this.changes++,
  });

  isRemote(address: string): boolean {
    return address !== HERE.address;
  }

  async run({ address }: { readonly address: string }, path: Path): Promise<string | null> {
    this.tried.push(address);
    this.ways.push(`${path.kind} ${path.port}`);
    const fault = this.down.has(address) || path.port === this.blockedPort ? DROPPED : this.fault;
    await this.answering;
    return fault;
  }

  async detour(
    vip: string,
    backends: readonly { readonly address: string }[],
  ): Promise<string | null> {
    this.asked.push(`${vip} ${backends.map(({ address }) => address)}`);
    return this.detourFault;
  }

  async keepsOut(_: string, port: number, isUdp = false): Promise<string | null> {
    this.asked.push(`${port}`);
    if (this.closedFor.includes(isUdp ? 'udp' : 'tcp')) return DROPPED;
    return this.strangerFault;
  }

  close(): void {
    this.closed = true;
  }

  get works(): boolean {
    return this.selfTests.trust('api').works;
  }

  /** Trusted, then lost by a firewall that appeared. */
  async lose(): Promise<void> {
    this.fault = DROPPED;
    this.selfTests.check();
    await this.clock.advance(2_000);
    assert.equal(this.works, false);
  }
}

async function trusting(): Promise<World> {
  const world = new World();
  world.selfTests.consider([API]);
  await world.clock.advance(1);
  assert.equal(world.works, true);
  return world;
}

suite('SelfTests', () => {
  test('trust after one success, and test only remote backends', async () => {
    const world = await trusting();

    assert.deepEqual(world.tried, [N2.address]);
    assert.match(world.selfTests.trust('api').reason, /^self-test answered by n2$/);
  });

  test('keep trust while the firewall blocks direct connections too', async () => {
    const world = await trusting();
    Object.assign(world, { fault: DROPPED, strangerFault: DROPPED, backendLives: false });
    await world.clock.advance(60_000);
    assert.equal(world.works, true);

    Object.assign(world, { fault: null, backendLives: true });
    await world.clock.advance(60_000);
    assert.equal(world.works, false);
  });

  test('test a new backend immediately', async () => {
    const world = await trusting();
    const n3 = { ...N2, name: 'n3', address: '10.0.0.13' };
    world.selfTests.consider([{ ...API, backends: [HERE, N2, n3] }]);
    world.selfTests.consider([{ ...API, backends: [HERE, N2, n3] }]);
    await world.clock.advance(1);
    world.selfTests.consider([{ ...API, backends: [HERE, N2, n3] }]);
    await world.clock.advance(1_000);

    assert.deepEqual(world.tried, [N2.address, N2.address, n3.address]);
    assert.match(world.selfTests.trust('api').reason, /^self-test answered by n2, n3$/);
  });

  test('test each path to a backend separately, because their rules differ', async () => {
    const world = await trusting();
    const ways = [6443, 7443, 7443].map((port) => ({ kind: 'ipvs', port }) as const);
    const others = ways.map((path, at) => ({ ...API, name: `count${at}`, path }));
    world.selfTests.consider([API, { ...API, name: 'duplicate' }, ...others]);
    await world.clock.advance(1);

    const tried = ['nftables 6443', 'nftables 6443', 'ipvs 6443', 'ipvs 7443'];
    assert.deepEqual(world.ways, tried);
  });

  test('probe each IPVS port and each backend, but not each pair', async () => {
    const world = new World();
    const backends = [2, 3, 4, 5].map((at) => ({ ...N2, name: `n${at}`, address: `10.0.1.${at}` }));
    const ports = [7001, 7002, 7003];
    world.selfTests.consider(
      ports.map((port) => ({ ...API, name: `f${port}`, backends, path: { kind: 'ipvs', port } })),
    );
    await world.clock.advance(1);

    assert.deepEqual(world.ways, [...Array(4).fill('ipvs 7001'), 'ipvs 7002', 'ipvs 7003']);
    assert.match(world.selfTests.trust('f7003').reason, /^self-test answered by n2, n3, n4, n5$/);
  });

  test('find a blocked IPVS port although its first backend is down, and blame no other', async () => {
    const world = new World();
    const backends = [N2, { ...N2, name: 'n3', address: '10.0.0.13' }];
    world.down.add(N2.address);
    world.blockedPort = 7002;
    const ports = [7001, 7002, 7003];
    world.selfTests.consider(
      ports.map((port) => ({ ...API, name: `f${port}`, backends, path: { kind: 'ipvs', port } })),
    );
    await world.clock.advance(1);

    const troubles = ports.map((port) => world.selfTests.problem(`f${port}`));
    assert.deepEqual(troubles, [null, DROPPED, null]);
  });

  test('are inconclusive without a remote backend', async () => {
    const world = new World();
    world.selfTests.consider([{ ...API, backends: [HERE] }]);
    await world.clock.advance(120_000);

    assert.deepEqual(world.tried, []);
    assert.match(world.selfTests.trust('api').reason, /no self-test has reached/);
  });

  test('do not trust after one failure, and say why', async () => {
    const world = new World();
    world.fault = DROPPED;
    world.selfTests.consider([API]);
    await world.clock.advance(1);

    assert.deepEqual(world.selfTests.trust('api'), { works: false, reason: DROPPED });
  });

  test('do not trust if clients are routed differently, or the firewall blocks some', async () => {
    for (const fault of ['detourFault', 'strangerFault'] as const) {
      const world = await trusting();
      assert.deepEqual(world.asked, [`${API.vip} ${N2.address}`, '6443']);
      world[fault] = 'not for everybody';
      world.selfTests.check();
      await world.clock.advance(2_000);

      assert.deepEqual(world.selfTests.trust('api'), { works: false, reason: 'not for everybody' });
      assert.equal(world.selfTests.problem('api'), 'not for everybody');
    }
  });

  for (const kind of ['nftables', 'ipvs'] as const) {
    test(`judge the firewall by each frontend's own protocol, with ${kind}`, async () => {
      for (const closedFor of [['tcp'], ['tcp', 'udp']]) {
        const world = Object.assign(new World(), { closedFor });
        if (kind === 'ipvs') world.blockedPort = 53;
        world.selfTests.consider([
          { ...API, name: 'tcp', path: { kind, port: 53 } },
          { ...API, name: 'udp', path: { kind, port: 53, isUdp: true } },
        ]);
        await world.clock.advance(1);

        const blamed = ['tcp', 'udp'].filter((name) => world.selfTests.problem(name) !== null);
        assert.deepEqual(blamed, closedFor);
      }
    });
  }

  test('skip the firewall check for IPVS, which runs after the firewall', async () => {
    const world = new World();
    world.strangerFault = 'not for everybody';
    world.selfTests.consider([{ ...API, path: { kind: 'ipvs', port: 6443 } }]);
    await world.clock.advance(1);

    assert.equal(world.works, true);
    assert.equal(world.selfTests.problem('api'), null);
  });

  test('ignore a backend that accepts no connections at all', async () => {
    const world = await trusting();
    world.fault = DROPPED;
    world.backendLives = false;
    await world.clock.advance(300_000);

    assert.equal(world.works, true);
  });

  test('lose trust by two failures in a row, not by one', async () => {
    const world = await trusting();
    world.fault = DROPPED;
    world.selfTests.check();
    await world.clock.advance(301);
    assert.equal(world.works, true);
    world.fault = null;
    await world.clock.advance(10_000);
    assert.equal(world.works, true);
    await world.lose();

    assert.equal(world.selfTests.trust('api').reason, DROPPED);
  });

  test('rerun soon if rules change during a test', async () => {
    const world = await trusting();
    const { promise, resolve } = Promise.withResolvers<void>();
    world.answering = promise;
    world.selfTests.check();
    await world.clock.advance(301);
    world.fault = DROPPED;
    world.selfTests.check();
    resolve();
    await world.clock.advance(2_000);

    assert.equal(world.works, false);
  });

  test("rerun immediately if a frontend's port changes", async () => {
    const world = await trusting();
    world.selfTests.consider([{ ...API, path: { ...NFTABLES, port: 7443 } }]);
    await world.clock.advance(1);

    assert.equal(world.asked.at(-1), '7443');
  });

  test('regain trust after three successes and a hold time that doubles', async () => {
    const world = await trusting();
    for (const holdMs of [10_000, 20_000, 40_000]) {
      await world.lose();
      world.fault = null;
      world.selfTests.check();
      const lostAt = world.clock.now();
      while (!world.works) await world.clock.advance(100);
      const tookMs = world.clock.now() - lostAt;
      assert.ok(tookMs >= holdMs - 2_000 && tookMs <= holdMs + 2_000, `${tookMs} ms`);
    }
  });

  test('rerun periodically, and soon after any number of changes', async () => {
    const world = await trusting();
    const before = world.tried.length;
    await world.clock.advance(90_000);
    assert.equal(world.tried.length, before + 3);
    for (let i = 0; i < 100; i++) {
      world.selfTests.check();
      await world.clock.advance(1);
    }
    await world.clock.advance(300);

    assert.equal(world.tried.length, before + 4);
  });

  test('try a backend once for all frontends, and forget those that are gone', async () => {
    const world = new World();
    world.selfTests.consider([API, { ...API, name: 'second' }]);
    await world.clock.advance(1);
    assert.deepEqual(world.tried, [N2.address]);
    world.selfTests.consider([API]);

    assert.equal(world.selfTests.trust('second').works, false);
  });

  test('close their device when stopped', async () => {
    const world = await trusting();
    await world.selfTests.stop();
    world.selfTests.check();
    await world.clock.advance(60_000);

    assert.equal(world.closed, true);
    assert.equal(world.tried.length, 1);
  });
});

test('the relay is trusted while one member accepts, and only that member is named', async () => {
  const clock = new ManualClock();
  const n3 = { ...N2, name: 'n3', address: '10.0.0.13' };
  const declining = new Set([N2.address]);
  const selfTests = new SelfTests({
    clock,
    log: silentLogger,
    selfTest: {
      isRemote: () => true,
      run: async ({ address }) => (declining.has(address) ? { declined: 'declined' } : null),
      close: () => undefined,
    },
    connects: async () => true,
    onChange: () => undefined,
  });
  selfTests.consider([{ ...API, path: { kind: 'relay', port: 6443 }, backends: [N2, n3] }]);
  await clock.advance(1);
  assert.deepEqual(selfTests.trust('api'), { works: true, reason: 'self-test answered by n3' });

  // After a firewall reload, all members may recover later than this host.
  for (const reload of ['first', 'second']) {
    declining.add(n3.address);
    selfTests.check();
    await clock.advance(9_000);
    assert.equal(selfTests.trust('api').works, true, reload);
    declining.delete(n3.address);
    await clock.advance(5_000);
  }

  declining.add(n3.address);
  selfTests.check();
  await clock.advance(12_000);
  assert.deepEqual(selfTests.trust('api'), { works: false, reason: 'declined' });
});

/** Self-tests of a trusted relay, whose only other member has just begun to decline. */
async function declining(candidate: Pick<Candidate, 'mayServe' | 'checkIntervalMs'>) {
  const clock = new ManualClock();
  const member = { declines: false };
  const selfTests = new SelfTests({
    clock,
    log: silentLogger,
    selfTest: {
      isRemote: (address) => address !== HERE.address,
      run: async () => (member.declines ? { declined: 'declined' } : null),
      close: () => undefined,
    },
    connects: async () => true,
    onChange: () => undefined,
  });
  selfTests.consider([
    { ...API, path: { kind: 'relay', port: 6443 }, backends: [N2], ...candidate },
  ]);
  await clock.advance(1);
  assert.equal(selfTests.trust('api').works, true);
  member.declines = true;
  selfTests.check();
  return { clock, member, isTrusted: () => selfTests.trust('api').works };
}

test('the relay is given up sooner if all members decline and this host cannot serve', async () => {
  for (const mayServe of [[N2.address], [HERE.address, N2.address]]) {
    const { clock, isTrusted } = await declining({ mayServe, checkIntervalMs: 1_000 });
    await clock.advance(2_500);
    assert.equal(isTrusted(), mayServe.includes(HERE.address));
  }
});

test('a member has one check interval to see that its backend is back', async () => {
  const { clock, member, isTrusted } = await declining({
    mayServe: [N2.address],
    checkIntervalMs: 5_000,
  });
  await clock.advance(5_300);
  assert.equal(isTrusted(), true);
  member.declines = false;
  await clock.advance(5_000);
  assert.equal(isTrusted(), true);
});

test('a slow health check does not keep clients on a relay that all members decline', async () => {
  const { clock, isTrusted } = await declining({
    mayServe: [N2.address],
    checkIntervalMs: 3_600_000,
  });
  await clock.advance(11_000);
  assert.equal(isTrusted(), false);
});

test('a round in progress asks and concludes nothing once the self-tests are stopped', async () => {
  const world = new World();
  const answer = Promise.withResolvers<void>();
  world.answering = answer.promise;
  world.fault = DROPPED;
  world.selfTests.consider([API, { ...API, name: 'other', vip: '10.0.0.101' }]);
  await world.clock.advance(1);
  const asked = world.asked.length;
  await world.selfTests.stop();
  answer.resolve();
  await world.clock.advance(1);

  assert.equal(world.asked.length, asked);
  assert.equal(world.selfTests.problem('api'), null);
  assert.equal(world.changes, 0);
});

test('a local backend that answers without a listening socket rules out the kernel', async () => {
  for (const backends of [[HERE, N2], [HERE]]) {
    const world = new World();
    world.hasListener = false;
    world.selfTests.consider([{ ...API, backends }]);
    await world.clock.advance(100);
    assert.match(world.selfTests.problem('api') ?? '', /port 6443 has no listening socket/);
    world.hasListener = true;
    await world.clock.advance(15_000);
    assert.equal(world.selfTests.problem('api'), null);
  }
});

test('a local backend that has just died does not rule out the kernel', async () => {
  const world = new World();
  world.hasListener = false;
  world.down.add(HERE.address);
  world.selfTests.consider([API]);
  await world.clock.advance(100);
  assert.equal(world.works, true);
});

test('a forgotten member is tested again soon, and its result is announced', async () => {
  const world = new World();
  world.selfTests.consider([{ ...API, path: { kind: 'relay', port: 6443 } }]);
  await world.clock.advance(1);

  for (const isProbeInFlight of [false, true]) {
    const reply = Promise.withResolvers<void>();
    world.answering = reply.promise;
    if (isProbeInFlight) world.selfTests.check();
    await world.clock.advance(1_000);
    world.changes = 0;
    world.selfTests.forget('api', N2);
    assert.equal(world.selfTests.reaches('api', N2), false);
    reply.resolve();
    await world.clock.advance(1_000);
    assert.deepEqual([world.selfTests.reaches('api', N2), world.changes], [true, 1]);
  }
});
