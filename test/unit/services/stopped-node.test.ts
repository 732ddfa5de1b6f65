/** What `service check` says when the node of a Service's only pod has stopped reporting. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { remedyOf } from '../../../src/cli/doctor/findings.ts';
import { emptyState } from '../../../src/cluster/state/state.ts';
import type { ServiceVipStatus } from '../../../src/cluster/status/document.ts';
import { absentProxyRemedy } from '../../../src/cluster/status/proxy-words.ts';
import { describeServices } from '../../../src/services/controller/describe.ts';
import { summarizeService } from '../../../src/services/controller/service.ts';
import { summarizeNode, summarizeSlice } from '../../../src/services/controller/topology.ts';
import { checkOf } from '../../../src/services/probe/check.ts';

/**
 * The message and hint of a step, for a Service whose pod on n4 is not ready.
 *
 * @param program lists its arguments on the Node, as k3s and RKE2 do
 */
function step(name: string, nodeReady: string, program?: string): string {
  const annotations = program ? { [`${program}.io/node-args`]: '["agent"]' } : {};
  const node = summarizeNode({
    metadata: { name: 'n4', annotations },
    status: { conditions: [{ type: 'Ready', status: nodeReady }] },
  });
  const service = summarizeService(
    {
      metadata: { name: 'web', namespace: 'x', uid: 'web' },
      spec: { type: 'LoadBalancer', externalTrafficPolicy: 'Local', ports: [{ port: 80 }] },
    },
    { loadBalancerClass: 'holdfast', isDefault: true },
  );
  const slice = summarizeSlice({
    metadata: { namespace: 'x', labels: { 'kubernetes.io/service-name': 'web' } },
    addressType: 'IPv4',
    endpoints: [{ addresses: ['10.42.3.2'], nodeName: 'n4', conditions: { ready: false } }],
  });
  assert.ok(service !== null && slice !== null);
  const observed = { services: [service], nodes: [node], slices: [slice] };
  const [description = null] = describeServices('web', observed, [], []);
  const status = { address: '10.0.0.200', pool: 'p', state: 'held' } as ServiceVipStatus;
  const vips = [{ status, holder: 'm4', usesArp: false, results: [], host: null }];
  const { steps } = checkOf({ state: emptyState, key: 'x/web', description, vips });
  const found = steps.find((it) => it.step === name);
  return `${found?.message}; ${found?.hint}`;
}

test('the check names the node, and blames the selector only while the node is ready', () => {
  assert.match(step('endpoints', 'Unknown'), /NotReady node n4; check that host, and its kubelet$/);
  assert.match(step('endpoints', 'True'), /check the selector/);
});

test('on k3s and RKE2, the hints name their units', () => {
  for (const program of ['k3s', 'rke2']) {
    for (const name of ['endpoints', 'service-proxy']) {
      assert.match(step(name, 'Unknown', program), new RegExp(`unit .* or ${program}-agent`));
      assert.doesNotMatch(step(name, 'Unknown', program), /kubelet|kube-proxy/);
    }
  }
});

test('the remedies of status and doctor, which know no distribution, name all units', () => {
  for (const remedy of [remedyOf('member-impaired'), absentProxyRemedy(undefined)]) {
    assert.match(remedy, /k3s, k3s-agent, rke2-server or rke2-agent/);
    assert.doesNotMatch(remedy, /the kubelet|kube-proxy/);
  }
});
