/**
 * Steering on the real kernel, by each method and with the agent's capabilities: connections to
 * VIP:6443 reach the proxy, from here and from another host, while an API server listens on the
 * same port of every address. Needs root.
 */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { readdirSync, readlinkSync } from 'node:fs';
import { createServer, type Server, Socket } from 'node:net';
import { after, before, suite, test } from 'node:test';
import { systemClock } from '../../src/base/clock.ts';
import type { Redirect, Steering } from '../../src/lb/ports.ts';
import { createSteering } from '../../src/linux/create-steering.ts';
import { syscallBpf } from '../../src/linux/libc.ts';
import { createAddressTable } from '../../src/linux/netlink/address-table.ts';
import { createNftSteering } from '../../src/linux/nftables/steering.ts';
import {
  type Rights,
  takeRights,
  UNIT_RIGHTS,
  withRights,
} from '../../src/linux/process/capabilities.ts';
import { rawNow } from '../../src/linux/process/clock.ts';
import { createListenerSockets } from '../../src/linux/sockets/stream-sockets.ts';
import { until } from '../lab/harness/clock.ts';
import { isInside } from '../vm/inside.ts';
import { dial, line, type Place } from '../vm/sockets.ts';
import { addNamespace, cable, enterFreshNamespace, run, waitUntilLocal } from './netns.ts';

/** linux/bpf.h */
const BPF_LINK_DETACH = 34;

const scene = steeringScene(UNIT_RIGHTS);
const { chosen, listeners, servers, table, serveApi, serveProxy, end, callFromHere, callFromPeer } =
  scene;
after(() => table.close());

const VIPS = ['10.78.0.100', 'fd78::100'];
const [VIP = '', VIP6 = ''] = VIPS;
const PORT = 6443;

/** Long enough not to depend on the machine's speed. */
const PATIENCE_MS = 30_000;
/** The timeout when no reply is expected. */
const SILENT_MS = 2_000;

function putAddresses(): void {
  for (const address of VIPS) table.put([{ address, interface: 'eth0' }], 600);
  for (const address of VIPS) waitUntilLocal(address);
}

/** This host, which is the process itself, and a client at the other end of a cable. */
function steeringScene(rights: Rights) {
  enterFreshNamespace();
  const peer = addNamespace('client');
  cable('eth0', peer, { v4: '10.78.0', v6: 'fd78' });
  const table = createAddressTable(systemClock(rawNow));
  const chosen = withRights(rights, createSteering);
  const listeners = createListenerSockets(chosen.listeners);
  const servers = new Set<Server>();
  /** A server that replies with its name and its local address. */
  const serve = (name: string): Server => {
    const server = createServer((socket) => {
      socket.on('error', () => undefined);
      // It stays until the client goes.
      socket.write(`${name} at ${socket.localAddress}\n`);
    });
    servers.add(server);
    return server;
  };
  return {
    table,
    chosen,
    listeners,
    servers,
    /** On every address, as an API server does. */
    async serveApi(): Promise<Server> {
      const server = serve('api').listen(PORT, '::');
      await once(server, 'listening');
      return server;
    },
    async serveProxy(name: string, port: number): Promise<Server> {
      const server = serve(name).listen({ fd: listeners.listen(port) });
      await once(server, 'listening');
      return server;
    },
    async end(server: Server): Promise<void> {
      servers.delete(server);
      await new Promise((resolve) => server.close(resolve));
    },
    callFromHere: (host: string, port: number) => call(null, host, port),
    callFromPeer: (host: string, port: number, waitMs?: number) => call(peer, host, port, waitMs),
  };
}

/** The first reply; otherwise `refused` or `silent`. */
async function call(from: Place, host: string, port: number, waitMs?: number): Promise<string> {
  const socket = dial(from, host, port, waitMs);
  if (typeof socket === 'string') return socket;
  const said = await line(socket, PATIENCE_MS);
  socket.destroy();
  return said;
}

interface Way {
  readonly steering: Steering;
  /** The result of connecting directly to a proxy's port. */
  readonly unasked: string;
  readonly rights: Rights;
}

function steeringSuite(name: string, way: Way): void {
  const { steering, unasked, rights } = way;
  suite(name, () => {
    let restore: () => void;
    const redirects: Redirect[] = [];
    let toPort = 0;
    let proxy: Server;

    before(async () => {
      restore = takeRights(rights);
      await serveApi();
      toPort = listeners.claim(0).port;
      proxy = await serveProxy('proxy', toPort);
      for (const address of VIPS) redirects.push({ address, port: PORT, protocol: 'tcp', toPort });
      putAddresses();
    });

    after(async () => {
      await steering.clear();
      await Promise.all([...servers].map(end));
      table.remove(VIPS);
      restore();
    });

    test('set() steers local and remote VIP connections to the proxy', async () => {
      await steering.set(redirects);

      for (const vip of VIPS) {
        const seen = vip.includes(':') ? vip : `::ffff:${vip}`;
        assert.equal(await callFromHere(vip, PORT), `proxy at ${seen}`);
        assert.equal(await callFromPeer(vip, PORT), `proxy at ${seen}`);
      }
    });

    test("the API server keeps the host's own addresses", async () => {
      assert.match(await callFromHere('10.78.0.1', PORT), /^api/);
      assert.match(await callFromPeer('10.78.0.1', PORT), /^api/);
      assert.match(await callFromPeer('fd78::1', PORT), /^api/);
    });

    test('the proxy is reachable only through the redirect', async () => {
      for (const address of ['10.78.0.1', VIP, 'fd78::1']) {
        assert.equal(await callFromPeer(address, toPort, SILENT_MS), unasked);
      }
    });

    test('a shut listener refuses, though an API server listens', async () => {
      await end(proxy);

      assert.equal(await callFromHere(VIP, PORT), 'refused');
      assert.equal(await callFromPeer(VIP6, PORT), 'refused');
      proxy = await serveProxy('proxy', toPort);
      assert.match(await callFromPeer(VIP, PORT), /^proxy/);
    });

    test('a reopened listener accepts at once, although the old socket is still open', async () => {
      await end(proxy);
      const former = listeners.listen(toPort);
      listeners.refuse(former);
      proxy = await serveProxy('proxy', toPort);

      assert.match(await callFromHere(VIP, PORT), /^proxy/);
      listeners.close(former);
    });

    test('every proxy of the port has its share', async () => {
      const second = await serveProxy('second', toPort);
      const heard = new Set<string>();
      for (let call = 0; call < 64; call++) heard.add(await callFromHere(VIP, PORT));
      await end(second);

      assert.deepEqual([...heard].sort(), [`proxy at ::ffff:${VIP}`, `second at ::ffff:${VIP}`]);
      assert.match(await callFromHere(VIP, PORT), /^proxy/);
    });

    test('the API server may stop and start while clients are connected', async () => {
      const socket = dial(null, VIP, PORT);
      assert.ok(socket instanceof Socket);
      await line(socket, PATIENCE_MS);
      for (const server of servers) if (server !== proxy) await end(server);

      await serveApi();

      assert.match(await callFromHere('10.78.0.1', PORT), /^api/);
      socket.destroy();
    });

    test('redirects act only while the VIP is here', async () => {
      table.remove(VIPS);
      run('ip addr add 10.78.0.100/32 dev lo');
      assert.match(await callFromHere(VIP, PORT), /^proxy/);
      run('ip addr del 10.78.0.100/32 dev lo');
      assert.equal(await callFromHere(VIP, PORT), 'silent');
      putAddresses();
    });

    test('set() restores flushed rules, and does nothing while they are intact', async () => {
      run('nft flush ruleset');
      await steering.set(redirects);
      assert.match(await callFromPeer(VIP, PORT), /^proxy/);
      const rules = run('nft -a list ruleset');

      await steering.set([...redirects]);

      assert.equal(run('nft -a list ruleset'), rules);
    });

    test('set() restores the rules of a flushed table', async () => {
      run('nft add table inet holdfast ; flush table inet holdfast');
      await steering.set(redirects);
      assert.match(await callFromPeer(VIP, PORT), /^proxy/);
      run('nft flush ruleset');
      await steering.set(redirects);
    });

    test('clear() removes only our state, and is idempotent', async () => {
      run('nft add table inet theirs');

      await steering.clear();
      await steering.clear();

      assert.equal(run('nft list tables').trim(), 'table inet theirs');
      assert.match(await callFromPeer(VIP, PORT), /^api/);
      run('nft delete table inet theirs');
    });
  });
}

// Skipped in the test VM, where nft(8) is slow and does not depend on the kernel version.
if (!isInside()) {
  steeringSuite('by nftables', {
    steering: createNftSteering(),
    unasked: 'silent',
    rights: UNIT_RIGHTS,
  });
}
steeringSuite('by sk_lookup', {
  steering: chosen.steering,
  unasked: 'refused',
  rights: UNIT_RIGHTS,
});

/** What `bpftool link detach` does, to the programs that this process has attached. */
function detachPrograms(): void {
  const callNumber = process.arch === 'arm64' ? 280 : 321;
  const attached = readdirSync('/proc/self/fd').filter(
    (fd) => linkOf(`/proc/self/fd/${fd}`) === 'anon_inode:bpf_link',
  );
  assert.equal(attached.length, 1);
  for (const fd of attached) {
    const link = Buffer.alloc(4);
    link.writeUInt32LE(Number(fd));
    assert.equal(syscallBpf(callNumber, BPF_LINK_DETACH, link, link.length), 0);
  }
}

/** Empty for the descriptor of the directory listing itself. */
function linkOf(path: string): string {
  try {
    return readlinkSync(path);
  } catch {
    return '';
  }
}

suite('by sk_lookup, alongside a firewall and other programs', () => {
  let redirects: readonly Redirect[] = [];

  before(async () => {
    const { port } = listeners.claim(0);
    await serveProxy('proxy', port);
    putAddresses();
    const to = { port: PORT, protocol: 'tcp', toPort: port } as const;
    redirects = VIPS.map((address) => ({ address, ...to }));
    await chosen.steering.set(redirects);
  });

  after(async () => {
    await chosen.steering.clear();
    await Promise.all([...servers].map(end));
    run('nft flush ruleset');
  });

  test("the firewall accepts only the frontend's port", async () => {
    const accepted = `tcp dport { ${PORT} } accept; meta l4proto ipv6-icmp accept`;
    run('nft add table inet firewall');
    run('nft add chain inet firewall input { type filter hook input priority 0; policy drop; }');
    for (const rule of ['ct state established accept', ...accepted.split('; ')]) {
      run(`nft add rule inet firewall input ${rule}`);
    }

    for (const vip of VIPS) {
      let answer = '';
      const isProxy = async (): Promise<boolean> => {
        answer = await callFromPeer(vip, PORT);
        return answer.startsWith('proxy');
      };
      await until(isProxy, { what: `the proxy at ${vip}`, saw: () => answer });
    }
  });

  test('a detached program is reported until set() has reattached it', async () => {
    run('nft flush ruleset');
    assert.equal(chosen.gap(), null);

    detachPrograms();

    assert.match(chosen.gap()?.problem ?? '', /another process detached the steering program/);
    assert.equal(await callFromPeer(VIPS[0] ?? '', PORT), 'refused');
    await chosen.steering.set(redirects);
    assert.equal(chosen.gap(), null);
    assert.match(await callFromPeer(VIPS[0] ?? '', PORT), /^proxy/);
  });

  test('it tracks no connection', async () => {
    run('nft flush ruleset');
    run('nft add table inet theirs');
    for (const hook of ['prerouting', 'output']) {
      run(`nft add chain inet theirs ${hook} { type filter hook ${hook} priority raw; }`);
      run(`nft add rule inet theirs ${hook} notrack`);
    }

    for (const vip of VIPS) assert.match(await callFromPeer(vip, PORT), /^proxy/);
  });
});
