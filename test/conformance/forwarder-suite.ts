/**
 * The contract of every data path. The network has one holder, a client, a pod behind one host, and
 * backends that report their name and the client's address. The same tests run on a fake and on
 * real kernels.
 */
import assert from 'node:assert/strict';
import { after, before, suite, test } from 'node:test';
import { setTimeout as pause } from 'node:timers/promises';
import { isDeepStrictEqual } from 'node:util';
import type {
  ForwardBackend,
  Forwarder,
  ForwardPlan,
  Protocol,
  Scheduler,
} from '../../src/lb/ports.ts';
import { until } from '../lab/harness/clock.ts';

/**
 * Where a connection begins: at a client-only host, at the holder itself, at a host without a
 * server, at the first backend's host, or in a pod's subnet behind that host.
 */
export type Place = 'client' | 'holder' | 'member' | 'backend' | 'pod';

/**
 * The outcome of a connection: the server, the source address that it saw and whether the port was
 * preserved; or a failure.
 */
export type Answer =
  | { readonly server: string; readonly saw: string; readonly keptPort?: boolean }
  /** After this many unanswered packets. */
  | { readonly refusedAfter: number }
  | { readonly silent: true }
  | { readonly failed: string };

/** An established connection that is kept. */
export interface OpenConnection {
  readonly server: string;
  /** Sends a line; resolves with its echo, or with `reset` where the connection has ended. */
  echo(line: string): Promise<string>;
  /** Sends nothing. Resolves with `reset` if the connection ends anyway, else with `silence`. */
  ended(): Promise<string>;
  /** Half-closes, and resolves with the data that the server sends before it closes. */
  halfClose(): Promise<string>;
  close(): void;
}

export interface ForwarderWorld {
  readonly forwarder: Forwarder;
  readonly vip: string;
  readonly port: number;
  /** Servers on hosts other than the holder. The first one's host is the place `backend`. */
  readonly remote: readonly ForwardBackend[];
  /** A server on the holder, on every address and on the VIP's own port. */
  readonly local: ForwardBackend;
  /** The holder's own address in the backends' subnet. */
  ownAddress(): string;
  /** The address of the client-only host. */
  addressOf(place: 'client'): string;
  /** The VIP comes to the holder, or leaves it. */
  moveVip(here: boolean): Promise<void>;
  /** One connection, from its beginning to its end. */
  ask(from: Place, localPort?: number): Promise<Answer>;
  /** One datagram and its answer. */
  askUdp(from: Place): Promise<Answer>;
  /** Many connections: how many each server answered. */
  tally(from: Place, connections: number): Promise<ReadonlyMap<string, number>>;
  /** Connects once from each of this many addresses, and returns the servers that replied. */
  crowd(clients: number): Promise<readonly string[]>;
  open(from: Place): Promise<OpenConnection>;
  /** The number of established connections on a server's host. */
  established(server: string): Promise<number>;
  /** The idle timeout of established connections; null for none. */
  idleSeconds(): number | null;
}

export interface ForwarderSubject {
  readonly name: string;
  readonly schedulers: readonly Scheduler[];
  readonly protocols: readonly Protocol[];
  /** Whether idle clients are reset, too, when their backend is reset. */
  readonly nudges?: boolean;
  /**
   * Whether backends are members that reply directly. There is then no rotation, connections
   * outlive the holder, and clients on members need no holder.
   */
  readonly relays?: boolean;
  /** Whether a backend sees the client's own port. */
  readonly keepsPorts?: boolean;
  /** Whether idle connections can be ended only where one end is on the holder. */
  readonly endsOwnIdleOnly?: boolean;
  /** The delay until forwarded connections are counted (default: none). */
  readonly countsLateMs?: number;
  /** Connections by which evenness is judged (default 10,000); fewer where each one is slow. */
  readonly many?: number;
  readonly world: (family: 4 | 6) => ForwarderWorld;
  readonly open: () => Promise<void>;
  readonly close: () => Promise<void>;
}

const PLACES: readonly Place[] = ['client', 'holder', 'member', 'backend', 'pod'];
const MANY = 10_000;
const HOUR_SECONDS = 3_600;

export function forwarderSuite(subject: ForwarderSubject): void {
  before(subject.open);
  after(subject.close);
  for (const family of [4, 6] as const) {
    suite(`${subject.name}, IPv${family}`, () => {
      const bench = new Bench(() => subject.world(family));
      before(() => bench.world.moveVip(true));
      after(async () => {
        await bench.world.forwarder.clear();
        await bench.world.moveVip(false);
      });
      reaching(bench, subject.relays === true);
      if (subject.keepsPorts === true) keepingPorts(bench);
      evenness(bench, subject.many ?? MANY);
      if (subject.relays !== true) rotation(bench, subject.many ?? MANY);
      shares(bench, subject);
      refusing(bench);
      changing(bench, subject.many ?? MANY);
      keeping(bench);
      counting(bench, subject);
      lettingGo(bench, subject.relays === true);
      if (subject.nudges === true) nudging(bench);
      if (subject.endsOwnIdleOnly !== true) sharingAnew(bench, subject.relays === true);
      sharingOwn(bench);
      emptying(bench);
      if (subject.protocols.includes('udp')) datagrams(bench);
    });
  }
}

/** What the tests have in common. */
class Bench {
  readonly #world: () => ForwarderWorld;

  constructor(world: () => ForwarderWorld) {
    this.#world = world;
  }

  get world(): ForwarderWorld {
    return this.#world();
  }

  plan(backends: readonly ForwardBackend[], more: Partial<ForwardPlan> = {}): ForwardPlan {
    const { vip: address, port } = this.world;
    const base = { name: 'api', address, port, protocol: 'tcp', scheduler: 'round-robin' } as const;
    return { ...base, backends, ...more };
  }

  set(backends: readonly ForwardBackend[], more: Partial<ForwardPlan> = {}): Promise<void> {
    return this.world.forwarder.set([this.plan(backends, more)]);
  }

  remote(index: number): ForwardBackend {
    const backend = this.world.remote[index];
    assert.ok(backend);
    return backend;
  }

  /** One open connection to each remote backend. */
  async openAll(): Promise<OpenConnection[]> {
    await this.set(this.world.remote);
    const open = new Map<string, OpenConnection>();
    for (let tries = 0; tries < 64 && open.size < this.world.remote.length; tries++) {
      const next = await this.world.open('client');
      if (open.has(next.server)) next.close();
      else open.set(next.server, next);
    }
    assert.equal(open.size, this.world.remote.length);
    return [...open.values()];
  }

  async openSome(connections: number): Promise<OpenConnection[]> {
    await this.set(this.world.remote);
    return Promise.all(Array.from({ length: connections }, () => this.world.open('client')));
  }

  async count(name: string): Promise<number> {
    const counts = await this.world.forwarder.counts();
    return counts.find(({ backend }) => backend === name)?.connections ?? 0;
  }

  /** The total connections forwarded to each remote backend. */
  async totals(): Promise<readonly number[]> {
    const counts = await this.world.forwarder.counts();
    return this.world.remote.map(
      ({ name }) => counts.find(({ backend }) => backend === name)?.total ?? 0,
    );
  }
}

function reaching(bench: Bench, relays: boolean): void {
  for (const place of PLACES) {
    test(`forwards from the ${place} to every backend, including the holder's`, async () => {
      const { world } = bench;
      for (const backend of [...world.remote, world.local]) {
        await bench.set([backend]);

        const answer = await world.ask(place);

        assert.ok('server' in answer, `${backend.name}: ${JSON.stringify(answer)}`);
        assert.equal(answer.server, backend.name);
        if (relays || backend === world.local) continue;
        assert.equal(answer.saw, world.ownAddress(), 'masqueraded, and never as the VIP');
      }
    });
  }
  if (relays) {
    relaying(bench);
    return;
  }

  test('acts only while the VIP is here', async () => {
    const { world } = bench;
    await bench.set(world.remote);
    await world.moveVip(false);

    const answer = await world.ask('holder');

    assert.ok(!('server' in answer), JSON.stringify(answer));
    await world.moveVip(true);
    assert.ok('server' in (await world.ask('client')));
  });
}

function relaying(bench: Bench): void {
  test("shows a backend the client's own address", async () => {
    const { world } = bench;
    await bench.set(world.remote);

    const answer = await world.ask('client');

    assert.ok('server' in answer, JSON.stringify(answer));
    assert.equal(answer.saw, world.addressOf('client'));
  });

  test('forwards clients on members even without a holder', async () => {
    const { world } = bench;
    await bench.set(world.remote);
    await world.moveVip(false);

    for (const place of ['holder', 'member', 'backend', 'pod'] as const) {
      const answer = await world.ask(place);
      assert.ok('server' in answer, `${place}: ${JSON.stringify(answer)}`);
    }

    await world.moveVip(true);
  });

  test('connections survive a gap between holders', async () => {
    const { world } = bench;
    const open = await bench.openSome(8);
    await world.moveVip(false);
    await world.forwarder.release(world.vip);
    await world.moveVip(true);

    for (const each of open) {
      assert.equal(await each.echo('still there?'), 'still there?');
      each.close();
    }
  });
}

/**
 * A backend keeps a port in TIME-WAIT for a minute, and reuses it only for a later TCP timestamp,
 * as from the same client. With remapped ports, one in ten connections of a busy minute would hit
 * another client's socket, and wait a second for a retransmission.
 */
function keepingPorts(bench: Bench): void {
  test("preserves the client's source port", async () => {
    const { world } = bench;
    await bench.set([bench.remote(1)]);
    for (const [at, place] of (['client', 'member', 'pod'] as const).entries()) {
      // The kernel must change a port that another host's recent connection has used. So each host
      // takes one of its own, below the ephemeral ports.
      const answer = await world.ask(place, 5_000 + at);
      assert.ok('server' in answer, JSON.stringify(answer));
      assert.equal(answer.keptPort, true, place);
    }
  });
}

function evenness(bench: Bench, many: number): void {
  test(`round-robin is even within 1 % over ${many} connections, while backends come and go`, async () => {
    const { world } = bench;
    const rounds = 4;
    await bench.set(world.remote);
    const counts = new Map<string, number>();
    for (let round = 0; round < rounds; round++) {
      for (const [name, count] of await world.tally('client', many / rounds)) {
        counts.set(name, (counts.get(name) ?? 0) + count);
      }
      await bench.set(world.remote.slice(1));
      await bench.set(world.remote);
    }

    for (const { name } of world.remote) {
      const share = (counts.get(name) ?? 0) / (many / world.remote.length);
      assert.ok(Math.abs(share - 1) <= 0.01, JSON.stringify([...counts]));
    }
  });
}

function rotation(bench: Bench, many: number): void {
  test('round-robin keeps its position across backend changes', async () => {
    const { world } = bench;
    const counts = new Map<string, number>();
    const changes = many < MANY ? 24 : 60;
    for (let round = 0; round < changes; round++) {
      await bench.set(round % 2 === 0 ? world.remote : world.remote.slice(0, 2));
      if (round % 2 !== 0) continue;
      const answer = await world.ask('client');
      const name = 'server' in answer ? answer.server : 'nobody';
      counts.set(name, (counts.get(name) ?? 0) + 1);
    }

    const even = changes / 2 / world.remote.length;
    for (const { name } of world.remote) {
      const off = Math.abs((counts.get(name) ?? 0) - even);
      assert.ok(off <= even / 2, JSON.stringify([...counts]));
    }
  });
}

function shares(bench: Bench, { schedulers, many = MANY, relays }: ForwarderSubject): void {
  if (schedulers.includes('weighted')) {
    test('weighted gives each its share within 2 %', async () => {
      const { world } = bench;
      const weights = [1, 2, 5];
      await bench.set(
        world.remote.map((backend, index) => ({ ...backend, weight: weights[index] ?? 1 })),
        { scheduler: 'weighted' },
      );
      const connections = relays === true ? many : many / 5;
      const counts = await world.tally('client', connections);

      for (const [index, { name }] of world.remote.entries()) {
        const share = ((counts.get(name) ?? 0) / connections) * (8 / (weights[index] ?? 1));
        assert.ok(Math.abs(share - 1) <= 0.02, JSON.stringify([...counts]));
      }
    });
  }

  if (schedulers.includes('source-hash')) {
    test('source-hash keeps clients where they are, and moves only those it must', async () => {
      const { world } = bench;
      const clients = Math.floor(many / 5);
      const scheduler = 'source-hash';
      // IPVS hashes over a backend that has left until its last connection expires, and then
      // rebuilds its table. So the one of earlier tests goes now, and these stay until the end.
      const open = await bench.openAll();
      await world.forwarder.resetBackend(bench.plan(world.remote), world.local);
      await bench.set(world.remote, { scheduler });
      const first = await steadyCrowd(world, clients);
      await bench.set(world.remote.slice(1), { scheduler });
      const fewer = await steadyCrowd(world, clients);
      await bench.set(world.remote, { scheduler });
      const back = await steadyCrowd(world, clients);
      for (const each of open) each.close();

      const moved = first.filter((name, index) => name !== fewer[index]).length / clients;
      const gone = bench.remote(0).name;
      assert.deepEqual(back, first);
      assert.ok(!fewer.includes(gone));
      assert.ok(moved <= 1 / world.remote.length + 0.02, `${moved} moved`);
      const stayed = first.every((name, index) => name === gone || name === fewer[index]);
      assert.ok(stayed, 'nobody else moved');
    });
  }
}

/**
 * Each client's server, once two rounds agree. On a busy host, a stalled proxy may briefly consider
 * a backend dead.
 */
async function steadyCrowd(world: ForwarderWorld, clients: number): Promise<readonly string[]> {
  let last = await world.crowd(clients);
  const isSteady = async (): Promise<boolean> => {
    const before = last;
    last = await world.crowd(clients);
    return isDeepStrictEqual(last, before);
  };
  await until(isSteady, { what: 'every client to stay where it is' });
  return last;
}

function refusing(bench: Bench): void {
  for (const place of ['client', 'holder', 'pod'] as const) {
    test(`refuses the ${place} at once without a backend, and comes back by itself`, async () => {
      const { world } = bench;
      await bench.set([]);

      const answer = await world.ask(place);

      assert.deepEqual(answer, { refusedAfter: 0 });
      await bench.set(world.remote);
      assert.ok('server' in (await world.ask(place)));
    });
  }
}

function changing(bench: Bench, many: number): void {
  test('no new connection fails while the backends change', async () => {
    const { world } = bench;
    await bench.set(world.remote);
    let isAsking = true;
    const asking = world.tally('client', many).finally(() => {
      isAsking = false;
    });
    for (let first = 1; isAsking; first = 1 - first) {
      await bench.set(world.remote.slice(first));
      await pause(1);
    }

    const counts = await asking;
    const answered = world.remote.reduce((sum, { name }) => sum + (counts.get(name) ?? 0), 0);
    assert.equal(answered, many, JSON.stringify([...counts]));
  });
}

function keeping(bench: Bench): void {
  test('no change ends an established connection', async () => {
    const { world } = bench;
    const open = await bench.openAll();
    const changes: (() => Promise<void>)[] = [
      () => bench.set(world.remote, { scheduler: 'weighted' }),
      () => bench.set(world.remote, { scheduler: 'source-hash' }),
      () => bench.set(world.remote.map((backend) => ({ ...backend, weight: 7 }))),
      () => bench.set([bench.remote(1)]),
      () => bench.set([]),
      () => world.forwarder.set([]),
      () => bench.set(world.remote),
    ];

    for (const [index, change] of changes.entries()) {
      await change();
      for (const each of open) assert.equal(await each.echo(`still ${index}`), `still ${index}`);
    }
    for (const each of open) each.close();
  });

  test('half-closed connections continue in the other direction', async () => {
    await bench.set(bench.world.remote);
    const open = await bench.world.open('client');

    assert.equal(await open.halfClose(), 'bye');
  });

  test('a connection survives an idle hour', () => {
    const seconds = bench.world.idleSeconds();

    assert.ok(seconds === null || seconds > HOUR_SECONDS, `${seconds} s`);
  });
}

function counting(bench: Bench, { countsLateMs: lateMs = 0, relays }: ForwarderSubject): void {
  test('counts the connections that are open', async () => {
    const { world } = bench;
    await bench.set([bench.remote(2)]);
    const before = await bench.count('b3');
    const open = [await world.open('client'), await world.open('pod')];

    assert.equal(await bench.count('b3'), before + 2);
    for (const each of open) each.close();
  });

  test('counts the connections of a draining backend', async () => {
    const { world } = bench;
    const counted = (connections: number): Promise<unknown> =>
      until(async () => (await bench.count('b3')) === connections, {
        what: `${connections} connections to b3`,
      });
    await bench.set([bench.remote(2)]);
    await counted(0);
    const open = await world.open('client');
    await bench.set([bench.remote(1)], { servers: world.remote });

    await counted(1);
    open.close();
  });

  test('counts every connection once, also across changes', async () => {
    const { world } = bench;
    await bench.set(world.remote);
    await pause(lateMs);
    const before = await bench.totals();
    await world.tally('client', 30);
    await bench.set(world.remote.toReversed(), { scheduler: 'weighted' });
    await world.tally('client', 30);

    await pause(lateMs);
    const after = await bench.totals();
    const led = after.map((total, index) => total - (before[index] ?? 0));
    if (relays === true)
      assert.equal(
        led.reduce((sum, each) => sum + each),
        60,
      );
    else assert.deepEqual(led, [20, 20, 20]);
  });
}

function lettingGo(bench: Bench, relays: boolean): void {
  test('resetBackend() ends only the connections to one backend', async () => {
    const { world } = bench;
    const open = await bench.openAll();
    const gone = bench.remote(0);
    await bench.set(world.remote.slice(1));

    const ended = await world.forwarder.resetBackend(bench.plan([]), gone);

    if (!relays) assert.equal(ended, 1);
    for (const each of open) {
      assert.equal(await each.echo('there?'), each.server === gone.name ? 'reset' : 'there?');
      each.close();
    }
  });

  if (!relays) releasing(bench);

  test('clear() leaves nothing, and is idempotent', async () => {
    const { world } = bench;
    await bench.set(world.remote);
    await world.forwarder.clear();
    await world.forwarder.clear();

    const answer = await world.ask('client');

    assert.equal('server' in answer ? answer.server : '', world.local.name);
  });
}

function releasing(bench: Bench): void {
  test('release() ends every connection of a VIP that has left', async () => {
    const { world } = bench;
    const open = await bench.openAll();
    await world.moveVip(false);

    const ended = await world.forwarder.release(world.vip);

    await world.moveVip(true);
    assert.ok(ended >= open.length, `${ended} ended`);
    for (const each of open) assert.equal(await each.echo('there?'), 'reset');
    assert.ok('server' in (await world.ask('client')));
  });
}

function nudging(bench: Bench): void {
  for (const place of ['client', 'holder', 'pod'] as const) {
    test(`resetBackend() also resets an idle ${place}`, async () => {
      await bench.set([bench.remote(1)]);
      const open = await bench.world.open(place);
      await bench.set([bench.remote(2)]);

      await bench.world.forwarder.resetBackend(bench.plan([]), bench.remote(1));

      assert.equal(await open.ended(), 'reset');
    });
  }
}

async function endOne(bench: Bench, backend: ForwardBackend): Promise<void> {
  const { forwarder } = bench.world;
  const atOnce = { connections: 1, silentMs: 1_000 };
  await until(async () => (await forwarder.endIdle(bench.plan([]), backend, atOnce)) === 1, {
    what: 'a connection to be idle',
    everyMs: 250,
  });
}

function sharingAnew(bench: Bench, relays: boolean): void {
  // With the relay, the member that tracks a pod's connection has no socket for either end.
  for (const place of relays ? (['client', 'holder'] as const) : (['client', 'pod'] as const)) {
    test(`endIdle() ends both ends of a connection from the ${place}`, async () => {
      const { world } = bench;
      const backend = bench.remote(1);
      await bench.set([backend]);
      const before = await world.established(backend.name);
      const open = await world.open(place);

      await endOne(bench, backend);

      assert.equal(await open.ended(), 'reset');
      await until(async () => (await world.established(backend.name)) <= before, {
        what: 'the server to hear of it',
      });
    });
  }

  test('endIdle() respects its limit, and spares active connections', async () => {
    const { world } = bench;
    const backend = bench.remote(1);
    await bench.set([backend]);
    const open = [await world.open('client'), await world.open('client')];
    const patient = { connections: 2, silentMs: HOUR_SECONDS * 1_000 };

    assert.equal(await world.forwarder.endIdle(bench.plan([]), backend, patient), 0);
    await endOne(bench, backend);

    const echoes = await Promise.all(open.map((each) => each.echo('there?')));
    assert.deepEqual(echoes.sort(), ['reset', 'there?']);
    for (const each of open) each.close();
  });
}

function emptying(bench: Bench): void {
  test('endIdle() resets the active connections of an evicted backend in batches', async () => {
    const { world } = bench;
    const broken = bench.remote(1);
    await bench.set([broken]);
    const open = [await world.open('client'), await world.open('client')];
    await bench.set([bench.remote(0)], { servers: [bench.remote(0), broken] });
    const reset = (connections: number): Promise<number> =>
      world.forwarder.endIdle(bench.plan([]), broken, { connections, silentMs: 0 });

    assert.equal(await reset(1), 1);
    const echoes = await Promise.all(open.map((each) => each.echo('there?')));
    assert.deepEqual(echoes.toSorted(), ['reset', 'there?']);
    await reset(10);

    assert.equal(await open[echoes.indexOf('there?')]?.ended(), 'reset');
    await world.forwarder.clear();
  });
}

function sharingOwn(bench: Bench): void {
  test("endIdle() ends a connection to the holder's own server", async () => {
    const { world } = bench;
    await bench.set([world.local]);
    const open = await world.open('client');

    await endOne(bench, world.local);

    assert.equal(await open.ended(), 'reset');
    await world.forwarder.clear();
  });
}

function datagrams(bench: Bench): void {
  const protocol = 'udp';
  for (const place of ['client', 'holder', 'backend'] as const) {
    test(`forwards datagrams from the ${place} to a backend`, async () => {
      const { world } = bench;
      await bench.set([bench.remote(0)], { protocol });

      const answer = await world.askUdp(place);

      assert.deepEqual(answer, { server: 'b1', saw: world.ownAddress() });
    });
  }

  test('rejects datagrams immediately without a backend', async () => {
    await bench.set([], { protocol });

    const answer = await bench.world.askUdp('client');

    assert.deepEqual(answer, { refusedAfter: 0 });
  });
}
