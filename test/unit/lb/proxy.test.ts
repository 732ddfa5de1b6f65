/** The userspace proxy on real sockets: what a client sees, whatever the backends do. */

import assert from 'node:assert/strict';
import { createHash, randomBytes } from 'node:crypto';
import { once } from 'node:events';
import { readdirSync, readFileSync, readlinkSync } from 'node:fs';
import * as net from 'node:net';
import { suite, test } from 'node:test';
import { setTimeout as sleep, setImmediate as turn } from 'node:timers/promises';
import { Worker as Thread } from 'node:worker_threads';
import { reset } from '../../../src/lb/http/reset.ts';
import type { DesiredFrontend } from '../../../src/lb/ports.ts';
import { FINAL_CONNECT_TIMEOUT_MS } from '../../../src/lb/tcp/proxy.ts';
import {
  ask,
  Backend,
  Balance,
  closedPort,
  errorOf,
  frontendOf,
  HttpBackend,
  TCP_CHECK,
} from './world.ts';

/** Only one probe, so that later changes are detected by client connections alone. */
const ONE_PROBE = { ...TCP_CHECK, intervalMs: 60_000 };

/** Descriptors of this process that are an end of a pipe. */
function openPipes(): number {
  return readdirSync('/proc/self/fd').filter((fd) => {
    try {
      return readlinkSync(`/proc/self/fd/${fd}`).startsWith('pipe:');
    } catch {
      // It was closed since the list was made: the list's own, at least.
      return false;
    }
  }).length;
}

async function withProxy(
  backends: readonly Backend[],
  play: (proxy: Balance) => Promise<void>,
  more: Partial<DesiredFrontend> = {},
  options: { readonly maxConnections?: number } = {},
): Promise<void> {
  await Promise.all(backends.map((backend) => backend.start()));
  const proxy = new Balance(
    frontendOf(
      backends.map((each) => each.desired()),
      more,
    ),
    options,
  );
  try {
    await play(proxy);
  } finally {
    proxy.close();
    for (const backend of backends) backend.stop();
  }
}

/** A backend that keeps its connections: `accepted()` is the next one that a client talks on. */
function listening(name: string): { backend: Backend; accepted: () => Promise<net.Socket> } {
  const takers: ((socket: net.Socket) => void)[] = [];
  const backend = new Backend(name, (socket) => {
    socket.once('readable', () => {
      // A probe sends no data.
      if (socket.readableLength > 0) takers.shift()?.(socket);
      else socket.destroy();
    });
  });
  return { backend, accepted: () => new Promise((resolve) => takers.push(resolve)) };
}

async function readAll(socket: net.Socket): Promise<string> {
  let text = '';
  for await (const chunk of socket.iterator({ destroyOnReturn: false })) text += String(chunk);
  return text;
}

suite('a proxied connection', () => {
  test('spreads 1,000 connections in a row evenly', async () => {
    const backends = ['a', 'b', 'c'].map((name) => new Backend(name));
    await withProxy(backends, async (proxy) => {
      await proxy.states('up', 'up', 'up');
      const counts = new Map<string, number>();
      for (let i = 0; i < 1_000; i++) {
        const name = await proxy.ask();
        counts.set(name, (counts.get(name) ?? 0) + 1);
      }

      assert.deepEqual([...counts.values()].sort(), [333, 333, 334]);
      // A client counts as accepted before it counts for a backend, so wait for the last to leave.
      const report = await proxy.report(
        ({ clients, counters }) => clients === 0 && counters.accepted === 1_000,
      );
      assert.equal(report.counters.connectFailures, 0);
      assert.deepEqual(
        report.backends.map(({ totalConnections }) => totalConnections).sort(),
        [333, 333, 334],
      );
    });
  });

  test('continues from client to backend after the backend has ended its side', async () => {
    const { backend, accepted } = listening('a');
    await withProxy([backend], async (proxy) => {
      const client = await proxy.connect();
      const server = accepted();
      client.write('hello ');
      const there = await server;
      there.end('bye');

      assert.equal(await readAll(client), 'bye');
      client.end('world');
      assert.equal(await readAll(there), 'hello world');
    });
  });

  test('continues from backend to client after the client has ended its side', async () => {
    const { backend, accepted } = listening('a');
    await withProxy([backend], async (proxy) => {
      const client = await proxy.connect();
      const server = accepted();
      client.end('request');
      const there = await server;

      assert.equal(await readAll(there), 'request');
      there.write('part one, ');
      there.end('part two');
      assert.equal(await readAll(client), 'part one, part two');
      await proxy.report(({ clients }) => clients === 0);
    });
  });

  test('slows a backend down to the pace of its client, and loses nothing', async () => {
    const chunk = randomBytes(64 * 1024);
    // The kernel may grow the buffers of both connections to these limits, which vary by version.
    const limit = (name: string): number =>
      Number(readFileSync(`/proc/sys/net/ipv4/${name}`, 'utf8').split('\t')[2]);
    const buffered = 2 * (limit('tcp_rmem') + limit('tcp_wmem'));
    const total = 2 * Math.ceil(buffered / chunk.length) * chunk.length;
    const [said, heard] = [createHash('sha256'), createHash('sha256')];
    const { backend, accepted } = listening('a');
    await withProxy([backend], async (proxy) => {
      const client = await proxy.connect();
      const server = accepted();
      client.pause();
      client.write('go');
      const there = await server;
      let written = 0;
      const blocked = Promise.withResolvers<void>();
      const pour = (): void => {
        while (written < total) {
          written += chunk.length;
          chunk.writeUInt32LE(written);
          said.update(chunk);
          if (!there.write(Buffer.from(chunk))) {
            blocked.resolve();
            return void there.once('drain', pour);
          }
        }
        there.end();
      };
      pour();
      await blocked.promise;
      let before = -1;
      while (before !== written) {
        before = written;
        for (let i = 0; i < 500; i++) await turn();
      }

      assert.ok(written < total / 2, `${written} bytes left the backend for a client that sleeps`);
      let read = 0;
      for await (const part of client) {
        read += (part as Buffer).length;
        heard.update(part as Buffer);
      }
      assert.equal(read, written);
      assert.equal(read, total);
      assert.equal(heard.digest('hex'), said.digest('hex'), 'byte for byte');
    });
  });

  test('may stop reading, and affects no other when it closes', async () => {
    const { backend, accepted } = listening('a');
    await withProxy([backend], async (proxy) => {
      const before = openPipes();
      const much = Buffer.alloc(32 * 1024 * 1024);
      const pairs: { readonly client: net.Socket; readonly there: net.Socket }[] = [];
      for (let i = 0; i < 3; i++) {
        const client = await proxy.connect();
        const server = accepted();
        client.pause();
        client.write('go');
        const there = await server;
        there.write(much);
        pairs.push({ client, there });
      }
      const unsaid = (): number => pairs.reduce((sum, { there }) => sum + there.writableLength, 0);
      for (let last = -1; last !== unsaid(); ) {
        last = unsaid();
        for (let i = 0; i < 500; i++) await turn();
      }
      assert.ok(unsaid() > 0, 'more than all buffers on the way hold');

      for (const { client, there } of pairs) {
        reset(client);
        assert.equal(await errorOf(there), 'ECONNRESET');
      }
      await proxy.report(({ clients }) => clients === 0);
      const spare = before + 2 * pairs.length;
      assert.ok(openPipes() <= spare, 'no more than spare pipes');
    });
  });

  test('is not cut off for being idle: it outlives every timeout of the proxy', async () => {
    const { backend, accepted } = listening('a');
    await withProxy([backend], async (proxy) => {
      const client = await proxy.connect();
      const server = accepted();
      client.write('watch');
      const there = await server;
      there.resume();

      await sleep(FINAL_CONNECT_TIMEOUT_MS + 100);
      there.end('event');
      assert.equal(await readAll(client), 'event');
    });
  });

  test('propagates a reset from the backend', async () => {
    const { backend, accepted } = listening('a');
    await withProxy([backend], async (proxy) => {
      const client = await proxy.connect();
      const server = accepted();
      client.write('x');
      reset(await server);

      assert.equal(await errorOf(client), 'ECONNRESET');
    });
  });

  for (const side of ['client', 'backend'] as const) {
    test(`ends when the ${side} fails after its FIN, although the other is silent`, async () => {
      const { backend, accepted } = listening('a');
      await withProxy([backend], async (proxy) => {
        const client = (await proxy.connect()).unref();
        const accepting = accepted();
        client.write('x');
        const server = await accepting;
        const [failing, silent] = side === 'client' ? [client, server] : [server, client];
        await Promise.all([once(failing.end(), 'finish'), once(silent.resume(), 'end')]);
        await proxy.report(({ clients }) => clients === 1);
        failing.resetAndDestroy();

        await proxy.report(({ clients }) => clients === 0);
        silent.destroy();
      });
    });
  }

  test('leaves nothing behind when the client aborts', async () => {
    const { backend, accepted } = listening('a');
    await withProxy([backend], async (proxy) => {
      for (let i = 0; i < 20; i++) {
        const client = await proxy.connect();
        const server = accepted();
        client.write('x');
        const there = await server;
        there.resume();
        reset(client);
        assert.equal(await errorOf(there), 'ECONNRESET');
      }

      const report = await proxy.report(
        ({ clients, counters }) => clients === 0 && counters.accepted === 20,
      );
      await proxy.report(({ backends }) => backends[0]?.connections === 0);
      assert.equal(report.counters.unserved, 0);
    });
  });
});

suite('a backend that refuses connections', () => {
  test('is detected by client connections, which retry on the next one', async () => {
    const [a, b] = [new Backend('a'), new Backend('b')];
    await withProxy(
      [a, b],
      async (proxy) => {
        await proxy.states('up', 'up');
        a.stop();
        for (let i = 0; i < 10; i++) assert.equal(await proxy.ask(), 'b');

        const report = await proxy.states('down', 'up');
        assert.equal(report.backends[0]?.reason, 'connect refused');
        assert.equal(report.counters.unserved, 0);
        assert.ok(report.counters.connectFailures >= 1);
      },
      { healthCheck: ONE_PROBE },
    );
  });

  test('is served again after `rise` probes', async () => {
    const [a, b] = [new Backend('a'), new Backend('b')];
    await withProxy([a, b], async (proxy) => {
      await proxy.states('up', 'up');
      a.stop();
      await proxy.states('down', 'up');
      await a.start();
      await proxy.states('up', 'up');

      assert.deepEqual([await proxy.ask(), await proxy.ask()].sort(), ['a', 'b']);
    });
  });

  test('resets the client when there is no other', async () => {
    const a = new Backend('a');
    await withProxy(
      [a],
      async (proxy) => {
        await proxy.states('up');
        a.stop();

        assert.equal(await proxy.ask(), 'ECONNRESET');
        const report = await proxy.report(({ counters }) => counters.unserved === 1);
        assert.equal(report.counters.accepted, 1);
      },
      { healthCheck: { ...ONE_PROBE, fall: 3 } },
    );
  });
});

suite('a preferred backend', () => {
  const [first, second, third] = ['a', 'b', 'c'].map((name) => new Backend(name));
  assert.ok(first && second && third);

  test('gets every connection until it refuses, then fails over without loss', async () => {
    await withProxy(
      [first, second, third],
      async (proxy) => {
        await proxy.states('up', 'up', 'up');
        proxy.assign(proxy.frontend, ['b']);
        const before = await askTimes(proxy, 20);

        second.stop();
        const after = await askTimes(proxy, 20);

        assert.deepEqual(before, { b: 20 });
        assert.deepEqual(Object.keys(after).sort(), ['a', 'c']);
        assert.equal((after.a ?? 0) + (after.c ?? 0), 20, 'nobody was let down');
        await proxy.states('up', 'down', 'up');
        await second.start();
        await proxy.states('up', 'up', 'up');
        assert.deepEqual(await askTimes(proxy, 20), { b: 20 });
      },
      { healthCheck: TCP_CHECK },
    );
  });
});

async function askTimes(proxy: Balance, times: number): Promise<Record<string, number>> {
  const counts: Record<string, number> = {};
  for (let i = 0; i < times; i++) {
    const name = await proxy.ask();
    counts[name] = (counts[name] ?? 0) + 1;
  }
  return counts;
}

suite('established connections', () => {
  test('are kept when their backend closes its listener, as in a graceful shutdown', async () => {
    const a = listening('a');
    const b = new Backend('b');
    await withProxy([a.backend, b], async (proxy) => {
      await proxy.states('up', 'up');
      // The first in rotation, and so the one that is held.
      const client = await proxy.connect();
      const there = a.accepted();
      client.write('watch');
      const server = (await there).resume();
      a.backend.refuse();

      const report = await proxy.states('down', 'up');
      assert.equal(report.backends[0]?.reason, 'connect refused');
      await sleep(20 * TCP_CHECK.intervalMs);
      server.end('last event');
      assert.equal(await readAll(client), 'last event');
      client.end();
      await proxy.report(({ backends }) => backends[0]?.connections === 0);
    });
  });

  test('survive failing probes indefinitely', async () => {
    const sick = await new HttpBackend('a').start();
    const well = await new HttpBackend('b').start();
    const proxy = new Balance(
      frontendOf([sick.desired(), well.desired()], {
        healthCheck: { ...TCP_CHECK, type: 'http' },
      }),
    );
    try {
      await proxy.states('up', 'up');
      const client = await proxy.connect();
      await proxy.report(({ backends }) => backends[0]?.connections === 1);
      sick.status = 500;
      await proxy.states('down', 'up');
      await sleep(20 * TCP_CHECK.intervalMs);
      client.write('GET / HTTP/1.1\r\nhost: a\r\n\r\n');

      assert.match(await readAll(client), /500 Internal Server Error/);
    } finally {
      proxy.close();
      sick.stop();
      well.stop();
    }
  });
});

suite('a backend that does not answer', () => {
  /** A port of loopback that leaves every SYN without an answer, and how to end that. */
  async function silentPort(): Promise<{ port: number; end: () => Promise<unknown> }> {
    const thread = new Thread(new URL('./hung-backend.ts', import.meta.url), {
      workerData: new SharedArrayBuffer(4),
    });
    const [port] = (await once(thread, 'message')) as [number];
    const fillers: net.Socket[] = [];
    for (;;) {
      const filler = net.connect(port, '127.0.0.1');
      filler.on('error', () => undefined);
      fillers.push(filler);
      let isConnected = false;
      filler.on('connect', () => {
        isConnected = true;
      });
      await sleep(100);
      // After a stall of this process, timers fire before pending I/O.
      await turn();
      if (!isConnected) break;
    }
    const end = async (): Promise<void> => {
      for (const filler of fillers) filler.destroy();
      await thread.terminate();
    };
    return { port, end };
  }

  test('delays one client briefly, and no later ones', async () => {
    const { port, end } = await silentPort();
    const silent = new Backend('a').desired({ port });
    const b = new Backend('b');
    await withProxy([b], async (proxy) => {
      const healthCheck = { ...ONE_PROBE, type: 'none' } as const;
      proxy.assign(frontendOf([silent, b.desired()], { healthCheck }));
      await proxy.states('up', 'up');
      for (let i = 0; i < 4; i++) {
        assert.equal(await proxy.ask(), 'b');
      }
      // It was tried once, and that client had to wait.
      const report = await proxy.report(({ counters }) => counters.accepted === 4);
      assert.equal(report.counters.connectFailures, 1);
    }).finally(end);
  });
});

suite('with no backend that accepts TCP', () => {
  test('clients are refused, and served again on the same port', async () => {
    const [a, b] = [new Backend('a'), new Backend('b')];
    await withProxy([a, b], async (proxy) => {
      const { port } = await proxy.states('up', 'up');
      a.stop();
      b.stop();
      await proxy.states('down', 'down');

      assert.equal(await ask(port), 'ECONNREFUSED');
      await b.start();
      const back = await proxy.report((report) => report.serving);
      assert.equal(back.port, port);
      assert.equal(await ask(port), 'b');
    });
  });

  test('a port is known before the first backend is', async () => {
    const proxy = new Balance(frontendOf([]));
    const report = await proxy.report(({ port }) => port > 0);

    assert.equal(report.serving, false);
    assert.equal(await ask(report.port), 'ECONNREFUSED');
    proxy.close();
  });

  test('the port stays reserved', async () => {
    const proxy = new Balance(frontendOf([]));
    const { port } = await proxy.report((report) => report.port > 0);
    const thief = net.createServer();
    thief.listen(port);

    const [error] = (await once(thief, 'error')) as [NodeJS.ErrnoException];
    assert.equal(error.code, 'EADDRINUSE');
    proxy.close();
  });

  test('an established connection lasts until the backend has long been gone', async () => {
    const patient = { healthCheck: { ...TCP_CHECK, fall: 1_000 } };
    const { backend, accepted } = listening('a');
    const dead = { name: 'a', address: '127.0.0.1', port: await closedPort() };
    await withProxy(
      [backend],
      async (proxy) => {
        const client = await proxy.connect();
        const server = accepted();
        client.write('x');
        const there = await server;
        proxy.assign(frontendOf([backend.desired(dead)], patient));
        await proxy.report((report) => !report.serving);
        there.end('still here');

        assert.equal(await readAll(client), 'still here');
      },
      patient,
    );
  });
});

suite('health checks over HTTP', () => {
  const check = { ...TCP_CHECK, type: 'http' } as const;

  async function withHttp(play: (proxy: Balance, backends: HttpBackend[]) => Promise<void>) {
    const backends = ['a', 'b'].map((name) => new HttpBackend(name));
    await Promise.all(backends.map((backend) => backend.start()));
    const desired = backends.map((backend) => backend.desired());
    const proxy = new Balance(frontendOf(desired, { healthCheck: check }));
    try {
      await play(proxy, backends);
    } finally {
      proxy.close();
      for (const backend of backends) backend.stop();
    }
  }

  async function get(proxy: Balance): Promise<string> {
    const client = await proxy.connect();
    client.write('GET / HTTP/1.1\r\nhost: x\r\n\r\n');
    return (await readAll(client)).split('\r\n')[0] ?? '';
  }

  test('a backend that answers 500 gets no new connection while another is up', async () => {
    await withHttp(async (proxy, [a]) => {
      await proxy.states('up', 'up');
      assert.ok(a);
      a.status = 500;
      const report = await proxy.states('down', 'up');

      assert.equal(report.backends[0]?.reason, '500 Internal Server Error');
      for (let i = 0; i < 6; i++) assert.equal(await get(proxy), 'HTTP/1.1 200 OK');
    });
  });

  test('when all answer 500, no client is refused at any time', async () => {
    await withHttp(async (proxy, backends) => {
      await proxy.states('up', 'up');
      for (const backend of backends) backend.status = 500;
      const done = proxy.states('degraded', 'degraded');
      let degraded = false;
      void done.then(() => {
        degraded = true;
      });
      do {
        assert.equal(await get(proxy), 'HTTP/1.1 500 Internal Server Error');
      } while (!degraded);

      for (const backend of backends) backend.status = 200;
      await proxy.states('up', 'up');
      const report = await proxy.report(({ counters }) => counters.accepted > 0);
      assert.equal(report.counters.unserved, 0);
    });
  });

  for (const status of [401, 403]) {
    test(`${status} counts as up`, async () => {
      await withHttp(async (proxy, backends) => {
        for (const backend of backends) backend.status = status;
        const report = await proxy.report(
          ({ backends: [first] }) => first?.reason === 'up, anonymous refused',
        );

        assert.equal(report.backends[0]?.state, 'up');
      });
    });
  }
});

suite('a changed assignment', () => {
  test('drains: no new connections, and established ones continue', async () => {
    const { backend: a, accepted } = listening('a');
    const b = new Backend('b');
    await withProxy([a], async (proxy) => {
      await b.start();
      const client = await proxy.connect();
      const server = accepted();
      client.write('x');
      const there = await server;
      proxy.assign(frontendOf([a.desired({ draining: true }), b.desired()]));
      await proxy.states('draining', 'up');

      for (let i = 0; i < 4; i++) assert.equal(await proxy.ask(), 'b');
      await proxy.report(({ backends }) => backends[0]?.connections === 1);
      await proxy.states('draining', 'up');
      there.end('done');
      assert.equal(await readAll(client), 'done');
      b.stop();
    });
  });

  for (const dataPath of ['proxy', 'http'] as const) {
    test(`a renamed server keeps its health and its count of clients (${dataPath})`, async () => {
      const backend = new Backend('web', (socket) => {
        socket.on('data', () => socket.write('HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n'));
      });
      const play = async (proxy: Balance): Promise<void> => {
        const client = await proxy.connect();
        const request = async (): Promise<string> => {
          client.write('GET / HTTP/1.1\r\nhost: web\r\n\r\n');
          return String(await once(client, 'data'));
        };
        await request();
        const dead = backend.desired({ port: await closedPort() });
        const renamed = backend.desired({ name: 'web/127.0.0.1' });

        proxy.assign({ ...proxy.frontend, backends: [dead, renamed] });

        const first = await proxy.report(({ backends }) => backends.length === 2);
        assert.equal(first.backends[1]?.state, 'up', 'its health is still known');
        assert.match(await request(), /^HTTP\/1.1 200/);
        await proxy.report(({ backends }) => backends.map((it) => it.connections).join() === '0,1');
        client.destroy();
      };
      await withProxy([backend], play, { dataPath });
    });
  }

  test('resets the clients of a VIP that is released, and of no other', async () => {
    const { backend, accepted } = listening('a');
    await withProxy([backend], async (proxy) => {
      const client = await proxy.connect();
      const server = accepted();
      client.write('x');
      const there = await server;
      there.resume();
      proxy.release('192.0.2.99');
      there.write('alive');
      assert.equal(String((await once(client, 'data'))[0]), 'alive');
      const upstreamGone = errorOf(there);
      proxy.release('192.0.2.10');

      assert.equal(await errorOf(client), 'ECONNRESET');
      assert.equal(await upstreamGone, 'ECONNRESET');
      await proxy.report(({ clients }) => clients === 0);
    });
  });

  test('a frontend that is gone refuses, and its clients are reset', async () => {
    const { backend, accepted } = listening('a');
    await withProxy([backend], async (proxy) => {
      const client = await proxy.connect();
      const { port } = await proxy.report((report) => report.serving);
      const server = accepted();
      client.write('x');
      await server;
      proxy.assign(frontendOf([backend.desired()], { name: 'other' }));

      assert.equal(await errorOf(client), 'ECONNRESET');
      assert.equal(await ask(port), 'ECONNREFUSED');
    });
  });

  test('drain() waits for connections, up to its grace', async () => {
    const { backend, accepted } = listening('a');
    await withProxy([backend], async (proxy) => {
      const [first, second] = [await proxy.connect(), await proxy.connect()];
      for (const client of [first, second]) {
        const server = accepted();
        client.write('x');
        await server;
      }
      const drained = proxy.drain(300);
      const [there] = backend.sockets;
      assert.ok(there);
      const reset = Promise.race([errorOf(first), errorOf(second)]);
      there.end('');

      assert.equal(await reset, 'ECONNRESET');
      await drained;
    });
  });
});

test('a process at its connection limit resets further clients', async () => {
  const { backend } = listening('a');
  await withProxy(
    [backend],
    async (proxy) => {
      const held = [await proxy.connect(), await proxy.connect()];
      await proxy.report(({ clients }) => clients === 2);

      assert.equal(await proxy.ask(), 'ECONNRESET');
      if (held[0] !== undefined) reset(held[0]);
      const report = await proxy.report(({ clients }) => clients === 1);
      assert.equal(report.counters.overLimit, 1);
      const again = await proxy.connect();
      await proxy.report(({ clients }) => clients === 2);
      for (const client of [again, held[1]]) if (client !== undefined) reset(client);
    },
    {},
    { maxConnections: 2 },
  );
});
