/**
 * Three voters with a pod each, a real API server and kube-proxy: n2 in iptables mode, n1 and n3 in
 * nftables mode. No controller removes an endpoint here, so what the clients see is Holdfast's
 * doing. Importing this file adds the hooks that restore the cluster after each test.
 */
import assert from 'node:assert/strict';
import { after, afterEach, before } from 'node:test';
import type { V1Service } from '@kubernetes/client-node';
import { statusOf } from '../harness/agent-view.ts';
import { monotonicMs, patienceMs, until } from '../harness/clock.ts';
import type { Host } from '../harness/host.ts';
import { createLab, type Lab, logTails } from '../harness/lab.ts';
import { failuresIn, PatientClient, type Target } from '../harness/patient-client.ts';
import { ProxiedCluster, shell } from '../harness/proxied-cluster.ts';
import { nodesIn, startServicePod } from '../harness/sampler.ts';
import { untilHealthy } from '../harness/service.ts';
import { podOf } from '../harness/spread-cluster.ts';

export const slices = '/apis/discovery.k8s.io/v1/namespaces/default/endpointslices';
export const services = '/api/v1/namespaces/default/services';
/** As DNS, whose clients reuse their UDP ports. */
export const PORT = 53;
const protocols = ['tcp', 'udp'] as const;
const ports = protocols.map((name) => ({ name, protocol: name.toUpperCase(), port: PORT }));
/** Several times what the leader needs to find a node unreachable. */
export const BEYOND_VERDICT_MS = 5_000;
const patience = { everyMs: 100, timeoutMs: patienceMs / 4 };

export let lab: Lab;
export let cluster: ProxiedCluster;
export let outside: PatientClient;
const inPod = new Map<Host, PatientClient>();
const onHost = new Map<Host, PatientClient>();
const addresses = new Map<string, Readonly<Record<'vips' | 'clusterIps', readonly string[]>>>();

export const podAddresses = ({ name }: Host): string[] => [
  `10.244.${name[1]}.2`,
  `fd44:${name[1]}::2`,
];
export const clientIn = (host: Host): PatientClient => inPod.get(host) as PatientClient;
export const clientOn = (host: Host): PatientClient => onHost.get(host) as PatientClient;

export function targets(
  service: string,
  kind: 'vips' | 'clusterIps',
  wanted: readonly Target['protocol'][] = protocols,
): Target[] {
  return (addresses.get(service)?.[kind] ?? []).flatMap((address) =>
    wanted.map((protocol) => ({ address, port: PORT, protocol })),
  );
}

/** @param fieldsOf replaces fields of the endpoint of a host's pod */
export async function setPods(
  name: string,
  hosts: readonly Host[],
  fieldsOf: (host: Host) => object = () => ({}),
): Promise<void> {
  for (const [at, family] of [4, 6].entries()) {
    const endpoints = hosts.map((it) => ({
      addresses: [podAddresses(it)[at]],
      nodeName: it.name,
      ...fieldsOf(it),
    }));
    await cluster.api.call('PATCH', `${slices}/${name}-${family}`, { endpoints });
  }
}

export async function createSlices(
  name: string,
  hosts: readonly Host[],
  more: object = {},
): Promise<void> {
  const labels = {
    ...more,
    'kubernetes.io/service-name': name,
    'endpointslice.kubernetes.io/managed-by': 'endpointslice-controller.k8s.io',
  };
  for (const family of [4, 6]) {
    const metadata = { name: `${name}-${family}`, labels };
    await cluster.api.call('POST', slices, { metadata, addressType: `IPv${family}`, ports });
  }
  await setPods(name, hosts);
}

export async function remove(...names: string[]): Promise<void> {
  await cluster.remove(...names);
  for (const name of names)
    for (const family of [4, 6]) await cluster.api.call('DELETE', `${slices}/${name}-${family}`);
}

export async function expose(
  name: string,
  hosts: readonly Host[],
  spec: object = {},
): Promise<void> {
  await createSlices(name, hosts);
  await cluster.api.createService(name, { ipFamilyPolicy: 'RequireDualStack', ports, ...spec });
  const found = await until(
    async () => {
      const { spec, status } = await cluster.api.call<V1Service>('GET', `${services}/${name}`);
      const vips = status?.loadBalancer?.ingress?.map(({ ip = '' }) => ip) ?? [];
      return vips.length === 2 && { vips, clusterIps: spec?.clusterIPs ?? [] };
    },
    { everyMs: 200, what: `the addresses of ${name}` },
  );
  addresses.set(name, found);
  for (const host of cluster.members) {
    const hasRules = async (): Promise<boolean> => {
      const rules = await shell(host, 'nft list ruleset 2>/dev/null');
      return found.vips.every((vip) => rules.includes(vip));
    };
    await until(hasRules, { everyMs: 200, what: `the rules for ${name} on ${host.name}` });
  }
}

/** The leader, and the other two members. */
export async function roles(): Promise<readonly [leader: Host, Host, Host]> {
  await untilHealthy(cluster.members);
  const { leader } = (await statusOf(lab.host('n1'))).cluster;
  const others = cluster.members.filter(({ name }) => name !== leader);
  return [lab.host(leader ?? ''), ...(others as [Host, Host])];
}

/** Returns when the host was cut off. */
export async function powerOff(host: Host): Promise<number> {
  await lab.switch.cut(host.name);
  const cutAt = monotonicMs();
  await host.killAgent();
  return cutAt;
}

export async function hidePorts(host: Host, hidden: string, from = cluster.members): Promise<void> {
  const sources = from.map(({ address }) => address).join();
  await shell(
    host,
    `nft 'table ip hidden { chain input { type filter hook input priority 0;
      ip saddr { ${sources} } tcp dport { ${hidden} } drop; }; }'`,
  );
}

/** A wrong verdict: the pods serve, but the agent is down and a firewall hides the host. */
export async function feignDeath(host: Host, from = cluster.members): Promise<void> {
  await host.stopAgent();
  await hidePorts(host, '7443, 10250', from);
}

export function ourTables(host: Host): Promise<string> {
  return shell(host, 'nft list table inet holdfast_avoid 2>/dev/null || true');
}

export async function untilAvoiding(hosts: readonly Host[], isExpected = true): Promise<void> {
  for (const host of hosts) {
    const matches = async (): Promise<boolean> => {
      const found = await ourTables(host);
      return isExpected ? found.includes('dnat ip6 to') : found === '';
    };
    const what = `${host.name} to ${isExpected ? 'avoid' : 'stop avoiding'} a node`;
    await until(matches, { everyMs: 200, what, saw: () => logTails(lab) });
  }
}

/** The nodes that reply to a pod's new connections, of which none may fail. */
export async function nodesFor(from: Host, service: string): Promise<string> {
  const client = clientIn(from);
  await client.start(targets(service, 'clusterIps'));
  await client.untilReplies(60);
  const attempts = await client.finish();
  assert.deepEqual(failuresIn(attempts), []);
  return nodesIn(attempts.map(({ node }) => node ?? ''));
}

export function untilNodesFor(
  from: Host,
  service: string,
  hosts: readonly Host[],
): Promise<unknown> {
  const expected = nodesIn(hosts.map(({ name }) => name));
  return until(async () => (await nodesFor(from, service)) === expected, {
    what: `${service} to be served by ${expected}`,
  });
}

export async function connect(...flags: string[]): Promise<void> {
  const { kubeconfig } = cluster.api;
  const line = ['kubernetes', 'connect', '--no-discovery', '--kubeconfig', kubeconfig, ...flags];
  await lab.host('n1').must(line);
}

before(async () => {
  lab = await createLab({ hosts: 4, ipv6: true });
  const { address, address6 } = lab.client;
  for (const host of lab.hosts.slice(0, 3))
    await shell(host, `ip route add default via ${address}; ip route add default via ${address6}`);
  cluster = await ProxiedCluster.form(lab, 'voter');
  await cluster.addNodes();
  outside = await PatientClient.create(lab.client, patience);
  for (const host of cluster.members) {
    startServicePod(host, podOf(host).namespace, PORT);
    const { directory, name } = host;
    const pod = {
      ...podOf(host),
      name: `a pod on ${name}`,
      directory,
      adopt: host.adopt.bind(host),
    };
    inPod.set(host, await PatientClient.create(pod, patience));
    onHost.set(host, await PatientClient.create(host, patience));
  }
  await expose('web', cluster.members);
});

afterEach(async () => {
  await lab.switch.heal();
  for (const host of cluster.members) {
    await shell(host, 'nft delete table ip hidden 2>/dev/null || true');
    if (!host.agentRuns) await host.startAgent();
  }
  await setPods('web', cluster.members);
  await untilAvoiding(cluster.members, false);
});
after(() => lab?.close());
