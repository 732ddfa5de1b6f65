/**
 * A pool's gateway as clients see it, in both families, with a real API server and kube-proxy in
 * iptables and nftables mode. The nodes have no address on the pool's link, and have `strictARP`
 * and strict `rp_filter`. The router is a stateful firewall. The agents have the unit's
 * capabilities.
 */
import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { harm, ServiceTraffic } from '../../kubernetes/service-traffic.ts';
import { lasting, patienceMs, until } from '../harness/clock.ts';
import { masquerading } from '../harness/cni-rules.ts';
import type { Host } from '../harness/host.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { inNamespace } from '../harness/namespace.ts';
import { Networks } from '../harness/networks.ts';
import { addPodObject, callerProgram, Partner } from '../harness/partner.ts';
import { shell } from '../harness/proxied-cluster.ts';
import { addRouter, defaultRoute, type Router } from '../harness/router.ts';
import { nodesIn, Sampler } from '../harness/sampler.ts';
import {
  addSecondNetwork,
  filterAtRouter,
  recreateSecondLink,
  secondMac,
  setStrictArp,
} from '../harness/second-network.ts';
import { untilHealthy, untilWarning } from '../harness/service.ts';
import { must } from '../harness/shell.ts';
import { podOf, SpreadCluster } from '../harness/spread-cluster.ts';

const vipsAt = (last: number): [string, string] => [`10.78.0.${last}`, `fd78::${last}`];
const [spread, local, cluster] = [vipsAt(200), vipsAt(201), vipsAt(202)];
const ranges = ['10.78.0.200-10.78.0.220', 'fd78::200-fd78::220'];
const gateway = ['10.78.0.254/24', 'fd78::254/64'];
const all = 'n2,n3,n4';

let lab: Lab;
let scene: SpreadCluster;
let router: Router;
let client: Sampler;
let n1: Host;
let partner: Partner;

before(async () => {
  lab = await createLab({ hosts: 4, ipv6: true });
  n1 = lab.host('n1');
  router = await addRouter(lab);
  await addSecondNetwork(lab, router, { hasAddresses: false });
  await filterAtRouter(router);
  await setStrictArp(lab.hosts);
  for (const host of lab.hosts) await defaultRoute(host, router);
  // As Talos's KubeSpan has.
  for (const host of lab.hosts)
    await shell(
      host,
      'for v in 4 6; do ip -$v rule add pref 32500 fwmark 0x40/0x60 blackhole; done',
    );
  scene = await SpreadCluster.form(lab);
  // It holds the control-plane VIP, so it cannot be drained.
  const labels = { 'node.kubernetes.io/exclude-from-external-load-balancers': '' };
  await scene.base.api.call('PATCH', '/api/v1/nodes/n1', { metadata: { labels } });
  client = await Sampler.start(router.client);
  await n1.must(['pool', 'add', 'dmz', ...ranges, '--interface', 'eth1', '--spread']);
  await Promise.all([
    scene.expose('spread', spread),
    scene.expose('local', local, { annotations: { 'holdfast/spread': 'false' } }),
    scene.expose('cluster', cluster, { spec: { externalTrafficPolicy: 'Cluster' } }),
  ]);
});
after(() => lab?.close());

async function setGateway(addresses: readonly string[]): Promise<void> {
  const document = (await n1.json(['get', 'spec'])) as { spec: { pools: { name: string }[] } };
  document.spec.pools = document.spec.pools.map((pool) =>
    pool.name === 'dmz' ? { ...pool, gateway: addresses } : pool,
  );
  const file = join(n1.directory, 'spec.json');
  writeFileSync(file, JSON.stringify(document));
  await n1.must(['apply', '-f', file, '--yes']);
}

async function untilServed(from = client): Promise<void> {
  await from.untilNodes([...spread, ...cluster], all);
  await from.untilNodes(local, /^n\d$/);
}

async function returnRoutes(): Promise<string[]> {
  const { steps } = await scene.base.check('cluster');
  return steps
    .filter(({ step }) => step === 'return-route')
    .map(({ status, message, hint }) => `${status}: ${message}; ${hint}`);
}

async function holderOf(name: string): Promise<Host> {
  const [vip] = await scene.base.vips(name);
  return lab.host(vip?.holder ?? '');
}

const rulesOn = (host: Host): Promise<string> =>
  shell(
    host,
    `(nft list tables; for v in 4 6; do ip -$v rule; ip -$v route show table all; done) |
      grep -E 'holdfast_gateway|^480|table 185' || :`,
  );

async function untilEgress(host: Host, vips: readonly string[]): Promise<void> {
  const hasRules = async (): Promise<boolean> => {
    const rules = await shell(host, 'nft list ruleset');
    return vips.every((vip) => rules.includes(`route_vip_${vip.replaceAll(':', '_')}`));
  };
  await until(hasRules, { what: 'egress rules', saw: () => scene.base.check('out') });
}

test('without a gateway, `service check` and `doctor` name the setting', async () => {
  const isWarned = (line: string): boolean => /^warn: .*through eth0.*`gateway`/.test(line);
  let seen: string[] = [];
  await until(
    async () => {
      seen = await returnRoutes();
      return seen.filter(isWarned).length === 2;
    },
    { what: 'two warnings', saw: () => seen },
  );
  const { stdout } = await lab.host('n2').cli(['doctor']);
  assert.match(stdout, /pool dmz is on eth1, .* IPv4 clients leave through eth0/);
  assert.match(stdout, /pool dmz is on eth1, .* IPv6 clients leave through eth0/);
  for (const vip of cluster) {
    const replies = await client.replies(vip, { sources: [null], timeoutMs: 500 });
    assert.doesNotMatch(nodesIn(replies), /^n\d/);
  }
});

test('with it, routed clients are served with Cluster, Local and spread', async () => {
  await new Networks(lab).strictReversePath(lab.hosts);
  const { kubeconfig } = scene.base.api;
  const pool = ['--pool', ranges.join(), '--interface', 'eth1', '--gateway', gateway.join()];
  await n1.must([
    'kubernetes',
    'connect',
    '--no-discovery',
    '--crds',
    '--kubeconfig',
    kubeconfig,
    ...pool,
  ]);
  await untilServed();
  for (const vip of [...spread, ...local]) {
    for (const kind of [{}, { protocol: 'udp' }, { protocol: 'udp', bytes: 4_000 }] as const) {
      const [reply = ''] = await client.replies(vip, { sources: [null], ...kind });
      assert.match(reply, /^n\d (::ffff:)?(10\.79\.1\.2|fd79:1::2)$/, JSON.stringify([vip, kind]));
    }
  }
  await untilHealthy([n1]);
  const { steps } = await scene.base.check('cluster');
  const probed = steps.filter(({ step }) => step === 'service-proxy').map(({ message }) => message);
  assert.match(probed.join(), /^n\d forwards a SYN,n\d forwards a SYN$/);
  assert.match((await returnRoutes()).join('\n'), /^ok: .*10\.78\.0\.254.*\nok: .*fd78::254/);
});

test('clients on the link, on the management network, on nodes and in pods are served', async () => {
  await defaultRoute({ namespace: lab.client.namespace, address6: '' }, router);
  await untilServed(await Sampler.start(lab.client));
  await untilServed(await Sampler.start({ ...router.client, namespace: router.namespace }));
  const node = await holderOf('local');
  const pod = { ...node, ...podOf(node), adopt: node.adopt.bind(node) };
  for (const from of [node, pod])
    await (await Sampler.start(from)).untilNodes([...spread, ...local, ...cluster], /^[n\d,]+$/);
});

test('no connection is lost in a drain or while an agent restarts', async () => {
  const vips = [...spread, ...local, ...cluster];
  const options = { keptAtOnce: 9, everyMs: 100, silenceTimeoutMs: patienceMs };
  await using traffic = await ServiceTraffic.start(
    { client: router.client, logFile: (name) => lab.logFile(name) },
    vips,
    options,
  );
  const assertUnharmed = async (when: string): Promise<void> => {
    await traffic.served(10);
    await traffic.settled();
    for (const vip of vips) assert.deepEqual(harm(await traffic.report(vip)), {}, `${vip} ${when}`);
  };
  const drained = await holderOf('cluster');
  await n1.must(['member', 'drain', drained.name]);
  await until(async () => (await holderOf('cluster').catch(() => drained)) !== drained, {
    what: 'a move',
  });
  await assertUnharmed('after a drain');
  await n1.must(['member', 'undrain', drained.name]);
  const restarted = await holderOf('local');
  const rules = await rulesOn(restarted);
  await restarted.stopAgent(60_000);
  await restarted.must(['cleanup']);
  assert.equal(await rulesOn(restarted), rules);
  await assertUnharmed('without an agent');
  await restarted.startAgent();
  await untilHealthy([restarted]);
  await assertUnharmed('after a restart');
});

test('a pod connects out from its VIP through the gateway, and to pods as before', async () => {
  const [n2, vips] = [lab.host('n2'), vipsAt(203)];
  partner = await Partner.start({ ...lab, client: router.client as Host }, [
    '10.79.1.2',
    'fd79:1::2',
  ]);
  await shell(n2, masquerading.join('\n'));
  await addPodObject(scene.base.api, {
    name: 'out',
    node: 'n2',
    addresses: ['10.244.2.2', 'fd44:2::2'],
  });
  await scene.base.expose('out', [2], {
    spec: { externalTrafficPolicy: 'Local' },
    annotations: {
      'holdfast/addresses': vips.join(),
      'holdfast/egress': 'true',
      'holdfast/spread': 'false',
    },
  });
  await untilEgress(n2, vips);
  const argv = [process.execPath, callerProgram, ...partner.callerArguments('out')];
  const caller = lab.client.spawn(inNamespace(podOf(n2).namespace, argv), { log: 'caller' });
  await partner.untilFrom('out', vips);
  for (const host of ['10.244.3.2', '[fd44:3::2]'])
    await shell(podOf(n2), `curl -gsf --noproxy '*' 'http://${host}:8080/'`);
  await caller.stop();
});

test("a pod's UDP flow gets its VIP back after the pool's link was down", async (t) => {
  const [n2, vips] = [lab.host('n2'), vipsAt(203)];
  const argv = [process.execPath, callerProgram, ...partner.callerArguments('steady')];
  const caller = lab.client.spawn(inNamespace(podOf(n2).namespace, argv), { log: 'steady' });
  t.after(() => caller.stop());
  await partner.untilFrom('steady', vips, ['udp']);
  // Linux deletes the routes through the gateway, and the flow takes the node's default route.
  await shell(n2, 'ip link set eth1 down');
  await partner.untilFrom('steady', [n2.address, n2.address6 ?? assert.fail()], ['udp']);
  // The agent also restores its routes in a periodic check, which could come before the VIP by
  // chance. So the link returns right after such a check, which shows by restoring a deleted rule.
  await shell(
    n2,
    `ip rule del pref 4800
    timeout ${patienceMs / 1_000} sh -c 'until ip rule | grep -q ^4800:; do sleep 0.01; done'
    ip link set eth1 up`,
  );
  // The router accepts a VIP as a source only from the pool's link.
  await partner.untilFrom('steady', vips, ['udp']);
});

test('after the pod has moved, its connections outlast a restart of the agent', async (t) => {
  t.after(() => scene.base.remove('out'));
  const [n3, vips, addresses] = [lab.host('n3'), vipsAt(203), ['10.244.3.2', 'fd44:3::2']];
  await addPodObject(scene.base.api, { name: 'moved', node: 'n3', addresses });
  for (const [at, family] of [4, 6].entries()) {
    const path = `/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/out-${family}`;
    const endpoints = [{ addresses: [addresses[at]], nodeName: 'n3' }];
    await scene.base.api.call('PATCH', path, { endpoints });
  }
  await untilEgress(n3, vips);
  const argv = [process.execPath, callerProgram, ...partner.callerArguments('moved')];
  const caller = lab.client.spawn(inNamespace(podOf(n3).namespace, argv), { log: 'moved' });
  t.after(() => caller.stop());
  await partner.assertUndisturbed('moved', vips, async () => {
    await n3.stopAgent(60_000);
    await n3.startAgent();
    await untilHealthy([n3, n1]);
  });
});

test('the routing comes back after a network manager and a firewall have removed it', async () => {
  for (const host of scene.workers) {
    await shell(
      host,
      `for v in 4 6; do for p in 0 1 2 3; do ip -$v rule del pref 480$p; done; done
      nft delete table inet holdfast_gateway`,
    );
    await recreateSecondLink(lab, host, { hasAddresses: false });
  }
  await untilServed();
  await untilHealthy([n1]);
});

/** A client on the pool's link, with a macvlan interface on the host's NIC. */
async function addMacvlanPod(host: Host, last: number): Promise<Sampler> {
  const namespace = `${host.namespace}macvlan${last}`;
  await must(['ip', 'netns', 'add', namespace]);
  await shell(host, `ip link add net1 link eth1 netns ${namespace} type macvlan mode bridge`);
  await shell({ namespace }, `ip addr add 10.78.0.${last}/24 dev net1; ip link set net1 up`);
  return Sampler.start({ ...router.client, namespace });
}

async function assertUnserved(from: Sampler, vip: string): Promise<void> {
  const replies = await from.replies(vip, { sources: [null], timeoutMs: 500 });
  assert.doesNotMatch(nodesIn(replies), /^n\d/);
}

test('a macvlan pod reaches the VIP except on the holder, as `service check` says', async () => {
  await (await addMacvlanPod(n1, 50)).untilNodes([local[0]], /^n\d$/);
  const vip = (await scene.base.vips('local')).find(({ address }) => address === local[0]);
  await assertUnserved(await addMacvlanPod(lab.host(`${vip?.holder}`), 51), local[0]);
  // The other Services have a closed port, which fails the check.
  await scene.base.expose('web', [2], {
    annotations: { 'holdfast/addresses': vipsAt(204).join() },
  });
  let seen = '';
  const hasNote = async (): Promise<boolean> => {
    seen = (await n1.cli(['service', 'check', 'web'])).stdout;
    return seen.includes('macvlan interface on the holder');
  };
  await until(hasNote, { what: 'the note', saw: () => seen });
  await scene.base.remove('web');
});

test('clients on the link need the prefix length, and `status` asks for it', async () => {
  const neighbor = await addMacvlanPod(n1, 52);
  await setGateway(['10.78.0.254', 'fd78::254/64']);
  await untilWarning(n1, /n3 and 1 more: the IPv4 subnet of eth1 is unknown.* 10\.78\.0\.254\/24/);
  await assertUnserved(neighbor, local[0]);
  assert.match((await returnRoutes()).join('\n'), /^warn: .*add the prefix length.*\nok: /);
  await setGateway(gateway);
  await neighbor.untilNodes([local[0]], /^n\d$/);
});

test("another program's rule that matches the marks is a fault", async () => {
  const rule = 'pref 32000 fwmark 0x2000/0x2000 table 9';
  await shell(lab.host('n2'), `ip rule add ${rule}`);
  const { verdict } = await untilWarning(n1, /on n2: .* rule 32000 \(fwmark 0x2000\/0x2000\)/);
  assert.equal(verdict, 'degraded');
  await shell(lab.host('n2'), `ip rule del ${rule}`);
  await untilHealthy([n1]);
});

/** Makes the router drop the matching frames from the pool's link. */
async function dropAtRouter(match: string): Promise<AsyncDisposable> {
  const hook = 'type filter hook ingress device second priority 0';
  await shell(router, `nft 'table netdev fault { chain in { ${hook}; ${match} drop; }; }'`);
  return {
    [Symbol.asyncDispose]: async () => void (await shell(router, 'nft delete table netdev fault')),
  };
}

test("a router's outage moves no VIP", async () => {
  const moves = async (): Promise<number> =>
    (await n1.must(['events'])).split(/gets no answer from the pool's gateway/).length - 1;
  const before = await moves();
  {
    await using _ = await dropAtRouter('');
    for (const { name } of scene.workers)
      await untilWarning(n1, new RegExp(`on ${name}: gateway 10.78.0.254 does not answer`));
    await lasting(6_000);
  }
  await untilHealthy([n1]);
  await untilServed();
  assert.equal(await moves(), before);
});

test('the VIPs leave the only node that gets no answer from the gateway', async () => {
  const holder = await holderOf('cluster');
  await using _ = await dropAtRouter(`ether saddr ${await secondMac(holder)}`);
  await until(
    async () =>
      (await scene.base.vips('cluster', 'local')).every(
        (it) => it.holder && it.holder !== holder.name,
      ),
    { what: 'a move', everyMs: 1_000 },
  );
  await client.untilNodes(cluster, all);
  await client.untilNodes(local, /^n\d$/);
  assert.match(await n1.must(['events']), /gets no answer from the pool's gateway/);
});

test('a gateway that does not answer is a fault', async () => {
  await setGateway(['10.78.0.0/24', 'fd78::253/64']);
  await untilWarning(n1, /gateway 10\.78\.0\.0 of pool dmz is the network address/);
  await untilWarning(n1, /gateway 10\.78\.0\.0 does not answer ARP on eth1/);
  const { verdict } = await untilWarning(n1, /gateway fd78::253 does not answer NDP on eth1/);
  assert.equal(verdict, 'degraded');
  await until(async () => /^fail: .*\nfail: /.test((await returnRoutes()).join('\n')), {
    what: 'a failed check',
  });
  await setGateway(gateway);
  await untilHealthy([n1]);
  await untilServed();
});

test('the routing goes with `cleanup --host`, and with the pool', async () => {
  const n4 = lab.host('n4');
  await n4.stopAgent(60_000);
  await n4.must(['cleanup', '--host']);
  assert.equal(await rulesOn(n4), '');
  assert.equal(await shell(n4, 'sysctl -n net.ipv4.conf.eth1.src_valid_mark'), '0\n');
  await n1.must(['pool', 'remove', 'dmz', '--yes']);
  for (const host of lab.hosts)
    await until(async () => (await rulesOn(host)) === '', { what: `no rules on ${host.name}` });
});

test('an AddressPool has a gateway too', async () => {
  const resource = {
    apiVersion: 'holdfast.io/v1',
    kind: 'AddressPool',
    metadata: { name: 'dmz' },
    spec: { addresses: ranges, interface: 'eth1', gateway },
  };
  const path = '/apis/holdfast.io/v1/addresspools?fieldValidation=Strict';
  await scene.base.api.call('POST', path, resource);
  await client.untilNodes(cluster, all);
});
