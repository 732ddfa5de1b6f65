/** The conditions that show a Service's pool and holder. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { defined } from '../../../src/base/assert.ts';
import type { PoolSpec } from '../../../src/cluster/spec/spec.ts';
import type { Allocation } from '../../../src/cluster/state/services.ts';
import {
  conditionChanges,
  conditionsOf,
  type Holders,
} from '../../../src/services/controller/conditions.ts';
import type { Outcome } from '../../../src/services/controller/outcome.ts';
import { summarizeService } from '../../../src/services/controller/service.ts';

const [v4, v6] = ['10.0.0.1', 'fd00::1'];
const pool: PoolSpec = {
  name: 'main',
  addresses: [],
  namespaces: [],
  interface: null,
  autoAssign: true,
};
const settings = { loadBalancerClass: '', isDefault: true };
const service = defined(
  summarizeService({ spec: { type: 'LoadBalancer' } }, settings),
  'a Service',
);

function conditions(
  owners: Record<string, string>,
  config: Partial<Holders['config']> = {},
  outcome: Partial<Outcome> = {},
): ReturnType<typeof conditionsOf> {
  const vip = (address: string): [string, Allocation] => [
    address,
    { address, pool: 'main', services: [], sharingKey: '', localMembers: null },
  ];
  const members = ['a', 'b'].map((id) => ({ id, name: id, address: '', isBackend: false }));
  const memberNodes = [{ id: 'a', node: 'a.example', state: 'schedulable' as const }];
  return conditionsOf(
    { service, addresses: [v4, v6], problem: null, ...outcome },
    {
      config: { members, memberNodes, pools: [pool], ...config },
      allocations: new Map([v4, v6].map(vip)),
      owners: new Map(Object.entries(owners)),
    },
  );
}

const text = (...args: Parameters<typeof conditions>): string[] =>
  conditions(...args).map(({ status, reason, message }) => `${status} ${reason} ${message}`);
const onA = { [v4]: 'a', [v6]: 'a' };

test('true conditions name the pool and the Nodes, and false ones the reason', () => {
  assert.deepEqual(text(onA), ['True Pool main', 'True Holder a.example']);
  assert.equal(text({ ...onA, [v6]: 'b' })[1], 'True Holder a.example,b');
  assert.equal(text({ [v4]: 'a' })[1], 'False NoHolder no holder');
  assert.equal(text(onA, { standingBy: [v6] })[1], 'False Standby another cluster');
  const unusable = (reason: string): string | undefined =>
    text(onA, { unserved: [{ state: 'unusable', reason, addresses: [v6] }] })[1];
  assert.equal(unusable('it has left'), 'False OffNetwork it has left');
  assert.equal(text(onA, { pools: [{ ...pool, ecmp: true }] })[1], 'True Holder (ECMP)');
  const problem = { reason: 'NoPool', message: 'no pool' } as const;
  assert.deepEqual(text({}, {}, { addresses: [], problem }), [
    'False NoPool no pool',
    'False NoAddress no address',
  ]);
  assert.deepEqual(text(onA, {}, { isParked: true }), []);
  const assigned = { isParked: true, service: { ...service, wroteIngress: true } };
  assert.deepEqual(text({}, {}, assigned), ['True Pool main', 'False AssignOnly another tool']);
});

test('a patch has only what has changed, and a time only for a new status', () => {
  const before = conditions(onA);
  assert.deepEqual(conditionChanges(before, conditions(onA), 0), []);
  const moved = conditions({ [v4]: 'b', [v6]: 'b' });
  assert.deepEqual(conditionChanges(before, moved, 0), [moved[1]]);
  const lastTransitionTime = new Date(0).toISOString();
  const lost = conditions({});
  assert.deepEqual(conditionChanges(before, lost, 0), [{ ...lost[1], lastTransitionTime }]);
});

test('a Service of another class loses only the conditions that name a member', () => {
  const after = (message: string, addresses: string[] = []): string | undefined => {
    const conditions = [
      { type: 'holdfast.io/Announced', status: 'True', reason: 'Holder', message },
    ];
    const other = {
      ...service,
      isManaged: false,
      isOtherClass: true,
      ingress: [v4],
      conditions,
    } as const;
    return text({}, { pools: [{ ...pool, addresses }] }, { service: other, addresses: [] }).at(-1);
  };
  const corrected = 'False OtherClass Holdfast no longer serves its class';
  assert.deepEqual([after('a.example,b'), after('(ECMP)', [`${v4}/32`])], [corrected, corrected]);
  assert.deepEqual([after('c'), after('(ECMP)')], ['True Holder c', 'True Holder (ECMP)']);
});
