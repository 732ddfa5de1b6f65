/** The IPVS forwarder replaces a table whose sets an older version has declared. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { createIpvsForwarder } from '../../src/linux/ipvs/forwarder.ts';
import { IPVS_TABLE, REFUSING_CHAIN, TABLE_BODY } from '../../src/linux/ipvs/rules.ts';
import { nftSync, replaceTable } from '../../src/linux/nftables/nft.ts';
import { enterFreshNamespace, run } from '../conformance/netns.ts';

test('a table in the shape of 0.8.0 gets new sets', async () => {
  enterFreshNamespace();
  const older = TABLE_BODY.replaceAll(REFUSING_CHAIN, 'refuse').replace(
    'typeof meta mark;',
    'type mark;',
  );
  nftSync(replaceTable('inet', older, IPVS_TABLE));
  const marks = (): string => run(`nft list set inet ${IPVS_TABLE} marks`);
  assert.match(marks(), /type mark/);
  const forwarder = createIpvsForwarder();
  const backends = [
    { name: 'b', address: '10.2.0.1', port: 80, weight: 1, mode: 'masquerade' },
  ] as const;
  await forwarder.set([
    {
      name: 'f',
      address: '10.1.0.1',
      port: 80,
      protocol: 'tcp',
      scheduler: 'round-robin',
      backends,
    },
  ]);
  assert.match(marks(), /typeof meta mark\s+elements/);
  await forwarder.clear();
});
