/** Services on the control-plane VIPs, in a cluster without a pool. n2 uses iptables mode. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import type { V1Service, V1ServiceList } from '@kubernetes/client-node';
import type { KubernetesStatus } from '../../../src/cluster/kubernetes.ts';
import type { StatusDocument } from '../../../src/cluster/status/document.ts';
import { until, untilPasses } from '../harness/clock.ts';
import type { Host } from '../harness/host.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { ProxiedCluster, shell } from '../harness/proxied-cluster.ts';

let lab: Lab;
let cluster: ProxiedCluster;

async function status(): Promise<StatusDocument> {
  return JSON.parse((await lab.host('n3').cli(['status', '-o', 'json'])).stdout);
}

async function untilVerdict(verdict: string, warning = /^/): Promise<void> {
  let seen = '';
  await until(
    async () => {
      const now = await status();
      seen = `${now.verdict}: ${now.warnings.join('\n')}`;
      return now.verdict === verdict && warning.test(seen);
    },
    { everyMs: 500, what: `${verdict} ${warning}`, saw: () => seen },
  );
}

async function ingressOf(name: string): Promise<string[]> {
  type Service = { status: { loadBalancer: { ingress?: { ip: string }[] } } };
  const path = `/api/v1/namespaces/default/services/${name}`;
  const { ingress = [] } = (await cluster.api.call<Service>('GET', path)).status.loadBalancer;
  return ingress.map(({ ip }) => ip);
}

async function untilRefused(name: string, reason: RegExp): Promise<void> {
  let seen = '';
  await until(
    async () => {
      const { stdout } = await lab.host('n1').cli(['kubernetes', 'status', '-o', 'json']);
      const now = JSON.parse(stdout || '{}') as KubernetesStatus;
      const problems = now.connected ? now.controller.problems : [];
      seen = problems.find(({ service }) => service === `default/${name}`)?.message ?? '';
      return reason.test(seen) && (await ingressOf(name)).length === 0;
    },
    { everyMs: 300, what: `${name} to be refused`, saw: () => seen },
  );
}

async function untilApiServed(): Promise<void> {
  for (const vip of lab.vips) {
    const api = `https://${vip.includes(':') ? `[${vip}]` : vip}:6443/readyz`;
    await untilPasses(() => shell(lab.client, `curl -gskf --noproxy '*' --max-time 1 '${api}'`));
  }
}

/** The client keeps its neighbor cache, so this depends on the new holder's announcement. */
async function untilBothServed(holder: Host): Promise<void> {
  await untilApiServed();
  for (const vip of lab.vips) {
    await until(async () => (await cluster.get(vip)) !== null, { what: `the Service at ${vip}` });
    for (const host of cluster.members) {
      const hasIt = (await shell(host, 'ip -o addr')).includes(` ${vip}/`);
      assert.equal(hasIt, host === holder, `${vip} on ${host.name}`);
    }
  }
}

async function moveTo(host: Host): Promise<void> {
  await host.must(['transfer', host.name]);
  await untilBothServed(host);
}

before(async () => {
  lab = await createLab({ hosts: 4, ipv6: true });
  cluster = await ProxiedCluster.form(lab, 'voter');
  const n1 = lab.host('n1');
  const document = (await n1.json(['get', 'spec'])) as { spec: { vips: object[] } };
  const services = ['default/ingress', 'default/clash', 'default/local', 'default/later'];
  const vips = document.spec.vips.map((vip) => ({ ...vip, services }));
  const input = JSON.stringify({ ...document, spec: { ...document.spec, vips, pools: [] } });
  await n1.must(['apply', '-f', '-', '--yes'], { input });
  await cluster.expose('ingress', [4]);
});

after(() => lab[Symbol.asyncDispose]());

test('a Service gets the VIPs only when every voter is a Node', async () => {
  await untilRefused('ingress', /can move to n\d.*matches no Kubernetes Node/);
  await cluster.addNodes();
  await untilBothServed(lab.host('n1'));
  assert.deepEqual(await ingressOf('ingress'), lab.vips);
});

test('port collisions and Services that are not named are refused', async () => {
  await cluster.expose('clash', [4], { spec: { ports: [{ name: 'http', port: 6443 }] } });
  await cluster.api.createService('other', {}, { 'holdfast/addresses': lab.vips[0] });
  await untilRefused('clash', /the frontend kube-apiserver has its port 6443\/tcp/);
  await untilRefused('other', /is a VIP of the spec/);
  assert.equal((await cluster.check('clash')).firstFailure?.step, 'address');
  await cluster.remove('clash', 'other');
  const added = await lab
    .host('n1')
    .cli(['frontend', 'add', 'web', '--vip', `${lab.vips[0]}`, '--port', '80']);
  assert.match(added.stderr, /the frontend web and the Service default\/ingress would both use/);
});

test('the frontend and the Service follow the leader, also for clients on nodes', async () => {
  await moveTo(lab.host('n2'));
  for (const host of cluster.members) {
    for (const vip of lab.vips) {
      await until(async () => (await cluster.get(vip, host)) !== null, {
        what: `${vip} from ${host.name}`,
      });
    }
  }
  await untilVerdict('healthy');
  const listed = await cluster.vips('ingress');
  assert.deepEqual(
    listed.map(({ state, holder }) => `${state} ${holder}`),
    ['held n2', 'held n2'],
  );
  const { verdict, steps } = await cluster.check('ingress');
  assert.equal(verdict, 'ok', JSON.stringify(steps));
  const passed = steps.filter(({ message }) => /forwards a SYN|are answered/.test(message));
  assert.equal(passed.length, 4, JSON.stringify(steps));
});

test('a holder that cannot reach the pods is reported', async () => {
  const n2 = lab.host('n2');
  await cluster.podRoutes(n2, 'del');
  assert.equal(await cluster.get(`${lab.vips[0]}`), null);
  await untilVerdict('degraded', /n2 holds it, but other members cannot connect to port 80/);
  assert.equal((await cluster.check('ingress')).verdict, 'fail');
  await cluster.podRoutes(n2, 'add');
  await untilVerdict('healthy');
});

test('a Local Service is served only while the leader has a pod', async () => {
  const spec = { externalTrafficPolicy: 'Local', ports: [{ name: 'http', port: 81 }] };
  await cluster.expose('local', [1], { spec });
  await untilVerdict('degraded', /n2 holds it, but externalTrafficPolicy is Local/);
  // A new Service reaches the members and kube-proxy at different times.
  await until(async () => (await cluster.check('local')).firstFailure?.step === 'holder', {
    what: 'the check to name the holder',
  });
  assert.equal((await cluster.check('ingress')).verdict, 'ok');
  await moveTo(lab.host('n1'));
  await shell(lab.client, `curl -sf --noproxy '*' --max-time 9 http://${lab.vips[0]}:81/`);
  await untilVerdict('healthy');
  await cluster.remove('local');
});

test("an older Service that adds another's port is the one that loses the VIPs", async () => {
  const later = { name: 'http', port: 82 };
  const reachesLater = async (): Promise<void> => {
    for (const host of [lab.vips[0], `[${lab.vips[1]}]`])
      await shell(lab.client, `curl -gsf --noproxy '*' --max-time 5 'http://${host}:82/'`);
  };
  await cluster.expose('later', [4], { spec: { ports: [later] } });
  await untilPasses(reachesLater);

  const path = '/api/v1/namespaces/default/services/ingress';
  const { spec } = await cluster.api.call<{ spec: { ports: object[] } }>('GET', path);
  const setPorts = (ports: readonly object[]) =>
    cluster.api.call('PATCH', path, { spec: { ports } });
  await setPorts([...spec.ports, { ...later, name: 'clash' }]);
  await untilRefused('ingress', /the Service default\/later has its port 82\/tcp/);
  assert.deepEqual(await ingressOf('later'), lab.vips);
  // Port 80 is closed once kube-proxy has removed the rules of the edited Service.
  for (const vip of lab.vips)
    await until(async () => (await cluster.get(vip)) === null, {
      what: `port 80 of ${vip} to close`,
    });
  await reachesLater();

  await setPorts(spec.ports);
  await untilBothServed(lab.host('n1'));
  await reachesLater();
  await cluster.remove('later');
});

test("kube-proxy's IPVS mode withdraws the address, also after a reboot", async () => {
  const n1 = lab.host('n1');
  await shell(n1, 'ip link add kube-ipvs0 type bridge');
  await untilRefused('ingress', /IPVS mode/);
  await untilVerdict('degraded', /IPVS mode/);

  // After a reboot, the agents run before kube-proxy has created its interface.
  await Promise.all(cluster.members.map((host) => host.killAgent()));
  await Promise.all([...cluster.proxies.values()].map((proxy) => proxy.stop()));
  await shell(n1, 'ip link del kube-ipvs0');
  const path = '/api/v1/namespaces/default/services';
  const { metadata } = await cluster.api.call<V1ServiceList>('GET', path);
  await Promise.all(cluster.members.map((host) => host.startAgent()));
  await untilRefused('ingress', /IPVS mode.*if its mode has changed/);
  await n1.must(['transfer', 'n1']);
  await untilRefused('ingress', /IPVS mode.*if its mode has changed/);
  const written = await cluster.api.versionsSince<V1Service>(path, `${metadata?.resourceVersion}`);
  assert.deepEqual(
    written.flatMap(({ status }) => status?.loadBalancer?.ingress ?? []),
    [],
  );
  await untilApiServed();

  for (const host of cluster.members) cluster.startProxy(host);
  await until(async () => (await ingressOf('ingress')).length === 2, { what: 'the addresses' });
  await untilBothServed(n1);
});

test("after a crash, only the new holder's kube-proxy serves outside clients", async () => {
  const n1 = lab.host('n1');
  await n1.killAgent();
  const successor = await until(
    async () => {
      const { leader } = (await status()).cluster;
      return leader !== null && leader !== 'n1' && lab.host(leader);
    },
    { what: 'a new leader' },
  );
  for (const vip of lab.vips) {
    await until(async () => (await cluster.get(vip)) !== null, { what: `${successor.name}` });
    await shell(lab.client, `ip neigh replace ${vip} lladdr ${n1.mac} dev eth0 nud permanent`);
    assert.equal(await cluster.get(vip), null, `${vip} through the former holder`);
  }
});
