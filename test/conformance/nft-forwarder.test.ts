/**
 * The nftables forwarder on the real kernel: it coexists with other tables, recovers from a flush,
 * and stays cheap with many frontends. Needs root.
 */
import assert from 'node:assert/strict';
import { createSocket } from 'node:dgram';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { connect, createServer } from 'node:net';
import { after, suite, test } from 'node:test';
import { setTimeout as pause } from 'node:timers/promises';
import { systemClock } from '../../src/base/clock.ts';
import { slotsOf } from '../../src/lb/kernel/slots.ts';
import type { ForwardPlan } from '../../src/lb/ports.ts';
import { sweep } from '../../src/linux/cleanup.ts';
import { watchRules } from '../../src/linux/netlink/kernel-events.ts';
import { NftForwarder } from '../../src/linux/nftables/forwarder.ts';
import { until } from '../lab/harness/clock.ts';
import { enterFreshNamespace, run } from './netns.ts';

enterFreshNamespace();
const forwarder = new NftForwarder(slotsOf);
after(() => forwarder.clear());

const TABLE = 'inet holdfast_forward';
const FRONTENDS = 1_000;
const BACKENDS = 5;

function plan(index: number, backends = BACKENDS): ForwardPlan {
  return {
    name: `f${index}`,
    address: `10.1.${index >> 8}.${index & 255}`,
    port: 6443,
    protocol: 'tcp',
    scheduler: 'round-robin',
    backends: Array.from({ length: backends }, (_, n) => ({
      name: `b${n}`,
      address: `10.2.${n}.${index & 255}`,
      port: 6443,
      weight: 1,
      mode: 'masquerade',
    })),
  };
}

function listing(): string {
  return run(`nft list table ${TABLE}`);
}

function connections(): string {
  return readFileSync('/proc/net/nf_conntrack', 'utf8');
}

/** CPU time of this process and of those it waited for. */
function cpuMs(): number {
  // proc_pid_stat(5): utime, stime, cutime and cstime, behind the name in parentheses.
  const fields = readFileSync('/proc/self/stat', 'utf8').split(') ')[1]?.split(' ') ?? [];
  return fields.slice(11, 15).reduce((sum, ticks) => sum + Number(ticks) * 10, 0);
}

suite('the table', () => {
  test('is restored after the ruleset or only its rules are flushed', async () => {
    await forwarder.set([plan(1)]);
    const whole = listing();
    for (const flush of ['flush ruleset', `flush table ${TABLE}`, `delete table ${TABLE}`]) {
      run(`nft ${flush}`);
      await forwarder.set([plan(1)]);
      assert.equal(listing(), whole, flush);
    }
  });

  test('is removed by cleanup, which keeps other tables', async () => {
    await forwarder.set([plan(1)]);
    run('nft add table inet theirs');

    assert.deepEqual(sweep(), [`nft table ${TABLE}`]);
    assert.equal(run('nft list tables').trim(), 'table inet theirs');
    run('nft delete table inet theirs');
  });

  test('is not rewritten while intact, whatever else changes', async () => {
    await forwarder.set([plan(1)]);
    const handles = run(`nft -a list table ${TABLE}`);
    run('nft add table inet theirs');
    await forwarder.set([plan(1)]);

    assert.equal(run(`nft -a list table ${TABLE}`), handles);
    run('nft delete table inet theirs');
  });

  test('follows frontends as they come, lose their backends, and go', async () => {
    await forwarder.set([plan(1), plan(2)]);
    await forwarder.set([plan(1, 0), plan(3)]);
    const text = listing();

    assert.match(text, /set refused4 \{[^}]*10\.1\.0\.1 \. tcp \. 6443/);
    assert.match(text, /ip daddr 10\.1\.0\.3 tcp dport 6443 goto/);
    assert.doesNotMatch(text, /10[._]1[._]0[._]2/);
    assert.equal([...text.matchAll(/dnat ip to/g)].length, BACKENDS);
    assert.equal([...text.matchAll(/counter to4_10_1_0_3_/g)].length, BACKENDS);
  });

  test('coexists with the rules of both kube-proxy modes', async () => {
    const theirs = [
      'add table ip kube-proxy',
      'add chain ip kube-proxy nat-prerouting { type nat hook prerouting priority dstnat ; }',
      'add chain ip kube-proxy nat-postrouting { type nat hook postrouting priority srcnat ; }',
      'add rule ip kube-proxy nat-prerouting ip daddr 10.96.0.1 tcp dport 443 dnat to 10.2.0.1:6443',
      'add table ip nat',
      'add chain ip nat PREROUTING { type nat hook prerouting priority dstnat ; }',
      'add chain ip nat KUBE-SERVICES',
      'add rule ip nat PREROUTING counter jump KUBE-SERVICES',
    ];
    for (const command of theirs) run(`nft ${command}`);
    const before = ['kube-proxy', 'nat'].map((name) => run(`nft list table ip ${name}`));
    await forwarder.set([plan(1)]);
    await forwarder.set([plan(1, 2)]);
    const ours = listing();
    run('nft flush table ip nat');
    run('nft add rule ip nat PREROUTING counter jump KUBE-SERVICES');
    assert.equal(listing(), ours);
    await forwarder.clear();

    assert.deepEqual(
      ['kube-proxy', 'nat'].map((name) => run(`nft list table ip ${name}`)),
      before,
    );
    for (const name of ['kube-proxy', 'nat']) run(`nft delete table ip ${name}`);
    assert.equal(run('nft list tables').trim(), '');
  });
});

suite('a VIP that has left', () => {
  test('does not forward a client that reopens a connection reset by its backend', async () => {
    const [vip, backend] = ['10.1.0.9', '10.2.0.9'];
    run('ip link set lo up');
    for (const address of [vip, backend]) run(`ip addr add ${address}/32 dev lo`);
    const server = createServer((socket) => socket.resetAndDestroy()).listen(6443, backend);
    await once(server, 'listening');
    await forwarder.set([plan(9, 1)]);
    const client = connect(6443, vip);
    await assert.rejects(once(client, 'close'), { code: 'ECONNRESET' });
    server.close();
    assert.match(connections(), /CLOSE .*dst=10\.1\.0\.9 /);
    run(`ip addr del ${vip}/32 dev lo`);

    await forwarder.release(vip);

    assert.doesNotMatch(connections(), /dst=10\.1\.0\.9 /);
  });
});

suite('connection counts', () => {
  test('may lag for closed connections, but never for new ones', async () => {
    const [vip, backend, hourMs] = ['10.1.0.13', '10.2.0.13', 3_600_000];
    run('ip link set lo up');
    for (const address of [vip, backend]) run(`ip addr add ${address}/32 dev lo`);
    const server = createServer((socket) => socket.on('error', () => undefined).unref());
    await once(server.listen(6443, backend), 'listening');
    server.unref();
    await forwarder.set([plan(13, 1)]);
    const count = async (mayLagMs?: number): Promise<number | undefined> =>
      (await forwarder.counts(mayLagMs))[0]?.connections;
    const arrive = async () => {
      const client = connect(6443, vip);
      await once(client, 'connect');
      return client.unref();
    };
    const first = await arrive();
    assert.equal(await count(hourMs), 1);
    first.resetAndDestroy();
    const hasLeft = (): boolean => !/ ESTABLISHED .*dst=10\.1\.0\.13 /.test(connections());
    await until(hasLeft, { what: 'the connection to end' });

    assert.equal(await count(hourMs), 1, 'the table has not been asked');
    assert.equal(await count(), 0);
    const second = await arrive();
    assert.equal(await count(hourMs), 1);

    second.resetAndDestroy();
    server.close();
  });
});

suite('a relayed VIP', () => {
  test('keeps translated connections, and deletes entries without a local backend', async () => {
    const [vip, backend] = ['10.1.0.12', '10.2.0.12'];
    run('ip link set lo up');
    for (const address of [vip, backend]) run(`ip addr add ${address}/32 dev lo`);
    const servers = [createServer().listen(6443, backend), createServer().listen(7000, vip)];
    await Promise.all(servers.map((server) => once(server, 'listening')));
    await forwarder.set([plan(12, 1)]);
    const clients = [connect(6443, vip), connect(7000, vip)];
    await Promise.all(clients.map((client) => once(client, 'connect')));

    await forwarder.release(vip, new Set([6443, 7000]));

    assert.match(connections(), / dst=10\.1\.0\.12 sport=\d+ dport=6443 /);
    assert.doesNotMatch(connections(), / dst=10\.1\.0\.12 sport=\d+ dport=7000 /);
    for (const each of [...clients, ...servers]) 'destroy' in each ? each.destroy() : each.close();
  });

  test('keeps the entry that a virtual switch has for a client in its own zone', async (t) => {
    const vip = '10.1.0.14';
    run('ip link set lo up');
    run(`ip addr add ${vip}/32 dev lo`);
    const rule = `type filter hook output priority raw; ip daddr ${vip} ct zone set 7;`;
    run(`nft table ip switch { chain c { ${rule} }; }`);
    t.after(() => run('nft delete table ip switch'));
    await forwarder.set([plan(12, 1)]);
    await using server = createServer().listen(6443, vip);
    await once(server, 'listening');
    const client = connect(6443, vip);
    await once(client, 'connect');

    await forwarder.release(vip, new Set([6443]));

    const entries = connections();
    client.destroy();
    assert.match(entries, / dst=10\.1\.0\.14 sport=\d+ dport=6443 /);
  });
});

suite('a backend that is reset', () => {
  test('lets a client reconnect immediately from the same port', async () => {
    const [vip, left, next] = ['10.1.0.11', '10.2.0.11', '10.2.1.11'];
    run('ip link set lo up');
    for (const address of [vip, left, next]) run(`ip addr add ${address}/32 dev lo`);
    // The server is not notified when its client is disconnected.
    const servers = [left, next].map((address) =>
      createServer((socket) => socket.on('error', () => undefined).unref()).listen(6443, address),
    );
    await Promise.all(servers.map((server) => once(server, 'listening')));
    const [both, one] = [plan(11, 2), plan(11, 1)];
    await forwarder.set([one]);
    const from = { host: vip, port: 6443, localAddress: '127.0.0.1', localPort: 40_011 };
    const client = connect(from);
    await once(client, 'connect');
    const [gone, stays] = both.backends;
    assert.ok(gone !== undefined && stays !== undefined);
    await forwarder.set([{ ...both, backends: [stays] }]);
    const reset = assert.rejects(once(client, 'close'), { code: 'ECONNRESET' });

    assert.equal(await forwarder.resetBackend(one, gone), 1);

    await reset;
    const again = connect(from);
    await once(again, 'connect');
    again.destroy();
    for (const server of servers) server.close();
  });
});

suite('a new data path', () => {
  for (const [what, before] of [
    ['was not answered', ''],
    ['was led to a proxy', 'redirect to :7000'],
  ] as const) {
    test(`forwards a client that sent here before and ${what}`, () => sendingOn(before));
  }
});

/** @param before what became of datagrams until the plan was there */
async function sendingOn(before: string): Promise<void> {
  const [vip, backend] = ['10.1.0.10', '10.2.0.10'];
  run('ip link set lo up');
  for (const address of [vip, backend]) run(`ip addr add ${address}/32 dev lo`);
  const server = createSocket('udp4').bind(6443, backend);
  const proxy = createSocket('udp4').bind(7000);
  const client = createSocket('udp4').bind(0, '127.0.0.1');
  const sockets = [server, proxy, client];
  await Promise.all(sockets.map((each) => once(each, 'listening')));
  for (const each of sockets) each.unref();
  proxy.on('message', (_, { port, address }) => proxy.send('there', port, address));
  if (before !== '') {
    run('nft add table ip proxy');
    run('nft add chain ip proxy output { type nat hook output priority -120 ; }');
    run(`nft add rule ip proxy output udp dport 6443 ${before}`);
  }
  const send = async (): Promise<void> => {
    client.send('here', 6443, vip, () => undefined);
    await pause(20);
  };
  client.on('error', () => undefined);
  // Another frontend keeps connection tracking enabled.
  await forwarder.set([plan(1)]);
  let heard = 0;
  server.on('message', () => heard++);
  await send();
  if (before !== '') run('nft delete table ip proxy');
  await forwarder.set([{ ...plan(10, 1), protocol: 'udp' }]);
  await send();
  assert.equal(heard, 0, 'the kernel remembers');

  assert.equal(await forwarder.receive(vip), 1);

  await Promise.all([once(server, 'message'), send()]);
  for (const each of sockets) each.close();
  for (const address of [vip, backend]) run(`ip addr del ${address}/32 dev lo`);
}

test(`${FRONTENDS} frontends of ${BACKENDS}: changes are incremental, no-ops free`, async (t) => {
  const plans = Array.from({ length: FRONTENDS }, (_, index) => plan(index));
  const began = cpuMs();
  await forwarder.set(plans);
  const firstMs = cpuMs() - began;
  const changed = cpuMs();
  await forwarder.set([plan(0, 4), ...plans.slice(1)]);
  const changeMs = cpuMs() - changed;
  const idle = cpuMs();
  const looks = 20;
  const wish = [plan(0, 4), ...plans.slice(1)];
  for (let i = 0; i < looks; i++) await forwarder.set(wish);
  const lookMs = (cpuMs() - idle) / looks;

  const said = `${firstMs} ms for all, ${changeMs} ms for one, ${lookMs} ms for a look`;
  t.diagnostic(said);
  assert.ok(changeMs < firstMs, said);
  assert.ok(10 * lookMs < firstMs, said);
});

suite('a large table', () => {
  const plansOf = (from: number, to: number): readonly ForwardPlan[] =>
    Array.from({ length: to - from }, (_, index) => plan(from + index));
  const served = (): number => run(`nft list chain ${TABLE} frontends`).split('goto').length - 1;
  /** Without the backends that have left, which stay masqueraded. */
  const content = (): string =>
    listing()
      .replace(/set backends4 \{[^}]*\}/, '')
      .split(/[\n,{}]/)
      .map((line) => line.trim())
      .filter(Boolean)
      .sort()
      .join('\n');

  /** How many frontends were served after each transaction. */
  async function progress(target: NftForwarder, plans: readonly ForwardPlan[]): Promise<number[]> {
    const counts: number[] = [];
    target.onProgress = () => void counts.push(served());
    await target.set(plans);
    return counts;
  }

  test('is built, taken over and shrunk in several transactions, without a gap', async () => {
    run('nft flush ruleset');
    const built = await progress(new NftForwarder(slotsOf), plansOf(100, 300));
    assert.ok(built.length > 2 && built.at(-1) === 200, `${built}`);
    const expected = content();

    run('nft flush ruleset');
    await new NftForwarder(slotsOf).set(plansOf(0, 200));
    run(`nft add chain ${TABLE} foreign`);
    const successor = new NftForwarder(slotsOf);
    const takenOver = await progress(successor, plansOf(100, 300));
    assert.ok(takenOver.length > 2 && takenOver.every((count) => count === 200), `${takenOver}`);
    assert.equal(content(), expected);

    const shrunk = await progress(successor, plansOf(100, 101));
    assert.ok(shrunk.length > 2 && shrunk.every((count) => count === 1), `${shrunk}`);
    assert.equal(listing().match(/chain to4_/g)?.length, 1);
    assert.equal(listing().match(/counter to4_/g)?.length, BACKENDS);
  });

  test('wakes no watcher while it loads, and hides no flush from them', async (t) => {
    run('nft flush ruleset');
    const target = new NftForwarder(slotsOf);
    await target.set([plan(0)]);
    let changes = 0;
    const watch = watchRules(systemClock(), () => changes++);
    t.after(() => watch.close());
    await target.set(plansOf(0, 300));
    assert.equal(changes, 0);

    run('nft flush ruleset');
    await until(() => changes > 0, { what: 'the flush to be noticed' });
  });

  test('reports a flush between two transactions, and repairs it the next time', async () => {
    run('nft flush ruleset');
    const target = new NftForwarder(slotsOf);
    const plans = plansOf(0, 200);
    target.onProgress = () => {
      target.onProgress = () => undefined;
      run(`nft flush table ${TABLE}`);
    };
    await assert.rejects(target.set(plans), /another process flushed/);

    await target.set(plans);
    assert.match(run(`nft list chain ${TABLE} arriving`), /jump choose/);
    assert.equal(listing().match(/dnat ip to/g)?.length, 200 * BACKENDS);
  });

  test('replaces one with incompatible hooks', async () => {
    run('nft flush ruleset');
    run(`nft add table ${TABLE}`);
    run(`nft add chain ${TABLE} arriving { type filter hook input priority 0; }`);
    await new NftForwarder(slotsOf).set(plansOf(0, 200));
    assert.equal(served(), 200);
    assert.match(run(`nft list chain ${TABLE} arriving`), /type nat hook prerouting/);
  });
});
