/**
 * An application behind Traefik, with CoreDNS and a backend, survives the loss of any node with the
 * chart's defaults. Each test leaves its timeline and all pods' logs in .cache/application.
 *
 * Once the rules exist and the VIPs have moved, no request may fail, except one on each connection
 * that Traefik already had to a dead pod. No open connection may be left hanging after a power loss
 * or a hard reboot, and a partition of 15 s must not reset any.
 */
import assert from 'node:assert/strict';
import { after, before, type TestContext, test } from 'node:test';
import { DEFAULT_GRPC_PORT } from '../../src/config/endpoint.ts';
import { monotonicMs, until } from '../lab/harness/clock.ts';
import {
  assertNoneHangs,
  assertSurvived,
  avoidsDeadPods,
  type DeadConnection,
  deadConnections,
  hasReadyDeadPod,
  proxiesToDeadPod,
  steeringEndedAt,
  untilAvoided,
  untilEvent,
  untilReported,
} from './application/checks.ts';
import { ApplicationCluster } from './application/cluster.ts';
import { AgentPod, localPorts } from './application/node-view.ts';
import { failedCalls, OpenClients } from './application/open-clients.ts';
import { Outage } from './application/outage.ts';
import type { KubernetesNode } from './node.ts';

/** Without avoidance, at least one in three would meet a dead pod. */
const REQUESTS = 40;
/** These take longer than a rule lasts without renewal. */
const MANY_REQUESTS = 200;
const PARTITION_MS = 15_000;
/** Steering lasts for 20 s without a controller, of which the detection of the fault uses a few. */
const MIN_STEERING_MS = 10_000;

let application: ApplicationCluster;
let last: Outage | undefined;

before(async () => {
  application = await ApplicationCluster.start();
});
after(() => application?.[Symbol.asyncDispose]());

/** Restores the node that an earlier test has left down. */
async function restore(): Promise<void> {
  if (last === undefined || last.timeline.value(last.victim.name) === 'has recovered') return;
  if (last.victim.system.isOn) await last.cutPower();
  await last.recover();
}

async function prepare(t: TestContext, victim: string, name: string): Promise<Outage> {
  await restore();
  last = await Outage.prepare(application, victim, name);
  t.diagnostic(`evidence: ${last.directory}`);
  return last;
}

/** Lists the connections at once, because later ones to the same address are redirected. */
async function cutPower(outage: Outage): Promise<readonly DeadConnection[]> {
  await outage.unplug();
  const connections = await deadConnections(outage);
  await outage.cutPower();
  return connections;
}

async function untilProxiesKnow(outage: Outage): Promise<void> {
  await until(() => !outage.survivors.some(({ name }) => proxiesToDeadPod(outage, name)), {
    what: 'kube-proxy to remove the dead endpoints',
  });
}

/** As when the API server that it watches dies: its connections go silent, and new ones work. */
async function silenceWatches(node: KubernetesNode, program: string): Promise<void> {
  const ports = await localPorts(node, program, 'dport = 6443');
  assert.notDeepEqual(ports, [], `${program} on ${node.name} has no connection to the API`);
  const rule = `tcp sport 6443 tcp dport { ${ports} } drop`;
  const table = `table inet silence { chain api { type filter hook input priority 0; ${rule}; }; }`;
  await node.system.sh(`nsenter -t $(pidof -s ${program}) -n nft '${table}'`);
}

/** Boots the only control-plane node. Its agent refuses the members until `isHeldBack` ends. */
async function rebootControlPlane(
  outage: Outage,
  avoidedAt: number,
  isHeldBack: () => boolean,
): Promise<string> {
  const { victim } = outage;
  const chain = (hook: string): string =>
    `chain ${hook} { type filter hook ${hook} priority 0; ` +
    `tcp dport ${DEFAULT_GRPC_PORT} reject with tcp reset; }`;
  await outage.boot();
  await victim.system.sh(`nft 'table inet late { ${chain('input')}; ${chain('output')}; }'`);
  const startedAt = monotonicMs();
  await victim.startKubelet();
  await until(() => !isHeldBack(), { what: 'the end of steering' });
  await victim.system.sh('nft delete table inet late');
  await outage.recover();
  const unsteered = { from: steeringEndedAt(outage), to: monotonicMs() };
  assert.ok(unsteered.from > startedAt + MIN_STEERING_MS, 'steering ended early');
  await outage.untilRequests(REQUESTS);
  const figures = await assertSurvived(outage, avoidedAt, [], unsteered);
  return `${figures}; steering ${unsteered.from === Infinity ? 'lasted' : 'ended'}`;
}

test("doctor in a speaker's pod finds that its node could steer", async () => {
  const speaker = await AgentPod.on(application.cluster.node('n2'));
  assert.match(
    await speaker.holdfast('doctor').catch(String),
    /^OK +dead-nodes +this node could steer/m,
  );
});

test('a partition of 15 s resets no connection that was open before it', async (t) => {
  await using outage = await prepare(t, 'n4', 'partition');
  await using clients = await OpenClients.start(application, null);
  await Promise.all([outage.partition(PARTITION_MS), untilAvoided(outage)]);
  await clients.untilNoneHangs();
  // The others depend on the victim as a VIP's holder or as a node of a spread VIP.
  const groups = (await clients.records()).filter((it) => !it.bypassesSurvivors);
  for (const group of groups) {
    // Traefik also opens connections during the partition, and reports those that fail.
    const broken = failedCalls(group).filter(({ error }) => !error?.startsWith('HTTP 50'));
    assert.deepEqual(broken, [], group.name);
  }
  for (const { value } of outage.timeline.changes)
    assert.doesNotMatch(value, /set (?:pods|hosts)_ip6? {[^}]*elements/);
});

test('a worker loses power, and stays off until Kubernetes has noticed', async (t) => {
  await using outage = await prepare(t, 'n4', 'power-loss');
  await using clients = await OpenClients.start(application, null);
  const connections = await cutPower(outage);
  const avoidedAt = await untilAvoided(outage);
  assert.ok(hasReadyDeadPod(outage), 'Kubernetes noticed first');
  await untilReported(outage);
  await untilProxiesKnow(outage);
  await assertNoneHangs(clients);
  await outage.untilRequests(REQUESTS);
  await outage.recover();
  t.diagnostic(await assertSurvived(outage, avoidedAt, connections));
});

test('a worker runs poweroff without a drain', async (t) => {
  await using outage = await prepare(t, 'n4', 'poweroff');
  await outage.shutDown();
  // The power stays on until then, so the rules must come while the node refuses connections.
  const avoidedAt = await untilAvoided(outage);
  assert.ok(hasReadyDeadPod(outage), 'Kubernetes noticed first');
  await untilReported(outage);
  await outage.untilRequests(REQUESTS);
  await outage.cutPower();
  await outage.untilRequests(REQUESTS);
  await outage.recover();
  t.diagnostic(await assertSurvived(outage, avoidedAt, []));
});

test('a worker is reset, and its kernel answers before its pods do', async (t) => {
  await using outage = await prepare(t, 'n4', 'reset');
  await using clients = await OpenClients.start(application, null);
  const connections = await cutPower(outage);
  const avoidedAt = await untilAvoided(outage);
  await outage.untilRequests(REQUESTS);
  await outage.boot();
  await outage.untilRequests(2 * REQUESTS);
  await untilReported(outage);
  await outage.recover();
  await assertNoneHangs(clients);
  await outage.untilRequests(REQUESTS);
  t.diagnostic(await assertSurvived(outage, avoidedAt, connections));
});

test('the only control-plane node loses power, with a DNS pod', async (t) => {
  await using outage = await prepare(t, 'n1', 'control-plane');
  await outage.cutPower();
  const avoidedAt = await untilAvoided(outage);
  await outage.untilRequests(MANY_REQUESTS);
  await untilReported(outage);
  t.diagnostic(await rebootControlPlane(outage, avoidedAt, () => false));
});

test('if its agent is late, steering ends, and status says so', async (t) => {
  await using outage = await prepare(t, 'n1', 'late-agent');
  await outage.cutPower();
  const avoidedAt = await untilAvoided(outage);
  await untilReported(outage);
  const isSteering = (): boolean => steeringEndedAt(outage) === Infinity;
  t.diagnostic(await rebootControlPlane(outage, avoidedAt, isSteering));
});

test('with markDeadPods, the rules stay while the proxies watch a dead API server', async (t) => {
  await restore();
  await application.set('services.markDeadPods=true');
  await using outage = await prepare(t, 'n4', 'stale-proxies');
  await using clients = await OpenClients.start(application, null);
  for (const node of outage.survivors) {
    await silenceWatches(node, 'kube-proxy');
    if (node.name !== 'n1') await silenceWatches(node, 'traefik');
  }
  const connections = await cutPower(outage);
  const avoidedAt = await untilAvoided(outage);
  await until(() => !hasReadyDeadPod(outage), { what: 'the pods to be marked as not ready' });
  await untilEvent(outage, 'services.avoiding-nodes');
  await outage.untilRequests(REQUESTS);
  assert.ok(proxiesToDeadPod(outage, 'n2'), 'kube-proxy did not miss the change');
  await assertNoneHangs(clients);
  await untilProxiesKnow(outage);
  // The table itself stays, with the rules that reset connections to the dead pods.
  await until(() => !outage.survivors.some(({ name }) => avoidsDeadPods(outage, name)), {
    what: 'the avoidance to end',
  });
  await untilEvent(outage, 'services.avoidance-ended');
  await outage.untilRequests(REQUESTS);
  t.diagnostic(await assertSurvived(outage, avoidedAt, connections));
});
