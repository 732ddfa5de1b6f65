/** A pool's gateway with virtual servers, set up as kube-proxy does in IPVS mode. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  assertServed,
  get,
  HOST_PORT,
  kernel,
  POD_PORT,
  routes,
  script,
  vips,
} from '../conformance/gateway-network.ts';

const servers = [
  ['10.78.0.200', '10.244.0.2', '10.77.0.1'],
  ['[fd78::200]', '[fd44::2]', '[fd77::1]'],
].flatMap(([vip, pod, node]) => [
  [`${vip}:${POD_PORT}`, pod],
  [`${vip}:${HOST_PORT}`, node],
]);
script(
  null,
  `ip link add kube-ipvs0 type dummy
  ${vips.map((vip) => `ip addr add ${vip} dev kube-ipvs0`).join('\n')}
  ${servers.map(([at]) => `ipvsadm -A -t ${at} -s rr`).join('\n')}
  ${servers.map(([at, to]) => `ipvsadm -a -t ${at} -r ${to}:8080 -m`).join('\n')}
  sysctl -qw net.ipv4.vs.conntrack=1`,
);

test('routed clients are served with their own address', async () => {
  await kernel.apply(routes());
  await assertServed();
});

test('and with masquerading', async () => {
  script(
    null,
    `nft 'table inet proxy { chain masquerading { type nat hook postrouting priority 100
      oifname pod tcp dport 8080 masquerade; }; }'`,
  );
  const seen = await Promise.all(vips.map((vip) => get(vip, POD_PORT)));
  assert.deepEqual(seen, ['10.244.0.1', 'fd44::1']);
});
