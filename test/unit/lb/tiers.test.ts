/** Backend tiers, grace periods and resets of one frontend, on a manual clock. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { silentLogger } from '../../../src/base/log.ts';
import { prng } from '../../../src/base/prng.ts';
import { hasVanished, type ProbeResult } from '../../../src/lb/health/health.ts';
import { RESET_BATCH, RESET_EVERY_MS, Resets } from '../../../src/lb/health/resets.ts';
import { planOf } from '../../../src/lb/kernel/plans.ts';
import { Frontend } from '../../../src/lb/worker/frontend.ts';
import { ManualClock } from './manual-clock.ts';
import { Backend, frontendOf, TCP_CHECK } from './world.ts';

const failed = { acceptsTcp: true, healthy: false, reason: 'failed' };
const FIRST = '192.0.2.1';
const nothing = (): void => undefined;
const results = {
  ok: { acceptsTcp: true, healthy: true, reason: '200 OK' },
  403: { acceptsTcp: true, healthy: true, unauthorized: true, reason: 'up, anonymous refused' },
  500: failed,
  etcd: { ...failed, failingChecks: ['etcd', 'etcd-readiness'] },
  slowEtcd: { ...failed, failingChecks: ['etcd'], timedOut: true },
  stopping: { ...failed, failingChecks: ['shutdown', 'etcd'] },
  hung: failed,
  slow: failed,
  refused: { ...failed, acceptsTcp: false, refused: true },
  silent: { ...failed, acceptsTcp: false },
} satisfies Record<string, ProbeResult>;
/** `blocked`: a firewall drops new connections, but a keep-alive connection still works. */
type Mode = keyof typeof results | 'blocked';

class Fixture {
  readonly clock = new ManualClock();
  /** Backends that were ever down, and ever lost their connections. */
  readonly evicted = new Set<string>();
  readonly reset = new Set<string>();
  fewestServing = 3;
  isCutOff = false;
  heard: readonly string[] = [];
  /** Whether the agents on the backends' hosts answer a new connection. */
  agentsAnswer = false;
  /** The address of this host. That of backend `a` is {@link FIRST}. */
  ownAddress = '';
  #modes: readonly Mode[] = [];
  readonly #desired = frontendOf(
    ['a', 'b', 'c'].map((name, port) =>
      new Backend(name).desired({ port, address: `192.0.2.${port + 1}` }),
    ),
    { healthCheck: { ...TCP_CHECK, intervalMs: 1_000, rise: 2, fall: 2 } },
  );
  readonly frontend = new Frontend(
    { frontend: this.#desired, carries: false, preferredPort: 0, preferred: [] },
    true,
    {
      clock: this.clock,
      random: prng(1),
      log: silentLogger,
      createProber:
        () =>
        async ({ port }, _, way) =>
          this.#probe(port, way === 'any connection'),
      onChange: () => queueMicrotask(() => this.#record()),
      contact: () => ({ isCutOff: this.isCutOff, heard: this.heard, agentPort: 7443 }),
      answers: async () => this.agentsAnswer,
      isOwnAddress: (address) => address === this.ownAddress,
      onCount: nothing,
      onFailure: nothing,
      listeners: {
        claim: () => ({ fd: 1, port: 1 }),
        listen: () => 1,
        refuse: nothing,
        close: nothing,
      },
      createProxy: () => ({
        plan: nothing,
        open: nothing,
        shut: nothing,
        resetClients: nothing,
        resetBackend: (name) => void this.reset.add(name),
        endIdle: async () => 0,
        leave: nothing,
      }),
    },
  );

  /** The backends that get new connections. */
  get serving(): string {
    return planOf(this.#desired, this.frontend.report(), undefined)
      .backends.map(({ name }) => name)
      .join('');
  }

  async run(ms: number, ...modes: readonly Mode[]): Promise<void> {
    if (this.clock.now() === 0) await this.clock.advance(1);
    this.#modes = modes;
    await this.clock.advance(ms);
  }

  #probe(port: number, isKeptAlive: boolean): ProbeResult {
    const mode = this.#modes[port] ?? 'ok';
    if (mode === 'blocked') return isKeptAlive ? results.ok : results.silent;
    if (mode !== 'hung' && mode !== 'slow') return results[mode];
    const { promise: came, resolve } = Promise.withResolvers<boolean>();
    const isSlow = mode === 'slow';
    this.clock.after(isSlow ? 1_500 : 30_000, () => resolve(isSlow));
    return { ...failed, late: { came, wasOk: () => isSlow, giveUp: () => resolve(true) } };
  }

  #record(): void {
    if (this.clock.now() === 0) return;
    this.fewestServing = Math.min(this.fewestServing, this.serving.length);
    for (const { name, state, resetting } of this.frontend.report().backends) {
      if (state === 'down') this.evicted.add(name);
      if (resetting === true) this.reset.add(name);
    }
  }
}

const table: readonly [modes: readonly Mode[], serving: string, reset: string][] = [
  [['etcd', 'ok', 'ok'], 'bc', 'a'],
  [['slowEtcd', 'ok', 'ok'], 'bc', 'a'],
  [['hung', 'ok', 'ok'], 'bc', 'a'],
  [['slow', 'ok', 'ok'], 'bc', ''],
  [['hung', 403, 403], 'bc', 'a'],
  [['hung', 'refused', 'ok'], 'c', 'a'],
  [['hung', 'etcd', 'ok'], 'c', ''],
  [['hung', 'etcd', 'etcd'], 'bc', ''],
  [['hung', 'hung', 'hung'], 'abc', ''],
  [['stopping', 'ok', 'ok'], 'bc', ''],
  [['refused', 'ok', 'ok'], 'bc', ''],
  [[500, 'ok', 'ok'], 'bc', ''],
  [[403, 'ok', 'ok'], 'bc', ''],
  [[403, 'etcd', 'etcd'], 'bc', ''],
  [[403, 403, 403], 'abc', ''],
];
for (const [modes, serving, reset] of table) {
  test(`${modes.join(', ')}: ${serving} serve, ${reset || 'none'} is reset`, async () => {
    const fixture = new Fixture();
    await fixture.run(4_000, ...modes);
    assert.equal(fixture.reset.size, 0, 'within the grace period');
    await fixture.run(3_000, ...modes);
    assert.deepEqual([fixture.serving, [...fixture.reset].join('')], [serving, reset]);
  });
}

test('one probe that times out on etcd bypasses the server only until the next', async () => {
  const fixture = new Fixture();
  await fixture.run(1_000, 'slowEtcd');
  assert.deepEqual([fixture.serving, fixture.frontend.report().backends[0]?.state], ['bc', 'up']);
  await fixture.run(1_000);
  assert.equal(fixture.serving, 'abc');
});

test('an etcd outage that probes see at different moments evicts and resets nothing', async () => {
  for (const [outageMs, lagMs] of [
    [1_000, 1_000],
    [5_000, 2_000],
    [60_000, 20_000],
  ] as const) {
    const fixture = new Fixture();
    await fixture.run(2_000, 'etcd');
    await fixture.run(1_000, 'etcd', 'etcd');
    await fixture.run(outageMs, 'etcd', 'etcd', 'etcd');
    await fixture.run(lagMs, 'etcd', 'etcd');
    await fixture.run(lagMs, 'etcd');
    await fixture.run(70_000);
    assert.deepEqual([...fixture.evicted, ...fixture.reset], [], `${outageMs} ms`);
    assert.deepEqual([fixture.fewestServing, fixture.serving], [2, 'abc']);
  }
});

test('a hung etcd leader is bypassed as soon as the others have elected a new one', async () => {
  const fixture = new Fixture();
  await fixture.run(2_000, 'slowEtcd', 'slowEtcd', 'slowEtcd');
  await fixture.run(1_000, 'etcd');
  assert.equal(fixture.serving, 'bc');
  await fixture.run(5_000, 'etcd');
  assert.deepEqual([...fixture.reset], ['a']);
});

for (const [modes, reset] of [
  [['slow', 'ok', 'ok'], 'a'],
  [['slow', 'slow', 'ok'], ''],
  [['slow', 'slow', 'slow'], ''],
] as const) {
  test(`${modes.join(', ')}, with a on this host: ${reset || 'none'} is reset`, async () => {
    const fixture = Object.assign(new Fixture(), { ownAddress: FIRST });
    await fixture.run(30_000, ...modes);
    assert.equal([...fixture.reset].join(''), reset);
  });
}

for (const ownAddress of ['', FIRST]) {
  const where = ownAddress === '' ? 'another host' : 'this host';
  test(`a hung server is reset beside a slow one on ${where}`, async () => {
    const fixture = Object.assign(new Fixture(), { ownAddress });
    await fixture.run(120_000, 'slow', 'hung', 'ok');
    assert.deepEqual([...fixture.reset], ['b']);
  });
}

test('a slow server that then hangs loses its connections', async () => {
  const fixture = new Fixture();
  await fixture.run(60_000, 'slow');
  assert.equal(fixture.reset.size, 0);
  await fixture.run(7_000, 'hung');
  assert.deepEqual([...fixture.reset], ['a']);
});

test('a server that slows down while it shuts down keeps its connections', async () => {
  const fixture = new Fixture();
  await fixture.run(1_000, 'stopping');
  await fixture.run(20_000, 'hung');
  assert.equal(fixture.reset.size, 0);
});

test('an unanswered probe resets neither a recovered server nor a majority', async () => {
  const fixture = new Fixture();
  await fixture.run(1_000, 'hung');
  await fixture.run(60_000);
  await fixture.run(60_000, 'hung', 'hung');
  assert.equal(fixture.reset.size, 0);
});

test('a broken majority that recovers one by one is not reset', async () => {
  const fixture = new Fixture();
  await fixture.run(20_000, 'etcd', 'etcd');
  await fixture.run(2_000, 'etcd');
  await fixture.run(10_000);
  assert.equal(fixture.reset.size, 0);
});

for (const other of ['ok', 'refused'] as const) {
  test(`unreachable backends are reset after their grace if another is ${other}`, async () => {
    const fixture = new Fixture();
    await fixture.run(2_000, 'silent', 'silent', other);
    assert.ok(fixture.evicted.has('a') && fixture.reset.size === 0);
    await fixture.run(5_000, 'silent', 'silent', other);
    assert.deepEqual([...fixture.reset].sort(), ['a', 'b']);
  });
}

test('heartbeats hold back the reset of a backend behind a closed firewall, for 30 s', async () => {
  const fixture = new Fixture();
  fixture.heard = [FIRST];
  await fixture.run(29_000, 'silent', 'silent');
  assert.deepEqual([[...fixture.evicted].sort(), [...fixture.reset]], [['a', 'b'], ['b']]);
  await fixture.run(4_000, 'silent', 'silent');
  assert.deepEqual([...fixture.reset], ['b', 'a']);
});

test('a backend whose heartbeats have ended is reset at the next probe', async () => {
  const fixture = new Fixture();
  fixture.heard = [FIRST];
  await fixture.run(8_000, 'silent');
  fixture.heard = [];
  await fixture.run(1_000, 'silent');
  assert.deepEqual([...fixture.reset], ['a']);
});

test("heartbeats do not delay the reset if only the backend's port is blocked", async () => {
  const fixture = new Fixture();
  fixture.heard = [FIRST];
  fixture.agentsAnswer = true;
  await fixture.run(7_000, 'silent');
  assert.deepEqual([...fixture.reset], ['a']);

  // That answer says nothing about a later silence.
  await fixture.run(5_000);
  fixture.reset.clear();
  fixture.agentsAnswer = false;
  await fixture.run(10_000, 'silent');
  assert.deepEqual([...fixture.reset], []);
});

test('a firewall that opens between a failed probe and the next causes no reset', async () => {
  const fixture = new Fixture();
  fixture.heard = [FIRST];
  await fixture.run(10_000, 'silent');
  fixture.agentsAnswer = true;
  await fixture.run(1_000, 'silent');
  await fixture.run(5_000);
  assert.deepEqual([...fixture.reset], []);
});

test('a silence of 5 s resets nothing, whenever it begins', async () => {
  const fixture = new Fixture();
  for (let pauseMs = 3_000; pauseMs < 4_000; pauseMs += 50) {
    await fixture.run(5_000, 'silent');
    await fixture.run(pauseMs);
  }
  assert.deepEqual([[...fixture.evicted], fixture.reset.size], [['a'], 0]);
});

test('in a stall only the local backend answers, and the grace follows afresh', async () => {
  const fixture = new Fixture();
  fixture.isCutOff = true;
  await fixture.run(10_000, 'ok', 'silent', 'silent');
  fixture.isCutOff = false;
  await fixture.run(5_000, 'ok', 'silent', 'silent');
  await fixture.run(3_000, 'ok', 'ok', 'silent');
  assert.deepEqual([...fixture.reset], ['c']);
});

test('a host that reboots within the grace loses its connections when it refuses', async () => {
  const fixture = new Fixture();
  await fixture.run(2_000, 'silent');
  await fixture.run(3_000, 'refused');
  await fixture.run(3_000);
  assert.equal(fixture.reset.size, 0, 'its server may be shutting down gracefully');
  await fixture.run(5_000, 'silent');
  assert.equal(fixture.reset.size, 0);
  await fixture.run(1_000, 'refused');
  assert.deepEqual([...fixture.reset], ['a']);
});

test('a reboot stays in the report beyond the next probe, so that the agent sees it', async () => {
  const fixture = new Fixture();
  const isReported = (): boolean =>
    fixture.frontend.report().backends.some((it) => hasVanished(it, 'tcp'));
  await fixture.run(5_000, 'silent');
  assert.ok(!isReported());
  await fixture.run(2_000, 'refused');
  assert.ok(isReported());
  await fixture.run(2_000, 'refused');
  assert.ok(!isReported());
});

test('backends that are all unreachable, and return one by one, are not reset', async () => {
  const fixture = new Fixture();
  await fixture.run(60_000, 'silent', 'blocked', 'blocked');
  await fixture.run(3_000, 'ok', 'silent', 'silent');
  assert.deepEqual([fixture.evicted.size, fixture.reset.size], [3, 0]);
  await fixture.run(10_000, 'ok', 'ok', 'silent');
  assert.deepEqual([...fixture.reset], ['c'], 'one that stays unreachable is');
});

test('resets come in batches, and stop when the backend recovers', async () => {
  const fixture = new Fixture();
  const batches: string[] = [];
  const resets = new Resets({
    clock: fixture.clock,
    log: silentLogger,
    reset: async (_, backend, limit) => batches.push(`${backend} ${limit}`),
  });
  await fixture.run(10_000, 'hung');
  resets.follow([fixture.frontend.report()]);
  resets.follow([fixture.frontend.report()]);
  await fixture.run(2 * RESET_EVERY_MS);
  resets.follow([fixture.frontend.report()]);
  await fixture.run(60_000);
  assert.deepEqual(batches, Array(3).fill(`a ${RESET_BATCH}`));
});
