/** MetalLB's layer 2 pools on two links, and outside the nodes' subnets, with real clients. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { asUnit } from '../harness/as-unit.ts';
import { until } from '../harness/clock.ts';
import { Cluster, type InitResult } from '../harness/cluster.ts';
import type { Host } from '../harness/host.ts';
import { KubeApi } from '../harness/kube-api.ts';
import { createLab, logTails } from '../harness/lab.ts';
import { addRouter } from '../harness/router.ts';
import { addSecondNetwork, recreateSecondLink } from '../harness/second-network.ts';
import { scan } from '../harness/seeded-services.ts';
import { untilStatus } from '../harness/service.ts';
import { serveOnEachHost, untilAnswered } from '../harness/service-cluster.ts';
import { must } from '../harness/shell.ts';
import { applyTranslated, servedBy, translate } from './from-metallb.ts';

const both = ['10.77.0.200', 'fd77::200'];
const outside = ['10.90.0.1', 'fd90::1'];
const onVlan = ['10.78.0.200', 'fd78::200'];

async function ip({ namespace }: Pick<Host, 'namespace'>, line: string): Promise<string> {
  return must(['ip', '-n', namespace, ...line.split(' ')]);
}

test('layer 2 pools from MetalLB', async (t) => {
  await using lab = await createLab({ hosts: 2, ipv6: true });
  const [n1, n2] = lab.hosts as [Host, Host];
  for (const host of lab.hosts) host.agentWrapper = asUnit([host.directory]);
  // Its interface `second` makes it the client on the second link.
  const second = await addRouter(lab);
  await addSecondNetwork(lab, second);
  await ip(second, 'link delete near');
  for (const vip of both) await ip(second, `route add ${vip} dev second`);
  for (const vip of outside) await ip(lab.client, `route add ${vip} dev eth0`);
  const [api] = await Promise.all([KubeApi.start(lab.client), serveOnEachHost(lab)]);
  const step = (name: string, action: () => Promise<void>): Promise<void> =>
    t.test(name, () =>
      action().catch((cause: unknown) => {
        throw new Error(logTails(lab, 1_500), { cause });
      }),
    );
  /** Waits until the second client's cache has the host's MAC, without sending a request. */
  const announcedBy = async (host: Host, vip: string): Promise<void> => {
    const [mac = ''] = /(?<=ether )\S+/.exec(await ip(host, 'link show eth1')) ?? [];
    await until(async () => (await ip(second, `neigh show ${vip}`)).includes(mac), {
      what: `an announcement of ${vip} by ${host.name}`,
    });
  };
  const holders = async (): Promise<readonly (readonly [string, Host])[]> =>
    [...(await untilAnswered(lab, both, /^n[12]$/))].map(([vip, name]) => [vip, lab.host(name)]);

  await step('a plan that has read the Nodes blocks a pool outside their subnets', async () => {
    const status = { addresses: [{ type: 'InternalIP', address: n1.address }] };
    await api.call('POST', '/api/v1/nodes', { metadata: { name: n1.name }, status });
    const objects = [
      ['IPAddressPool', 'both', { addresses: both }],
      ['IPAddressPool', 'outside', { addresses: outside }],
      ['L2Advertisement', 'all', {}],
    ] as const;
    const { remarks } = await translate(n1, objects, ['--kubeconfig', api.kubeconfig]);
    await api.call('DELETE', `/api/v1/nodes/${n1.name}`);
    assert.deepEqual(
      remarks.filter(({ blocking }) => blocking).map(({ what }) => what),
      ['pool outside'],
    );
  });

  const init = (await n1.json([
    'init',
    '--name',
    n1.name,
    '--advertise',
    `${n1.address}:7443`,
  ])) as InitResult;
  await n1.startAgent();
  await Cluster.of(lab, init, [n1]).join(n2, n1, ['--role', 'speaker']);
  await n1.must(['kubernetes', 'connect', '--crds', '--kubeconfig', api.kubeconfig]);
  await applyTranslated(n1, api, [
    ['IPAddressPool', 'both', { addresses: both }],
    ['IPAddressPool', 'outside', { addresses: outside }],
    ['L2Advertisement', 'both', { ipAddressPools: ['both'], interfaces: ['eth0', 'eth1', 'ens9'] }],
    ['L2Advertisement', 'outside', { ipAddressPools: ['outside'] }],
  ]);
  for (const name of ['both', 'outside'])
    await api.createService(
      name,
      { ipFamilyPolicy: 'RequireDualStack' },
      { 'holdfast/pool': name },
    );

  await step("a pool outside the nodes' subnets is served", async () => {
    for (const [vip, holder] of await untilAnswered(lab, outside, /^n[12]$/))
      assert.deepEqual(await servedBy(lab.client, vip), [holder]);
  });

  await step('one holder serves the clients of both links', async () => {
    for (const [vip, { name }] of await holders()) {
      for (const client of [lab.client, second])
        assert.deepEqual(await servedBy(client, vip), [name]);
    }
  });

  await step('a move is announced on the second link too', async () => {
    for (const [from, to] of [
      [n1, n2],
      [n2, n1],
    ] as const) {
      await n1.must(['member', 'drain', from.name]);
      await untilAnswered(lab, both, new RegExp(`^${to.name}$`));
      for (const vip of both) {
        await announcedBy(to, vip);
        assert.deepEqual(await servedBy(second, vip), [to.name]);
      }
      await n1.must(['member', 'undrain', from.name]);
    }
  });

  await step("a holder's failed second link is a fault, until it returns", async () => {
    await ip({ namespace: lab.switchNamespace }, 'link set second11 down');
    await untilStatus(
      n1,
      'a warning',
      ({ verdict, warnings }) =>
        verdict === 'degraded' && /eth1 is down.*pool both/.test(`${warnings}`),
    );
    await ip({ namespace: lab.switchNamespace }, 'link set second11 up');
    await untilStatus(n1, 'no fault', ({ verdict }) => verdict === 'healthy');
    await ip(second, 'neigh flush all');
    for (const vip of both) assert.deepEqual(await servedBy(second, vip), ['n1']);
  });

  await ip(
    { namespace: lab.switchNamespace },
    `link add look up master br1 type veth peer eth1 netns ${lab.client.namespace}`,
  );
  await ip(lab.client, 'link set eth1 up');
  const answered = (count: number, link = 'eth1'): Promise<unknown> =>
    until(
      async () => [...(await scan(lab, both, link)).values()].filter(Boolean).length === count,
      { what: `${count} answers on ${link}` },
    );

  await step("a Service chooses one of its pool's interfaces", async () => {
    const choose = (link: string | null): Promise<unknown> =>
      api.call('PATCH', '/api/v1/namespaces/default/services/both', {
        metadata: { annotations: { 'kube-vip.io/serviceInterface': link } },
      });
    for (const [link, other, client] of [
      ['eth1', 'eth0', second],
      ['eth0', 'eth1', lab.client],
    ] as const) {
      await choose(link);
      await answered(0, other);
      await answered(both.length, link);
      await ip(client, 'neigh flush all');
      for (const vip of both) assert.deepEqual(await servedBy(client, vip), ['n1']);
    }
    await choose(null);
  });

  await step('an interface that leaves the pool is no longer answered on', async () => {
    await answered(both.length);
    const spec = { interfaces: ['eth0', 'ens9'] };
    await api.call('PATCH', '/apis/holdfast.io/v1/addresspools/both', { spec });
    await answered(0);
    await untilAnswered(lab, both, /^n1$/);
  });

  await step('a pool on a link without node addresses is served once it is named', async () => {
    for (const host of lab.hosts) await recreateSecondLink(lab, host, { hasAddresses: false });
    const objects = (advertisement: object) =>
      [
        ['IPAddressPool', 'vlan', { addresses: onVlan }],
        ['L2Advertisement', 'vlan', { ipAddressPools: ['vlan'], ...advertisement }],
      ] as const;
    // Without --kubeconfig the Nodes' subnets are unknown, so the finding does not block.
    const { remarks } = await translate(n1, objects({}));
    const findings = remarks.filter(({ what }) => what === 'pool vlan');
    assert.deepEqual(
      findings.map(({ blocking }) => blocking),
      [false],
    );
    assert.match(JSON.stringify(findings), /such as a VLAN, list it under `interfaces`/);

    await applyTranslated(n1, api, objects({ interfaces: ['eth1'] }));
    // As with MetalLB, the replies need a route.
    for (const host of lab.hosts)
      for (const subnet of ['10.78.0.0/24', 'fd78::/64'])
        await ip(host, `route add ${subnet} dev eth1`);
    const spec = { ipFamilyPolicy: 'RequireDualStack' };
    await api.createService('vlan', spec, { 'holdfast/pool': 'vlan' });
    await until(async () => ![...(await scan(lab, onVlan, 'eth1')).values()].includes(''), {
      what: 'answers on the link',
    });
    for (const vip of onVlan) assert.equal((await servedBy(second, vip)).length, 1);
    assert.deepEqual([...(await scan(lab, onVlan, 'eth0')).values()], ['', '']);
    for (const host of lab.hosts)
      await untilStatus(host, 'HEALTHY', (it) => it.verdict === 'healthy');
  });
});
