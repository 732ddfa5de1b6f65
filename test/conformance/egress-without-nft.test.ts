/** Egress rules that nft can no longer change are removed. Needs root. */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { test } from 'node:test';
import { tableExists } from '../../src/linux/nftables/nft.ts';
import { NftEgress } from '../../src/linux/responder/egress.ts';
import { EGRESS_TABLE } from '../../src/linux/responder/egress-rules.ts';
import type { EgressRule } from '../../src/vip/responder.ts';
import { until } from '../lab/harness/clock.ts';
import { newerTable, nftProgram, pathWithNft } from '../lab/harness/nft-versions.ts';
import { enterFreshNamespace } from './netns.ts';

process.env.PATH = pathWithNft('1.0.6');
const [kept, lost] = ['10.0.0.200', '10.0.0.201'];

function ruleOf(address: string): EgressRule {
  return { address, pods: ['10.244.1.2'], interfaces: ['lo'], hosts: [], networks: [], ports: [] };
}

const changes: Readonly<Record<string, (egress: NftEgress) => unknown>> = {
  'a VIP leaves': (egress) => egress.set([ruleOf(kept)]),
  'the last VIP leaves': (egress) => egress.set([]),
  'the agent stops': (egress) => egress.leave(new Set([kept])),
};

for (const [name, change] of Object.entries(changes)) {
  test(`the table goes when ${name}`, async () => {
    enterFreshNamespace();
    const egress = new NftEgress({ setReplies: () => undefined });
    const settled = (): Promise<unknown> => until(() => !egress.isBusy(), { what: 'the change' });
    egress.set([kept, lost].map(ruleOf));
    await settled();
    assert.ok(tableExists('inet', EGRESS_TABLE));
    execFileSync(nftProgram('1.1.3'), [newerTable]);
    change(egress);
    await settled();
    assert.equal(tableExists('inet', EGRESS_TABLE), false);
  });
}
