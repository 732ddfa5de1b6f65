/** The DHCP host names that the controller does not send for a Service. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { defined } from '../../../src/base/assert.ts';
import type { ControllerConfig } from '../../../src/services/controller/protocol.ts';
import { reconcile } from '../../../src/services/controller/reconcile.ts';
import { summarizeService } from '../../../src/services/controller/service.ts';
import { summarizeNode } from '../../../src/services/controller/topology.ts';

const lease = { clientId: 'c/lan/x/a', pool: 'lan', service: 'x/a', interface: '', isFixed: false };

/** Returns the name that a bound lease gets, and the Service's address and warning. */
function run(hostname: string): readonly unknown[] {
  const leases = [{ ...lease, address: '10.0.0.50', isBound: true, problem: '', hostname }];
  const config = {
    connection: { apiServers: [], nonMemberNodes: [] },
    members: [{ id: 'm1', name: 'voter1', address: '10.0.0.1' }],
    pools: [
      { name: 'lan', addresses: [], namespaces: [], autoAssign: true, interface: null, dhcp: true },
    ],
    vips: [],
    backends: [],
    nodeIds: [],
    lan: { clusterId: 'c', leases, mappings: [], requests: null },
  } as unknown as ControllerConfig;
  const annotations = { 'holdfast/dhcp-hostname': hostname };
  const object = {
    metadata: { name: 'a', uid: 'a', namespace: 'x', annotations },
    spec: { type: 'LoadBalancer', ports: [{ port: 80 }] },
  };
  const service = summarizeService(object, { loadBalancerClass: '', isDefault: true });
  const { changes, outcomes } = reconcile(config, new Map(), {
    services: [defined(service, 'a Service')],
    nodes: [summarizeNode({ metadata: { name: 'worker1.example.com' } })],
    slices: [],
  });
  const { requests } = defined(
    changes.find((it) => it.type === 'lan-requests'),
    'requests',
  );
  return [requests.leases[0]?.hostname, `${outcomes[0]?.addresses}`, outcomes[0]?.problem?.reason];
}

test('special names and those of nodes are withheld in any spelling, and the address stays', () => {
  for (const name of ['wpad', 'WPAD.lan', 'isatap', 'worker1', 'Worker1.other.test', 'voter1'])
    assert.deepEqual(run(name), [undefined, '10.0.0.50', 'InvalidRequest'], name);
  for (const name of ['shop', 'wpad2', 'shop.worker1'])
    assert.deepEqual(run(name), [name, '10.0.0.50', undefined]);
});
