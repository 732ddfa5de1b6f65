/**
 * What a partner sees of a pod with one long-lived UDP socket and TCP connection, through restarts,
 * readiness changes, cordons and other tenants' mistakes. With a real API server and kube-proxy.
 */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import type { Child } from '../harness/children.ts';
import { lasting, until } from '../harness/clock.ts';
import { masquerading } from '../harness/cni-rules.ts';
import type { Host } from '../harness/host.ts';
import { createLab, type Lab, logTails } from '../harness/lab.ts';
import { inNamespace } from '../harness/namespace.ts';
import {
  addPodObject,
  CALLER_PORT,
  callerProgram,
  PARTNER_PORT,
  Partner,
} from '../harness/partner.ts';
import { ProxiedCluster, shell } from '../harness/proxied-cluster.ts';
import { must } from '../harness/shell.ts';
import { podOf } from '../harness/spread-cluster.ts';

const vips = ['10.77.0.210', 'fd77::210'];
const ports = [
  { name: 'http', port: 80 },
  { name: 'sip', port: CALLER_PORT, protocol: 'UDP' },
];
const excludedLabel = 'node.kubernetes.io/exclude-from-external-load-balancers';

type Conditions = { ready: boolean; serving?: boolean; terminating?: boolean };
type Place = Pick<Host, 'namespace'>;

let lab: Lab;
let cluster: ProxiedCluster;
let partner: Partner;
let caller: Child;
let [n1, n2, n3] = [] as unknown as [Host, Host, Host];

const addressesOf = ({ address, address6 }: Host): string[] => [address, `${address6}`];
const podAddresses = (at: number): string[] => [`10.244.${at}.2`, `fd44:${at}::2`];
const slicesIn = (namespace: string): string =>
  `/apis/discovery.k8s.io/v1/namespaces/${namespace}/endpointslices`;

before(async () => {
  lab = await createLab({ hosts: 4, ipv6: true });
  [n1, n2, n3] = [lab.host('n1'), lab.host('n2'), lab.host('n3')];
  cluster = await ProxiedCluster.form(lab);
  const remote = ['198.51.100.1', '2001:db8:1::1'];
  await shell(lab.client, remote.map((it) => `ip addr add ${it} dev lo`).join('\n'));
  const gateways = addressesOf(lab.client).map((it) => `ip route replace default via ${it}`);
  for (const host of [n2, n3]) await shell(host, [...gateways, ...masquerading].join('\n'));
  partner = await Partner.start(lab, remote);
  await cluster.addNodes();
  for (const at of [2, 3])
    await addPodObject(cluster.api, {
      name: `sip-${at}`,
      node: `n${at}`,
      addresses: podAddresses(at),
    });
});
after(() => lab?.close());

function call(from: Place, ...args: Parameters<Partner['callerArguments']>): Child {
  const argv = [process.execPath, callerProgram, ...partner.callerArguments(...args)];
  return lab.client.spawn(inNamespace(from.namespace, argv), { log: `caller-${args[0]}` });
}

/** A dual-stack Service with egress. @param endpoints addresses of both families, by node */
async function expose(
  key: string,
  addresses: readonly string[],
  endpoints: readonly (readonly [node: string, addresses: readonly string[]])[],
  conditions: Conditions = { ready: true },
): Promise<void> {
  const [namespace = '', name] = key.split('/');
  for (const [at, family] of [4, 6].entries()) {
    await cluster.api.call('POST', slicesIn(namespace), {
      metadata: { name: `${name}-${family}`, labels: { 'kubernetes.io/service-name': name } },
      addressType: `IPv${family}`,
      endpoints: endpoints.map(([nodeName, all]) => ({
        addresses: [all[at]],
        nodeName,
        conditions,
      })),
      ports: [{ name: 'http', port: 8080 }, ports[1]],
    });
  }
  const annotations = { 'holdfast/egress': 'true', 'holdfast/addresses': addresses.join() };
  const policies = { externalTrafficPolicy: 'Local', ipFamilyPolicy: 'RequireDualStack' };
  await cluster.api.call('POST', `/api/v1/namespaces/${namespace}/services`, {
    metadata: { name, annotations },
    spec: { type: 'LoadBalancer', ports, ...policies },
  });
}

/** @param pods the conditions of each pod of the Service `sip`, by the number of its node */
async function setPods(pods: Readonly<Record<number, Conditions>>): Promise<void> {
  for (const [index, family] of [4, 6].entries()) {
    const endpoints = Object.entries(pods).map(([at, conditions]) => ({
      addresses: [podAddresses(Number(at))[index]],
      nodeName: `n${at}`,
      conditions,
    }));
    await cluster.api.call('PATCH', `${slicesIn('default')}/sip-${family}`, { endpoints });
  }
}

async function untilStates(expected: string, name = 'sip'): Promise<void> {
  let seen = '';
  await until(
    async () => {
      const states = (await cluster.vips(name)).map(({ state, holder }) => holder ?? state);
      seen = states.join();
      return seen === `${expected},${expected}`;
    },
    { everyMs: 200, what: `${expected} for both VIPs`, saw: () => `${seen}\n${logTails(lab)}` },
  );
}

async function untilEvent(namespace: string, reason: string, message: RegExp): Promise<void> {
  let seen: { reason: string; message: string }[] = [];
  await until(
    async () => {
      const path = `/api/v1/namespaces/${namespace}/events`;
      const { items } = await cluster.api.call<{ items: typeof seen }>('GET', path);
      seen = items.map(({ reason, message }) => ({ reason, message }));
      return seen.some((it) => it.reason === reason && message.test(it.message));
    },
    { everyMs: 200, what: `the Event ${reason}`, saw: () => seen },
  );
}

async function egressSteps(name: string): Promise<string[]> {
  const { steps } = await cluster.check(name);
  return steps.filter(({ step }) => step === 'egress').map((it) => `${it.status}: ${it.message}`);
}

/** The MACs that answer a client with an empty neighbor cache, if the pod replies too. */
async function servingMacs(addresses: readonly string[] = vips): Promise<string[]> {
  await shell(lab.client, addresses.map((vip) => `ip neigh flush to ${vip}`).join('\n'));
  const macs: string[] = [];
  for (const vip of addresses) {
    const reply = await cluster.get(vip, lab.client, 3);
    const entry = await shell(lab.client, `ip neigh show to ${vip}`);
    macs.push(reply === null ? 'none' : `${/lladdr (\S+)/.exec(entry)?.[1]}`);
  }
  return macs;
}

test('a pod that sends before it is ready gets the VIP, with the port that it serves', async () => {
  caller = call(podOf(n2), 'early');
  await partner.untilFrom('early', addressesOf(n2));
  await expose('default/sip', vips, [['n2', podAddresses(2)]], { ready: false });
  const flows = await partner.untilFrom('early', vips, ['udp']);
  assert.deepEqual(
    flows.map(({ sources }) => sources.at(-1)?.port),
    [CALLER_PORT, CALLER_PORT],
  );
  // A TCP connection would not survive a new source.
  for (const { sources } of await partner.untilFrom('early', addressesOf(n2), ['tcp']))
    assert.equal(sources.length, 1);
  await caller.stop(1_000);
  caller = call(podOf(n2), 'sip');
  await partner.assertUndisturbed('sip', vips, async () => {
    await setPods({ 2: { ready: true } });
    await cluster.served(['sip']);
  });
  assert.deepEqual(
    await egressSteps('sip'),
    vips.map((vip) => `ok: sip-2 connects out from ${vip}: on the holder, n2`),
  );
});

test('a partner behind a Service without a selector sees the VIP', async (t) => {
  const both = ['TCP', 'UDP'].map((protocol) => {
    return { name: protocol.toLowerCase(), protocol, port: PARTNER_PORT };
  });
  for (const [at, address] of partner.addresses.entries()) {
    await cluster.api.call('POST', slicesIn('default'), {
      metadata: { name: `partner-${at}`, labels: { 'kubernetes.io/service-name': 'partner' } },
      addressType: ['IPv4', 'IPv6'][at],
      endpoints: [{ addresses: [address] }],
      ports: both,
    });
  }
  const { spec } = await cluster.api.call<{ spec: { clusterIPs: string[] } }>(
    'POST',
    '/api/v1/namespaces/default/services',
    { metadata: { name: 'partner' }, spec: { ipFamilyPolicy: 'RequireDualStack', ports: both } },
  );
  await until(
    async () => {
      const rules = await shell(n2, 'iptables-save; ip6tables-save');
      return spec.clusterIPs.every((address) => rules.includes(`-d ${address}/`));
    },
    { everyMs: 200, what: "kube-proxy's rules" },
  );
  const indirect = call(podOf(n2), 'indirect', spec.clusterIPs, 0);
  t.after(() => indirect.stop());
  await partner.untilFrom('indirect', vips);
});

for (const [how, end] of [
  ['stops', (): Promise<void> => n2.stopAgent()],
  ['is killed', (): Promise<void> => n2.killAgent()],
] as const) {
  test(`the only possible holder serves both ways while its agent ${how} and restarts`, async () => {
    await partner.assertUndisturbed('sip', vips, async () => {
      await end();
      // As the systemd unit does.
      assert.match(await n2.must(['cleanup']), /kept the Service VIPs .*10\.77\.0\.210/);
      await untilStates('unknown');
      assert.deepEqual(await servingMacs(), [n2.mac, n2.mac]);
      await n2.startAgent();
      await untilStates('n2');
      assert.deepEqual(await servingMacs(), [n2.mac, n2.mac]);
    });
  });
}

test('it also does while its agent hangs, and restarts without a quorum', async () => {
  await partner.assertUndisturbed('sip', vips, async () => {
    n2.pauseAgent();
    try {
      await untilStates('unknown');
      assert.deepEqual(await servingMacs(), [n2.mac, n2.mac]);
    } finally {
      n2.resumeAgent();
    }
    await untilStates('n2');
    await n1.stopAgent();
    await n2.stopAgent();
    const logged = n2.agentLog.length;
    await n2.startAgent();
    await until(() => n2.agentLog.includes('services.taken-over', logged), {
      what: 'the takeover',
    });
    assert.deepEqual(await servingMacs(), [n2.mac, n2.mac]);
    await n1.startAgent();
    await untilStates('n2');
    await until(async () => (await egressSteps('sip')).length === 2, { what: 'the controller' });
  });
});

test('a spread Service with one pod serves every new client through a restart', async (t) => {
  await cluster.expose('dns', [3], {
    spec: { externalTrafficPolicy: 'Local' },
    annotations: { 'holdfast/spread': 'true' },
  });
  t.after(() => cluster.remove('dns'));
  const addresses = (await cluster.served(['dns'])).map(({ address }) => address);
  let isRestarted = false;
  const restart = async (): Promise<void> => {
    await n3.stopAgent();
    await n3.startAgent();
    await untilStates('n3', 'dns');
  };
  const restarting = restart().finally(() => {
    isRestarted = true;
  });
  const macs = new Set<string>();
  while (!isRestarted) for (const mac of await servingMacs(addresses)) macs.add(mac);
  await restarting;
  assert.deepEqual([...macs], [n3.mac]);
  assert.match(n3.agentLog, /services.taken-over .*left=2 held=2/);
});

test('a pod keeps the VIP while it is not ready, and while it terminates', async () => {
  await partner.assertUndisturbed('sip', vips, async () => {
    await setPods({ 2: { ready: false } });
    await untilStates('no-endpoints');
    await lasting(3_000);
    await setPods({ 2: { ready: true } });
    await untilStates('n2');
    await setPods({ 2: { ready: false, serving: false, terminating: true }, 3: { ready: false } });
    await untilStates('no-endpoints');
  });
  await setPods({ 2: { ready: true } });
  await untilStates('n2');
});

test("a hand-written slice takes neither another namespace's pod nor the host", async (t) => {
  const [stolen, second] = [
    ['10.77.0.211', 'fd77::211'],
    ['10.79.0.12', 'fd79::12'],
  ] as const;
  await shell(
    n3,
    `ip link add other up type veth
    ip addr add ${second[0]} dev other
    ip addr add ${second[1]} dev other nodad`,
  );
  const routes = second.map((it, at) => `ip route add ${it} via ${addressesOf(n3)[at]}`);
  await shell(lab.client, routes.join('\n'));
  await cluster.api.call('POST', '/api/v1/namespaces', { metadata: { name: 'thief' } });
  const victim = call(podOf(n3), 'victim');
  t.after(() => victim.stop());
  await partner.assertUndisturbed('victim', addressesOf(n3), () =>
    partner.assertUndisturbed('sip', vips, async () => {
      const endpoints = [podAddresses(2), podAddresses(3), second].map((it) => ['n3', it] as const);
      await expose('thief/grab', stolen, endpoints);
      await untilEvent('thief', 'EgressPodsNotCovered', /not a pod of the namespace thief/);
      await until(async () => (await egressSteps('thief/grab')).length === 6, {
        what: 'the check',
      });
      assert.doesNotMatch(await shell(n3, 'nft list tables'), /holdfast_egress/);
    }),
  );

  // Even a Pod object with the host's address does not get the host's traffic translated.
  await addPodObject(cluster.api, {
    namespace: 'thief',
    name: 'odd',
    node: 'n3',
    addresses: second,
  });
  await until(async () => (await shell(n3, 'nft list ruleset')).includes('fd79::12 expires'), {
    what: 'the rule',
  });
  const send = `process.argv.slice(1).forEach((pair) => { const [from, to] = pair.split(' ');
    const udp = require('dgram').createSocket(to.includes(':') ? 'udp6' : 'udp4');
    udp.bind(0, from, () => udp.send('host 0 0', ${PARTNER_PORT}, to, () => udp.close())); })`;
  const pairs = second.map((from, at) => `${from} ${partner.addresses[at]}`);
  const flows = await until(
    async () => {
      await must(inNamespace(n3.namespace, [process.execPath, '-e', send, ...pairs]));
      const seen = await partner.flows('host');
      return seen.length === 2 && seen;
    },
    { what: "the host's datagrams" },
  );
  const sources = flows.flatMap((flow) => flow.sources.map(({ address }) => address));
  assert.deepEqual(new Set(sources), new Set(second));
  await cluster.api.call('DELETE', '/api/v1/namespaces/thief/services/grab');
});

test('a pool can forbid egress', async (t) => {
  const closed = ['10.77.0.240', 'fd77::240'];
  await n1.must(['pool', 'add', 'closed', ...closed, '--no-egress']);
  const refused = call(podOf(n3), 'refused');
  t.after(() => refused.stop());
  await partner.assertUndisturbed('refused', addressesOf(n3), async () => {
    await expose('default/closed', closed, [['n3', podAddresses(3)]]);
    await untilEvent('default', 'EgressNotApplied', /the pool closed has egress: false/);
    await cluster.served(['closed']);
  });
  assert.match(`${await egressSteps('closed')}`, /^fail: egress from 10.77.0.240 is off/);
  await cluster.remove('closed');
});

test("an Event and the check say when the default route bypasses the pool's link", async (t) => {
  const dmz = ['10.80.0.200', 'fd80::200'];
  await shell(
    n3,
    `ip link add dmz up type veth peer name dmz-peer
    ip link set dmz-peer up
    ip addr add 10.80.0.13/24 dev dmz
    ip addr add fd80::13/64 dev dmz nodad`,
  );
  await n1.must(['pool', 'add', 'dmz', ...dmz, '--interface', 'dmz']);
  await expose('default/dmz', dmz, [['n3', podAddresses(3)]]);
  await untilEvent(
    'default',
    'EgressBypassed',
    /default route of n3 .* give the pool dmz a gateway/,
  );
  const bypassing = call(podOf(n3), 'bypassing');
  t.after(() => bypassing.stop());
  await partner.untilFrom('bypassing', addressesOf(n3));
  const warnings = (await egressSteps('dmz')).filter((it) =>
    it.startsWith('warn: the default route'),
  );
  assert.equal(warnings.length, 2);
  await cluster.remove('dmz');
});

test('a holder without an agent yields to the node of the next pod, and does not take it back', async (t) => {
  await n2.stopAgent();
  await setPods({ 2: { ready: false }, 3: { ready: true } });
  await untilStates('n3');
  await until(async () => `${await servingMacs()}` === `${[n3.mac, n3.mac]}`, { what: 'n3' });
  // The pod sends from the port that it serves, so conntrack takes its packets for replies.
  await partner.greet(vips);
  const next = call(podOf(n3), 'next');
  t.after(() => next.stop());
  await partner.assertUndisturbed('next', vips, async () => {
    await n2.startAgent();
    await partner.untilFrom('sip', addressesOf(n2), ['udp']);
    assert.deepEqual(await servingMacs(), [n3.mac, n3.mac]);
  });
  await setPods({});
  await partner.untilFrom('next', addressesOf(n3), ['udp']);
});

test('two replicas have one holder for both families, and a cordon does not move it', async () => {
  await caller.stop(1_000);
  // As on control-plane nodes, the label is older than the VIPs' assignment.
  for (const { name } of [n2, n3]) {
    const metadata = { labels: { [excludedLabel]: '' } };
    await cluster.api.call('PATCH', `/api/v1/nodes/${name}`, { metadata });
  }
  await setPods({ 2: { ready: true }, 3: { ready: true } });
  const holders = (await cluster.served(['sip'])).map(({ holder }) => `${holder}`);
  assert.equal(holders[0], holders[1]);
  const holder = lab.host(`${holders[0]}`);
  caller = call(podOf(holder), 'replica');
  await partner.assertUndisturbed('replica', vips, async () => {
    await cluster.api.call('PATCH', `/api/v1/nodes/${holder.name}`, {
      spec: { unschedulable: true },
    });
    await until(
      async () => {
        const { steps } = await cluster.check('sip');
        return steps.some(({ message }) =>
          /has not been moved to .* is not cordoned/.test(message),
        );
      },
      { what: 'the leader to see the cordon' },
    );
  });
  await n1.must(['member', 'drain', holder.name]);
  await untilStates(holder === n2 ? 'n3' : 'n2');
});

test('`cleanup --host` removes what a stopped agent has left', async () => {
  const [{ holder = '' } = {}] = await cluster.served(['sip']);
  const host = lab.host(`${holder}`);
  await host.stopAgent();
  assert.deepEqual(await servingMacs(), [host.mac, host.mac]);
  await host.must(['cleanup', '--host']);
  assert.doesNotMatch(await shell(host, 'nft list tables'), /holdfast/);
  assert.deepEqual(await servingMacs(), ['none', 'none']);
});
