/** Messages name the service proxy that runs, and the remedy that works with it. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { atOnce } from '../../../src/base/slices.ts';
import { noServices, type ServiceState } from '../../../src/cluster/state/services.ts';
import type { ServiceProxy } from '../../../src/cluster/status/proxy-words.ts';
import { buildingStatus } from '../../../src/cluster/status/status.ts';
import { facts, founded, local, member, view } from './status-facts.ts';

const address = '10.0.0.200';
const kubeProxy: ServiceProxy = { kind: 'kube-proxy', hasCilium: false };
const cilium: ServiceProxy = { kind: 'cilium', hasCilium: true };

function warningsOf(changes: Partial<ServiceState>, proxy: ServiceProxy): string {
  const pool = { name: 'main', addresses: [`${address}/32`], interface: null, namespaces: [] };
  const vip = { address, pool: 'main', services: [], sharingKey: '', localMembers: null };
  const services = {
    ...noServices,
    nodeIds: ['w1'],
    allocations: new Map([[address, vip]]),
    assignments: new Map([[address, { owner: 'w1', revoked: false, index: 1 }]]),
    ...changes,
  };
  const spec = { ...founded.spec, pools: [{ ...pool, autoAssign: true }] };
  const members = [...founded.members, member('w1', { role: 'speaker', joinsAs: 'speaker' })];
  const serviceVips = { held: [], problems: [], serviceProxy: () => proxy };
  return atOnce(
    buildingStatus({
      ...facts,
      view: { ...view, state: { ...founded, members, spec, services } },
      local: { ...local, serviceVips },
    }),
  ).warnings.join('\n');
}

test('a proxy that is not ready is called by its name', () => {
  const impaired = [
    { id: 'w1', fault: 'proxy-not-synced' as const, unserved: [], isAvoided: false },
  ];
  const changes = { forwarding: { proxySeenBy: 'k', impaired } };
  assert.match(warningsOf(changes, kubeProxy), /but its kube-proxy is not running/);
  assert.match(warningsOf(changes, cilium), /but its Cilium agent is not running/);
  assert.doesNotMatch(warningsOf(changes, cilium), /its kube-proxy/);
  assert.match(warningsOf(changes, { ...kubeProxy, kind: 'unknown' }), /its service proxy is not/);
});

test('wherever Cilium runs, unanswered probes lead to a CiliumNetworkPolicy', () => {
  const failure = { id: 'w1', kind: 'syn' as const, pool: 'main', addresses: [address] };
  for (const probes of [
    { failures: [], silent: [address] },
    { failures: [{ ...failure, isIpv6: false, isGeneral: true }], silent: [] },
  ]) {
    for (const proxy of [cilium, { ...kubeProxy, hasCilium: true }])
      assert.match(
        warningsOf({ probes }, proxy),
        /fromEntities: \[remote-node\].* also needs world/,
      );
    assert.doesNotMatch(warningsOf({ probes }, kubeProxy), /CiliumNetworkPolicy/);
  }
});
