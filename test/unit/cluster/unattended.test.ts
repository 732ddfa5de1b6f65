/** Which members may still serve a sole VIP without their agent. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { allVips, type Host, responderFailed } from '../../../src/cluster/grants/host.ts';
import { Unattended } from '../../../src/cluster/grants/unattended.ts';
import { noServices } from '../../../src/cluster/state/services.ts';
import { founded, member } from './status-facts.ts';

test('a stopping agent leaves its sole VIP in the kernel, but a failed responder does not', () => {
  const address = '10.0.0.200';
  const pool = {
    name: 'p',
    addresses: [address],
    interface: null,
    namespaces: [],
    autoAssign: true,
  };
  const vip = { address, pool: 'p', services: [], sharingKey: '', localMembers: null };
  const state = {
    ...founded,
    members: [member('n1', { formatVersion: 11 })],
    spec: { ...founded.spec, pools: [{ ...pool, onQuorumLoss: 'keep' as const }] },
    services: {
      ...noServices,
      allocations: new Map([[address, vip]]),
      assignments: new Map([[address, { owner: 'n1', revoked: false, index: 1 }]]),
    },
  };
  const idsIf = (...refuses: readonly string[]): string[] => {
    const host = { stability: 'steady', refuses: new Set(refuses) } as unknown as Host;
    return new Unattended().ids(state, new Map([['n1', host]]), 0);
  };

  assert.deepEqual([idsIf(), idsIf(allVips), idsIf(allVips, responderFailed)], [[], ['n1'], []]);
});
