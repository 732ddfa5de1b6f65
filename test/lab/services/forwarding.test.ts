/** Placement of Service VIPs with a real API server and a real kube-proxy on each host. */
import assert from 'node:assert/strict';
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import type { DoctorDocument } from '../../../src/cli/doctor/check.ts';
import { binary } from '../../kubernetes/binaries.ts';
import { askStatus } from '../harness/agent-view.ts';
import { ApiServer, apiServerPort } from '../harness/api-server.ts';
import { asUnit } from '../harness/as-unit.ts';
import type { Child } from '../harness/children.ts';
import { lasting, until } from '../harness/clock.ts';
import { Cluster } from '../harness/cluster.ts';
import type { Host } from '../harness/host.ts';
import { KubeApi } from '../harness/kube-api.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { scan } from '../harness/seeded-services.ts';
import { untilHealthy, untilStatus, untilWarning } from '../harness/service.ts';

const slices = '/apis/discovery.k8s.io/v1/namespaces/default/endpointslices';
const rbac = '/apis/rbac.authorization.k8s.io/v1';
const proxies = new Map<Host, Child>();
const vips: string[] = [];

let lab: Lab;
let api: KubeApi;
let [n1, n2, n3] = [] as unknown as [Host, Host, Host];

before(async () => {
  lab = await createLab();
  [n1, n2, n3] = [lab.host('n1'), lab.host('n2'), lab.host('n3')];
  for (const host of lab.hosts) host.agentWrapper = asUnit([host.directory]);
  [api] = await Promise.all([KubeApi.start(lab.client), ApiServer.startAll(lab.hosts)]);
  for (const { name, address } of [...lab.hosts, { name: 'misnamed', address: '10.77.0.99' }]) {
    const status = { addresses: [{ type: 'InternalIP', address }] };
    await api.call('POST', '/api/v1/nodes', { metadata: { name }, status });
  }
  for (const host of [n1, n2]) startProxy(host);
  await Cluster.form(lab);
  await n1.must(['pool', 'add', 'main', '10.77.0.200-10.77.0.220']);
  await n1.must(['kubernetes', 'connect', '--no-discovery', '--kubeconfig', api.kubeconfig]);
});
after(() => lab?.close());

/** The conntrack flags keep it from changing settings that all namespaces share. */
function startProxy(
  host: Host,
  nodeName = host.name,
  kubeconfig = api.kubeconfig,
  env: Readonly<Record<string, string>> = {},
): void {
  const argv = [
    binary('kube-proxy'),
    `--kubeconfig=${kubeconfig}`,
    `--hostname-override=${nodeName}`,
    `--nodeport-addresses=${host.address}/32`,
    '--proxy-mode=nftables',
    '--masquerade-all',
    '--conntrack-max-per-core=0',
    '--conntrack-tcp-timeout-established=0',
    '--conntrack-tcp-timeout-close-wait=0',
    '--oom-score-adj=0',
  ];
  proxies.set(host, host.spawn(argv, { log: 'kube-proxy', env }));
}

function endpointsOn(...hosts: Host[]): object[] {
  return hosts.map(({ name, address }) => ({ addresses: [address], nodeName: name }));
}

async function expose(
  name: string,
  host: Host,
  externalTrafficPolicy = 'Cluster',
): Promise<string> {
  const vip = `10.77.0.${200 + vips.length}`;
  vips.push(vip);
  await api.call('POST', slices, {
    metadata: { name, labels: { 'kubernetes.io/service-name': name } },
    addressType: 'IPv4',
    endpoints: endpointsOn(host),
    ports: [{ name: '', port: apiServerPort }],
  });
  await api.createService(name, { loadBalancerIP: vip, externalTrafficPolicy });
  return vip;
}

/** Waits until a client reaches every VIP, and returns their holders. */
async function served(): Promise<string[]> {
  for (const vip of vips) {
    await until(async () => (await lab.client.fetch(`line://${vip}:80/whoami`)).error === null, {
      what: `a reply from ${vip}`,
    });
  }
  return [...(await scan(lab, vips)).values()];
}

function untilProxy(host: Host, health: string): Promise<unknown> {
  return untilStatus(host, `a proxy that is ${health}`, (it) => it.services?.proxy === health);
}

function untilImpaired(...names: string[]): Promise<unknown> {
  return untilStatus(
    n1,
    `impaired members: ${names}`,
    ({ services }) => `${services?.impaired?.map(({ name }) => name).sort()}` === names.join(),
  );
}

async function doctor(host: Host): Promise<string | undefined> {
  const { checks } = JSON.parse(
    (await host.cli(['doctor', '-o', 'json'])).stdout,
  ) as DoctorDocument;
  return checks.find(({ name }) => name === 'service-forwarding')?.status;
}

async function untilDegraded(warning: RegExp): Promise<void> {
  await Promise.all(lab.hosts.map((host) => untilWarning(host, warning)));
  for (const host of lab.hosts) assert.equal((await askStatus(host)).verdict, 'degraded');
}

function allow(role: string): Promise<unknown> {
  return api.call('POST', `${rbac}/clusterrolebindings`, {
    metadata: { name: `late-${role}` },
    roleRef: { kind: 'ClusterRole', name: role },
    subjects: [{ kind: 'ServiceAccount', namespace: 'default', name: 'late' }],
  });
}

/** A kubeconfig with which kube-proxy can start, but cannot list Services. */
async function restrictedKubeconfig(): Promise<string> {
  const accounts = '/api/v1/namespaces/default/serviceaccounts';
  await api.call('POST', accounts, { metadata: { name: 'late' } });
  await api.call('POST', `${rbac}/clusterroles`, {
    metadata: { name: 'nodes' },
    rules: [{ apiGroups: [''], resources: ['nodes'], verbs: ['get', 'list', 'watch'] }],
  });
  await allow('nodes');
  const { status } = await api.call<{ status: object }>('POST', `${accounts}/late/token`, {});
  const config = JSON.parse(readFileSync(api.kubeconfig, 'utf8'));
  config.users[0].user.token = (status as { token: string }).token;
  const path = join(n3.directory, 'kube-proxy.conf');
  writeFileSync(path, JSON.stringify(config), { mode: 0o600 });
  return path;
}

test('a node without kube-proxy gets no VIP', async () => {
  await Promise.all([untilProxy(n1, 'ready'), untilProxy(n2, 'ready')]);
  await untilImpaired('n3');
  for (const name of ['a', 'b', 'c', 'd']) await expose(name, n1);
  assert.deepEqual((await served()).sort(), ['n1', 'n1', 'n2', 'n2']);
  await untilHealthy(lab.hosts);
  assert.deepEqual([await doctor(n1), await doctor(n3)], ['ok', 'warn']);
});

test('a node that does not forward IP packets loses its VIPs, and doctor names why', async () => {
  await n2.setForwarding(0);
  assert.match((await n2.cli(['doctor'])).stdout, /net\.ipv4\.ip_forward is 0, so this node/);
  assert.deepEqual(await served(), ['n1', 'n1', 'n1', 'n1']);
  await n2.setForwarding(1);
  await untilImpaired('n3');
  await until(
    async () => {
      await n2.must(['service', 'rebalance']);
      return (await served()).filter((name) => name === 'n2').length === 2;
    },
    { everyMs: 500, what: 'the VIPs to return' },
  );
});

test('nor does a node whose kube-proxy can write only its IPv6 rules', async () => {
  const directory = join(n3.directory, 'broken');
  mkdirSync(directory);
  const nft = `#!/bin/sh
    PATH=\${PATH#*:}
    case "$*" in *'-f -') ;; *) exec nft "$@";; esac
    rules=$(cat)
    case "$rules" in *'add rule ip kube-proxy'*) exit 1;; esac
    printf '%s\\n' "$rules" | nft "$@"`;
  writeFileSync(join(directory, 'nft'), nft, { mode: 0o755 });
  startProxy(n3, n3.name, api.kubeconfig, { PATH: `${directory}:${process.env.PATH}` });
  const hasIpv6Rules = async (): Promise<boolean> => {
    const { stdout } = await n3.exec(['curl', '--noproxy', '*', 'http://127.0.0.1:10249/metrics']);
    return /rules_last_timestamp_seconds\{ip_family="IPv6"\} [1-9]/.test(stdout);
  };
  await until(hasIpv6Rules, { everyMs: 250, what: 'the IPv6 rules' });
  await lasting(5_000);
  assert.equal((await askStatus(n3)).services?.proxy, 'starting');
  proxies.get(n3)?.signalGroup('SIGKILL');
  await untilProxy(n3, 'absent');
});

test('nor does a node whose kube-proxy reports 200 before it has synchronized', async () => {
  startProxy(n3, 'misnamed', await restrictedKubeconfig());
  await untilProxy(n3, 'starting');
  await lasting(3_000);
  assert.equal((await askStatus(n3)).services?.proxy, 'starting');
  const url = 'http://127.0.0.1:10256/healthz';
  assert.equal((await n3.exec(['curl', '--fail', '--noproxy', '*', url])).code, 0);
  assert.match(await n2.must(['service', 'rebalance']), /^no Service VIP needs to move/);
});

test('once it has, VIPs do not move to it at once, except on request', async () => {
  const holders = await served();
  await allow('system:node-proxier');
  await untilImpaired();
  assert.deepEqual(await served(), holders);
  assert.match(await n2.must(['service', 'rebalance']), /^moved 1 Service VIP/);
  assert.ok((await served()).includes('n3'));
});

test('a Local VIP whose holder has no endpoint in kube-proxy is degraded, and moves', async () => {
  const vip = await expose('local', n3, 'Local');
  await untilDegraded(/is not forwarded: n3 holds it, but its kube-proxy has no local endpoint/);
  await api.call('PATCH', `${slices}/local`, { endpoints: endpointsOn(n2, n3) });
  assert.equal((await served())[vips.indexOf(vip)], 'n2');
  await api.call('PATCH', `${slices}/local`, { endpoints: endpointsOn(n2) });
  await untilImpaired();
  await untilHealthy(lab.hosts);
});

test('a Node that is not ready degrades its VIPs on every member', async () => {
  const setReady = (status: string): Promise<unknown> =>
    api.call('PATCH', '/api/v1/nodes/n1/status', {
      status: { conditions: [{ type: 'Ready', status }] },
    });
  await setReady('Unknown');
  await untilDegraded(
    /rules of n1 may be outdated: its Node is not ready; this affects Service VIP/,
  );
  await setReady('True');
  await untilHealthy(lab.hosts);
});

test('a node whose kube-proxy has died gets no new VIP, and later loses its own', async () => {
  proxies.get(n3)?.signalGroup('SIGKILL');
  await untilWarning(n1, /n3 is avoided for Service VIPs: its kube-proxy has stopped/);
  const vip = await expose('e', n1);
  assert.notEqual((await served())[vips.indexOf(vip)], 'n3');
  await untilStatus(n3, 'the VIPs to leave', ({ services }) => services?.heldHere === 0);
  assert.ok(!(await served()).includes('n3'));
  await untilHealthy(lab.hosts);
  assert.match(await n1.must(['events']), /service proxy of n3 is failing/);
});

test('an API outage moves nothing, nor does the loss of every kube-proxy', async () => {
  const holders = await served();
  await api.killServer();
  await lasting(5_000);
  for (const host of [n1, n2]) assert.equal((await askStatus(host)).services?.proxy, 'ready');
  for (const host of [n1, n2]) proxies.get(host)?.signalGroup('SIGKILL');
  await untilImpaired('n1', 'n2', 'n3');
  assert.deepEqual(await served(), holders);
  assert.equal(await doctor(n3), 'warn');
});
