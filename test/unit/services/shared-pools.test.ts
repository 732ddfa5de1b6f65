/** Shared and routed pools: their validation, their routes, and when their VIPs are idle. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { V1Endpoint } from '@kubernetes/client-node';
import type { PoolSpec } from '../../../src/cluster/spec/spec.ts';
import type { Allocation } from '../../../src/cluster/state/services.ts';
import { encodeAnnouncements } from '../../../src/routing/bgp/updates.ts';
import { placementFacts } from '../../../src/services/controller/placement-facts.ts';
import { summarizeSlice, Topology } from '../../../src/services/controller/topology.ts';
import { planResources } from '../../../src/services/resources/plan.ts';

const address = '10.0.0.200';
const pool = { name: 'a', addresses: [address], namespaces: [], interface: null, autoAssign: true };

function vipOf(fields: Partial<PoolSpec>, endpoint?: Omit<V1Endpoint, 'addresses'>): Allocation {
  const slice = summarizeSlice({
    metadata: { namespace: 'default', labels: { 'kubernetes.io/service-name': 'web' } },
    addressType: 'IPv4',
    endpoints: endpoint ? [{ addresses: ['10.244.0.2'], ...endpoint }] : [],
  });
  const services = ['empty', 'web'].map((uid) => ({ key: `default/${uid}`, uid, ports: [] }));
  const withFacts = placementFacts(
    [{ ...pool, ...fields }],
    [],
    new Topology([], [], slice ? [slice] : []),
  );
  return withFacts({ address, pool: 'a', services, sharingKey: 'k', localMembers: null });
}

test('a routed or shared VIP is idle only if none of its Services has a serving endpoint', () => {
  const terminating = { ready: false, terminating: true, serving: true };
  assert.equal(vipOf({}).isIdle, undefined);
  for (const fields of [{ announce: 'bgp' }, { shared: 'primary' }] as const) {
    assert.ok(vipOf(fields, { nodeName: 'n', conditions: { ready: false } }).isIdle);
    for (const endpoint of [{}, { nodeName: 'n' }, { nodeName: 'n', conditions: terminating }])
      assert.equal(vipOf(fields, endpoint).isIdle, undefined);
  }
});

test('a shared AddressPool is refused if it cannot work', () => {
  const refusalOf = (fields: object): string =>
    planResources({
      pools: [
        { name: 'a', created: '', spec: { addresses: [address], shared: 'standby', ...fields } },
      ],
      peers: [],
      current: { pools: [], peers: [] },
      taken: { pools: [], peers: [], vips: [] },
      secretProblem: () => null,
    }).refusedPools.get('a')?.message ?? '';
  assert.equal(refusalOf({}), '');
  assert.match(refusalOf({ addresses: [], dhcp: true }), /needs fixed addresses/);
  assert.match(refusalOf({ announce: 'route' }), /needs announce: arp or bgp/);
});

test("a standby's route has a longer AS path, or with iBGP a lower local preference", () => {
  const hexOf = (isInternal: boolean): string => {
    const context = { localAsn: 0xfc00, isInternal, fourByteAsn: true, nextHop: '10.0.0.1' };
    return Buffer.concat(encodeAnnouncements([address], { isBackup: true }, context)).toString(
      'hex',
    );
  };
  assert.match(hexOf(false), /4002120204(0000fc00){4}/);
  assert.match(hexOf(true), /40050400000032/);
});
