/** Steps of the controller's test: pools that select by labels, and ARP with ECMP. */
import assert from 'node:assert/strict';
import type { V1ClusterRole, V1Service } from '@kubernetes/client-node';
import { askStatus } from '../harness/agent-view.ts';
import { until } from '../harness/clock.ts';
import type { KubeApi } from '../harness/kube-api.ts';
import type { Lab } from '../harness/lab.ts';
import { untilAnswered } from '../harness/service-cluster.ts';
import { must } from '../harness/shell.ts';

const role = '/apis/rbac.authorization.k8s.io/v1/clusterroles/holdfast';
const services = '/api/v1/namespaces/shop/services';
const [goldVip, edgeVip, bothVip] = ['10.77.0.251', '10.77.0.252', '10.77.0.253'];

/** Needs a connected cluster with the voters n1 and n2, in which n2 is the Node `second`. */
export async function selectByLabels(lab: Lab, api: KubeApi): Promise<void> {
  const [n1, n2] = [lab.host('n1'), lab.host('n2')];
  const label = (path: string, labels: object): Promise<unknown> =>
    api.call('PATCH', `/api/v1/${path}`, { metadata: { labels } });
  const create = (name: string, spec: object = {}): Promise<unknown> =>
    api.call('POST', services, {
      metadata: { name, labels: { app: name } },
      spec: { type: 'LoadBalancer', ports: [{ port: 80 }], ...spec },
    });
  const addressOf = async (name: string): Promise<string | undefined> =>
    (await api.call<V1Service>('GET', `${services}/${name}`)).status?.loadBalancer?.ingress?.[0]
      ?.ip;
  const gets = (name: string, address: string): Promise<unknown> =>
    until(async () => (await addressOf(name)) === address, { what: address, everyMs: 100 });
  const reports = (pattern: RegExp): Promise<unknown> => {
    let text = '';
    const matches = async (): Promise<boolean> => {
      const all = await Promise.all([n1, n2].map((host) => askStatus(host)));
      text = all.map(({ verdict, warnings }) => [verdict, ...warnings].join(' ')).join('\n');
      return pattern.test(text);
    };
    return until(matches, { what: `${pattern}`, everyMs: 200, saw: () => text });
  };
  const addPool = (name: string, address: string, ...flags: string[]): Promise<string> =>
    n1.must(['pool', 'add', name, address, '--service-selector', `app=${name}`, ...flags]);

  const status = { addresses: [{ type: 'InternalIP', address: n1.address }] };
  await api.call('POST', '/api/v1/nodes', { metadata: { name: 'first' }, status });
  await label('nodes/second', { 'node.kubernetes.io/exclude-from-external-load-balancers': null });
  await api.call('POST', '/api/v1/namespaces', { metadata: { name: 'shop' } });
  await label('namespaces/shop', { tier: 'gold' });

  // The role as 0.3.0 wrote it.
  const { rules = [] } = await api.call<V1ClusterRole>('GET', role);
  const without = (list: string[] = []): string[] => list.filter((it) => it !== 'namespaces');
  await api.call('PATCH', role, {
    rules: rules.map((rule) => ({ ...rule, resources: without(rule.resources) })),
  });
  await addPool('edge', edgeVip, '--node-selector', 'edge');
  await addPool('gold', goldVip, '--namespace-selector', 'tier in (gold)', '--priority', '1');
  await reports(/^degraded.*list and watch namespaces; run `holdfast kubernetes set`/m);
  await create('gold');
  await create('edge');
  await gets('edge', edgeVip);
  assert.equal(await addressOf('gold'), undefined);
  await n1.must(['kubernetes', 'set', '--kubeconfig', api.kubeconfig]);
  await gets('gold', goldVip);
  await label('namespaces/shop', { tier: 'tin' });
  await reports(/the pool gold no longer offers 10.77.0.251 of shop\/gold/);
  assert.equal(await addressOf('gold'), goldVip);
  await n1.must(['pool', 'release', 'gold', '--yes']);
  await until(async () => (await addressOf('gold')) !== goldVip, { what: 'another address' });

  await reports(/^degraded.*no member's Node matches the nodeSelectors of the pool edge/m);
  await label('nodes/first', { edge: '' });
  await untilAnswered(lab, [edgeVip], /^n1$/);
  await label('nodes/second', { edge: '' });
  await label('nodes/first', { edge: null });
  await untilAnswered(lab, [edgeVip], /^n2$/);

  await addPool('both', bothVip, '--announce', 'route', '--ecmp', '--arp');
  await create('both', { loadBalancerIP: bothVip });
  await api.addEndpoint('both', 'shop');
  for (const { namespace } of [n1, n2]) {
    const routes = ['ip', '-n', namespace, 'route', 'show', 'table', 'all', 'proto', '72'];
    await until(async () => (await must(routes)).includes(bothVip), { what: 'a route' });
  }
  const owner = lab.host((await untilAnswered(lab, [bothVip], /^n[12]$/)).get(bothVip) ?? '');
  const other = owner === n1 ? n2 : n1;
  const neighbor = ['ip', '-n', lab.client.namespace, 'neigh'];
  await must([...neighbor, 'replace', bothVip, 'dev', 'eth0', 'lladdr', owner.mac, 'nud', 'stale']);
  await n1.must(['member', 'drain', owner.name]);
  await until(async () => (await must([...neighbor, 'show', bothVip])).includes(other.mac), {
    what: "the new owner's gratuitous ARP",
  });
  await untilAnswered(lab, [bothVip], new RegExp(`^${other.name}$`));
  await n1.must(['member', 'undrain', owner.name]);

  for (const name of ['gold', 'edge', 'both']) {
    await api.call('DELETE', `${services}/${name}`);
    await n1.must(['pool', 'remove', name, '--yes']);
  }
}
