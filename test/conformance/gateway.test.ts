/** A pool's gateway on a real kernel, with DNAT in place of kube-proxy. Needs root. */
import assert from 'node:assert/strict';
import { mkdtempDisposable, writeFile } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type TestContext, test } from 'node:test';
import { LinuxGateways, removeGateways } from '../../src/linux/gateway/gateway.ts';
import { nftSync } from '../../src/linux/nftables/nft.ts';
import { egressScript } from '../../src/linux/responder/egress-rules.ts';
import { until } from '../lab/harness/clock.ts';
import {
  addDmz,
  assertServed,
  client,
  get,
  HOST_PORT,
  kernel,
  POD_PORT,
  pod,
  router,
  routes,
  script,
  vips,
} from './gateway-network.ts';
import { run } from './netns.ts';

script(
  null,
  `nft 'table inet proxy { chain services { type nat hook prerouting priority -100
    tcp dport ${POD_PORT} dnat ip to 10.244.0.2:8080
    tcp dport ${POD_PORT} dnat ip6 to [fd44::2]:8080
    tcp dport ${HOST_PORT} dnat ip to 10.77.0.1:8080
    tcp dport ${HOST_PORT} dnat ip6 to [fd77::1]:8080
  }; }'`,
);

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
      chain before { type filter hook prerouting priority -300; meta mark set 0xabcd4f60; }
      chain after { type filter hook postrouting priority 0
        iifname { dmz, pod } meta mark 0xabcd4f60 counter name kept accept
        iifname { dmz, pod } meta l4proto tcp counter name changed; }; }'`,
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
  const before = policy().split('\n').sort();
  script(
    null,
    `for v in 4 6; do ip -$v rule del pref 4802; ip -$v rule del pref 4803
      ip -$v route flush table 18507; done
    nft flush table inet holdfast_gateway; nft delete table arp holdfast_gateway
    ip neigh flush all`,
  );
  await kernel.apply(routes());
  assert.deepEqual(policy().split('\n').sort(), before);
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

test('a link whose subnet nothing names is reported', async () => {
  const known = async (): Promise<boolean[]> =>
    (await kernel.apply(routes())).map((it) => it.hasSubnet);
  assert.deepEqual(await known(), [true, true]);
  script(null, 'ip route del 10.78.0.0/24; ip route del fd78::/64');
  assert.deepEqual(await known(), [false, false]);
});

/** Adds the rule in both families, until the test ends. */
function addRule(t: TestContext, rule: string): void {
  script(null, `ip rule add ${rule}; ip -6 rule add ${rule}`);
  t.after(() => script(null, `ip rule del ${rule}; ip -6 rule del ${rule}`));
}

const inSlot = (slot: number): ReturnType<typeof routes> => routes().map((it) => ({ ...it, slot }));

function egressTable(gatewaySlot: number): string {
  const common = { interfaces: ['dmz'], hosts: [], networks: [], ports: [], gatewaySlot };
  return egressScript([
    { ...common, address: vips[0], pods: ['10.244.0.2'] },
    { ...common, address: vips[1], pods: ['fd44::2'] },
  ]).text;
}

/** The pod's addresses as a server behind the router sees them. */
const podSources = (): Promise<unknown> =>
  Promise.all(['10.79.0.2', 'fd79::2'].map((it) => get(it, 8080, pod)));

test("no slot clashes with KubeSpan's rule, or with another slot", async (t) => {
  addRule(t, 'pref 100 fwmark 0x40/0x60 blackhole');
  const slots = Array.from({ length: 63 }, (_, at) => at + 1);
  const unused = (slot: number): ReturnType<typeof routes> =>
    routes({ slot, gateway: '10.78.0.253', ranges: [`10.78.1.${slot}`] }).slice(0, 1);
  for (const slot of [1, 31, 32, 33, 63]) {
    const facts = await kernel.apply(
      slots.flatMap((it) => (it === slot ? inSlot(it) : unused(it))),
    );
    assert.deepEqual(
      facts.flatMap((it) => it.clashingRule ?? []),
      [],
    );
    nftSync(egressTable(slot));
    await assertServed();
    assert.deepEqual(await podSources(), vips);
  }
});

test('a rule that does match our marks is reported', async (t) => {
  const clashes = async (): Promise<unknown[]> =>
    (await kernel.apply(routes())).map((it) => it.clashingRule);
  // Those of Cilium, Tailscale and wg-quick.
  for (const selector of ['fwmark 0x200/0xf00', 'fwmark 0x80000/0xff0000', 'not fwmark 0xca6c'])
    addRule(t, `pref 9 ${selector} table 9`);
  assert.deepEqual(await clashes(), [null, null]);
  addRule(t, 'pref 32000 fwmark 0x1/0x1 table 9');
  assert.deepEqual(await clashes(), Array(2).fill('32000 (fwmark 0x1/0x1)'));
});

for (const selector of ['from all', 'not fwmark 0xca6c']) {
  test(`egress takes a VPN's routes, but not its default route, behind "${selector}"`, async (t) => {
    const route = (v4: string, v6: string): string =>
      script(
        null,
        `ip route add ${v4} via 10.77.0.2 table 52
        ip route add ${v6} via fd77::2 dev mgmt onlink table 52`,
      );
    script(
      router,
      'ip route replace 10.244.0.2 via 10.77.0.1; ip route replace fd44::2 via fd77::1',
    );
    t.after(() => script(null, 'ip route flush table 52; ip -6 route flush table 52'));
    t.after(() => nftSync(egressScript([]).text));
    addRule(t, `pref 5270 ${selector} table 52`);
    script(null, 'for to in 10.244.0.2 fd44::2; do ip route add $to dev pod table 52; done');
    route('default', 'default');
    nftSync(egressTable(7));
    await kernel.apply(routes());
    assert.deepEqual(await podSources(), vips);
    route('10.79.0.0/24', 'fd79::/64');
    assert.deepEqual(await podSources(), ['10.244.0.2', 'fd44::2']);
    await assertServed();
  });
}

test('clients are served if nft refuses the arp family, as without NF_TABLES_ARP', async (t) => {
  await kernel.apply([]);
  await using directory = await mkdtempDisposable(join(tmpdir(), 'holdfast-nft-'));
  const wrapper = `#!/bin/sh
    rules=$(cat)
    case $rules in *'table arp'*)
      echo 'Error: Could not process rule: Operation not supported' >&2; exit 1
    esac
    echo "$rules" | ${script(null, 'command -v nft').trim()} "$@"`;
  await writeFile(join(directory.path, 'nft'), wrapper, { mode: 0o755 });
  const [limited, { PATH }] = [new LinuxGateways(), process.env];
  process.env.PATH = `${directory.path}:${PATH}`;
  // This router would ignore an ARP request from the management address.
  script(router, 'sysctl -qw net.ipv4.conf.dmz.rp_filter=2');
  t.after(() => {
    process.env.PATH = PATH;
    limited.close();
    script(router, 'sysctl -qw net.ipv4.conf.dmz.rp_filter=0');
  });
  run('ip neigh flush all');
  await limited.apply(routes());
  assert.doesNotMatch(run('nft list tables'), /arp/);
  await assertServed();
  await limited.apply([]);
});

test('a gateway that stops answering is noticed without any traffic', async () => {
  await kernel.apply(routes());
  run('ip neigh flush all');
  const answers = (confirms = false): string =>
    routes()
      .map((route) => kernel.answers(route, confirms))
      .join();
  await until(() => answers() === 'true,true', { what: 'replies' });
  answers(true);
  await until(
    () =>
      /^(?=.*254 lladdr \S+ REACHABLE).*254 lladdr \S+ router REACHABLE/s.test(
        run('ip neigh show dev dmz'),
      ),
    { what: 'confirmations' },
  );
  script(router, 'ip addr flush dev dmz');
  assert.equal(answers(true), 'true,true');
  await until(() => answers() === 'false,false', { what: 'failures' });
});

test('a static neighbor entry stays as it is', () => {
  run('ip neigh replace 10.78.0.254 lladdr 02:00:00:00:00:01 dev dmz');
  assert.deepEqual(
    routes().map((route) => kernel.answers(route, true)),
    [true, false],
  );
  assert.match(run('ip -4 neigh show dev dmz'), /PERMANENT/);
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
