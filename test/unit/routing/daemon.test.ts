/** The BGP state machines on a manual clock. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { defined } from '../../../src/base/assert.ts';
import { intBetween, pick, prng } from '../../../src/base/prng.ts';
import { type BfdState, decodeBfd } from '../../../src/routing/bgp/bfd-packet.ts';
import { BfdSession } from '../../../src/routing/bgp/bfd-session.ts';
import { BgpDaemon } from '../../../src/routing/bgp/daemon.ts';
import { frame } from '../../../src/routing/bgp/messages.ts';
import type { BgpPeer } from '../../../src/routing/bgp/ports.ts';
import type { SessionReport } from '../../../src/routing/bgp/protocol.ts';
import { ManualClock } from '../lb/manual-clock.ts';
import { FakeRouter } from './fake-router.ts';

const peer: BgpPeer = {
  address: '10.0.0.1',
  port: 179,
  localAsn: 1,
  peerAsn: 2,
  holdTimeSeconds: 9,
  multihop: false,
};
const bfd = { intervalMs: 100, multiplier: 3 };

class Fixture {
  readonly clock = new ManualClock();
  readonly #routers = new Map<string, FakeRouter>();
  sessions: readonly SessionReport[] = [];
  bfdState: BfdState | undefined;
  toRouterBfd: (packet: Buffer) => void = () => undefined;
  toHostBfd: (packet: Buffer) => void = () => undefined;
  readonly daemon = new BgpDaemon({
    clock: this.clock,
    random: prng(1),
    send: (message) => {
      if (message.kind === 'sessions') this.sessions = message.sessions;
    },
    network: {
      connect: ({ address }, events) => {
        this.#routers.set(address, new FakeRouter(events));
        return this.router(address);
      },
      openBfd: (_peer, _source, onPacket) => {
        this.toHostBfd = onPacket;
        const send = (packet: Buffer): void => {
          this.bfdState = decodeBfd(packet)?.state;
          this.clock.after(1, () => this.toRouterBfd(packet));
        };
        const close = (): void => {
          this.toHostBfd = () => undefined;
        };
        return { send, close };
      },
    },
  });

  /** With one IPv6 route that does not expire. */
  static async start(...peers: BgpPeer[]): Promise<Fixture> {
    const fixture = new Fixture();
    const batches = [{ attributes: {}, addresses: ['fd00::9'] }];
    fixture.daemon.handle({ kind: 'peers', peers });
    fixture.daemon.handle({ kind: 'routes', group: 'lease', batches });
    fixture.daemon.handle({ kind: 'renew', group: 'lease', deadline: Number.MAX_SAFE_INTEGER });
    await fixture.clock.advance(0);
    return fixture;
  }

  /** The latest connection. */
  router(address = peer.address): FakeRouter {
    return defined(this.#routers.get(address), address);
  }

  async runAgent(forMs: number): Promise<void> {
    for (let ms = 0; ms < forMs; ms += 50) {
      await this.clock.advance(50);
      this.daemon.handle({ kind: 'heartbeat' });
    }
  }

  async startRouterBfd(): Promise<BfdSession> {
    const send = (packet: Buffer): void => this.toHostBfd(packet);
    const session = new BfdSession(bfd, {
      clock: this.clock,
      random: prng(2),
      send,
      onChange: () => undefined,
    });
    this.toRouterBfd = (packet) => session.receive(packet);
    await this.runAgent(500);
    assert.equal(this.sessions[0]?.bfd, 'up');
    return session;
  }
}

test('after any sequence of changes, the router has exactly the unexpired routes', async () => {
  const random = prng(8326);
  const fixture = await Fixture.start(peer);
  const { clock, daemon } = fixture;
  const groups = ['1', '2', '3'].map((group) => ({
    group,
    deadline: 0,
    med: 0,
    addresses: [] as string[],
  }));
  daemon.handle({ kind: 'routes', group: 'lease', batches: [] });
  fixture.router().accept(2);
  for (let step = 0; step < 1_000; step++) {
    const model = pick(random, groups);
    const { group } = model;
    if (random() < 0.5) {
      model.deadline = clock.now() + 10 * intBetween(random, -2, 20);
      daemon.handle({ kind: 'renew', group, deadline: model.deadline });
    } else {
      model.med = intBetween(random, 0, 1);
      model.addresses = ['10.1.0.', '10.2.0.', 'fd01::']
        .filter(() => random() < 0.6)
        .map((net) => net + group);
      daemon.handle({
        kind: 'routes',
        group,
        batches: [{ attributes: { med: model.med }, addresses: model.addresses }],
      });
    }
    await clock.advance(10 * intBetween(random, 0, 4));
    const expected = groups
      .filter(({ deadline }) => deadline > clock.now())
      .flatMap(({ addresses, med }) => addresses.map((address) => [address, med] as const));
    assert.deepEqual(fixture.router().table, new Map(expected), `step ${step}`);
  }
});

test('a silent agent loses its routes within the BFD time, and then its sessions', async () => {
  const fixture = await Fixture.start({ ...peer, bfd });
  const router = fixture.router();
  router.accept(2);
  await fixture.startRouterBfd();
  await fixture.clock.advance(290);
  assert.equal(router.table.size, 1);
  await fixture.clock.advance(10);
  assert.deepEqual([router.table.size, router.isOpen], [0, true]);
  await fixture.runAgent(100);
  assert.equal(router.table.size, 1);
  await fixture.clock.advance(1_300);
  assert.deepEqual([router.isOpen, fixture.bfdState], [false, 'down']);
  await fixture.runAgent(100);
  fixture.router().accept(2);
  assert.equal(fixture.router().table.size, 1);
});

test('a BFD timeout closes the session, and disabling BFD on the router does not', async () => {
  const fixture = await Fixture.start({ ...peer, bfd });
  fixture.router().accept(2);
  (await fixture.startRouterBfd()).stop('admin-down');
  fixture.toRouterBfd = () => undefined;
  await fixture.runAgent(4_000);
  assert.deepEqual([fixture.sessions[0]?.reason, fixture.sessions[0]?.bfd], [null, 'down']);
  await fixture.startRouterBfd();
  fixture.toHostBfd = () => undefined;
  await fixture.runAgent(300);
  assert.equal(fixture.sessions[0]?.reason, 'bfd-down');
});

test('BFD recovers from any packet loss, and then stays up', async () => {
  for (let seed = 1; seed <= 10; seed++) {
    const [clock, random] = [new ManualClock(), prng(seed)];
    let [loss, changes] = [seed / 10, 0];
    const ends: BfdSession[] = [1, 0].map((other) => {
      const send = (packet: Buffer): void => {
        if (random() >= loss) clock.after(1, () => ends[other]?.receive(packet));
      };
      const settings = {
        intervalMs: intBetween(random, 50, 300),
        multiplier: intBetween(random, 1, 4),
      };
      return new BfdSession(settings, { clock, random, send, onChange: () => changes++ });
    });
    await clock.advance(10_000);
    loss = 0;
    await clock.advance(3_000);
    changes = 0;
    await clock.advance(5_000);
    assert.deepEqual([changes, ...ends.map(({ isUp }) => isUp)], [0, true, true], `seed ${seed}`);
  }
});

test('a malformed message closes only its own session', async () => {
  const fixture = await Fixture.start(peer, { ...peer, address: '10.0.0.3' });
  const [broken, other] = [fixture.router(), fixture.router('10.0.0.3')];
  broken.accept(2);
  other.accept(2);
  broken.events.onData(frame(2, Buffer.of(0, 9, 0, 0)));
  assert.deepEqual(
    fixture.sessions.map(({ reason }) => reason),
    ['protocol-error', null],
  );
  assert.deepEqual([broken.notification, other.table.size], ['3/1', 1]);
});

test('timeouts are reported, and a refusal does not hide an AS mismatch', async () => {
  const fixture = await Fixture.start(peer);
  const reasonAfter = async (ms: number): Promise<unknown> => {
    await fixture.clock.advance(ms);
    return fixture.sessions[0]?.reason;
  };
  assert.equal(await reasonAfter(5_000), 'no-reply');
  fixture.router().accept(7);
  assert.equal(await reasonAfter(1_000), 'as-mismatch');
  fixture.router().events.onClose('ECONNRESET');
  assert.equal(await reasonAfter(1_000), 'as-mismatch');
  fixture.router().accept(2, 3);
  assert.equal(await reasonAfter(2_999), null);
  assert.equal(await reasonAfter(1), 'hold-timer-expired');
});

test('routes are repeated on request, and withdrawn when their next hop is gone', async () => {
  const fixture = await Fixture.start(peer);
  const router = fixture.router();
  router.accept(2);
  router.table.clear();
  router.events.onData(frame(5, Buffer.of(0, 2, 0, 1)));
  await fixture.clock.advance(1_000);
  assert.equal(router.table.size, 1);
  router.nextHop6 = null;
  await fixture.clock.advance(10_000);
  assert.deepEqual([router.table.size, fixture.sessions[0]?.families], [0, [4]]);
});

test('lasting routes and their sessions outlast a stall until their deadline', async () => {
  const fixture = await Fixture.start({ ...peer, bfd });
  const [{ clock, daemon }, router] = [fixture, fixture.router()];
  router.accept(2);
  await fixture.startRouterBfd();
  const batches = [{ attributes: {}, addresses: ['10.9.0.1'] }];
  daemon.handle({ kind: 'routes', group: 'ecmp', batches });
  daemon.handle({ kind: 'renew', group: 'ecmp', deadline: clock.now() + 3_000, isLasting: true });
  await clock.advance(2_900);
  assert.deepEqual([...router.table.keys()], ['10.9.0.1']);
  await clock.advance(100);
  assert.deepEqual([router.table.size, router.isOpen], [0, false]);
});

const graceful = { ...peer, restartMs: 60_000 };

test('only a peer with graceful restart gets the capability, and waits for End-of-RIB', async () => {
  const fixture = await Fixture.start(graceful, { ...peer, address: '10.0.0.3' });
  const [router, other] = [fixture.router(), fixture.router('10.0.0.3')];
  const capabilities = '0104000100010104000200010200410400000001';
  assert.equal(other.open, `04000100090a000002160214${capabilities}`);
  assert.equal(router.open, `04000100090a000002220220${capabilities}400a803c0001018000020180`);
  for (const each of [router, other]) each.accept(2, 0, true);
  assert.deepEqual([router.table.size, router.endsOfRib, other.endsOfRib], [1, 0, 2]);
  fixture.daemon.handle({ kind: 'end-restart' });
  await fixture.runAgent(100);
  assert.deepEqual([router.endsOfRib, other.endsOfRib], [2, 2]);
});

test('a restart leaves the routes only in a router that supports it', async () => {
  for (const isSupported of [true, false]) {
    const fixture = await Fixture.start(graceful);
    const router = fixture.router();
    router.accept(2, 0, isSupported);
    assert.equal(fixture.sessions[0]?.gracefulRestart, isSupported);
    fixture.daemon.handle({ kind: 'begin-restart' });
    fixture.daemon.handle({ kind: 'stop' });
    assert.deepEqual(
      [router.table.size, router.notification],
      isSupported ? [1, null] : [0, '6/2'],
    );
  }
});

test('BFD stays up through a restart, and is as fast as before afterwards', async () => {
  const [clock, random] = [new ManualClock(), prng(5882)];
  let host: BfdSession | null = null;
  let failures = 0;
  const router = new BfdSession(bfd, {
    clock,
    random,
    send: (packet) => clock.after(1, () => host?.receive(packet)),
    onChange: (hasFailed) => hasFailed && failures++,
  });
  const send = (packet: Buffer): unknown => host && clock.after(1, () => router.receive(packet));
  const start = (): BfdSession =>
    new BfdSession(bfd, { clock, random, send, onChange: () => undefined }, true);
  host = start();
  await clock.advance(2_000);
  host.pause(60_000);
  host.stop('admin-down');
  host = null;
  await clock.advance(59_000);
  host = start();
  await clock.advance(5_000);
  assert.deepEqual([host.isUp, router.isUp, failures], [true, true, 0]);
  host = null;
  await clock.advance(302);
  assert.equal(failures, 1);
});

test('a process that starts only after End-of-RIB is due still resumes BFD', async () => {
  const fixture = new Fixture();
  const previous = await Fixture.start({ ...graceful, bfd });
  await previous.startRouterBfd();
  const fromRouter: Buffer[] = [];
  previous.toHostBfd = (packet) => fromRouter.push(packet);
  await previous.runAgent(100);

  fixture.daemon.handle({ kind: 'peers', peers: [{ ...graceful, bfd }] });
  fixture.daemon.handle({ kind: 'end-restart' });
  await fixture.runAgent(100);
  assert.equal(fixture.bfdState, undefined, 'a packet with Down would drop the routes');
  fixture.toHostBfd(defined(fromRouter.at(-1), "the router's packet"));
  assert.equal(fixture.bfdState, 'up');
});

test('without graceful restart, BFD does not wait for the router, which may be passive', async () => {
  const fixture = await Fixture.start({ ...peer, bfd });
  assert.equal(fixture.bfdState, 'down');
});
