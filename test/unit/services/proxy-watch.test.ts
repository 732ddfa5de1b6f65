/** What a node concludes from the answers of its service proxy. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';
import { test } from 'node:test';
import { setImmediate } from 'node:timers/promises';
import { silentLogger } from '../../../src/base/log.ts';
import { type Allocation, noServices } from '../../../src/cluster/state/services.ts';
import { type ClusterState, emptyState } from '../../../src/cluster/state/state.ts';
import { type ProxyFacts, proxyAlarms } from '../../../src/services/holder/proxy-alarms.ts';
import {
  type HttpAnswer,
  type HttpGet,
  hasLeftIpvsMode,
  httpGet,
  probeProxy,
} from '../../../src/services/holder/proxy-probes.ts';
import { ProxyWatch } from '../../../src/services/holder/proxy-watch.ts';
import { FakeClock } from '../../conformance/fakes.ts';
import { pool } from '../../sim/services.ts';

const [healthPort, metricsPort] = [10_256, 10_249];
const vip = '10.0.0.200';
const other = '10.0.0.201';
const json = (body: object, status = 200): HttpAnswer => ({ status, body: JSON.stringify(body) });
const healthy = json({ healthy: true });
const metrics = (line: string): HttpAnswer => ({
  status: 200,
  body: `kubeproxy_sync_proxy_rules_service_changes_total 0\n${line}\n`,
});
const lastSync = 'kubeproxy_sync_proxy_rules_last_timestamp_seconds';
const unsynced = metrics('');
const syncedFor = (...families: number[]): HttpAnswer =>
  metrics(families.map((it) => `${lastSync}{ip_family="IPv${it}"} 1.7e+09`).join('\n'));
const synced = syncedFor(4);

/** @param ports by VIP, the health check ports of the Services with an endpoint on this node */
function connected(ports: Record<string, number> = {}, proxySeenBy = ''): ClusterState {
  const allocations = Object.entries(ports).map(
    ([address, healthCheckPort]) => [address, { healthCheckPort, localMembers: ['a'] }] as const,
  );
  return {
    ...emptyState,
    spec: { ...emptyState.spec, pools: [pool] },
    members: [{ id: 'a', address: '10.0.0.1:7443', joinsAs: 'speaker' }],
    kubernetes: { id: 'first' },
    services: {
      ...noServices,
      allocations: new Map(allocations),
      forwarding: { proxySeenBy, impaired: [] },
    },
  } as unknown as ClusterState;
}

class Node {
  readonly answers = new Map<number | string, HttpAnswer | null>();
  readonly requests: string[] = [];
  readonly #clock = new FakeClock();
  readonly watch = new ProxyWatch({
    clock: this.#clock,
    log: silentLogger,
    httpGet: async (host, port) => {
      this.requests.push(`${host}:${port}`);
      return this.answers.get(`${host}:${port}`) ?? this.answers.get(port) ?? null;
    },
  });

  constructor(state = connected()) {
    this.watch.follow(state, 'a');
  }

  async rounds(count: number): Promise<void> {
    for (let round = 0; round < count; round++) {
      this.#clock.advance(2_000);
      await setImmediate();
    }
  }

  async healthAfter(
    health: HttpAnswer | null,
    metric: HttpAnswer | null = null,
  ): Promise<string | undefined> {
    this.answers.set(healthPort, health).set(metricsPort, metric);
    await this.rounds(1);
    return this.watch.report()?.health;
  }
}

test('a status of 200 counts only once kube-proxy has synchronized', async () => {
  const node = new Node(connected({}, 'first'));
  const seen: unknown[] = [[node.watch.report()?.health, node.watch.canForward(vip)]];
  for (const [health, metric] of [
    [null, null],
    [healthy, unsynced],
    [healthy, synced],
    [json({}, 503), synced],
    [null, null],
    [healthy, unsynced],
    [healthy, synced],
  ] as const) {
    seen.push([await node.healthAfter(health, metric), node.watch.canForward(vip)]);
  }
  assert.deepEqual(seen, [
    ['pending', false],
    ['absent', false],
    ['starting', false],
    ['ready', true],
    ['failing', true],
    ['failing', true],
    ['failing', true],
    ['ready', true],
  ]);
});

test('the metric of an older kube-proxy has no label, and is read only until it is set', async () => {
  const node = new Node();
  assert.equal(await node.healthAfter(healthy, metrics(`${lastSync} 0`)), 'starting');
  assert.equal(await node.healthAfter(healthy, metrics(`${lastSync} 1.7e+09`)), 'ready');
  await node.rounds(5);
  assert.equal(node.requests.filter((it) => it.endsWith(`:${metricsPort}`)).length, 2);
});

test('a replacement of kube-proxy needs neither metrics nor a health endpoint', async () => {
  const node = new Node();
  assert.equal(await node.healthAfter(null), 'absent');
  assert.equal(node.watch.canForward(vip), true);
  assert.equal(await node.healthAfter({ status: 200, body: 'not JSON' }), 'ready');
});

test('a Local VIP is unserved while the proxy has no endpoint for it, or never knew it', async () => {
  const node = new Node(connected({ [vip]: 30_000, [other]: 30_001 }));
  const unservedAfter = async (rounds: number): Promise<readonly string[] | undefined> => {
    await node.rounds(rounds);
    return node.watch.report()?.unserved;
  };
  assert.deepEqual(await unservedAfter(5), [], 'the proxy may not serve such ports');
  assert.ok(node.requests.includes('10.0.0.1:30000'));

  node.answers.set(30_000, json({ localEndpoints: 0 }, 503));
  assert.deepEqual(await unservedAfter(1), []);
  assert.deepEqual(await unservedAfter(2), [vip, other]);
  assert.equal(node.watch.canForward(vip), false);

  node.answers.set(30_000, json({ localEndpoints: 1 }));
  assert.deepEqual(await unservedAfter(1), [other]);
  await node.healthAfter(healthy, synced);
  node.answers.clear();
  assert.deepEqual(await unservedAfter(30), [other], 'a stopped proxy leaves its rules');
  node.watch.follow(connected({ [vip]: 30_000 }), 'a');
  assert.deepEqual(await unservedAfter(1), []);
});

test('silent ports count no longer once a running proxy serves none at this address', async () => {
  const node = new Node(connected({ [vip]: 30_000 }));
  node.answers.set(30_000, json({ localEndpoints: 1 }));
  await node.healthAfter(healthy, synced);
  node.answers.delete(30_000);
  node.watch.follow(connected({ [vip]: 30_000, [other]: 30_001 }), 'a');
  for (let round = 0; round < 20; round++) {
    await node.rounds(1);
    assert.deepEqual(node.watch.report()?.unserved, []);
  }

  node.answers.set(30_000, json({ localEndpoints: 0 }, 503));
  await node.rounds(2);
  assert.deepEqual(node.watch.report()?.unserved, [vip, other]);
  node.answers.delete(30_000);
  await node.rounds(1);
  assert.deepEqual(node.watch.report()?.unserved, [], 'the earlier answers are outdated too');
});

test('a Local Service that is created while the proxy is down is unserved', async () => {
  const node = new Node(connected({ [vip]: 30_000 }));
  node.answers.set(30_000, json({ localEndpoints: 1 }));
  await node.healthAfter(healthy, synced);
  node.answers.clear();
  node.watch.follow(connected({ [vip]: 30_000, [other]: 30_001 }), 'a');
  await node.rounds(20);
  assert.deepEqual(node.watch.report()?.unserved, [other]);
});

test('metrics that appear without a visible restart identify kube-proxy', async () => {
  const node = new Node();
  await node.healthAfter(healthy);
  assert.equal(node.watch.kind(), 'unknown');
  node.answers.set(metricsPort, synced);
  await node.rounds(15);
  assert.equal(node.watch.kind(), 'kube-proxy');
});

function nodeWithVips(addresses: readonly string[], answer: HttpAnswer): Node {
  const allocations = new Map(addresses.map((it) => [it, {} as Allocation]));
  const node = new Node({ ...connected(), services: { ...noServices, allocations } });
  node.answers.set(healthPort, healthy).set(metricsPort, answer);
  return node;
}

test('a VIP needs the rules of its own family', async () => {
  const vip6 = 'fd00::200';
  for (const [vips, answer, health, unserved] of [
    [[vip], syncedFor(6), 'starting', []],
    [[vip, vip6], syncedFor(6), 'ready', [vip]],
    [[vip, vip6], syncedFor(4), 'ready', [vip6]],
    [[vip], syncedFor(4), 'ready', []],
    [[], syncedFor(6), 'ready', []],
    [[vip, vip6], metrics(`${lastSync} 1.7e+09`), 'ready', []],
  ] as const) {
    const node = nodeWithVips(vips, answer);
    await node.rounds(2);
    assert.deepEqual(node.watch.report(), { health, unserved }, `${vips} ${answer.body}`);
    node.answers.set(metricsPort, syncedFor(4, 6));
    await node.rounds(1);
    assert.deepEqual(node.watch.report(), { health: 'ready', unserved: [] });
  }
});

test('a restarted kube-proxy may write its families in any order', async () => {
  const node = nodeWithVips([vip], syncedFor(4));
  await node.rounds(3);
  assert.equal(node.requests.filter((it) => it.endsWith(`:${metricsPort}`)).length, 1);
  node.answers.set(healthPort, null);
  await node.rounds(1);
  node.answers.set(healthPort, healthy).set(metricsPort, syncedFor(6));
  await node.rounds(1);
  assert.equal(node.watch.report()?.health, 'ready');
});

test('/livez decides if /healthz fails, provided that the proxy has it', async () => {
  const seen = [200, 503, 404].map((livez) => {
    const get: HttpGet = async (_host, port, path) =>
      port === metricsPort ? synced : json({}, path === '/livez' ? livez : 503);
    return probeProxy(get, false);
  });
  assert.deepEqual(await Promise.all(seen), ['ready', 'starting', 'starting']);
});

test('only a kube-proxy that names another mode has left IPVS mode', async () => {
  const answers = ['iptables', 'nftables', 'ipvs', '404 page not found', null].map((body) =>
    hasLeftIpvsMode(async () => (body === null ? null : { status: 200, body })),
  );
  assert.deepEqual(await Promise.all(answers), [true, true, false, false, false]);
});

test('a port that is served only in the other IP family makes no VIP unserved', async () => {
  const node = new Node(connected({ [vip]: 30_000, 'fd00::200': 30_000, 'fd00::201': 30_001 }));
  node.answers.set(30_000, json({ localEndpoints: 1 }));
  await node.rounds(5);
  assert.deepEqual(node.watch.report()?.unserved, []);

  node.answers.set(30_001, json({ localEndpoints: 0 }, 503));
  await node.rounds(2);
  assert.deepEqual(node.watch.report()?.unserved, ['fd00::201'], 'an answer still counts');
});

test('a port that listens only in its own family, as since kube-proxy 1.36, is probed there', async () => {
  const node = new Node(connected({ [vip]: 30_000, 'fd00::200': 30_001 }));
  node.answers.set('::1:30001', json({ localEndpoints: 0 }, 503));
  await node.rounds(5);
  assert.deepEqual(node.watch.report()?.unserved, ['fd00::200']);

  node.answers.delete('::1:30001');
  await node.rounds(1);
  assert.deepEqual(node.watch.report()?.unserved, [], 'its silence is no fault');
});

test('many Local Services are probed a few at a time, and all in turn', async () => {
  const ports = Array.from({ length: 160 }, (_, at) => [`vip${at}`, 30_000 + at]);
  const node = new Node(connected(Object.fromEntries(ports)));
  await node.rounds(10);
  const probed = node.requests.filter((it) => it.startsWith('10.0.0.1:'));
  assert.deepEqual([probed.length, new Set(probed).size], [160, 160]);
});

test('nothing is probed without Kubernetes or after a stop', async () => {
  const { kubernetes: _, ...disconnected } = connected();
  const node = new Node(disconnected);
  await node.rounds(2);
  assert.equal(node.watch.report(), undefined);
  node.watch.follow(connected(), 'a');
  node.watch.stop();
  await node.rounds(2);
  assert.deepEqual(node.requests, []);
});

test('an oversized or broken answer, or a closed port, is no answer', async () => {
  const server = createServer(({ url }, response) => {
    if (url === '/broken') response.write('a', () => response.destroy());
    else response.writeHead(503).end(url === '/large' ? 'a'.repeat(1_000_000) : 'small');
  });
  await once(server.listen(0, '127.0.0.1'), 'listening');
  const { port } = server.address() as AddressInfo;
  const get = (path: string): Promise<HttpAnswer | null> => httpGet('127.0.0.1', port, path);
  const answers = await Promise.all(['/', '/large', '/broken'].map(get));
  await once(server.close(), 'close');
  assert.deepEqual(
    [...answers, await get('/')],
    [{ status: 503, body: 'small' }, null, null, null],
  );
});

test('megabytes of other metrics, as on k3s, do not hide the first synchronization', async (t) => {
  const others = 'apiserver_request_duration_seconds_bucket{verb="GET"} 1\n'.repeat(50_000);
  let own = unsynced;
  const server = createServer(({ url }, response) => {
    response.end(url === '/metrics' ? others + own.body + others : 'ok');
  });
  await once(server.listen(0, '127.0.0.1'), 'listening');
  t.after(() => server.close());
  const { port } = server.address() as AddressInfo;
  const get: HttpGet = (host, _port, ...rest) => httpGet(host, port, ...rest);

  assert.equal(await probeProxy(get, false), 'starting');
  own = synced;
  assert.equal(await probeProxy(get, false), 'ready');
});

test('kube-proxy is found on ::1, as on IPv6-only k3s, wherever its metrics are', async () => {
  for (const metricsHost of ['127.0.0.1', '::1']) {
    const answers = new Map([
      [`::1 ${healthPort}`, healthy],
      [`${metricsHost} ${metricsPort}`, unsynced],
    ]);
    const get: HttpGet = async (host, port) => answers.get(`${host} ${port}`) ?? null;
    assert.equal(await probeProxy(get, false), 'starting');
    answers.set(`${metricsHost} ${metricsPort}`, synced);
    assert.equal(await probeProxy(get, false), 'ready');
  }
});

test("a pool's interface without Cilium's program is reported, once the uplink has one", () => {
  const places = {
    links: [{ name: 'eth0', defaultRouteOf: [4] }],
    place: () => ({ problem: null, isRouted: false, interface: 'vlan30' }),
  } as unknown as ReturnType<ProxyFacts['places']>;
  const subjects = (kind: ProxyFacts['kind'], ...attached: readonly string[]): unknown[] =>
    proxyAlarms({
      state: connected(),
      selfId: 'a',
      kind,
      whyUnreadable: null,
      places: () => places,
      hasForeignProgram: (link) => attached.includes(link),
    }).map(({ subject }) => subject);
  assert.deepEqual(subjects('cilium', 'eth0'), ['vlan30']);
  assert.deepEqual(subjects('cilium', 'eth0', 'vlan30'), []);
  assert.deepEqual(subjects('cilium'), []);
  assert.deepEqual(subjects('kube-proxy', 'eth0'), []);
});
