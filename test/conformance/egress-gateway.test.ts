/** A UDP flow that began before the route through the pool's gateway existed. Needs root. */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { createSocket } from 'node:dgram';
import { once } from 'node:events';
import { test } from 'node:test';
import { FIRST_TABLE } from '../../src/linux/gateway/routing-rules.ts';
import { NftEgress } from '../../src/linux/responder/egress.ts';
import type { EgressRule } from '../../src/vip/responder.ts';
import { until } from '../lab/harness/clock.ts';
import { enterFreshNamespace, run } from './netns.ts';

const partner = '192.0.2.9';
/** On the node's LAN, which the gateway does not serve. */
const neighbor = '10.0.0.9';
/** No packet leaves through `dmz`, as while the gateway's route is missing. */
const rule: EgressRule = {
  address: '10.0.1.200',
  pods: ['127.0.0.1'],
  interfaces: ['dmz'],
  hosts: [],
  networks: [],
  ports: [],
  gatewaySlot: 0,
};

/** The rule of another pool, whose gateway has its route. */
const routed: EgressRule = { ...rule, address: '10.0.2.200', pods: ['127.0.0.2'], gatewaySlot: 1 };
const pods = [...rule.pods, ...routed.pods];

/** The pods that conntrack knows to have sent to `server`. */
function podsWithFlows(server: string): readonly string[] {
  const entries = execFileSync('cat', ['/proc/net/nf_conntrack'], { encoding: 'utf8' });
  return pods.filter((pod) => entries.includes(`src=${pod} dst=${server} `));
}

async function send(pod: string, server: string): Promise<void> {
  await using socket = createSocket('udp4').bind(0, pod);
  await once(socket, 'listening');
  await new Promise((resolve) => socket.send('', 5061, server, resolve));
}

test("a new flow is deleted only if it has missed its gateway's route", async () => {
  enterFreshNamespace();
  run('ip route add default dev lo');
  run('ip route add 10.0.0.0/24 dev lo');
  run(`ip route add default dev lo table ${FIRST_TABLE + 1} proto kernel`);
  // An entry that expires by itself would pass the test too.
  run('sysctl -qw net.netfilter.nf_conntrack_udp_timeout=3600');
  const egress = new NftEgress({ setReplies: () => undefined });
  try {
    egress.set([rule, routed]);
    await until(() => !egress.isBusy(), { what: 'the rules' });
    for (const pod of pods) {
      await send(pod, partner);
      await send(pod, neighbor);
    }
    assert.deepEqual(podsWithFlows(partner), pods);
    await until(
      () => {
        egress.set([rule, routed]);
        return podsWithFlows(partner).length < 2 && !egress.isBusy();
      },
      { what: 'the second sweep' },
    );
    assert.deepEqual(podsWithFlows(partner), routed.pods);
    assert.deepEqual(podsWithFlows(neighbor), pods);
  } finally {
    egress.close();
  }
});
