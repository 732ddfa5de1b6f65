/** Which VIPs leave a Node that is cordoned or labeled before a reboot. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { Host } from '../../../src/cluster/grants/host.ts';
import { Maintenance } from '../../../src/cluster/grants/maintenance.ts';
import { place } from '../../../src/cluster/grants/placement.ts';
import type { KubernetesConnection } from '../../../src/cluster/state/kubernetes.ts';
import {
  type Allocation,
  noServices,
  type ServiceState,
  withPlacement,
} from '../../../src/cluster/state/services.ts';
import { emptyState } from '../../../src/cluster/state/state.ts';

const ids = ['a', 'b', 'c'];
const vip = { pool: 'main', services: [], sharingKey: '', localMembers: null };
const allocations = new Map<string, Allocation>([
  ['tcp', { ...vip, address: 'tcp', isMovable: true }],
  ['udp', { ...vip, address: 'udp' }],
]);

interface Step {
  readonly cordoned?: string;
  readonly labeled?: string;
  readonly notForwarding?: string;
}

/** One leader's term, with both VIPs on `a`. Returns their holders after each step. */
function holdersAfter(...steps: readonly Step[]): string[] {
  const maintenance = new Maintenance();
  const assignments = new Map(
    [...allocations.keys()].map((address) => [address, { owner: 'a', revoked: false, index: 1 }]),
  );
  let services: ServiceState = { ...noServices, allocations, assignments, nodeIds: ids };
  let index = 1;
  return steps.map(({ cordoned = '', labeled = '', notForwarding = '' }) => {
    const memberNodes = [...cordoned].map((id) => ({ id, node: id, state: 'cordoned' }));
    const kubernetes = { memberNodes } as unknown as KubernetesConnection;
    services = { ...services, excludedIds: [...labeled] };
    maintenance.follow({ ...emptyState, kubernetes, services }, ++index);
    const hostOf = (id: string): Host => ({
      stability: 'recent',
      refuses: new Set(),
      unserved: new Set(),
      usesConntrack: true,
      fault: notForwarding.includes(id) ? 'proxy-not-synced' : null,
      ...maintenance.of(id),
    });
    const hosts = new Map(ids.map((id) => [id, hostOf(id)]));
    for (let round = 0; round < 5; round++) {
      const { revoke, assign } = place(services, hosts, () => true);
      if (revoke.length + assign.length === 0)
        return [...services.assignments.values()].map(({ owner }) => owner).join('');
      const planned = { addresses: revoke, nowWallMs: 0 };
      const command = { type: 'place-vips', revoke, assign, grantMs: null, planned } as const;
      services = withPlacement(services, command, ++index, new Set(ids));
    }
    return assert.fail('placement does not converge');
  });
}

test('a cordon moves what it can without an interruption, and a new label the rest', () => {
  const steps = [{}, { cordoned: 'a' }, { cordoned: 'a', labeled: 'a' }, {}];
  assert.deepEqual(holdersAfter(...steps), ['aa', 'ba', 'bc', 'bc']);
});

test('a new leader acts on a cordon, but not on a label that may be permanent', () => {
  assert.deepEqual(holdersAfter({ cordoned: 'a' }), ['ba']);
  assert.deepEqual(holdersAfter({ labeled: 'a' }), ['aa']);
  assert.deepEqual(holdersAfter({ cordoned: 'a', labeled: 'a' }), ['ba']);
});

test('a cordon interrupts nothing on a node that has always had the label', () => {
  const steps = [{ labeled: 'ab' }, { labeled: 'ab', cordoned: 'a' }, { labeled: 'ab' }];
  assert.deepEqual(holdersAfter(...steps), ['aa', 'ca', 'ca']);
  assert.deepEqual(holdersAfter({ labeled: 'abc' }, { labeled: 'abc', cordoned: 'a' }), [
    'aa',
    'ba',
  ]);
});

test('VIPs stay until another node can serve', () => {
  assert.deepEqual(holdersAfter({}, { cordoned: 'abc' }, { labeled: 'abc' }), ['aa', 'aa', 'aa']);
  const steps = [{}, { labeled: 'a', notForwarding: 'bc' }, { labeled: 'a', notForwarding: 'b' }];
  assert.deepEqual(holdersAfter(...steps), ['aa', 'aa', 'cc']);
});

test('a VIP goes to a labeled node rather than stay on a cordoned one', () => {
  assert.deepEqual(holdersAfter({ cordoned: 'a', labeled: 'bc' }), ['ba']);
});

test('a VIP returns to the node that may still have its connections, unless that is cordoned', () => {
  assert.deepEqual(holdersAfter({ cordoned: 'a' }, { cordoned: 'b' }), ['ba', 'aa']);
  assert.deepEqual(holdersAfter({ cordoned: 'a' }, { cordoned: 'ab' }), ['ba', 'ca']);
});
