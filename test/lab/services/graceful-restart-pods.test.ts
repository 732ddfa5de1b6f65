/** Graceful restart as with the chart: agents in pods, and a BGPPeer that comes from MetalLB. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { resourceDefinitions } from '../../../src/services/resources/definitions.ts';
import { BgpRouter, HOST_ASN, ROUTER_ASN, withoutPassword } from '../harness/bgp-router.ts';
import { until } from '../harness/clock.ts';
import { KubeApi } from '../harness/kube-api.ts';
import { createLab, logTails } from '../harness/lab.ts';
import { inNamespace } from '../harness/namespace.ts';
import { PodRelease } from '../harness/pod-release.ts';
import { untilStatus } from '../harness/service.ts';
import { SERVICE_PORT, serveOnEachHost } from '../harness/service-cluster.ts';
import { Streams } from '../harness/streams.ts';
import { applyTranslated } from './from-metallb.ts';
import { hashByHeaders } from './routed-site.ts';

const vip = '10.77.1.1';

test('replacing the pods of three excluded voters changes no route', async () => {
  await using lab = await createLab({ routed: true, ipv6: true });
  const [router, api] = await Promise.all([
    BgpRouter.start(lab, 'bird', withoutPassword),
    KubeApi.start(lab.client),
    serveOnEachHost(lab),
  ]);
  await hashByHeaders(router);
  const watch = inNamespace(router.namespace, ['ip', '-4', 'monitor', 'route']);
  const monitor = lab.client.spawn(watch, { log: 'routes' });
  for (const definition of resourceDefinitions())
    await api.call('POST', '/apis/apiextensions.k8s.io/v1/customresourcedefinitions', definition);
  const release = await PodRelease.install(api);
  for (const host of lab.hosts) {
    await release.addNode(host, 'voter');
    const labels = {
      rack: host.name,
      'node.kubernetes.io/exclude-from-external-load-balancers': '',
    };
    await api.call('PATCH', `/api/v1/nodes/${host.name}`, { metadata: { labels } });
  }
  await Promise.all(lab.hosts.map((host) => release.start(host, 'voter')));
  const session = {
    myASN: HOST_ASN,
    peerASN: ROUTER_ASN,
    bfdProfile: 'usual',
    enableGracefulRestart: true,
  };
  await applyTranslated(lab.client, api, [
    ['BFDProfile', 'usual', {}],
    ...lab.hosts.map(({ name, gateway }) => {
      const nodeSelectors = [{ matchLabels: { rack: name } }];
      return ['BGPPeer', name, { ...session, peerAddress: gateway, nodeSelectors }] as const;
    }),
    ['IPAddressPool', 'routed', { addresses: [`${vip}/32`] }],
    ['BGPAdvertisement', 'all', {}],
  ]);
  await api.createService('web');
  await api.addEndpoint('web');
  await router.waitFor(vip, ['n1', 'n2', 'n3']);
  const healthy = async (): Promise<void> => {
    for (const host of lab.hosts)
      await untilStatus(host, 'HEALTHY', ({ verdict }) => verdict === 'healthy');
  };
  await healthy();
  await using streams = await Streams.start({ client: lab.client });
  await streams.open([vip], SERVICE_PORT, 10);
  const changes = monitor.log();
  assert.match(changes, /nexthop/);

  for (const host of lab.hosts) {
    await host.must(['pre-stop']);
    await release.start(host, 'voter');
    await healthy();
  }
  await until(async () => !/restart active/.test(await router.command('show protocols all')), {
    everyMs: 200,
    what: 'End-of-RIB',
  });
  await streams.assertAlive('after the rollout');
  assert.equal(monitor.log().slice(changes.length), '', logTails(lab));
});
