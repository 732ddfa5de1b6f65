/** Migration from stand-ins for kube-vip and MetalLB, against a real API server. */
import assert from 'node:assert/strict';
import { existsSync, mkdirSync, rmSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { test } from 'node:test';
import type { V1DaemonSetList, V1Deployment, V1Lease, V1Service } from '@kubernetes/client-node';
import { askStatus } from '../harness/agent-view.ts';
import { ApiServer } from '../harness/api-server.ts';
import { until } from '../harness/clock.ts';
import { Cluster } from '../harness/cluster.ts';
import type { Host } from '../harness/host.ts';
import { KubeApi } from '../harness/kube-api.ts';
import { createLab, logTails } from '../harness/lab.ts';
import { assertNeverTwo, Observer } from '../harness/observer.ts';
import { failure } from '../harness/shell.ts';
import {
  daemonSets,
  Kubelets,
  kubeVipContainer,
  manifestOf,
  namespace,
  nodeName,
  prepareNodes,
  workload,
} from './kubelets.ts';

const leases = `/apis/coordination.k8s.io/v1/namespaces/${namespace}/leases`;
const deployments = `/apis/apps/v1/namespaces/${namespace}/deployments`;
const services = '/api/v1/namespaces/default/services';
const published = { pooled: '10.77.0.205', outside: '10.77.0.230' };
const addresses = Object.values(published);

const metalLb = (range: string): string => `kind: IPAddressPool
metadata: {name: main}
spec: {addresses: [${range}]}
---
kind: L2Advertisement
metadata: {name: all}
spec: {ipAddressPools: [main], interfaces: [eth0]}
---
kind: IPAddressPool
metadata: {name: unannounced}
spec: {addresses: [10.79.1.0/28], autoAssign: false}
`;

test('migration in Kubernetes', async (t) => {
  await using lab = await createLab();
  const [n1, n2, n3] = lab.hosts as [Host, Host, Host];
  const api = await KubeApi.start(lab.client);
  await ApiServer.startAll(lab.hosts);
  await prepareNodes(api, lab.hosts);
  for (const [name, ip] of Object.entries(published)) {
    await api.createService(name);
    await api.addEndpoint(name);
    await api.call('PATCH', `${services}/${name}/status?fieldManager=kube-vip`, {
      metadata: { annotations: { 'kube-vip.io/vipHost': nodeName(n1) } },
      status: { loadBalancer: { ingress: [{ ip, ports: [{ port: 80, protocol: 'TCP' }] }] } },
    });
  }
  const data = { 'range-global': '10.77.0.200-10.77.0.210' };
  await api.call('POST', '/api/v1/namespaces/kube-system/configmaps', {
    metadata: { name: 'kubevip' },
    data,
  });
  const cluster = await Cluster.initialise(lab, n1, ['--beside']);
  for (const host of [n2, n3]) await cluster.join(host, n1);
  await cluster.settled();
  const observer = await Observer.start(lab, [lab.vip, ...addresses]);
  await using kubelets = new Kubelets(lab, api, addresses);

  let hasFailed = false;
  const step = (name: string, action: () => Promise<void>): Promise<void> =>
    t.test(name, async () => {
      assert.ok(!hasFailed, 'an earlier step failed');
      await action().catch((cause: unknown) => {
        hasFailed = true;
        throw new Error(`${cause}\n${logTails(lab, 1_000)}`, { cause });
      });
    });
  const migrate = async (
    host: Host,
    args: readonly string[],
    code: number,
    expected: RegExp,
  ): Promise<void> => {
    const outcome = await host.cli(['migrate', ...args]);
    assert.equal(outcome.code, code, failure(outcome));
    assert.match(outcome.stderr + outcome.stdout, expected);
  };
  const run = (host: Host): string[] => [
    'run',
    '--kubeconfig',
    api.kubeconfig,
    '--kube-vip',
    manifestOf(host),
  ];
  const podsRun = (count: number): Promise<unknown> =>
    until(() => kubelets.running.size === count, { what: `${count} pods` });
  const install = (host: Host, manifest: object): void => {
    mkdirSync(dirname(manifestOf(host)), { recursive: true });
    writeFileSync(manifestOf(host), JSON.stringify(manifest));
  };
  const leaseHolder = async (): Promise<string | undefined> =>
    (await api.call<V1Lease>('GET', `${leases}/plndr-cp-lock`)).spec?.holderIdentity;
  const assertServices = async (heldByHoldfast: number): Promise<void> => {
    assert.equal((await askStatus(n1)).services?.states.held ?? 0, heldByHoldfast);
    for (const [name, ip] of Object.entries(published)) {
      const { status } = await api.call<V1Service>('GET', `${services}/${name}`);
      assert.equal(status?.loadBalancer?.ingress?.[0]?.ip, ip);
      await observer.waitForHolder(ip);
      assertNeverTwo(await observer.report(ip));
    }
  };

  await step('MetalLB: Services keep their addresses, and return', async () => {
    await api.call(
      'POST',
      daemonSets,
      workload('DaemonSet', 'speaker', { image: 'metallb/speaker:v1' }),
    );
    await api.call(
      'POST',
      deployments,
      workload('Deployment', 'controller', { image: 'metallb/controller:v1' }),
    );
    const replicas = async (): Promise<unknown> =>
      (await api.call<V1Deployment>('GET', `${deployments}/controller`)).spec?.replicas;
    await podsRun(3);
    const file = join(lab.directory, 'metallb.yaml');
    const args = ['run', '--kubeconfig', api.kubeconfig, '--metallb', file];
    writeFileSync(file, metalLb('10.77.0.200/29'));
    await migrate(n1, args, 1, /BLOCKING.*default\/outside +loses 10.77.0.230/);
    writeFileSync(file, metalLb('10.77.0.200-10.77.0.240, 10.79.0.0/28'));
    await migrate(n1, [...args, '--stop', 'false'], 1, /rolled back/);
    await assertServices(0);
    await migrate(n1, args, 0, /serves 2 Services/);
    assert.deepEqual([kubelets.running.size, await replicas()], [0, 0]);
    await assertServices(2);
    await migrate(n1, ['rollback'], 0, /resuming/);
    await podsRun(3);
    assert.equal(await replicas(), 1);
    await assertServices(0);
    await api.call('DELETE', `${daemonSets}/speaker`);
    await podsRun(0);
  });

  await step('static pods: Services move with the last one', async () => {
    const spec = { containers: [kubeVipContainer({ vip_arp: 'true', svc_enable: 'true' })] };
    for (const host of [n1, n2]) install(host, { kind: 'Pod', metadata: { namespace }, spec });
    await podsRun(2);
    await migrate(n1, run(n1), 0, /until it has stopped on node-n2/);
    await migrate(n1, ['finish'], 1, /still serves the Services/);
    await assertServices(0);
    await migrate(n2, run(n2), 0, /serves 2 Services/);
    await assertServices(2);
    for (const host of [n1, n2]) await migrate(host, ['rollback'], 0, /again/);
    await assertServices(0);
    for (const host of [n1, n2]) rmSync(manifestOf(host));
    await podsRun(0);
  });

  await step('DaemonSet: a missing Lease stops the run', async () => {
    const variables = {
      address: lab.vip,
      vip_arp: 'true',
      cp_enable: 'true',
      svc_enable: 'true',
      cp_namespace: 'kube-system',
    };
    const daemonSet = workload('DaemonSet', 'kube-vip', kubeVipContainer(variables));
    for (const host of lab.hosts) install(host, daemonSet);
    await api.call('POST', daemonSets, daemonSet);
    await migrate(n1, run(n1), 1, /Lease lb-system\/plndr-cp-lock does not exist/);
    assert.ok(existsSync(manifestOf(n1)));
  });

  await step('DaemonSet: its pods end, and another host can roll back', async () => {
    const spec = { holderIdentity: nodeName(n1), leaseDurationSeconds: 60 };
    await api.call('POST', leases, { metadata: { name: 'plndr-cp-lock' }, spec });
    await observer.waitForHolder(lab.vip);
    await migrate(n1, run(n1), 0, /serves 2 Services/);
    assert.deepEqual([kubelets.running.size, await leaseHolder()], [0, 'holdfast-n1']);
    await assertServices(2);
    await migrate(n2, run(n2), 0, /has stopped/);
    await migrate(n2, ['rollback'], 0, /again/);
    assert.equal(await leaseHolder(), nodeName(n2));
    await assertServices(0);
  });

  await step('DaemonSet: finish verifies that it is gone', async () => {
    await migrate(n2, run(n2), 0, /serves 2 Services/);
    await assertServices(2);
    const select = (nodeSelector: object): Promise<unknown> =>
      api.call('PATCH', `${daemonSets}/kube-vip`, {
        spec: { template: { spec: { nodeSelector } } },
      });
    await select({ 'holdfast/suspended': null, redeployed: 'true' });
    await migrate(n2, ['finish'], 1, /is active again/);
    await select({ 'holdfast/suspended': 'true' });
    await migrate(n2, ['finish'], 0, /complete/);
    assert.deepEqual((await api.call<V1DaemonSetList>('GET', daemonSets)).items, []);
    assertNeverTwo(await observer.report(lab.vip));
  });
});
