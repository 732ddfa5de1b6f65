/** The Service controller against a real API server, with agents confined as by the unit. */
import assert from 'node:assert/strict';
import { existsSync, readFileSync, statSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import type { CoreV1EventList, V1Service, V1ServiceList } from '@kubernetes/client-node';
import { applyEditBy } from '../../../src/cli-common/spec-change.ts';
import type { ConnectedStatus } from '../../../src/cluster/kubernetes.ts';
import { decodeState } from '../../../src/cluster/state/codec.ts';
import { noServices, type ServiceState } from '../../../src/cluster/state/services.ts';
import { withoutPools, withPools } from '../../../src/migration/cli/kubernetes/pool-edits.ts';
import { kubernetesMinor } from '../../kubernetes/binaries.ts';
import { askStatus, withAgentOf } from '../harness/agent-view.ts';
import { asUnit } from '../harness/as-unit.ts';
import { until, untilEqual } from '../harness/clock.ts';
import { Cluster } from '../harness/cluster.ts';
import type { Host } from '../harness/host.ts';
import { KubeApi } from '../harness/kube-api.ts';
import { createLab, logTails } from '../harness/lab.ts';
import { must, run } from '../harness/shell.ts';
import { selectByLabels } from './pool-selection.ts';

/** The API server adds this to each address in a Service's status, from Kubernetes 1.30 on. */
const defaultIpMode = kubernetesMinor >= 30 ? { ipMode: 'VIP' } : {};
const services = '/api/v1/namespaces/default/services';

async function stateOf(host: Host): Promise<ServiceState> {
  const { state } = await withAgentOf(host, (agent) => agent.saveSnapshot());
  return decodeState(state).services ?? noServices;
}

function tokenFile(host: Host): string {
  return join(host.dataDir, 'pki/kubernetes-token.json');
}

test('the Service controller', async (t) => {
  await using lab = await createLab({ ipv6: true });
  const [n1, n2, witness] = [lab.host('n1'), lab.host('n2'), lab.host('n3')];
  for (const host of lab.hosts) host.agentWrapper = asUnit([host.directory]);
  const api = await KubeApi.start(lab.client);
  const cluster = await Cluster.form(lab, { members: 2 });
  await cluster.join(witness, n1, ['--role', 'witness']);
  const { members } = await cluster.settled();
  const idOf = (host: Host): string => members.find(({ name }) => name === host.name)?.id ?? '';

  const step = (name: string, action: () => Promise<void>): Promise<void> =>
    t.test(name, () =>
      action().catch((cause: unknown) => {
        throw new Error(logTails(lab, 1_500), { cause });
      }),
    );
  const controller = async (): Promise<ConnectedStatus['controller']> => {
    const status = await withAgentOf(witness, (agent) => agent.kubernetesStatus());
    assert.ok(status.connected);
    return status.controller;
  };
  const becomes = (state: string): Promise<void> =>
    untilEqual(
      `a ${state} controller`,
      async (): Promise<string> => (await controller()).state,
      state,
    );
  /** Sorted `name address` pairs. */
  const published = async (): Promise<string[]> => {
    const { items } = await api.call<V1ServiceList>('GET', services);
    return items
      .flatMap(({ metadata, status }) =>
        (status?.loadBalancer?.ingress ?? []).map(({ ip }) => `${metadata?.name} ${ip}`),
      )
      .sort();
  };
  const allocated = async (): Promise<string[]> =>
    [...(await stateOf(witness)).allocations.values()]
      .flatMap(({ address, services }) =>
        services.map(({ key }) => `${key.split('/')[1]} ${address}`),
      )
      .sort();

  await step('adopts, allocates, and reports bad requests as Events', async () => {
    await api.createService('adopted');
    await api.call('PATCH', `${services}/adopted/status`, {
      status: { loadBalancer: { ingress: [{ ip: '10.77.0.101' }] } },
    });
    await n1.must(['pool', 'add', 'main', '10.77.0.100-10.77.0.240', 'fd77::200-fd77::210']);
    t.diagnostic(await n2.must(['kubernetes', 'connect', '--kubeconfig', api.kubeconfig]));
    await api.createService('bad', {}, { 'holdfast/addresses': 'nonsense' });
    await api.createService('vip', { loadBalancerIP: lab.vip });
    await api.createService('other', { loadBalancerClass: 'example.com/other' });
    await api.createService('dual', { ipFamilyPolicy: 'RequireDualStack' });

    await untilEqual('addresses', published, [
      'adopted 10.77.0.101',
      'dual 10.77.0.102',
      'dual fd77::200',
    ]);
    const events = async (): Promise<string[]> => {
      const { items } = await api.call<CoreV1EventList>(
        'GET',
        '/api/v1/events?fieldSelector=source=holdfast',
      );
      return items.map(({ involvedObject, reason }) => `${involvedObject.name} ${reason}`).sort();
    };
    await untilEqual('Events', events, [
      'bad InvalidRequest',
      'dual AddressAssigned',
      'vip AddressNotAllowed',
    ]);
  });

  const ingressOf = async (name: string): Promise<unknown> =>
    (await api.call<V1Service>('GET', `${services}/${name}`)).status?.loadBalancer?.ingress;
  const has = (name: string, ip: string): Promise<void> =>
    untilEqual(`${ip} in ${name}`, () => ingressOf(name), [{ ip, ...defaultIpMode }]);
  const writeStatus = (name: string, entry: object): Promise<unknown> =>
    api.call('PATCH', `${services}/${name}/status?fieldManager=other`, {
      status: { loadBalancer: { ingress: [entry] } },
    });
  const messagesOf = async (name: string, reason: string): Promise<string> => {
    const selector = `involvedObject.name=${name},reason=${reason}`;
    const list = await api.call<CoreV1EventList>('GET', `/api/v1/events?fieldSelector=${selector}`);
    return list.items.map(({ message }) => message).join();
  };
  const hasEvent = (name: string, reason: string, pattern: RegExp): Promise<void> =>
    untilEqual(reason, async () => pattern.test(await messagesOf(name, reason)), true);
  const setExtraPool = (addresses: string, link: string | null = null): Promise<unknown> =>
    withAgentOf(n1, (agent) =>
      applyEditBy(agent, { yes: true }, (spec) => {
        const pool = { name: 'extra', namespaces: [], autoAssign: false, interface: link };
        return withPools(spec, [{ ...pool, addresses: [addresses] }]);
      }),
    );
  const inExtraPool = { 'holdfast/pool': 'extra' };

  await step('skips an address for which a device answers, and opens external ports', async () => {
    await must(['ip', '-n', lab.client.namespace, 'addr', 'add', '10.77.0.242/32', 'dev', 'eth0']);
    await setExtraPool('10.77.0.242-10.77.0.244');
    await api.createService('probed', {}, inExtraPool);
    await has('probed', '10.77.0.243');
    await hasEvent('probed', 'AddressInUse', /^10.77.0.242 is in use by ..:/);

    const ports = [{ port: 8080 }];
    const clusterIp = { type: 'ClusterIP', allocateLoadBalancerNodePorts: null };
    await api.createService('external', { ...clusterIp, ports, externalIPs: ['10.77.0.243'] });
    const lastPorts = async (): Promise<unknown> =>
      (await stateOf(n1)).allocations.get('10.77.0.243')?.services.at(-1)?.ports;
    await untilEqual('the external port', lastPorts, [{ protocol: 'tcp', port: 8080 }]);
    await api.call('DELETE', `${services}/external`);
  });

  await step('backs off and warns when another controller overwrites the status', async () => {
    await writeStatus('probed', { ip: '192.0.2.1' });
    await has('probed', '10.77.0.243');
    await writeStatus('probed', { ip: '192.0.2.1' });
    await hasEvent('probed', 'StatusConflict', /^other keeps overwriting/);
    const leader = lab.host((await controller()).member);
    const warns = async (): Promise<boolean> =>
      /default.probed: other keeps/.test((await askStatus(leader)).warnings.join());
    await untilEqual('the warning', warns, true);
    await api.call('DELETE', `${services}/probed`);
  });

  await step('owns an adopted address, except while its pool is parked', async () => {
    const entries = { plain: { ip: '10.77.0.245' }, proxy: { ip: '10.77.0.246', ipMode: 'Proxy' } };
    for (const [name, entry] of Object.entries(entries)) {
      await api.createService(name, {}, { 'metallb.io/address-pool': 'missing' });
      await writeStatus(name, entry);
    }
    const isOwned = async (): Promise<unknown> =>
      (await api.call<V1Service>('GET', `${services}/plain`)).metadata?.managedFields?.some(
        ({ manager }) => manager === 'holdfast',
      );
    for (const link of [null, 'none', null]) {
      await setExtraPool('10.77.0.245-10.77.0.246', link);
      await untilEqual(`the owner with interface ${link}`, isOwned, link === null);
      await has('plain', '10.77.0.245');
    }
    await has('proxy', '10.77.0.246');

    await setExtraPool('10.77.0.247');
    for (const name of ['plain', 'proxy'])
      await untilEqual('the dead address to go', () => ingressOf(name), undefined);
    await api.call('PATCH', `${services}/plain`, { metadata: { annotations: inExtraPool } });
    await has('plain', '10.77.0.247');
    for (const name of ['plain', 'proxy']) await api.call('DELETE', `${services}/${name}`);
    await withAgentOf(n1, (agent) =>
      applyEditBy(agent, { yes: true }, (spec) => withoutPools(spec, ['extra'])),
    );
  });

  await step('keeps the renewed token in one private file on each voter', async () => {
    await until(async () => (await controller()).tokenExpires !== null, { what: 'a renewal' });
    const tokenOf = (host: Host): string => JSON.parse(readFileSync(tokenFile(host), 'utf8')).token;
    await untilEqual(
      'both voters to have the token',
      async () => tokenOf(n1) === tokenOf(n2),
      true,
    );
    await n1.must(['support-bundle', join(lab.directory, 'bundle.tar.gz')]);
    await must(['tar', '-xf', join(lab.directory, 'bundle.tar.gz'), '-C', lab.directory]);

    const { stdout } = await run(['grep', '-rlF', '-f', '-', lab.directory], {
      input: tokenOf(n1),
    });
    assert.deepEqual(stdout.trim().split('\n').sort(), [n1, n2].map(tokenFile));
    assert.equal(statSync(tokenFile(n2)).mode & 0o777, 0o600);
  });

  await step('follows Nodes and EndpointSlices', async () => {
    const addNode = (name: string, { address }: Host, label: string): Promise<unknown> =>
      api.call('POST', '/api/v1/nodes', {
        metadata: { name, labels: { [label]: '' } },
        status: { addresses: [{ type: 'InternalIP', address }] },
      });
    await addNode('second', n2, 'node.kubernetes.io/exclude-from-external-load-balancers');
    await addNode('outsider', lab.client, 'node-role.kubernetes.io/control-plane');
    await api.createService('local', {
      externalTrafficPolicy: 'Local',
      loadBalancerIP: '10.77.0.240',
    });
    await api.call('POST', '/apis/discovery.k8s.io/v1/namespaces/default/endpointslices', {
      metadata: { name: 'local', labels: { 'kubernetes.io/service-name': 'local' } },
      addressType: 'IPv4',
      endpoints: [{ addresses: ['10.244.0.2'], nodeName: 'second' }],
    });

    await untilEqual(
      'the holder',
      async () => (await stateOf(n1)).assignments.get('10.77.0.240')?.owner,
      idOf(n2),
    );
    await untilEqual('the exclusion', async () => (await stateOf(n1)).excludedIds, [idOf(n2)]);
    const hasBackend = async (): Promise<boolean> =>
      (await askStatus(n1)).frontends.some(({ backends }) =>
        backends.some(({ name }) => name === `${lab.client.address}:6443`),
      );
    await untilEqual('the discovered backend', hasBackend, true);
    assert.match((await askStatus(n1)).warnings.join('\n'), /node outsider is not a member/);
  });

  await step('selects pools and holders by labels', () => selectByLabels(lab, api));

  await step(
    'leaks and duplicates nothing when the leader is killed in mid-allocation',
    async () => {
      const leader = lab.host((await controller()).member);
      const before = (await published()).length;
      const creating = Promise.all(
        Array.from({ length: 110 }, (_, i) => api.createService(`s${i}`)),
      );
      await until(async () => (await allocated()).length > before, {
        everyMs: 5,
        what: 'the first allocations',
      });
      await leader.killAgent();
      const committed = await allocated();
      await creating;
      t.diagnostic(
        `killed with ${committed.length} allocated, ${(await published()).length} published`,
      );
      await api.call('DELETE', `${services}/adopted`);

      await untilEqual('all addresses', async () => (await published()).length, before + 109);
      const after = await published();
      await untilEqual('the same allocations', allocated, after);
      assert.equal(new Set(after.map((pair) => pair.split(' ')[1])).size, after.length);
      assert.deepEqual(
        committed.filter((pair) => !after.includes(pair)),
        ['adopted 10.77.0.101'],
      );
      await leader.startAgent();
      await cluster.settled();
    },
  );

  await step('keeps all VIPs when the controller crashes and its list then fails', async () => {
    await becomes('running');
    const [before, { pid, member }] = [await allocated(), await controller()];
    assert.ok(pid);
    const peakKb = Number(/VmHWM:\s*(\d+)/.exec(readFileSync(`/proc/${pid}/status`, 'utf8'))?.[1]);
    t.diagnostic(`peak RSS of the controller: ${peakKb} kB`);
    assert.ok(peakKb * 1024 < 150e6);
    await api.call('DELETE', '/apis/rbac.authorization.k8s.io/v1/clusterrolebindings/holdfast');
    process.kill(pid, 'SIGKILL');

    await untilEqual(
      'a refused list',
      async () => /HTTP 403.*kubernetes set`/.test((await controller()).error ?? ''),
      true,
    );
    assert.deepEqual(await allocated(), before);
    const { vips, warnings } = await askStatus(lab.host(member));
    assert.ok(vips.every(({ heldHere }) => heldHere));
    assert.match(warnings.join('\n'), /Kubernetes controller is failing/);
    t.diagnostic(await n1.must(['kubernetes', 'connect', '--kubeconfig', api.kubeconfig]));
    assert.deepEqual(await allocated(), before);
  });

  await step('clears the status that it wrote when the pool is removed', async () => {
    await n1.must(['pool', 'add', 'spare', '10.77.0.241']);
    await n1.must(['pool', 'remove', 'main', '--yes']);
    await untilEqual(
      'one address',
      async () => (await published()).map((pair) => pair.split(' ')[1]),
      ['10.77.0.241'],
    );
  });

  await step('disconnects only when confirmed, and leaves nothing behind', async () => {
    const { pid } = await controller();
    assert.match((await n1.cli(['kubernetes', 'disconnect'])).stderr, /--yes/);
    await n1.must(['kubernetes', 'disconnect', '--yes', '--kubeconfig', api.kubeconfig]);

    await untilEqual('the release', async () => (await stateOf(n1)).assignments.size, 0);
    await untilEqual(
      'the cleanup',
      async () => [`/proc/${pid}`, ...lab.hosts.map(tokenFile)].filter(existsSync),
      [],
    );
    await assert.rejects(
      api.call('GET', '/api/v1/namespaces/kube-system/serviceaccounts/holdfast'),
      /NotFound/,
    );
  });
});
