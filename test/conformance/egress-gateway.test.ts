/** A UDP flow that began before the route through the pool's gateway existed. Needs root. */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { test } from 'node:test';
import { NftEgress } from '../../src/linux/responder/egress.ts';
import type { EgressRule } from '../../src/vip/responder.ts';
import { until } from '../lab/harness/clock.ts';
import { enterFreshNamespace } from './netns.ts';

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

function hasFlow(): boolean {
  const entries = execFileSync('cat', ['/proc/net/nf_conntrack'], { encoding: 'utf8' });
  return entries.includes(`dst=${partner} `);
}

test('a flow that takes the default route just after the VIP has arrived is deleted', async () => {
  enterFreshNamespace();
  execFileSync('ip', ['link', 'set', 'lo', 'up']);
  // An entry that expires by itself would pass the test too.
  execFileSync('sysctl', ['-qw', 'net.netfilter.nf_conntrack_udp_timeout=3600']);
  const egress = new NftEgress({ setReplies: () => undefined });
  try {
    egress.set([rule]);
    await until(() => !egress.isBusy(), { what: 'the rules' });
    execFileSync('bash', ['-c', `echo > /dev/udp/${partner}/5061`]);
    assert.ok(hasFlow());
    await until(
      () => {
        egress.set([rule]);
        return !hasFlow() && !egress.isBusy();
      },
      { what: 'the second sweep' },
    );
  } finally {
    egress.close();
  }
});
