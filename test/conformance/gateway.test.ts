/**
 * A pool's gateway on a real kernel. This process is a node with strict `rp_filter`, its default
 * route on `mgmt`, and no address on `dmz`. The router drops what comes from the wrong link, ARP
 * included. Needs root.
 */
import assert from 'node:assert/strict';
import { execFile, execFileSync } from 'node:child_process';
import { createServer } from 'node:http';
import { after, test } from 'node:test';
import { promisify } from 'node:util';
import { LinuxGateways, removeGateways } from '../../src/linux/gateway/gateway.ts';
import { interfaceIndex } from '../../src/linux/libc.ts';
import type { GatewayRoute } from '../../src/vip/gateway.ts';
import { patienceMs, until } from '../lab/harness/clock.ts';
import { addNamespace, cable, enterFreshNamespace, inNamespace, macOf, run } from './netns.ts';

enterFreshNamespace();
const [router, client, pod] = ['router', 'client', 'pod'].map(addNamespace) as [
  string,
  string,
  string,
];
const vips = ['10.78.0.200', 'fd78::200'] as const;
const [POD_PORT, HOST_PORT] = [80, 81];

function script(namespace: string | null, text: string): string {
  const act = (): string => execFileSync('sh', ['-ec', text], { encoding: 'utf8' });
  return namespace === null ? act() : inNamespace(namespace, act);
}

const forwarding = 'net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1';
const strict = `sysctl -qw ${forwarding} net.ipv4.conf.all.rp_filter=1
  sysctl -qw net.ipv6.conf.default.accept_dad=0
  nft 'table ip6 rpfilter { chain prerouting { type filter hook prerouting priority 10
    icmpv6 type nd-neighbor-solicit accept; fib saddr . mark . iif oif missing drop; }; }'`;
for (const namespace of [null, router]) script(namespace, strict);
cable('mgmt', router, { v4: '10.77.0', v6: 'fd77' });
cable('pod', pod, { v4: '10.244.0', v6: 'fd44' });
inNamespace(router, () => cable('far', client, { v4: '10.79.0', v6: 'fd79' }));
for (const [namespace, v4, v6] of [
  [null, '10.77.0.2', 'fd77::2'],
  [pod, '10.244.0.1', 'fd44::1'],
  [client, '10.79.0.1', 'fd79::1'],
] as const)
  script(namespace, `ip route add default via ${v4}; ip route add default via ${v6}`);
script(
  null,
  `sysctl -qw net.ipv4.conf.all.arp_ignore=1 net.ipv4.conf.all.arp_announce=2
  nft 'table inet proxy { chain services { type nat hook prerouting priority -100
    tcp dport ${POD_PORT} dnat ip to 10.244.0.2:8080
    tcp dport ${POD_PORT} dnat ip6 to [fd44::2]:8080
    tcp dport ${HOST_PORT} dnat ip to 10.77.0.1:8080
    tcp dport ${HOST_PORT} dnat ip6 to [fd77::1]:8080
  }; }'`,
);

function addDmz(): void {
  script(null, `ip link add dmz up type veth peer name dmz netns ${router}`);
  script(
    router,
    `ip link set dmz up
    ip addr add 10.78.0.254/24 dev dmz; ip addr add fd78::254/64 dev dmz nodad
    ${vips.map((vip) => `ip neigh add ${vip} lladdr ${macOf('dmz')} dev dmz`).join('\n')}`,
  );
}
addDmz();

const listen = (): { close(): unknown } =>
  createServer((request, reply) => reply.end(request.socket.remoteAddress)).listen(8080);
const servers = [listen(), inNamespace(pod, listen)];
const kernel = new LinuxGateways();
after(() => {
  for (const each of [...servers, kernel]) each.close();
});

function routes(changes: Partial<GatewayRoute> = {}): GatewayRoute[] {
  const link = { interface: 'dmz', index: interfaceIndex('dmz'), hasAddress: false };
  const common = { ...link, pool: 'dmz', slot: 7, isNodeLink: false, subnets: [] };
  return [
    {
      ...common,
      family: 4,
      gateway: '10.78.0.254',
      ranges: ['10.78.0.200-10.78.0.210'],
      ...changes,
    },
    { ...common, family: 6, gateway: 'fd78::254', ranges: ['fd78::200', 'fd78::300-fd78::310'] },
  ];
}

/** The client's address as the server saw it, or null. */
async function get(
  vip: string,
  port: number,
  from = client,
  seconds = patienceMs / 1_000,
): Promise<string | null> {
  const url = `http://${vip.includes(':') ? `[${vip}]` : vip}:${port}/`;
  const curl = ['curl', '-gs', '--noproxy', '*', '--max-time', `${seconds}`, url];
  const reply = await promisify(execFile)('ip', ['netns', 'exec', from, ...curl]).catch(() => null);
  return reply?.stdout.replace('::ffff:', '') ?? null;
}

async function assertServed(): Promise<void> {
  for (const port of [POD_PORT, HOST_PORT]) {
    const seen = await Promise.all(vips.map((vip) => get(vip, port)));
    assert.deepEqual(seen, ['10.79.0.2', 'fd79::2'], `port ${port}`);
  }
}

const policy = (): string =>
  script(
    null,
    'for v in 4 6; do ip -$v rule; ip -$v route show table all; done | grep -E "^480|table 185" || :',
  );

test('without a gateway, routed clients get no reply', async () => {
  assert.deepEqual(await Promise.all(vips.map((it) => get(it, POD_PORT, client, 1))), [null, null]);
});

test('with it, pods and host-network pods reply to them', async () => {
  await kernel.apply(routes());
  await assertServed();
  assert.equal(run('sysctl -n net.ipv4.conf.dmz.rp_filter').trim(), '0');
});

test('a client on the management network gets its replies through the gateway too', async () => {
  const fromFar = (ip: string, to: string): string => `iifname far ${ip} daddr ${to}`;
  script(
    router,
    `nft 'table inet office { chain source { type nat hook postrouting priority 100
      ${fromFar('ip', vips[0])} snat ip to 10.77.0.2
      ${fromFar('ip6', vips[1])} snat ip6 to fd77::2; }; }'`,
  );
  const seen = await Promise.all(vips.map((vip) => get(vip, POD_PORT)));
  script(router, 'nft delete table inet office');
  assert.deepEqual(seen, ['10.77.0.2', 'fd77::2']);
});

test("a pod's connection to a VIP keeps the host's routes", async () => {
  const seen = await Promise.all(vips.map((vip) => get(vip, HOST_PORT, pod)));
  assert.deepEqual(seen, ['10.244.0.2', 'fd44::2']);
});

test('a packet keeps the marks of other programs, and loses ours once it is routed', async () => {
  script(
    null,
    `nft 'table inet other { counter kept {}; counter changed {}
      chain before { type filter hook prerouting priority -300; meta mark set 0xabcd4f00; }
      chain after { type filter hook postrouting priority 0
        iifname { dmz, pod } meta mark 0xabcd4f00 counter name kept accept
        iifname { dmz, pod } counter name changed; }; }'`,
  );
  await assertServed();
  const counters = run('nft list counters table inet other');
  run('nft delete table inet other');
  assert.match(counters, /kept \{\s+packets [1-9].*changed \{\s+packets 0/s);
});

test('a repeated call changes nothing', async () => {
  const snapshot = (): string => `${policy()}${run('nft -a list table inet holdfast_gateway')}`;
  const before = snapshot();
  await kernel.apply(routes());
  assert.equal(snapshot(), before);
});

test('rules, routes and tables that another program has removed come back', async () => {
  const before = policy();
  script(
    null,
    `for v in 4 6; do ip -$v rule del pref 4802; ip -$v rule del pref 4803
      ip -$v route flush table 18507; done
    nft flush table inet holdfast_gateway; nft delete table arp holdfast_gateway
    ip neigh flush all`,
  );
  await kernel.apply(routes());
  assert.equal(policy(), before);
  await assertServed();
});

test('they follow a recreated interface', async () => {
  const old = routes();
  run('ip link delete dmz');
  await kernel.apply(old);
  addDmz();
  await kernel.apply(routes());
  await assertServed();
});

test("the link's subnet is reached directly, whether the pool or a route names it", async () => {
  await kernel.apply(routes({ subnets: [{ address: '10.78.0.254', prefixLength: 25 }] }));
  assert.match(policy(), /^10\.78\.0\.128\/25 dev dmz table 18507/m);
  script(null, 'ip route add 10.78.0.0/24 dev dmz; ip route add fd78::/64 dev dmz');
  await kernel.apply(routes());
  assert.doesNotMatch(policy(), /10\.78\.0\.128/);
  assert.match(
    policy(),
    /^10\.78\.0\.0\/24 dev dmz table 18507.*^fd78::\/64 dev dmz table 18507/ms,
  );
});

test('a gateway that does not answer is told from one that does', async () => {
  run('ip neigh flush all');
  const [absent] = routes({ gateway: '10.78.0.253' });
  for (const route of routes())
    await until(() => kernel.answers(route) === true, { what: 'a reply' });
  await until(() => absent !== undefined && kernel.answers(absent) === false, {
    what: 'a failure',
  });
});

test('everything goes with the pool, and with the cleanup', async () => {
  const assertGone = (): void => {
    assert.equal(policy(), '');
    assert.doesNotMatch(run('nft list tables'), /holdfast/);
  };
  await new LinuxGateways().apply([]);
  assertGone();
  await kernel.apply(routes());
  assert.equal(removeGateways().length, 3);
  assertGone();
  assert.deepEqual(removeGateways(), []);
});
