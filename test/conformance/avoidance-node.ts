/**
 * Compares dead-node steering with a real kube-proxy. Importing it makes this process the node n1,
 * with a FORWARD policy of DROP in iptables mode. The pod of n3 stays alive, so each
 * client must get the same replies as from kube-proxy, with the same source, apart from that pod's.
 */
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { createSocket, type Socket } from 'node:dgram';
import { once } from 'node:events';
import { createServer } from 'node:http';
import { after } from 'node:test';
import { atOnce } from '../../src/base/slices.ts';
import type { Rules } from '../../src/cluster/avoidance.ts';
import { Avoidance } from '../../src/linux/avoidance/avoidance.ts';
import { proxyKind } from '../../src/linux/avoidance/host.ts';
import { Planner } from '../../src/services/avoidance/planner.ts';
import { parseProxySettings } from '../../src/services/avoidance/proxy-settings.ts';
import { httpGet, readProxyConfig } from '../../src/services/holder/proxy-probes.ts';
import { binary } from '../kubernetes/binaries.ts';
import { patienceMs, until } from '../lab/harness/clock.ts';
import { kubeletOf, mapOf, service, slice } from '../unit/services/endpoint-fixtures.ts';
import { dial, line, type Place, serve } from '../vm/sockets.ts';
import { addNamespace, cable, enterFreshNamespace, inNamespace, run } from './netns.ts';

const [PORT, TARGET_PORT, NODE_PORT, API_PORT] = [80, 8080, 30_080, 8001];
/** One pod of three is missed once in ten million times. */
const SAMPLES = 40;
const RESEND_MS = 50;
/** A client that has sent this many datagrams in vain is not admitted. */
const MAX_DATAGRAMS = 25;
export const podNetworks = '--cluster-cidr=10.244.0.0/16,fd44::/16';

enterFreshNamespace();
run('sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1');
run('sysctl -qw net.ipv6.conf.default.accept_dad=0');

function neighbor(name: string, v4: string, v6: string): string {
  const namespace = addNamespace(name);
  cable(name, namespace, { v4, v6 });
  for (const via of [`${v4}.1`, `${v6}::1`])
    inNamespace(namespace, () => run(`ip route add default via ${via}`));
  return namespace;
}

/** The lookup makes `bind` synchronous, so that the socket is created in the namespace. */
function udpSocket(place: Place, port = 0): Socket {
  const open = (): Socket =>
    createSocket({ type: 'udp6', lookup: (host, _, done) => done(null, host, 6) }).bind(port);
  return place === null ? open() : inNamespace(place, open);
}

const pods = [1, 2, 3].map((at) => neighbor(`pod${at}`, `10.244.${at}`, `fd44:${at}`));
export const clients = {
  host: null,
  pod: pods[0] ?? '',
  outside: neighbor('lan', '10.0.0', 'fd00'),
};
for (const via of ['10.0.0.2', 'fd00::2']) run(`ip route add default via ${via}`);
// As on a second link, the host reaches a `Local` VIP from an address that its Node does not list.
run('ip address add 10.1.0.1 dev lo');
run('ip route add 10.78.0.4 via 10.0.0.2 src 10.1.0.1');
const servers = pods.flatMap((pod, at) => {
  const udp = udpSocket(pod, TARGET_PORT);
  udp.on('message', (_, { address, port }) =>
    udp.send(`n${at + 1} saw ${address.replace('::ffff:', '')}`, port, address),
  );
  // A substitute does not learn that its client was reset.
  const tcp = serve(pod, `n${at + 1}`, TARGET_PORT).on('connection', (socket) => socket.unref());
  return [udp, tcp];
});

const portsOf = (fields: object): object[] =>
  ['tcp', 'udp'].map((name) => ({ name, protocol: name.toUpperCase(), ...fields }));
const specs = {
  plain: { ports: portsOf({ port: PORT, nodePort: NODE_PORT }) },
  admitting: { loadBalancerSourceRanges: ['10.0.0.2/32', '10.0.0.2/31', 'fd00::2/128'] },
  refusing: { loadBalancerSourceRanges: ['10.9.0.0/16', 'fd09::/64'] },
  local: {
    externalTrafficPolicy: 'Local',
    internalTrafficPolicy: 'Local',
    healthCheckNodePort: NODE_PORT + 1,
  },
  restricted: {
    externalTrafficPolicy: 'Local',
    healthCheckNodePort: NODE_PORT + 2,
    loadBalancerSourceRanges: ['10.244.1.0/24', 'fd44:2::/64'],
  },
};
const services = Object.entries(specs).map(([name, spec], at) => {
  const clusterIPs = [`10.96.0.${at + 1}`, `fd96::${at + 1}`];
  const vips = [`10.78.0.${at + 1}`, `fd78::${at + 1}`];
  const both = { clusterIP: clusterIPs[0], clusterIPs, ipFamilies: ['IPv4', 'IPv6'] };
  return {
    ...service(name, { ...both, type: 'LoadBalancer', ports: portsOf({ port: PORT }), ...spec }),
    status: { loadBalancer: { ingress: vips.map((ip) => ({ ip })) } },
  };
});
const slices = Object.keys(specs).flatMap((name) =>
  [4, 6].map((family) => {
    const endpoints = [1, 2, 3].map((at) => ({
      addresses: [family === 4 ? `10.244.${at}.2` : `fd44:${at}::2`],
      nodeName: `n${at}`,
    }));
    const ports = portsOf({ port: TARGET_PORT });
    const made = slice(name, endpoints, { addressType: `IPv${family}`, ports });
    return { ...made, metadata: { ...made.metadata, name: `${name}-${family}` } };
  }),
);
const addresses = ['10.0.0.1', 'fd00::1'].map((address) => ({ type: 'InternalIP', address }));
const lists: Readonly<Record<string, readonly object[]>> = {
  services,
  endpointslices: slices,
  nodes: [{ metadata: { name: 'n1' }, status: { addresses } }],
};
/** Fixed lists and silent watches, because a real API server is too slow for the emulator. */
const api = createServer(({ url = '' }, reply) => {
  const items = lists[/(\w+)\?/.exec(url)?.[1] ?? ''] ?? [];
  reply.writeHead(200, { 'content-type': 'application/json' }).flushHeaders();
  if (!url.includes('watch=')) reply.end(JSON.stringify({ metadata: {}, items }));
}).listen(API_PORT, '127.0.0.1');
after(() => {
  for (const each of [...servers, api]) each.close();
});

export const kernel = new Avoidance();
/** No port is used twice, because its conntrack entry would decide. */
let nextPort = 10_000;

async function query(from: Place, address: string, port: number): Promise<string> {
  await using socket = udpSocket(from, nextPort++);
  const reply = once(socket, 'message').then(([text]) => String(text));
  const to = address.includes(':') ? address : `::ffff:${address}`;
  for (let sent = 0; sent < MAX_DATAGRAMS; sent++) {
    socket.send('?', port, to, () => undefined);
    const pause = new Promise<null>((resolve) => setTimeout(resolve, RESEND_MS, null));
    const text = await Promise.race([reply, pause]);
    if (text !== null) return text;
  }
  return 'silent';
}

export async function replies(from: Place, address: string, port = PORT): Promise<string[]> {
  const first = await query(from, address, port);
  const rest = Array.from({ length: first === 'silent' ? 0 : SAMPLES }, () =>
    query(from, address, port),
  );
  return [...new Set([first, ...(await Promise.all(rest))])].sort();
}

type Path = readonly [client: keyof typeof clients, address: string, port: number];

const from = (names: readonly Path[0][], targets: string, port = PORT): Path[] =>
  names.flatMap((name) => targets.split(' ').map((address): Path => [name, address, port]));
const everybody = ['host', 'pod', 'outside'] as const;
const paths = [
  ...from(everybody, '10.96.0.1 fd96::1 10.78.0.1 fd78::1'),
  ...from(everybody, '10.0.0.1', NODE_PORT),
  ...from(['outside'], '10.78.0.2 fd78::2 10.78.0.3 fd78::3 10.78.0.4 fd78::4'),
  ...from(['pod'], '10.96.0.4 fd96::4 10.78.0.4 fd78::4 10.78.0.5 fd78::5'),
  ...from(['host'], '10.78.0.4 fd78::4 10.78.0.5'),
];

async function survey(): Promise<Record<string, string[]>> {
  const found: Record<string, string[]> = {};
  for (const [client, address, port] of paths)
    found[`${client} ${address}`] = await replies(clients[client], address, port);
  return found;
}

/** The rules for a dead n3, with the settings of the running kube-proxy. */
export async function rulesAgainstN3(): Promise<Rules> {
  const settings = parseProxySettings(await readProxyConfig(httpGet, '10.0.0.1'), '10.0.0.1');
  const verdicts = [{ kubelet: kubeletOf(3), state: 'unreachable' as const }];
  const input = { verdicts, self: kubeletOf(1), proxy: { ...proxyKind(), settings }, avoids: true };
  const work = new Planner().plan(input, mapOf(services, slices), 0, 0);
  const { steered, hairpins, suspects } = atOnce(work);
  assert.equal(suspects[0]?.problem, '');
  return { steered, hairpins, avoided: suspects[0].avoided, resetPods: [], resetHosts: [] };
}

export async function startProxy(mode: string, ...flags: string[]): Promise<AsyncDisposable> {
  run('nft flush ruleset');
  for (const tool of mode === 'iptables' ? ['iptables', 'ip6tables'] : []) {
    run(`${tool} -P FORWARD DROP`);
    // As a CNI does.
    run(`${tool} -A FORWARD -i pod+ -j ACCEPT`);
    run(`${tool} -A FORWARD -o pod1 -j ACCEPT`);
  }
  const unchanged = ['max-per-core', 'tcp-timeout-established', 'tcp-timeout-close-wait'];
  const child = spawn(binary('kube-proxy'), [
    ...[`--master=http://127.0.0.1:${API_PORT}`, '--hostname-override=n1', '--oom-score-adj=0'],
    ...unchanged.map((it) => `--conntrack-${it}=0`),
    ...[`--proxy-mode=${mode}`, ...flags],
  ]);
  process.once('exit', () => child.kill('SIGKILL'));
  const ended = once(child, 'close');
  let log = '';
  child.stderr.on('data', (text) => {
    log += text;
  });
  const stop = async (): Promise<void> => {
    child.kill('SIGKILL');
    await ended;
  };
  const hasSynced = async (): Promise<boolean> => {
    const metric = 'kubeproxy_sync_proxy_rules_last_timestamp';
    const answer = await httpGet('127.0.0.1', 10_249, '/metrics', metric);
    return answer?.body.match(/} [1-9]/g)?.length === 2;
  };
  await until(hasSynced, { everyMs: 500, what: 'kube-proxy', saw: () => log }).catch((error) =>
    stop().then(() => Promise.reject(error)),
  );
  return { [Symbol.asyncDispose]: stop };
}

export async function assertSameAsProxy(): Promise<void> {
  const before = await survey();
  assert.equal(before['outside 10.78.0.2']?.length, 3);
  assert.deepEqual(before['outside fd78::3'], ['silent']);
  assert.deepEqual(before['outside 10.78.0.4'], ['n1 saw 10.0.0.2']);
  await kernel.apply(await rulesAgainstN3(), 10 * patienceMs);
  const expected = Object.fromEntries(
    Object.entries(before).map(([path, all]) => [path, all.filter((it) => !it.startsWith('n3'))]),
  );
  assert.deepEqual(await survey(), expected);
  for (const [client, address, port] of paths) {
    const allowed = expected[`${client} ${address}`] ?? [];
    for (let round = 0; round < 6 && !allowed.includes('silent'); round++) {
      const connection = dial(clients[client], address, port);
      assert.ok(typeof connection !== 'string', `${client} ${address}`);
      const reply = await line(connection);
      connection.destroy();
      assert.ok(allowed.includes(reply), `${client} ${address}: ${reply}`);
    }
  }
  // No client has had to retransmit.
  assert.doesNotMatch(run('nft list chain inet holdfast_avoid drops'), /packets [1-9]/);
}
