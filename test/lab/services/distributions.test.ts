/**
 * k3s's ServiceLB and Cilium, as stand-ins: their objects in a real API server and, in place of
 * kube-proxy, the interface `cilium_host` and a rule that takes port 80 to the node's own pod. The
 * agents find no connection table of Cilium's here; cilium.test.ts has one.
 */
import assert from 'node:assert/strict';
import { dirname } from 'node:path';
import { after, before, test } from 'node:test';
import type { V1Service } from '@kubernetes/client-node';
import { chartDirectory } from '../../../packaging/chart/files.ts';
import type { KubernetesStatus } from '../../../src/cluster/kubernetes.ts';
import type { StatusDocument } from '../../../src/cluster/status/document.ts';
import { binary } from '../../kubernetes/binaries.ts';
import { until } from '../harness/clock.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { ProxiedCluster, shell } from '../harness/proxied-cluster.ts';

const services = '/api/v1/namespaces/default/services';
const system = '/api/v1/namespaces/kube-system';

let lab: Lab;
let cluster: ProxiedCluster;

before(async () => {
  lab = await createLab({ hosts: 4, ipv6: true });
  cluster = await ProxiedCluster.form(lab, 'voter');
  for (const [at, host] of cluster.members.entries()) {
    const dnat = `ip daddr 10.77.0.100-10.77.0.220 tcp dport 80 dnat to 10.244.${at + 1}.2:8080`;
    const hook = 'type nat hook prerouting priority dstnat';
    await shell(
      host,
      `ip link add cilium_host type veth peer name cilium_net
      ip addr add 10.245.${at}.1/32 dev cilium_host
      ip link set cilium_net up; ip link set cilium_host up
      nft 'table ip envoy { chain prerouting { ${hook}; ${dnat}; }; }'`,
    );
    const addresses = [{ type: 'InternalIP', address: host.address }];
    const labels = { 'node-role.kubernetes.io/control-plane': '' };
    const node = { metadata: { name: host.name, labels }, status: { addresses } };
    await cluster.api.call('POST', '/api/v1/nodes', node);
  }
});
after(() => lab[Symbol.asyncDispose]());

/** Runs a shell command as the administrator, with kubectl. */
function asAdmin(command: string): Promise<string> {
  const path = `PATH=${dirname(binary('kubectl'))}:$PATH`;
  const home = `HOME=${lab.client.directory}`;
  return shell(
    lab.client,
    `export ${path} ${home} KUBECONFIG=${cluster.api.kubeconfig}; ${command}`,
  );
}

async function chartNotes(flags = ''): Promise<string> {
  const install = `install test ${chartDirectory} -n kube-public --dry-run=server --skip-crds`;
  // The chart's ClusterRole has the name of the one that `connect` has created.
  const printed = await asAdmin(`${binary('helm')} ${install} --take-ownership ${flags}`);
  return printed.slice(printed.indexOf('\nNOTES:'));
}

async function ingressOf(name: string): Promise<string> {
  const { status } = await cluster.api.call<V1Service>('GET', `${services}/${name}`);
  return (status?.loadBalancer?.ingress ?? []).map(({ ip }) => ip).join();
}

/** Returns the message. */
async function untilProblem(name: string, reason: RegExp): Promise<string> {
  let seen = '';
  await until(
    async () => {
      const { stdout } = await lab.host('n1').cli(['kubernetes', 'status', '-o', 'json']);
      const now = JSON.parse(stdout || '{}') as KubernetesStatus;
      const problems = now.connected ? now.controller.problems : [];
      seen = problems.find(({ service }) => service === `default/${name}`)?.message ?? stdout;
      return reason.test(seen);
    },
    { everyMs: 300, what: `${name} to have the problem ${reason}`, saw: () => seen },
  );
  return seen;
}

/** Waits for a client's reply, from another holder than `former`. Returns the holder. */
function untilServed(name: string, former?: string): Promise<string> {
  let seen: unknown;
  return until(
    async () => {
      const [vip] = await cluster.vips(name);
      seen = vip;
      if (vip?.holder == null || vip.holder === former) return false;
      return (await cluster.get(vip.address)) !== null && vip.holder;
    },
    { everyMs: 300, what: `a reply from ${name}`, saw: () => seen },
  );
}

async function restartServers(...args: readonly string[]): Promise<void> {
  const annotations = { 'k3s.io/node-args': JSON.stringify(['server', ...args]) };
  for (const { name } of cluster.members)
    await cluster.api.call('PATCH', `/api/v1/nodes/${name}`, { metadata: { annotations } });
}

test('Traefik gets a VIP once ServiceLB is disabled, and the printed command lets it go', async () => {
  await restartServers();
  assert.match(await chartNotes(), /WARNING: ServiceLB/);
  assert.doesNotMatch(await chartNotes('--set services.classOnly=true'), /WARNING/);

  // Without a pool, Holdfast writes no address before the stand-in has.
  const n1 = lab.host('n1');
  await n1.must(['pool', 'remove', 'main', '--yes']);
  const finalizers = ['service.kubernetes.io/load-balancer-cleanup', 'example.com/other'];
  const ingress = cluster.members.map(({ address }) => ({ ip: address }));
  await cluster.api.createService('traefik');
  await cluster.api.call('PATCH', `${services}/traefik`, { metadata: { finalizers } });
  await cluster.api.call('PATCH', `${services}/traefik/status?fieldManager=k3s`, {
    status: { loadBalancer: { ingress } },
  });
  await untilProblem('traefik', /^ServiceLB has given it .*disable\+: \[servicelb\]/);
  await n1.must(['pool', 'add', 'main', '10.77.0.200-10.77.0.220']);
  assert.equal(await ingressOf('traefik'), ingress.map(({ ip }) => ip).join());

  await restartServers('--disable', 'servicelb');
  assert.doesNotMatch(await chartNotes(), /WARNING/);
  await untilServed('traefik');
  await until(async () => (await ingressOf('traefik')) === '10.77.0.200', { what: 'the status' });

  const [, command = ''] = /`(kubectl .*)`/.exec(await untilProblem('traefik', /finalizer/)) ?? [];
  await asAdmin(command);
  const { metadata } = await cluster.api.call<V1Service>('GET', `${services}/traefik`);
  assert.deepEqual(metadata?.finalizers, ['example.com/other']);
});

test('a Local Gateway is served, says why a cordon keeps it, and does not move back', async () => {
  await cluster.api.call('POST', '/apis/discovery.k8s.io/v1/namespaces/default/endpointslices', {
    metadata: { name: 'gateway', labels: { 'kubernetes.io/service-name': 'gateway' } },
    addressType: 'IPv4',
    endpoints: [{ addresses: ['192.192.192.192'] }],
    ports: [{ port: 9999 }],
  });
  await cluster.api.createService('gateway', { externalTrafficPolicy: 'Local' });
  const first = await untilServed('gateway');

  await asAdmin(`kubectl cordon ${first}`);
  let status: StatusDocument | undefined;
  const kept = new RegExp(`${first} is cordoned but keeps .*Cilium.*member drain ${first}`);
  await until(
    async () => {
      status = JSON.parse((await lab.host('n1').cli(['status', '-o', 'json'])).stdout);
      return status?.verdict === 'healthy' && status.warnings.some((it) => kept.test(it));
    },
    { everyMs: 500, what: 'the warning in a healthy status', saw: () => status?.warnings },
  );
  assert.match(`${status?.warnings}`, /cannot list Cilium's .*cilium_ct4_global does not exist/);
  await asAdmin(`kubectl uncordon ${first}`);

  const moveFrom = async (holder: string): Promise<string> => {
    await lab.host(holder).must(['member', 'drain', holder]);
    const next = await untilServed('gateway', holder);
    await lab.host(holder).must(['member', 'undrain', holder]);
    return next;
  };
  const second = await moveFrom(first);
  assert.notEqual(await moveFrom(second), first);
});

async function restartCilium(version: string): Promise<void> {
  await asAdmin('kubectl -n kube-system delete pods -l k8s-app=cilium');
  await cluster.api.call('POST', `${system}/pods`, {
    metadata: { generateName: 'cilium-', labels: { 'k8s-app': 'cilium' } },
    spec: {
      hostNetwork: true,
      containers: [{ name: 'cilium-agent', image: `lab.invalid/cilium:${version}` }],
    },
  });
}

async function untilDoctor(pattern: RegExp): Promise<void> {
  let seen = '';
  await until(
    async () => {
      seen = (await lab.host('n1').cli(['doctor'])).stdout;
      return pattern.test(seen);
    },
    { everyMs: 500, what: `${pattern} from doctor`, saw: () => seen },
  );
}

test('doctor describes Cilium, and egress is refused under its eBPF host routing', async () => {
  await asAdmin('kubectl -n kube-system create serviceaccount default || true');
  await cluster.api.call('POST', `${system}/configmaps`, {
    metadata: { name: 'cilium-config' },
    data: { 'kube-proxy-replacement': 'true', 'enable-bpf-masquerade': 'true' },
  });
  await restartCilium('v1.18.6');
  const conditions = [{ type: 'NetworkUnavailable', status: 'False', reason: 'CiliumIsUp' }];
  await cluster.api.call('PATCH', '/api/v1/nodes/n1/status', { status: { conditions } });
  await untilDoctor(/WARN +cilium +Cilium 1.18.6, .*eBPF host routing/);
  await untilDoctor(/set Cilium's defaultLBServiceIPAM=none .*--mark-dead-pods/);
  await untilDoctor(/set Cilium's kubeProxyReplacementHealthzBindAddr=0.0.0.0:10256, and/);

  const annotations = { 'holdfast/egress': 'true' };
  await cluster.api.createService('caller', { externalTrafficPolicy: 'Local' }, annotations);
  await untilProblem('caller', /egress from .* is off: .*bpf.hostLegacyRouting=true/);
  const events = 'kubectl get events --field-selector reason=EgressNotApplied';
  await until(async () => (await asAdmin(events)).includes('bpf.hostLegacyRouting=true'), {
    what: 'the Event',
  });
  await untilDoctor(/bpf.hostLegacyRouting=true \(egress needs it\)/);

  await asAdmin('kubectl delete service caller; kubectl -n kube-system delete cm cilium-config');
});

test('the control-plane VIP is shared only while Cilium leaves its other ports open', async () => {
  await cluster.api.call('POST', `${system}/configmaps`, {
    metadata: { name: 'cilium-config' },
    data: { 'kube-proxy-replacement': 'true', 'default-lb-service-ipam': 'lbipam' },
  });
  await restartCilium('v1.18.6');
  const n1 = lab.host('n1');
  const document = (await n1.json(['get', 'spec'])) as { spec: { vips: object[] } };
  const vips = document.spec.vips.map((vip) => ({ ...vip, services: ['default/ingress'] }));
  const input = JSON.stringify({ ...document, spec: { ...document.spec, vips } });
  await n1.must(['apply', '-f', '-', '--yes'], { input });
  await cluster.api.createService('ingress');
  const untilIngress = (wanted: string): Promise<unknown> =>
    until(async () => (await ingressOf('ingress')) === wanted, { what: `the address "${wanted}"` });
  await untilIngress(lab.vip);

  await restartCilium('v1.19.0');
  await untilProblem('ingress', /API could become unreachable.*defaultLBServiceIPAM=none/);
  await untilIngress('');

  // Timestamps have whole seconds.
  const restartedAt = Math.floor(Date.now() / 1_000);
  await until(async () => Date.now() / 1_000 >= restartedAt + 1, { what: 'the next second' });
  const data = { 'default-lb-service-ipam': 'none' };
  await cluster.api.call('PATCH', `${system}/configmaps/cilium-config`, { data });
  await untilProblem('ingress', /rollout restart/);
  assert.equal(await ingressOf('ingress'), '');
  await restartCilium('v1.19.0');
  await untilIngress(lab.vip);
});

test('connect and the chart recognize LB-IPAM', async () => {
  const plural = 'ciliumloadbalancerippools';
  const schema = { openAPIV3Schema: { type: 'object' } };
  await cluster.api.call('POST', '/apis/apiextensions.k8s.io/v1/customresourcedefinitions', {
    metadata: { name: `${plural}.cilium.io` },
    spec: {
      group: 'cilium.io',
      scope: 'Cluster',
      names: { plural, kind: 'CiliumLoadBalancerIPPool' },
      versions: [{ name: 'v2', served: true, storage: true, schema }],
    },
  });
  const pool = { apiVersion: 'cilium.io/v2', kind: 'CiliumLoadBalancerIPPool' };
  const body = { ...pool, metadata: { name: 'lan' } };
  await until(
    () => cluster.api.call('POST', `/apis/cilium.io/v2/${plural}`, body).catch(() => false),
    {
      what: 'the pool',
    },
  );
  assert.doesNotMatch(await chartNotes(), /WARNING/);
  assert.match(await chartNotes(), /Cilium runs here, so services.markDeadPods is on/);

  const data = { 'default-lb-service-ipam': 'lbipam' };
  await cluster.api.call('PATCH', `${system}/configmaps/cilium-config`, { data });
  assert.match(await chartNotes(), /WARNING: Cilium's LB-IPAM/);
  const connect = ['kubernetes', 'connect', '--kubeconfig', cluster.api.kubeconfig];
  const { code, stderr } = await lab.host('n1').cli([...connect, '--pool', '10.77.0.230/32']);
  assert.match(stderr, /Cilium's LB-IPAM also serves the Services without a class .*IPPool lan/);
  assert.notEqual(code, 0);
});

test("the chart's notes warn of kube-vip and MetalLB where they compete", async () => {
  const kubeVip = '--image=lab.invalid/kube-vip:v1';
  const metalLb = '--image=lab.invalid/metallb/controller:v1';
  await asAdmin(`kubectl -n kube-system run control-plane ${kubeVip} --env=cp_enable=true
    kubectl -n kube-system run own-class ${kubeVip} --env=svc_enable=true --env=lb_class_only=true
    kubectl -n kube-system run other-class ${metalLb} -- --lb-class=other`);
  assert.doesNotMatch(await chartNotes(), /WARNING: (kube-vip|MetalLB)/);
  await asAdmin(`kubectl -n kube-system run services ${kubeVip} --env=svc_enable=true
    kubectl -n kube-system run controller ${metalLb}`);
  assert.match(await chartNotes(), /WARNING: MetalLB.*WARNING: kube-vip .*kube-system\/services/s);
  assert.doesNotMatch(await chartNotes('--set services.classOnly=true'), /WARNING/);
});
