/**
 * New connections avoid the endpoints of a dead node, with a real API server and kube-proxy: n2 in
 * iptables mode, n1 and n3 in nftables mode. No controller removes an endpoint here, so what the
 * clients see is Holdfast's doing. Each test leaves the cluster as it found it.
 */
import assert from 'node:assert/strict';
import { after, afterEach, before, test } from 'node:test';
import type { V1Service } from '@kubernetes/client-node';
import { statusOf } from '../harness/agent-view.ts';
import { assertUnitRights } from '../harness/as-unit.ts';
import { lasting, monotonicMs, patienceMs, until } from '../harness/clock.ts';
import type { Host } from '../harness/host.ts';
import { addNode } from '../harness/kube-node.ts';
import { createLab, type Lab, logTails } from '../harness/lab.ts';
import { type Attempt, failuresIn, PatientClient, type Target } from '../harness/patient-client.ts';
import { ProxiedCluster, shell } from '../harness/proxied-cluster.ts';
import { nodesIn, startServicePod } from '../harness/sampler.ts';
import { untilHealthy, untilWarning } from '../harness/service.ts';
import { podOf } from '../harness/spread-cluster.ts';

const slices = '/apis/discovery.k8s.io/v1/namespaces/default/endpointslices';
const services = '/api/v1/namespaces/default/services';
/** As DNS, whose clients reuse their UDP ports. */
const PORT = 53;
const protocols = ['tcp', 'udp'] as const;
const ports = protocols.map((name) => ({ name, protocol: name.toUpperCase(), port: PORT }));
/** Several times what the leader needs to find a node unreachable. */
const BEYOND_VERDICT_MS = 5_000;
const patience = { everyMs: 100, timeoutMs: patienceMs / 4 };

let lab: Lab;
let cluster: ProxiedCluster;
let outside: PatientClient;
const inPod = new Map<Host, PatientClient>();
const onHost = new Map<Host, PatientClient>();
const addresses = new Map<string, Readonly<Record<'vips' | 'clusterIps', readonly string[]>>>();

const podAddresses = ({ name }: Host): string[] => [`10.244.${name[1]}.2`, `fd44:${name[1]}::2`];
const clientIn = (host: Host): PatientClient => inPod.get(host) as PatientClient;
const clientOn = (host: Host): PatientClient => onHost.get(host) as PatientClient;

function targets(
  service: string,
  kind: 'vips' | 'clusterIps',
  wanted: readonly Target['protocol'][] = protocols,
): Target[] {
  return (addresses.get(service)?.[kind] ?? []).flatMap((address) =>
    wanted.map((protocol) => ({ address, port: PORT, protocol })),
  );
}

/** @param nodeOf the node that the slice names for a host's pod */
async function setPods(name: string, hosts: readonly Host[], nodeOf = (it: Host) => it.name) {
  for (const [at, family] of [4, 6].entries()) {
    const endpoints = hosts.map((it) => ({
      addresses: [podAddresses(it)[at]],
      nodeName: nodeOf(it),
    }));
    await cluster.api.call('PATCH', `${slices}/${name}-${family}`, { endpoints });
  }
}

async function expose(name: string, hosts: readonly Host[], spec: object = {}): Promise<void> {
  const labels = {
    'kubernetes.io/service-name': name,
    'endpointslice.kubernetes.io/managed-by': 'endpointslice-controller.k8s.io',
  };
  for (const family of [4, 6]) {
    const metadata = { name: `${name}-${family}`, labels };
    await cluster.api.call('POST', slices, { metadata, addressType: `IPv${family}`, ports });
  }
  await setPods(name, hosts);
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
async function roles(): Promise<readonly [leader: Host, Host, Host]> {
  await untilHealthy(cluster.members);
  const { leader } = (await statusOf(lab.host('n1'))).cluster;
  const others = cluster.members.filter(({ name }) => name !== leader);
  return [lab.host(leader ?? ''), ...(others as [Host, Host])];
}

async function powerOff(host: Host): Promise<void> {
  await lab.switch.cut(host.name);
  await host.killAgent();
}

/** A wrong verdict: the pods serve, but the agent is down and a firewall hides the kubelet. */
async function feignDeath(host: Host, from: readonly Host[] = cluster.members): Promise<void> {
  const sources = from.map(({ address }) => address).join();
  await shell(
    host,
    `nft 'table ip hidden { chain input { type filter hook input priority 0;
      ip saddr { ${sources} } tcp dport 10250 drop; }; }'`,
  );
  await host.stopAgent();
}

function ourTables(host: Host): Promise<string> {
  return shell(host, "(nft list tables; ip -o link) | grep -E 'holdfast.(avoid|copy)' || true");
}

async function untilAvoiding(hosts: readonly Host[], isExpected = true): Promise<void> {
  for (const host of hosts) {
    const matches = async (): Promise<boolean> => {
      const found = await ourTables(host);
      return isExpected ? found.includes('netdev') : found === '';
    };
    const what = `${host.name} to ${isExpected ? 'avoid' : 'stop avoiding'} a node`;
    await until(matches, { everyMs: 200, what, saw: () => logTails(lab) });
  }
}

/** The nodes that reply to a pod's new connections, of which none may fail. */
async function nodesFor(from: Host, service: string): Promise<string> {
  const client = clientIn(from);
  await client.start(targets(service, 'clusterIps'));
  await client.untilReplies(60);
  const attempts = await client.finish();
  assert.deepEqual(failuresIn(attempts), []);
  return nodesIn(attempts.map(({ node }) => node ?? ''));
}

function untilNodesFor(from: Host, service: string, hosts: readonly Host[]): Promise<unknown> {
  const expected = nodesIn(hosts.map(({ name }) => name));
  return until(async () => (await nodesFor(from, service)) === expected, {
    what: `${service} to be served by ${expected}`,
  });
}

async function connect(...flags: string[]): Promise<void> {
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

test('when the leader dies, no new connection fails, from the LAN, a pod or a host', async (t) => {
  const [leader, ...others] = await roles();
  const all = [...targets('web', 'vips'), ...targets('web', 'clusterIps')];
  const clients = [outside, ...others.map(clientIn), ...others.map(clientOn)];
  await outside.start(targets('web', 'vips'));
  for (const host of others) {
    await clientIn(host).start(all);
    await clientOn(host).start(targets('web', 'clusterIps', ['tcp']));
  }
  for (const client of clients) await client.untilReplies(20);

  // Without an API, the new leader has only what the old one has given it.
  cluster.api.server.signalGroup('SIGSTOP');
  const diedAt = monotonicMs();
  let avoidedAt = 0;
  try {
    await powerOff(leader);
    await untilAvoiding(others);
    t.diagnostic(`avoided after ${Math.round(monotonicMs() - diedAt)} ms`);
    const sentAt = monotonicMs();
    const isMoved = async (): Promise<boolean> => {
      const served = (await outside.attempts()).filter((it) => it.startedAt > sentAt && it.node);
      return new Set(served.map(({ target }) => target.address)).size === 2;
    };
    await until(isMoved, { what: 'the VIPs to move' });
    avoidedAt = monotonicMs();
    await outside.untilReplies(200);
  } finally {
    cluster.api.server.signalGroup('SIGCONT');
  }
  for (const host of others) assertUnitRights(host);

  for (const client of clients) {
    const attempts = await client.finish();
    assert.deepEqual(failuresIn(attempts), [], client.name);
    const later = attempts.filter(({ startedAt }) => startedAt > avoidedAt);
    assert.equal(
      nodesIn(later.map(({ node }) => node ?? '')),
      nodesIn(others.map((it) => it.name)),
    );
    assert.deepEqual(
      attempts.filter(({ sent, replies }) => replies > sent),
      [],
    );
    // Without copies, a third of them would need a second datagram. With them, one in 2,000 does.
    const datagrams = later.filter(({ sent }) => sent > 0);
    const repeated = datagrams.filter(({ sent }: Attempt) => sent > 1);
    assert.ok(repeated.length <= datagrams.length / 10, JSON.stringify(repeated[0]));
  }
  for (const host of others) {
    const pattern = /is unreachable, and new connections avoid its pods/;
    assert.equal((await untilWarning(host, pattern)).verdict, 'degraded');
  }

  // The rules go as soon as the node answers, although its agent is still down.
  await lab.switch.heal();
  await untilAvoiding(others, false);
  await untilNodesFor(others[0], 'web', cluster.members);
});

test('a stopped agent on a node without a kubelet triggers nothing', async () => {
  const [leader, stopped, other] = await roles();
  await stopped.stopAgent();
  await lasting(BEYOND_VERDICT_MS);
  for (const host of [leader, other]) assert.equal(await ourTables(host), '');
});

test('a wrong verdict spares last endpoints, affinity and established connections', async () => {
  const [leader, suspect, other] = await roles();
  await expose('last', [suspect]);
  await expose('sticky', cluster.members, { sessionAffinity: 'ClientIP' });
  await setPods('sticky', [suspect]);
  await untilNodesFor(other, 'sticky', [suspect]);
  await setPods('sticky', cluster.members);
  const client = clientIn(other);
  for (const target of targets('web', 'clusterIps', ['tcp']))
    await client.keep(target, suspect.name);

  await feignDeath(suspect);
  await untilAvoiding([leader, other]);
  assert.equal(await nodesFor(other, 'web'), nodesIn([leader.name, other.name]));
  assert.equal(await nodesFor(other, 'last'), suspect.name);
  assert.equal(await nodesFor(other, 'sticky'), suspect.name);
  assert.deepEqual(
    (await client.echo()).map(({ ended }) => ended),
    [null, null],
  );
  await untilWarning(other, /except for 2 Services with session affinity or no other endpoint/);
  await cluster.remove('last', 'sticky');
});

test('a member that still reaches the node goes on using it', async () => {
  const [leader, suspect, other] = await roles();
  await feignDeath(suspect, [leader]);
  await untilAvoiding([leader]);
  await untilNodesFor(other, 'web', cluster.members);
  assert.equal(await ourTables(other), '');
});

test('the rules of a hung agent expire', async () => {
  const [leader, suspect, other] = await roles();
  await feignDeath(suspect);
  await untilAvoiding([leader, other]);
  other.pauseAgent();
  try {
    await untilNodesFor(other, 'web', cluster.members);
  } finally {
    other.resumeAgent();
  }
});

test('an address works once a new pod has it, and the rules go with the endpoints', async () => {
  const [leader, suspect, other] = await roles();
  await feignDeath(suspect);
  await untilAvoiding([leader, other]);
  await setPods('web', cluster.members, (it) => (it === suspect ? 'n4' : it.name));
  await untilAvoiding([leader, other], false);
  await untilNodesFor(other, 'web', cluster.members);

  await setPods('web', cluster.members);
  await untilAvoiding([leader, other]);
  await setPods('web', [leader, other]);
  await untilAvoiding([leader, other], false);
});

test('deleting the dead Node, and restarting an agent, change nothing', async () => {
  const [leader, dead, other] = await roles();
  await powerOff(dead);
  await untilAvoiding([leader, other]);
  await cluster.api.call('DELETE', `/api/v1/nodes/${dead.name}`);
  await lasting(BEYOND_VERDICT_MS);
  await other.stopAgent();
  await other.startAgent();
  await untilAvoiding([leader, other]);
  assert.equal(await nodesFor(other, 'web'), nodesIn([leader.name, other.name]));
  assert.equal((await untilWarning(other, /new connections avoid its pods/)).verdict, 'degraded');

  await lab.switch.heal();
  await addNode(cluster.api, dead);
  // kube-proxy exits when its Node is deleted.
  await cluster.proxies.get(dead)?.stop(0);
  cluster.startProxy(dead);
});

test('beside IPVS it does nothing, and status recommends --mark-dead-pods', async () => {
  const [leader, dead, other] = await roles();
  await shell(other, 'ip tuntap add kube-ipvs0 mode tun');
  try {
    await powerOff(dead);
    const pattern = new RegExp(`on ${other.name}, the service proxy uses IPVS`);
    const { findings = [] } = await untilWarning(leader, pattern);
    assert.match(JSON.stringify(findings), /holdfast kubernetes set --mark-dead-pods/);
    assert.equal(await ourTables(other), '');
  } finally {
    await shell(other, 'ip link del kube-ipvs0');
  }
});

test('one setting turns it off', async () => {
  await roles();
  await connect('--no-avoid-dead-nodes');
  const [leader, dead, other] = await roles();
  await powerOff(dead);
  await untilWarning(other, /is unreachable, but its pods still count as ready/);
  await lasting(BEYOND_VERDICT_MS);
  for (const host of [leader, other]) assert.equal(await ourTables(host), '');
});

test('with --mark-dead-pods, idle connections to the dead pods are reset', async () => {
  await roles();
  await connect('--mark-dead-pods');
  const [leader, dead, other] = await roles();
  // Only a live holder can reset the connections that pass through it.
  await leader.must(['member', 'drain', dead.name]);
  await until(async () => (await cluster.vips('web')).every((it) => it.holder !== dead.name), {
    what: 'the VIPs to move',
  });
  await roles();
  const direct = podAddresses(dead).map((address) => ({ address, port: PORT, protocol: 'tcp' }));
  const inside = [...targets('web', 'clusterIps', ['tcp']), ...(direct as Target[])];
  const plans = [
    [outside, targets('web', 'vips', ['tcp'])],
    [clientIn(other), inside],
    [clientOn(other), inside],
  ] as const;
  for (const [client, wanted] of plans) for (const it of wanted) await client.keep(it, dead.name);
  const survivor = clientIn(leader);
  for (const it of targets('web', 'clusterIps', ['tcp'])) await survivor.keep(it, other.name);

  await powerOff(dead);
  for (const [client] of plans) {
    let idle: unknown;
    const allReset = async (): Promise<boolean> => {
      const all = await client.idle();
      idle = all;
      return all.every(({ ended }) => ended === 'ECONNRESET');
    };
    await until(allReset, { everyMs: 200, what: `resets for ${client.name}`, saw: () => idle });
  }
  assert.deepEqual(
    (await survivor.echo()).map(({ ended }) => ended),
    [null, null],
  );
});
