/** Services keep their addresses, as a client sees it: real API server, real Helm. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { CoreV1EventList, V1Service } from '@kubernetes/client-node';
import { chartDirectory } from '../../../packaging/chart/files.ts';
import { binary } from '../../kubernetes/binaries.ts';
import { askStatus } from '../harness/agent-view.ts';
import { apiServerPort } from '../harness/api-server.ts';
import { asUnit } from '../harness/as-unit.ts';
import { until } from '../harness/clock.ts';
import { Cluster } from '../harness/cluster.ts';
import { KubeApi } from '../harness/kube-api.ts';
import { createLab, logTails } from '../harness/lab.ts';
import { inNamespace } from '../harness/namespace.ts';
import { SERVICE_PORT, serveOnEachHost, untilAnswered } from '../harness/service-cluster.ts';
import { must } from '../harness/shell.ts';
import { Traffic } from '../harness/traffic.ts';

const pools = '/apis/holdfast.io/v1/addresspools';
const vip = (host: number): string => `10.77.0.${host}`;
const secondPort = { ports: [{ port: 81 }] };

test('the addresses of Services', async (t) => {
  await using lab = await createLab({ hosts: 3, ipv6: true });
  const [n1, n2, { client }] = [lab.host('n1'), lab.host('n2'), lab];
  for (const host of lab.hosts) host.agentWrapper = asUnit([host.directory]);
  const [api] = await Promise.all([KubeApi.start(client), serveOnEachHost(lab)]);
  for (const { namespace, address } of lab.hosts) {
    const rule = `add rule inet kube services tcp dport 81 dnat ip to ${address}:${apiServerPort}`;
    await must(inNamespace(namespace, ['nft', rule]));
  }
  await Cluster.form(lab);
  const connect = ['kubernetes', 'connect', '--no-discovery', '--kubeconfig'];
  await n1.must([...connect, api.kubeconfig, '--crds']);

  const shows = async (read: () => Promise<unknown>, pattern: RegExp): Promise<void> => {
    let last = '';
    const matches = async (): Promise<boolean> => {
      last = String(await read());
      return pattern.test(last);
    };
    await until(matches, {
      what: `${pattern}`,
      everyMs: 250,
      saw: () => `${last}\n${logTails(lab, 600)}`,
    });
  };
  const helm = (line: string): Promise<string> => {
    const env = ['env', '-i', `HOME=${lab.directory}`, `KUBECONFIG=${api.kubeconfig}`];
    return must(
      inNamespace(client.namespace, [...env, binary('helm'), ...line.split(' '), '--no-hooks']),
    );
  };
  const path = (name: string): string => `/api/v1/namespaces/default/services/${name}`;
  const addressOf = async (name: string): Promise<string> =>
    (await api.call<V1Service>('GET', path(name))).status?.loadBalancer?.ingress?.[0]?.ip ?? 'none';
  const connects = async (host: number, port = SERVICE_PORT): Promise<boolean> => {
    const argv = ['timeout', '2', 'bash', '-c', `: </dev/tcp/${vip(host)}/${port}`];
    return (await client.exec(argv)).code === 0;
  };
  const has = (name: string, host: number): Promise<void> =>
    shows(() => addressOf(name), RegExp(`^${vip(host)}$`));
  const serves = async (name: string, host: number, port = SERVICE_PORT): Promise<void> => {
    await has(name, host);
    await shows(() => connects(host, port), /true/);
  };
  const warns = (name: string, reason: string, pattern: RegExp): Promise<void> =>
    shows(async () => {
      const query = `fieldSelector=involvedObject.name=${name},reason=${reason},type=Warning`;
      const { items } = await api.call<CoreV1EventList>('GET', `/api/v1/events?${query}`);
      return items.map(({ message }) => message).join('\n');
    }, pattern);
  const status = (pattern: RegExp): Promise<void> =>
    shows(async () => (await n1.cli(['status'])).stdout, pattern);
  const poolShows = (name: string, pattern: RegExp): Promise<void> =>
    shows(async () => JSON.stringify(await api.call('GET', `${pools}/${name}`)), pattern);
  const addPool = (name: string, range: string): Promise<unknown> =>
    api.call('POST', pools, {
      apiVersion: 'holdfast.io/v1',
      kind: 'AddressPool',
      metadata: { name },
      spec: { addresses: [range] },
    });
  const remove = async (...names: string[]): Promise<void> => {
    for (const name of names) await api.call('DELETE', path(name));
  };
  let hasFailed = false;
  const step = (name: string, action: () => Promise<void>): Promise<void> =>
    t.test(name, async () => {
      assert.ok(!hasFailed, 'an earlier step failed');
      hasFailed = true;
      await action();
      hasFailed = false;
    });

  await step('a pending Service is in the headline', async () => {
    await api.createService('gone');
    await status(/^HEALTHY: .*1 Service pending[\s\S]*Service default\/gone is pending: no pool/);
    await helm(
      `install holdfast ${chartDirectory} --skip-crds --set addressRange=${vip(200)}-${vip(220)}`,
    );
    await serves('gone', 200);
  });

  await step(
    'a Helm upgrade without addressRange, and its rollback, fail no connection',
    async () => {
      await api.createService('a');
      await api.createService('b');
      await serves('a', 201);
      await serves('b', 202);
      await remove('gone');
      await using traffic = await Traffic.start(client, {
        address: vip(201),
        port: SERVICE_PORT,
        everyMs: 50,
      });
      await helm(`upgrade holdfast ${chartDirectory} --set metrics.enabled=true`);
      await warns('a', 'PoolDeleted', /keeps its address/);
      await status(/the AddressPool default was deleted, but still serves 2 VIPs/);
      await n1.must(['transfer', 'n2']);
      await api.createService('late');
      await warns('late', 'NoPool', /no pool/);
      await helm('rollback holdfast');
      await serves('late', 203);
      assert.deepEqual([await addressOf('a'), await addressOf('b')], [vip(201), vip(202)]);
      const { successes, failures } = await traffic.stop();
      assert.deepEqual(failures, []);
      assert.ok(successes.length > 0);
    },
  );

  await step(
    'released addresses and refused resources degrade the verdict, but allow maintenance',
    async () => {
      assert.match((await n1.cli(['pool', 'release', vip(201)])).stderr, /no retained or reserved/);
      await api.call('DELETE', `${pools}/default`);
      await status(/was deleted/);
      assert.match((await n1.cli(['pool', 'release', 'default'])).stderr, /default\/a.*--yes/s);
      await n1.must(['pool', 'release', 'default', '--yes']);
      await untilAnswered(lab, [vip(201), vip(202)], /^$/);
      await addPool('short', `${vip(200)}-220`);
      await status(
        /^DEGRADED: .*3 Services LOST[\s\S]*the AddressPool short is refused: spec.addresses/,
      );
      await n2.must(['member', 'can-stop']);
      await n1.must(['maintain', 'n3', '--wait', '1s']);
      await n1.must(['maintain', 'n3', '--end']);
    },
  );

  await step('addresses return with their pool, whose range may contain spaces', async () => {
    await addPool('default', `${vip(200)} - ${vip(220)}`);
    await serves('a', 201);
    await serves('b', 202);
    await status(/^DEGRADED: [^;]*; 1 resource refused/);
    await api.call('DELETE', `${pools}/short`);
    await status(/^HEALTHY/);
  });

  await step('a restore in another order changes no address', async () => {
    await remove('a', 'b');
    await untilAnswered(lab, [vip(201), vip(202)], /^$/);
    await api.createService('new');
    await serves('new', 204);
    await api.createService('b');
    await serves('b', 202);
    await api.createService('a', { loadBalancerIP: vip(201) });
    await serves('a', 201);
  });

  await step("Services that share by Cilium's key rejoin after changing their policy", async () => {
    const key = { 'lbipam.cilium.io/sharing-key': 'dns' };
    const spec = { selector: { app: 'dns' }, externalTrafficPolicy: 'Local' };
    await api.createService('one', spec, key);
    await api.createService('two', { ...spec, ...secondPort }, key);
    await has('two', 205);
    await warns(
      'one',
      'NoHolder',
      /no holder: externalTrafficPolicy is Local, and no pod is ready$/,
    );
    const patch = { spec: { externalTrafficPolicy: 'Cluster' } };
    await api.call('PATCH', path('one'), patch);
    await serves('one', 205);
    await has('two', 206);
    await api.call('PATCH', path('two'), patch);
    await serves('two', 205, 81);
  });

  await step(
    "Cilium's annotation requests an address, and externalIPs causes a warning",
    async () => {
      await api.createService(
        'cilium',
        { externalIPs: [vip(211)] },
        { 'lbipam.cilium.io/ips': vip(210) },
      );
      await serves('cilium', 210);
      await warns('cilium', 'ExternalIPNotAssigned', /10.77.0.211.*holdfast\/addresses/);
    },
  );

  await step("a tenant gets no port on another namespace's VIP", async () => {
    await api.createService('shop', {}, { 'kube-vip.io/loadbalancerIPs': vip(215) });
    await serves('shop', 215);
    await api.call('POST', '/api/v1/namespaces', { metadata: { name: 'tenant' } });
    const create = (namespace: string, metadata: object, spec: object): Promise<unknown> =>
      api.call('POST', `/api/v1/namespaces/${namespace}/services`, {
        metadata,
        spec: { ...secondPort, ...spec },
      });
    const annotations = { 'holdfast/sharing-key': 'kube-vip/default' };
    await create(
      'tenant',
      { name: 'key', annotations },
      { type: 'LoadBalancer', loadBalancerIP: vip(215) },
    );
    await create('tenant', { name: 'external' }, { externalIPs: [vip(215)] });
    await warns('key', 'AddressConflict', /used by another Service/);
    await warns('external', 'ExternalIPNotAssigned', /belongs to another namespace/);
    assert.equal(await connects(215, 81), false);
    await create('default', { name: 'own' }, { externalIPs: [vip(215)] });
    await serves('shop', 215, 81);
  });

  const inTenant = '/api/v1/namespaces/tenant/services';
  const request = (name: string, host: number, port: number, annotations = {}): Promise<unknown> =>
    api.call('POST', inTenant, {
      metadata: { name, annotations },
      spec: { type: 'LoadBalancer', loadBalancerIP: vip(host), ports: [{ port }] },
    });
  const tenantHas = (name: string, host: number): Promise<void> =>
    shows(
      async () => {
        const { status } = await api.call<V1Service>('GET', `${inTenant}/${name}`);
        return status?.loadBalancer?.ingress?.[0]?.ip;
      },
      RegExp(`^${vip(host)}$`),
    );

  await step('an owner locks a tenant out by changing its key, under a new leader', async () => {
    const keyed = (key: string) => ({ 'holdfast/sharing-key': key });
    // The tenant's Service is the older one, and joins later.
    await request('guest', 217, 81, keyed('k'));
    await api.createService('owner', { loadBalancerIP: vip(216) }, keyed('k'));
    await serves('owner', 216);
    await api.call('PATCH', `${inTenant}/guest`, { spec: { loadBalancerIP: vip(216) } });
    await tenantHas('guest', 216);
    await n1.must(['transfer', 'n3']);
    await api.call('PATCH', path('owner'), { metadata: { annotations: keyed('new') } });
    await warns('guest', 'AddressConflict', /same holdfast\/sharing-key/);
    await serves('owner', 216);
  });

  await step('a reinstalled Service gets its address back from a new leader', async () => {
    await remove('owner');
    await warns('guest', 'AddressReserved', /reserved until 2.*pool release 10.77.0.216/);
    await n1.must(['transfer', 'n2']);
    await api.createService('owner');
    await serves('owner', 216);
    await remove('owner');
    await untilAnswered(lab, [vip(216)], /^$/);
    assert.match(await n1.must(['pool', 'release', vip(216)]), /ended the reservation/);
    await tenantHas('guest', 216);
  });

  await step('narrowing a range fails no connection, until the address is released', async () => {
    const target = { address: vip(202), port: SERVICE_PORT, everyMs: 50 };
    await using traffic = await Traffic.start(client, target);
    const addresses = [`${vip(200)}-${vip(201)}`, `${vip(203)}-${vip(220)}`];
    await api.call('PATCH', `${pools}/default`, { spec: { addresses } });
    await warns('b', 'PoolChanged', /pool release 10.77.0.202/);
    await poolShows('default', /10.77.0.202 of default\/b.*pool release default/);
    await status(/^HEALTHY[\s\S]*no longer offers 10.77.0.202 of default\/b/);
    await n1.must(['transfer', 'n3']);
    await api.createService('later');
    await serves('later', 207);
    assert.deepEqual((await traffic.stop()).failures, []);
    assert.match((await n1.cli(['pool', 'release', 'default'])).stderr, /default\/b.*--yes/s);
    await n1.must(['pool', 'release', 'default', '--yes']);
    await serves('b', 208);
    await poolShows('default', /"reason":"Applied"/);
  });

  await step(
    'a request for the address of a live Service is a condition and a finding',
    async () => {
      const conditions = async (): Promise<string> =>
        JSON.stringify((await api.call<V1Service>('GET', path('b'))).status?.conditions);
      const annotate = (address: string | null): Promise<unknown> =>
        api.call('PATCH', path('b'), {
          metadata: { annotations: { 'holdfast/addresses': address } },
        });
      await annotate(vip(207));
      await shows(conditions, /Allocated","status":"False"[^}]*AddressConflict/);
      await status(
        /Service default\/b is pending: it still has 10.77.0.208, as 10.77.0.207 is used/,
      );
      await serves('b', 208);
      await annotate(null);
      await shows(conditions, /Allocated","status":"True"/);
    },
  );

  await step('a Service of another namespace gets a fixed address after the wait', async () => {
    await remove('later');
    await request('successor', 207, SERVICE_PORT);
    await status(/^DEGRADED[\s\S]*Service tenant\/successor: 10.77.0.207 is reserved/);
    await tenantHas('successor', 207);
    await shows(() => connects(207), /true/);
    await status(/^HEALTHY/);
  });

  await step("it does not wait if the old Service's type is changed", async () => {
    await request('heir', 208, SERVICE_PORT);
    await warns('heir', 'AddressConflict', /used by another Service/);
    await api.call('PATCH', path('b'), { spec: { type: 'ClusterIP' } });
    await tenantHas('heir', 208);
    const query = 'fieldSelector=involvedObject.name=heir,reason=AddressReserved';
    assert.deepEqual((await api.call<CoreV1EventList>('GET', `/api/v1/events?${query}`)).items, []);
  });

  await step("a pool of a member's address has none free", async () => {
    await addPool('node', n1.address);
    await poolShows('node', /"free":0/);
    await status(/no free address in pool node/);
  });

  await step('connecting to another cluster needs confirmation', async () => {
    await n1.must([...connect, api.kubeconfig]);
    await api.killServer();
    const other = await KubeApi.start(lab.host('n3'), 6444);
    const { code, stderr } = await n1.cli([...connect, other.kubeconfig]);
    assert.notEqual(code, 0);
    assert.match(stderr, /another Kubernetes cluster.*--yes/s);
    await shows(() => connects(201), /true/);
    await n1.must([...connect, other.kubeconfig, '--crds', '--yes']);
    await shows(async () => (await askStatus(n1)).services?.vipCount ?? 0, /^0$/);
  });
});
