/** A stopping agent deletes the conntrack entries of replies that arrive late. Needs root. */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { test } from 'node:test';
import { NftEgress } from '../../src/linux/responder/egress.ts';
import type { EgressRule } from '../../src/vip/responder.ts';
import { until } from '../lab/harness/clock.ts';
import { enterFreshNamespace } from './netns.ts';

const [kept, lost] = ['127.0.0.200', '127.0.0.201'];
const kubeProxy = `table ip kube-proxy {
  chain services {
    type nat hook output priority -100;
    udp dport 5060 dnat to 127.0.0.2
  }
}`;

function ruleOf(address: string): EgressRule {
  return { address, pods: ['10.244.1.2'], interfaces: ['lo'], hosts: [], networks: [], ports: [] };
}

function trackedVips(): readonly string[] {
  const entries = execFileSync('cat', ['/proc/net/nf_conntrack'], { encoding: 'utf8' });
  return [kept, lost].filter((vip) => entries.includes(`dst=${vip} `));
}

/** Resolves with the VIPs that still have a flow. */
async function replyAfter(stop: (egress: NftEgress) => void): Promise<readonly string[]> {
  enterFreshNamespace();
  execFileSync('ip', ['link', 'set', 'lo', 'up']);
  execFileSync('nft', [kubeProxy]);
  const egress = new NftEgress({ setReplies: () => undefined });
  egress.set([kept, lost].map(ruleOf));
  await until(() => !egress.isBusy(), { what: 'the rules' });
  stop(egress);
  for (const vip of [kept, lost]) execFileSync('bash', ['-c', `echo > /dev/udp/${vip}/5060`]);
  assert.deepEqual(trackedVips(), [kept, lost]);
  await egress.sweepDropped();
  return trackedVips();
}

test('late replies leave no flow once all VIPs have gone', async () => {
  assert.deepEqual(await replyAfter((egress) => egress.close()), []);
});

test('a VIP that stays for the next agent keeps its flows', async () => {
  assert.deepEqual(await replyAfter((egress) => egress.leave(new Set([kept]))), [kept]);
});

test('a VIP that stays also keeps its new flows if nft is missing', async () => {
  const tracked = await replyAfter((egress) => {
    const path = process.env.PATH;
    process.env.PATH = '/nonexistent';
    try {
      egress.leave(new Set([kept]));
    } finally {
      process.env.PATH = path;
    }
    assert.equal(egress.sources().size, 0);
  });
  assert.deepEqual(tracked, [kept]);
});
