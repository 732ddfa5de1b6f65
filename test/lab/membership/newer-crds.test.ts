/** An upgrade applies the CRDs first, so the agents of the latest release must accept them. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { resourceDefinitions } from '../../../src/services/resources/definitions.ts';
import { until } from '../harness/clock.ts';
import { KubeApi } from '../harness/kube-api.ts';
import { createLab } from '../harness/lab.ts';
import { buildRelease, latestRelease } from '../harness/released-build.ts';
import { scan } from '../harness/seeded-services.ts';

const resources = '/apis/holdfast.io/v1';

interface Reported {
  readonly status?: {
    readonly conditions?: readonly { readonly status: string; readonly message: string }[];
  };
}

test(`${latestRelease.version} accepts resources that today's CRDs have defaulted`, async () => {
  await using lab = await createLab({ hosts: 2, program: await buildRelease(latestRelease) });
  const [voter, vip] = [lab.host('n1'), '10.77.0.200'];
  const api = await KubeApi.start(lab.host('n2'));
  for (const definition of resourceDefinitions()) {
    await api.call('POST', '/apis/apiextensions.k8s.io/v1/customresourcedefinitions', definition);
  }
  await voter.must(['init', '--name', voter.name]);
  await voter.startAgent();
  await until(() => voter.must(['kubernetes', 'connect', '--kubeconfig', api.kubeconfig]), {
    everyMs: 500,
    what: 'the connection to Kubernetes',
  });

  const specs = {
    addresspools: ['AddressPool', { addresses: [vip] }],
    bgppeers: ['BGPPeer', { address: lab.client.address, peerAs: 64500, localAs: 64501, bfd: {} }],
  } as const;
  for (const [plural, [kind, spec]] of Object.entries(specs)) {
    const object = { apiVersion: 'holdfast.io/v1', kind, metadata: { name: 'one' }, spec };
    await api.call('POST', `${resources}/${plural}`, object);
    const ready = await until(
      async () =>
        (await api.call<Reported>('GET', `${resources}/${plural}/one`)).status?.conditions?.[0],
      { everyMs: 250, what: `the status of the ${kind}` },
    );
    assert.equal(ready.status, 'True', ready.message);
  }

  await api.createService('web');
  await until(async () => (await scan(lab, [vip])).get(vip) === voter.name, {
    everyMs: 250,
    what: 'the VIP to answer the client',
  });
});
