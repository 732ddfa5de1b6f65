/** A pool's gateway on a real kernel, with DNAT in place of kube-proxy. Needs root. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { LinuxGateways, removeGateways } from '../../src/linux/gateway/gateway.ts';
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
      chain before { type filter hook prerouting priority -300; meta mark set 0xabcd4f00; }
      chain after { type filter hook postrouting priority 0
        iifname { dmz, pod } meta mark 0xabcd4f00 counter name kept accept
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
