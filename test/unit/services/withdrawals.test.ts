/** Which addresses of the dead node n4 lose their connections by default. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { V1EndpointSlice } from '@kubernetes/client-node';
import { serviceSummary, sliceSummary } from '../../../src/services/avoidance/summaries.ts';
import { type NodeReadiness, Withdrawals } from '../../../src/services/avoidance/withdrawals.ts';
import { kubelets, pod, service, slice } from './endpoint-fixtures.ts';

const notReady = { conditions: { ready: false } };
const dead = pod(4, notReady);
const web = slice('web', [pod(2), dead]);
const services = [
  service('web'),
  service('other'),
  service('headless', { clusterIPs: ['None'] }),
  service('exempt', {}, { annotations: { 'holdfast/redirect-dead-pods': 'false' } }),
].map(serviceSummary);

function withdrawn(
  slices: readonly V1EndpointSlice[],
  readiness: NodeReadiness = 'not-ready',
  withdrawals = new Withdrawals(),
  now = 0,
): readonly string[] {
  const input = {
    services,
    slices: slices.flatMap((it) => sliceSummary(it) ?? []),
    hosts: new Map(kubelets.map(({ address, node }) => [address, node])),
    suspects: new Map<string, NodeReadiness>([
      ['n3', 'ready'],
      ['n4', readiness],
    ]),
  };
  return withdrawals.update(input, now).get('n4') ?? [];
}

test('an endpoint counts once Kubernetes has given up on its node, and has withdrawn it', () => {
  const listed = slice('web', [pod(2), pod(4)]);
  assert.deepEqual(withdrawn([web]), dead.addresses);
  assert.deepEqual(withdrawn([slice('headless', [pod(2), dead])]), dead.addresses);
  assert.deepEqual(withdrawn([listed], 'deleted'), dead.addresses);
  assert.deepEqual(withdrawn([listed]), []);
  assert.deepEqual(withdrawn([web], 'ready'), [], 'a rollout during a short partition');
});

test('every Service of the pod needs a live endpoint, and none may be exempt', () => {
  for (const other of [pod(2, notReady), pod(3), pod(2, { addresses: ['fd44:2::2'] })])
    assert.deepEqual(withdrawn([web, slice('other', [other, dead])]), []);
  assert.deepEqual(withdrawn([web, slice('exempt', [pod(2), dead])]), []);
});

test('an address counts only if it belongs to the dead node', () => {
  const named = (address: string, more: object = {}): V1EndpointSlice =>
    slice('web', [pod(2), { ...dead, addresses: [address] }], more);
  const manual = { metadata: { namespace: 'a', labels: { 'kubernetes.io/service-name': 'web' } } };
  for (const address of ['10.244.2.2', '10.0.0.2', '10.96.0.9'])
    assert.deepEqual(withdrawn([named(address)]), [], address);
  assert.deepEqual(withdrawn([named('192.0.2.1', manual)]), []);
  assert.deepEqual(withdrawn([named('10.0.0.4', manual)]), ['10.0.0.4']);
});

test('a pod that was deleted by force counts when its successor is ready, for five minutes', () => {
  const withdrawals = new Withdrawals();
  const at = (now: number, ...pods: number[]): readonly string[] =>
    withdrawn(
      [
        slice(
          'web',
          pods.map((it) => pod(it)),
        ),
      ],
      'not-ready',
      withdrawals,
      now,
    );
  assert.deepEqual([at(0, 4), at(1_000), at(30_000, 2)], [[], [], dead.addresses]);
  assert.equal(withdrawals.expiresAt, 301_000);
  assert.deepEqual([at(301_000, 2), withdrawals.expiresAt], [[], Infinity]);
});

test('the result is bounded', () => {
  const many = Array.from({ length: 10_000 }, (_, at) => ({
    ...dead,
    addresses: [`10.9.${at >> 8}.${at & 255}`],
  }));
  assert.equal(withdrawn([slice('web', [pod(2), ...many])]).length, 4_096);
});
