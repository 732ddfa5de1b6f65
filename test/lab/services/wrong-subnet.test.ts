/** An AddressPool whose range has a typing error, or which moves to another network. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { V1Service } from '@kubernetes/client-node';
import { lasting, until } from '../harness/clock.ts';
import { Cluster } from '../harness/cluster.ts';
import { untilFinding } from '../harness/findings.ts';
import { KubeApi } from '../harness/kube-api.ts';
import { createLab } from '../harness/lab.ts';
import { inNamespace } from '../harness/namespace.ts';
import { addRouter } from '../harness/router.ts';
import { addSecondNetwork } from '../harness/second-network.ts';
import { untilHealthy, untilWarning } from '../harness/service.ts';
import { SERVICE_PORT, serveOnEachHost, untilAnswered } from '../harness/service-cluster.ts';
import { must } from '../harness/shell.ts';
import { Traffic } from '../harness/traffic.ts';

const pools = '/apis/holdfast.io/v1/addresspools';
const fixedPath = '/api/v1/namespaces/default/services/fixed';

test('a range in the wrong subnet', async (t) => {
  await using lab = await createLab({ hosts: 3, ipv6: true });
  const n1 = lab.host('n1');
  const [api] = await Promise.all([KubeApi.start(lab.client), serveOnEachHost(lab)]);
  const router = await addRouter(lab);
  await addSecondNetwork(lab, router);
  await Cluster.form(lab);
  const flags = ['--no-discovery', '--crds', '--kubeconfig', api.kubeconfig];
  await n1.must(['kubernetes', 'connect', ...flags]);

  /** Creates a pool, and a Service that has its name and uses it. */
  const create = async (name: string, range: string, fields = {}): Promise<void> => {
    await api.call('POST', pools, {
      apiVersion: 'holdfast.io/v1',
      kind: 'AddressPool',
      metadata: { name },
      spec: { addresses: [range], ...fields },
    });
    await api.createService(name, {}, { 'holdfast/pool': name });
  };
  const edit = (name: string, range: string, fields = {}): Promise<unknown> =>
    api.call('PATCH', `${pools}/${name}`, { spec: { addresses: [range], ...fields } });
  const addressOf = async (name: string): Promise<string | undefined> => {
    const path = `/api/v1/namespaces/default/services/${name}`;
    return (await api.call<V1Service>('GET', path)).status?.loadBalancer?.ingress?.[0]?.ip;
  };
  const has = async (name: string, address: string): Promise<void> => {
    let seen: string | undefined;
    const matches = async (): Promise<boolean> => {
      seen = await addressOf(name);
      return seen === address;
    };
    await until(matches, { everyMs: 200, what: `${name} at ${address}`, saw: () => seen });
  };

  await t.test('is left by its Services once it is corrected', async () => {
    await create('new', '10.79.0.200-10.79.0.209');
    await has('new', '10.79.0.200');
    await untilWarning(n1, /no interface has a subnet with 10.79.0.200/);
    await edit('new', '10.77.0.200-10.77.0.209');
    await has('new', '10.77.0.200');
    await untilAnswered(lab, ['10.77.0.200'], /^n\d$/);
  });

  const fromRouter = (address: string): Promise<unknown> => {
    const argv = ['timeout', '2', 'bash', '-c', `: </dev/tcp/${address}/${SERVICE_PORT}`];
    const connects = (): Promise<boolean> =>
      must(inNamespace(router.namespace, argv)).then(
        () => true,
        () => false,
      );
    return until(connects, { everyMs: 200, what: `a connection to ${address}` });
  };

  await t.test('is left as well if the pool names its interface', async () => {
    // One Service for each member, so that the leader's and the others' alarms both count.
    const names = ['named', 'named-2', 'named-3'];
    await create('named', '10.79.0.230-10.79.0.239', { interface: 'eth0' });
    await has('named', '10.79.0.230');
    for (const [at, name] of names.slice(1).entries()) {
      await api.createService(name, {}, { 'holdfast/pool': 'named' });
      await has(name, `10.79.0.${231 + at}`);
    }
    await edit('named', '10.77.0.230-10.77.0.239');
    for (const name of names) {
      await until(async () => (await addressOf(name))?.startsWith('10.77.'), { what: name });
      await untilAnswered(lab, [(await addressOf(name)) ?? ''], /^n\d$/);
    }
  });

  await t.test(
    'a move to another link renumbers, or is a finding for a fixed address',
    async () => {
      await create('moved', '10.77.0.240-10.77.0.249', { interface: 'eth0' });
      await has('moved', '10.77.0.240');
      await api.createService('fixed', { loadBalancerIP: '10.77.0.245' });
      await untilAnswered(lab, ['10.77.0.240', '10.77.0.245'], /^n\d$/);
      await edit('moved', '10.78.0.240-10.78.0.249', { interface: 'eth1' });
      await has('moved', '10.78.0.240');
      await fromRouter('10.78.0.240');
      await untilFinding(lab.hosts, 'degraded', 'service-off-network', /10.77.0.245/);
      const isShown = async (): Promise<boolean | undefined> => {
        const { status } = await api.call<V1Service>('GET', fixedPath);
        return status?.conditions?.some(
          (it) => it.reason === 'OffNetwork' && it.status === 'False',
        );
      };
      await until(isShown, { everyMs: 200, what: 'a false condition' });
      const spec = { loadBalancerIP: '10.78.0.245' };
      await api.call('PATCH', fixedPath, { spec });
      await fromRouter('10.78.0.245');
      await untilHealthy(lab.hosts);
    },
  );

  await t.test('a slip in a subnet that is routed to the link renumbers nothing', async () => {
    const address = '10.80.0.10';
    await must(['ip', '-n', router.namespace, 'route', 'add', '10.80.0.0/24', 'dev', 'second']);
    await create('routed', `${address}-10.80.0.19`, { interface: 'eth1' });
    await fromRouter(address);
    await edit('routed', '10.81.0.10-10.81.0.19');
    await untilFinding(lab.hosts, 'degraded', 'service-off-network', /10.80.0.10/);
    await api.createService('routed-2', {}, { 'holdfast/pool': 'routed' });
    await has('routed-2', '10.81.0.10');
    await fromRouter(address);
    assert.equal(await addressOf('routed'), address);
    await n1.must(['pool', 'release', address, '--yes']);
    await has('routed', '10.81.0.11');
    await untilHealthy(lab.hosts);
  });

  await t.test('a link that is briefly down renumbers no retained address', async () => {
    await create('flaps', '10.78.0.220-10.78.0.229', { interface: 'eth1' });
    await fromRouter('10.78.0.220');
    await edit('flaps', '10.79.0.220-10.79.0.229');
    await untilWarning(n1, /no longer offers 10.78.0.220/);
    const onEach = async (line: (last: number) => string): Promise<void> => {
      for (const [at, { namespace }] of lab.hosts.entries())
        await must(['ip', '-n', namespace, '-batch', '-'], { input: `${line(at + 1)}\n` });
    };
    // Like a network manager, remove the addresses with the link, and add them a moment after it.
    await onEach(() => 'link set eth1 down\naddr flush dev eth1');
    await lasting(7_000);
    await onEach(() => 'link set eth1 up');
    await lasting(2_000);
    await onEach((last) => `addr add 10.78.0.${last}/24 dev eth1`);
    await fromRouter('10.78.0.220');
    assert.equal(await addressOf('flaps'), '10.78.0.220');
  });

  await t.test('takes no working address down', async () => {
    const address = '10.77.0.210';
    await create('old', '10.77.0.210-10.77.0.219');
    await untilAnswered(lab, [address], /^n\d$/);
    const target = { address, port: SERVICE_PORT, everyMs: 50 };
    await using traffic = await Traffic.start(lab.client, target);
    await edit('old', '10.79.0.210-10.79.0.219');
    await untilWarning(n1, /no longer offers 10.77.0.210/);
    await api.createService('later', {}, { 'holdfast/pool': 'old' });
    await untilWarning(n1, /no interface has a subnet with 10.79.0.210/);
    assert.deepEqual((await traffic.stop()).failures, []);

    // Another member can still take the address over.
    for (const { name } of [n1, lab.host('n2')]) await n1.must(['member', 'drain', name]);
    await untilAnswered(lab, [address], /^n3$/);
    await n1.must(['member', 'undrain', 'n1']);
    await n1.must(['member', 'drain', 'n3']);
    await untilAnswered(lab, [address], /^n1$/);
    await has('old', address);
  });
});
