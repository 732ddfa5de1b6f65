/** Datagrams on real sockets: flows, their limits, and what a client sees without a backend. */
import assert from 'node:assert/strict';
import * as dgram from 'node:dgram';
import { once } from 'node:events';
import { suite, test } from 'node:test';
import type { Scheduler } from '../../../src/lb/ports.ts';
import type { ProxyBackend, ProxyCounts } from '../../../src/lb/tcp/messages.ts';
import { FLOW_IDLE_MS, UdpProxy } from '../../../src/lb/udp/proxy.ts';
import { createDatagramListeners } from '../../../src/linux/sockets/datagram-sockets.ts';
import { ManualClock } from './manual-clock.ts';
import { Balance, frontendOf, TCP_CHECK } from './world.ts';

/** Replies to each datagram with its name, the source port and the payload. */
class Server {
  readonly name: string;
  /** Sends the reply to the datagram `hold`, which gets none until then. */
  replyToHeld = (): void => undefined;
  readonly #socket: dgram.Socket;

  constructor(name: string, address: string) {
    this.name = name;
    this.#socket = socketFor(address);
    this.#socket.on('message', (bytes, from) => {
      const reply = (): void =>
        this.#socket.send(`${name} ${from.port} ${bytes}`, from.port, from.address);
      if (String(bytes) === 'hold') this.replyToHeld = reply;
      else reply();
    });
  }

  async start(address: string): Promise<ProxyBackend> {
    this.#socket.bind(0, address);
    await once(this.#socket, 'listening');
    const { port } = this.#socket.address();
    return { name: this.name, address, port, weight: 1, preferred: true };
  }

  stop(): void {
    this.#socket.close();
  }
}

/** Uses a connected socket, as most programs do. */
class Client {
  readonly #socket: dgram.Socket;
  readonly #connected: Promise<unknown>;

  constructor(port: number, address: string) {
    this.#socket = socketFor(address);
    this.#socket.connect(port, address);
    this.#connected = once(this.#socket, 'connect');
  }

  /** The answer, or the code of the error by which there is none. */
  async ask(text: string): Promise<string> {
    await this.#connected;
    const { promise, resolve } = Promise.withResolvers<string>();
    const answered = (bytes: Buffer): void => resolve(String(bytes));
    const failed = (error: NodeJS.ErrnoException): void => resolve(error.code ?? error.message);
    this.#socket.once('message', answered).once('error', failed);
    this.#socket.send(text);
    const answer = await promise;
    this.#socket.off('message', answered).off('error', failed);
    return answer;
  }

  /** Sends without waiting for an answer. */
  async say(text: string): Promise<void> {
    await this.#connected;
    this.#socket.send(text);
  }

  close(): void {
    this.#socket.close();
  }
}

function socketFor(address: string): dgram.Socket {
  return dgram.createSocket(address.includes(':') ? 'udp6' : 'udp4');
}

interface Bed {
  readonly address?: string;
  readonly servers?: number;
  readonly maxFlows?: number;
  readonly scheduler?: Scheduler;
}

/** A proxy between one listener and servers named a, b, … on one loopback address. */
class World {
  readonly clock = new ManualClock();
  readonly servers: Server[] = [];
  readonly failures: string[] = [];
  readonly backends: ProxyBackend[] = [];
  readonly #address: string;
  readonly #clients: Client[] = [];
  readonly #waiting = new Set<() => void>();
  #counts: ProxyCounts | null = null;
  #port = 0;
  readonly proxy: UdpProxy;

  constructor({ address = '127.0.0.1', maxFlows = 100 }: Bed) {
    this.#address = address;
    this.proxy = new UdpProxy(
      {
        failed: (backend, { kind, reason }) => {
          this.failures.push(`${backend} ${kind} ${reason}`);
          this.#look();
        },
        counted: (counts) => {
          this.#counts = counts;
          this.#look();
        },
      },
      { clock: this.clock, address, maxFlows },
    );
  }

  async begin({ servers = 2, scheduler = 'round-robin' }: Bed): Promise<void> {
    for (const name of ['a', 'b', 'c'].slice(0, servers)) {
      const server = new Server(name, this.#address);
      this.servers.push(server);
      this.backends.push(await server.start(this.#address));
    }
    this.proxy.plan({ scheduler, backends: this.backends });
    const listeners = createDatagramListeners(this.#address);
    const { fd, port } = listeners.claim(0);
    this.#port = port;
    this.proxy.open(listeners.listen(port));
    listeners.close(fd);
  }

  client(): Client {
    const client = new Client(this.#port, this.#address);
    this.#clients.push(client);
    return client;
  }

  /** Resolves when what is counted fits. */
  counted(fits: (counts: ProxyCounts) => boolean): Promise<ProxyCounts> {
    const { promise, resolve } = Promise.withResolvers<ProxyCounts>();
    const look = (): void => {
      if (this.#counts === null || !fits(this.#counts)) return;
      this.#waiting.delete(look);
      resolve(this.#counts);
    };
    this.#waiting.add(look);
    look();
    return promise;
  }

  end(): void {
    this.proxy.leave();
    for (const each of [...this.#clients, ...this.servers]) {
      if (each instanceof Client) each.close();
      else each.stop();
    }
  }

  #look(): void {
    for (const look of this.#waiting) look();
  }
}

async function withProxy(bed: Bed, play: (world: World) => Promise<void>): Promise<void> {
  const world = new World(bed);
  await world.begin(bed);
  try {
    await play(world);
  } finally {
    world.end();
  }
}

/** `a 4711 hello` → `a hello`: whose source port it was is another matter. */
function who(answer: string): string {
  return answer.replace(/ \d+ /, ' ');
}

suite('a proxy for datagrams', () => {
  for (const address of ['127.0.0.1', '::1']) {
    test(`keeps each client with one backend, and spreads the clients (${address})`, async () => {
      await withProxy({ address }, async (world) => {
        const clients = Array.from({ length: 4 }, () => world.client());
        const first: string[] = [];
        for (const client of clients) first.push(await client.ask('hello'));
        const again: string[] = [];
        for (const client of clients) again.push(await client.ask('hello'));

        assert.deepEqual(first.map(who), ['a hello', 'b hello', 'a hello', 'b hello']);
        // To the backend, a flow is one client: one source port.
        assert.deepEqual(again, first);
        assert.equal(new Set(first).size, 4);
        const counts = await world.counted(({ clients: open }) => open === 4);
        assert.deepEqual(counts.backends.get('a'), { open: 2, total: 2 });
      });
    });
  }

  test('forwards unsolicited datagrams from a backend', async () => {
    await withProxy({ servers: 1 }, async (world) => {
      const client = world.client();
      const answers = [await client.ask('one'), await client.ask('two')];

      assert.deepEqual(answers.map(who), ['a one', 'a two']);
      assert.equal(answers[0]?.split(' ')[1], answers[1]?.split(' ')[1]);
    });
  });

  test('sends one address to one backend by source-hash', async () => {
    await withProxy({ servers: 3, scheduler: 'source-hash' }, async (world) => {
      const names = new Set<string>();
      for (let i = 0; i < 6; i++) names.add(who(await world.client().ask('x')));

      assert.equal(names.size, 1);
    });
  });

  test('expires an idle flow, and starts a new one', async () => {
    await withProxy({}, async (world) => {
      const [client, talker] = [world.client(), world.client()];
      assert.equal(who(await client.ask('1')), 'a 1');
      assert.equal(who(await talker.ask('1')), 'b 1');
      await world.clock.advance(FLOW_IDLE_MS - 1_000);
      assert.equal(who(await talker.ask('2')), 'b 2');
      await world.clock.advance(10_000);

      await world.counted(({ clients }) => clients === 1);
      assert.equal(who(await talker.ask('3')), 'b 3');
      assert.equal(who(await client.ask('2')), 'a 2');
      await world.counted(({ backends }) => backends.get('a')?.total === 2);
    });
  });

  test('drops datagrams above the flow limit, and evicts an idle flow', async () => {
    await withProxy({ maxFlows: 2 }, async (world) => {
      const [first, second, third] = [world.client(), world.client(), world.client()];
      await first.ask('1');
      await second.ask('1');
      await third.say('lost');
      const full = await world.counted(({ counters }) => counters.overLimit === 1);
      assert.equal(full.clients, 2);
      await world.clock.advance(6_000);
      await first.ask('2');

      assert.equal(who(await third.ask('2')), 'a 2');
      const counts = await world.counted(({ counters }) => counters.accepted === 4);
      assert.equal(counts.clients, 2);
      assert.equal(who(await first.ask('3')), 'a 3');
    });
  });

  test('makes room for a flood of single queries, and keeps the slow flows', async () => {
    await withProxy({ maxFlows: 20 }, async (world) => {
      const slow = world.client();
      await slow.ask('x');
      const reply = await slow.ask('x');

      // Ten seconds of queries, of which the table has room for one second's.
      for (let query = 1; query <= 200; query++) {
        const answered = world.client().ask('x');
        const { counters } = await world.counted((it) => it.counters.accepted === query + 1);
        assert.equal(counters.overLimit, 0);
        await answered;
        await world.clock.advance(50);
      }

      assert.equal(await slow.ask('x'), reply, 'the same backend sees the same port');
    });
  });

  for (const [kind, texts] of [
    ['queries', ['x']],
    ['exchanges', ['x', 'y']],
  ] as const) {
    test(`does not fill its table, and so the host's ports, with old ${kind}`, async () => {
      await withProxy({ maxFlows: 25 }, async (world) => {
        for (let second = 0; second < 25; second++) {
          const client = world.client();
          for (const text of texts) await client.ask(text);
          await world.clock.advance(1_000);
        }

        const { clients } = await world.counted((it) => it.counters.accepted === 25);
        assert.equal(clients, 10);
      });
    });
  }

  test('keeps a flow that awaits its reply, and evicts a finished query instead', async () => {
    await withProxy({ maxFlows: 2, servers: 1 }, async (world) => {
      const waiting = world.client();
      const reply = waiting.ask('hold');
      await world.counted(({ clients }) => clients === 1);
      await world.client().ask('x');
      await world.clock.advance(1_000);
      await world.client().say('x');
      const { counters } = await world.counted((it) => it.counters.accepted === 3);
      assert.equal(counters.overLimit, 0);

      world.servers[0]?.replyToHeld();
      assert.equal(who(await reply), 'a hold');
    });
  });

  test('prefers a long-idle flow to a recent query, unless queries fill the table', async () => {
    await withProxy({ maxFlows: 2 }, async (world) => {
      const [old, recent] = [world.client(), world.client()];
      await old.ask('x');
      await old.ask('x');
      await world.clock.advance(10_000);
      const reply = await recent.ask('x');
      await world.clock.advance(1_000);
      await world.client().ask('x');

      assert.equal(await recent.ask('x'), reply);
    });
  });

  test('reports an unreachable port, and sends the next datagram elsewhere', async () => {
    await withProxy({}, async (world) => {
      world.servers.shift()?.stop();
      const client = world.client();
      await client.say('lost');
      await world.counted(({ counters }) => counters.connectFailures === 1);

      assert.deepEqual(world.failures, ['a refused ECONNREFUSED']);
      assert.equal(who(await client.ask('again')), 'b again');
    });
  });

  test('ends the flows of a backend that is reset, and no others', async () => {
    await withProxy({}, async (world) => {
      const [first, second] = [world.client(), world.client()];
      await first.ask('1');
      const kept = await second.ask('1');
      world.proxy.resetBackend('a');
      await world.counted(({ clients }) => clients === 1);

      assert.equal(await second.ask('1'), kept);
    });
  });
});

suite('a UDP frontend', () => {
  test('refuses datagrams at once while no backend is up, and serves again', async () => {
    const server = new Server('a', '127.0.0.1');
    const { preferred: _, ...backend } = await server.start('127.0.0.1');
    const desired = { ...backend, draining: true, mode: 'masquerade' } as const;
    const more = { protocol: 'udp', address: '127.0.0.1' } as const;
    const healthCheck = { ...TCP_CHECK, type: 'none' } as const;
    const proxy = new Balance(frontendOf([desired], { ...more, healthCheck }));
    const { port } = await proxy.report((report) => report.port > 0);
    const client = new Client(port, '127.0.0.1');
    try {
      assert.equal(await client.ask('x'), 'ECONNREFUSED');
      proxy.assign(frontendOf([{ ...desired, draining: false }], { ...more, healthCheck }));
      await proxy.report(({ serving }) => serving);
      assert.equal(who(await client.ask('x')), 'a x');
      proxy.assign(frontendOf([desired], { ...more, healthCheck }));
      await proxy.report(({ serving }) => !serving);
      assert.equal(await client.ask('x'), 'ECONNREFUSED');
    } finally {
      client.close();
      proxy.close();
      server.stop();
    }
  });
});
