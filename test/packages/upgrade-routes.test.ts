/** With graceful restart, a package upgrade keeps the ECMP routes, and `maintain` ends them. */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { after, before, test } from 'node:test';
import { BgpRouter, HOST_ASN, ROUTER_ASN, withoutPassword } from '../lab/harness/bgp-router.ts';
import type { Booted } from '../lab/harness/booted.ts';
import type { Child } from '../lab/harness/children.ts';
import { patienceMs, until } from '../lab/harness/clock.ts';
import type { InitResult } from '../lab/harness/cluster.ts';
import { KubeApi } from '../lab/harness/kube-api.ts';
import { addNode } from '../lab/harness/kube-node.ts';
import { createLab, type Lab } from '../lab/harness/lab.ts';
import { SERVICE_PORT, serveOnEachHost } from '../lab/harness/service-cluster.ts';
import { Traffic } from '../lab/harness/traffic.ts';
import { hashByHeaders, monitorRoutes, restartsEnded } from '../lab/services/routed-site.ts';
import { bootAll, packages, statusOn } from './debian.ts';

const STREAMS = 30;
const vip = '10.77.1.1';
const install = ['sh', '-c', `dpkg -i ${packages}/holdfast_*.deb 2>&1`];

let lab: Lab;
let hosts: readonly [Booted, ...Booted[]];
let router: BgpRouter;
let monitor: Child;

const onAll = (argv: readonly string[]): Promise<string[]> =>
  Promise.all(hosts.map((host) => host.must(argv, { timeoutMs: 3 * patienceMs })));

before(async () => {
  lab = await createLab({ routed: true, ipv6: true });
  hosts = (await bootAll(lab)) as typeof hosts;
  router = await BgpRouter.start(lab, 'frr', (config) =>
    // The guide's interval for Services, which `--bfd` cannot set. The slower end's applies.
    withoutPassword(config).replaceAll('-interval 100', '-interval 300'),
  );
  monitor = monitorRoutes(lab, router);
  await Promise.all([onAll(install), hashByHeaders(router), serveOnEachHost(lab)]);
  const api = await KubeApi.start(lab.client);
  for (const host of lab.hosts) await addNode(api, host);
  const [first, ...others] = hosts;
  const { token, caHash } = (await first.json(['holdfast', 'init', '--now'])) as InitResult;
  const flags = `--token ${token} --ca-hash ${caHash} --now`;
  for (const host of others) await host.sh(`holdfast join ${lab.host('n1').address}:7443 ${flags}`);
  for (const path of [api.kubeconfig, join(dirname(api.kubeconfig), 'apiserver.crt')]) {
    const input = readFileSync(path, 'utf8');
    await first.must(['sh', '-c', `mkdir -p ${dirname(path)} && cat >${path}`], { input });
  }
  const session = `--bgp-as ${HOST_ASN} --bgp-peer-as ${ROUTER_ASN} --bfd --bgp-graceful-restart`;
  await first.sh(`holdfast bgp peer add gateway ${session}`);
  await first.sh(`holdfast pool add routed ${vip}/32 --announce bgp --ecmp`);
  await first.sh(`holdfast kubernetes connect --no-discovery --kubeconfig ${api.kubeconfig}`);
  await api.createService('web');
  await api.addEndpoint('web');
  await router.waitFor(vip, ['n1', 'n2', 'n3']);
});
after(() => lab?.close());

async function settled(): Promise<void> {
  for (const host of hosts) {
    let seen: unknown;
    const isHealthy = async (): Promise<boolean> => {
      const { verdict, warnings } = await statusOn(host);
      seen = warnings;
      return verdict === 'healthy';
    };
    await until(isHealthy, { everyMs: 500, what: 'HEALTHY', saw: () => seen });
  }
  await restartsEnded(router, hosts.length);
}

test('an upgrade of all hosts at once changes no route and fails no client', async (context) => {
  await settled();
  const target = { address: vip, port: SERVICE_PORT, everyMs: 20, streams: STREAMS };
  const traffic = await Traffic.start(lab.client, target);
  await until(async () => (await traffic.report()).openStreams === STREAMS, { what: 'streams' });
  const invocation = 'systemctl show holdfast -p InvocationID'.split(' ');
  const former = await onAll(invocation);
  const changes = monitor.log();
  assert.match(changes, /nexthop/);

  const outputs = await onAll(install);
  await settled();

  const { successes, failures, streamEnds } = await traffic.stop();
  for (const id of await onAll(invocation)) assert.ok(!former.includes(id), outputs.join('\n'));
  const logs = await onAll('journalctl -u holdfast -n 40 -o cat'.split(' '));
  const later = monitor.log().slice(changes.length);
  assert.equal(later, '', [later, ...logs].join('\n'));
  assert.deepEqual([...failures, ...streamEnds], []);
  context.diagnostic(`${successes.length} connections`);
});

test('`maintain` withdraws the routes of a member until it ends', async () => {
  const [first] = hosts;
  await first.sh('holdfast maintain n1');
  await router.waitFor(vip, ['n2', 'n3']);
  await first.sh('systemctl restart holdfast && holdfast maintain n1 --end');
  await router.waitFor(vip, ['n1', 'n2', 'n3']);
});
