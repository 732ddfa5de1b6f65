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

const partner = '127.0.0.9';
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

function podsWithFlows(): readonly string[] {
  const entries = execFileSync('cat', ['/proc/net/nf_conntrack'], { encoding: 'utf8' });
  return [...rule.pods, ...routed.pods].filter((pod) =>
    entries.includes(`src=${pod} dst=${partner} `),
  );
}

async function sendFrom(pod: string): Promise<void> {
  await using socket = createSocket('udp4').bind(0, pod);
  await once(socket, 'listening');
  await new Promise((resolve) => socket.send('', 5061, partner, resolve));
}

test("a new flow is deleted only if the VIP has arrived before its gateway's route", async () => {
  enterFreshNamespace();
  run(`ip route add default dev lo table ${FIRST_TABLE + 1} proto kernel`);
  // An entry that expires by itself would pass the test too.
  run('sysctl -qw net.netfilter.nf_conntrack_udp_timeout=3600');
  const egress = new NftEgress({ setReplies: () => undefined });
  try {
    egress.set([rule, routed]);
    await until(() => !egress.isBusy(), { what: 'the rules' });
    for (const pod of [...rule.pods, ...routed.pods]) await sendFrom(pod);
    assert.deepEqual(podsWithFlows(), [...rule.pods, ...routed.pods]);
    await until(
      () => {
        egress.set([rule, routed]);
        return podsWithFlows().length < 2 && !egress.isBusy();
      },
      { what: 'the second sweep' },
    );
    assert.deepEqual(podsWithFlows(), routed.pods);
  } finally {
    egress.close();
  }
});
