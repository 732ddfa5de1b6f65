/** Rule 13 of the generated scenarios, with its conditions and exceptions, on written histories. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { emptyHistory, type History } from '../../lab/scenarios/history.ts';
import { undecidedOutages } from '../../lab/scenarios/outage-rule.ts';
import { findings } from '../../lab/scenarios/rules.ts';
import {
  backendFaults,
  clientsOf,
  type Fault,
  type ServicePlan,
  type State,
} from '../../lab/scenarios/scenario.ts';

const web: ServicePlan = {
  name: 'web',
  number: 0,
  policy: 'spread',
  families: [4],
  protocols: ['tcp'],
  sourceRanges: 'none',
  pods: ['n3', 'n4'],
};
const base: State = {
  hosts: ['n1', 'n2', 'n3', 'n4'].map((name) => ({
    name,
    role: name === 'n4' ? 'speaker' : 'voter',
    isNode: true,
  })),
  controlPlane: 4,
  proxyMode: 'iptables',
  onQuorumLoss: 'keep',
  probe: true,
  services: [web],
  clientNode: 'n3',
  network: 'plain',
  drained: [],
  deadPods: [],
};
const [api, apiOnNode] = ['link tcp 10.77.0.100', 'node tcp 10.77.0.100'];
const [service, serviceOnNode] = ['link tcp 10.77.0.200', 'node tcp 10.77.0.200'];

/** A fault, followed by its hosts. */
type Injected = readonly [Fault['kind'], ...string[]];

/** The faults begin at 5 s and last, and n4 holds the VIPs. Times are in seconds. */
interface Script {
  readonly seconds?: number;
  /** By default, a third of the attempts fail once the faults have begun. */
  readonly fails?: (at: number) => boolean;
  readonly state?: Partial<State>;
  readonly service?: Partial<ServicePlan>;
}

function historyOf(id: string, faults: readonly Injected[], script: Script = {}): History {
  const { seconds = 40, fails = (at) => at > 5 && at % 1.5 === 0 } = script;
  const client = clientsOf(base).find((it) => it.id === id) ?? assert.fail(id);
  const history = emptyHistory({
    ...base,
    services: [{ ...web, ...script.service }],
    ...script.state,
  });
  history.now = seconds * 1_000;
  history.periods.push({ step: null, hosts: [], from: 0, to: 0 });
  for (const [kind, ...hosts] of faults) {
    const step = { kind, host: 'holder', overlaps: false };
    history.periods.push({ step, hosts, from: 5_000, to: null });
  }
  for (let second = 0; second < seconds; second += 0.5) {
    const at = second * 1_000;
    history.attempts.push({ client, at, outcome: { at, error: fails(second) ? 'timeout' : null } });
    history.answers.push({ at, vip: client.vip, hosts: ['n4'] });
  }
  return history;
}

function messagesOf(history: History): string[] {
  return findings(history).flatMap(({ rule, message }) => (rule === 13 ? message : []));
}

function breaks(...args: Parameters<typeof historyOf>): boolean {
  return messagesOf(historyOf(...args)).length > 0;
}

const stopped: Injected = ['stopped-agent', 'n3'];
const unready: Injected = ['unready-backend', 'n3'];
const dropping: Injected = ['no-forwarding', 'n3'];
const noQuorum: Injected = ['lost-quorum', 'n1', 'n2'];

test('a client that goes on failing in part breaks the rule, whatever the verdict', () => {
  const history = historyOf(api, [stopped, unready]);
  const lists = { warnings: ['kube-apiserver on n3 is down'], faults: [], unserved: [] };
  const status = { verdict: 'degraded', leader: 'n1', holders: {}, dataPath: 'relay' } as const;
  for (let at = 0; at <= history.now; at += 1_000) {
    history.samples.push({ member: 'n1', at, ...status, ...lists });
  }
  assert.deepEqual(
    findings(history).map(({ message }) => message),
    [`client ${api} still fails after 10 s of stopped-agent n3 and unready-backend n3`],
  );
});

test('the control plane has 10 s, and a Service 20 s', () => {
  const until = (end: number): Script => ({ fails: (at) => at > 5 && at <= end });
  assert.ok(!breaks(api, [stopped], until(16.5)));
  assert.ok(breaks(api, [stopped], until(17)));
  assert.ok(!breaks(service, [stopped], until(26.5)));
  assert.ok(breaks(service, [stopped], until(27)));
});

test('two lost attempts are no outage', () => {
  assert.ok(!breaks(api, [stopped], { fails: (at) => at === 20 || at === 30 }));
});

test('another step starts the time again, unless it was refused', () => {
  const withDrain = (to: number | null, refusal?: { refusal: string }): number => {
    const history = historyOf(api, [unready], { fails: (at) => at > 12 && at < 24 });
    const step = { kind: 'drain', host: 'n1' } as const;
    history.periods.push({ step, hosts: ['n1'], from: 12_000, to, ...refusal });
    return messagesOf(history).length;
  };
  assert.equal(withDrain(14_000), 0);
  assert.equal(withDrain(null), 0);
  assert.equal(withDrain(14_000, { refusal: 'no' }), 1);
});

test('the rule ends with the fault', () => {
  const history = historyOf(api, [unready]);
  for (const period of history.periods.slice(1)) period.to = 16_000;
  assert.deepEqual(messagesOf(history), []);
});

test('the control plane needs a quorum, an undrained voter and a sound backend', () => {
  assert.ok(breaks(api, [['hung-host', 'n3']]));
  assert.ok(!breaks(api, [noQuorum]));
  assert.ok(!breaks(api, [stopped, ['power', 'n1']]));
  assert.ok(!breaks(api, [stopped], { state: { drained: ['n1', 'n2'] } }));
  for (const kind of backendFaults) {
    assert.ok(breaks(api, [[kind, 'n1', 'n2']]), kind);
    assert.ok(!breaks(api, [[kind, 'n1', 'n2'], unready]), kind);
  }
});

test('a Service needs a sound candidate and a sound pod', () => {
  const sole = { pods: ['n3'] };
  const cluster = { ...sole, policy: 'Cluster' } as const;
  assert.ok(breaks(service, [stopped, dropping]));
  assert.ok(!breaks(service, [stopped], { service: sole }));
  assert.ok(!breaks(service, [stopped], { state: { drained: ['n4'] } }));
  assert.ok(breaks(service, [stopped, dropping], { service: cluster }));
  assert.ok(!breaks(service, [['dead-pod', 'n3']], { service: cluster }));
});

test('without a quorum, only a silent VIP of a `keep` pool can move', () => {
  assert.ok(breaks(service, [noQuorum]));
  assert.ok(breaks(service, [noQuorum, ['power', 'n3']]));
  assert.ok(!breaks(service, [noQuorum], { state: { onQuorumLoss: 'release' } }));
  assert.ok(!breaks(service, [noQuorum, ['dead-pod', 'n4']]));
  const history = historyOf(service, [noQuorum]);
  history.states.push({ at: 6_000, state: { ...base, services: [{ ...web, pods: ['n3'] }] } });
  assert.deepEqual(messagesOf(history), []);
});

test("a dead node's pod excuses only kube-proxy's choice, until Kubernetes withdraws it", () => {
  const power: Injected = ['power', 'n3'];
  const cluster = { policy: 'Cluster' } as const;
  assert.ok(breaks(service, [power]));
  assert.ok(!breaks(serviceOnNode, [power], { state: { clientNode: 'n1' } }));
  assert.ok(!breaks(service, [power], { service: cluster }));
  assert.ok(breaks(service, [power], { service: cluster, state: { deadPods: ['n3'] } }));
});

test('a holder that does not forward excuses its outside clients, where the probe is blind', () => {
  const holder: Injected = ['no-forwarding', 'n4'];
  const state = { probe: false };
  assert.ok(breaks(service, [holder]));
  assert.ok(!breaks(service, [holder], { state }));
  assert.ok(!breaks(service, [holder], { service: { protocols: ['udp'] } }));
  assert.ok(!breaks(service, [holder], { service: { sourceRanges: 'router' } }));
  assert.ok(breaks(serviceOnNode, [holder], { state }));
  const bridged = { network: 'bridged-nics' } as const;
  assert.ok(!breaks(service, [holder], { state: bridged, service: { policy: 'Cluster' } }));
  assert.ok(breaks(service, [holder], { state: bridged, service: { policy: 'Local' } }));
});

test('another node that does not forward excuses only a spread Service that cannot be probed', () => {
  const udp = { protocols: ['udp'] } as const;
  assert.ok(!breaks(service, [dropping], { service: udp }));
  assert.ok(breaks(service, [dropping], { service: { ...udp, policy: 'Local' } }));
  assert.ok(breaks(service, [['no-forwarding', 'n2']], { service: udp }));
  assert.ok(breaks(serviceOnNode, [dropping], { service: udp }));
  assert.ok(breaks(service, [dropping]));
  assert.ok(!breaks(service, [dropping], { state: { probe: false } }));
  assert.ok(!breaks(service, [dropping], { service: { sourceRanges: 'router' } }));
});

test("a hung agent excuses only its own host's clients of the control plane", () => {
  const hung: Injected = ['hung-agent', 'n3'];
  assert.ok(!breaks(apiOnNode, [hung, unready]));
  assert.ok(breaks(api, [hung, unready]));
  assert.ok(breaks(serviceOnNode, [hung]));
  assert.ok(breaks(apiOnNode, [hung, unready], { state: { clientNode: 'n1' } }));
});

test('a fault is kept up while a client that could be served is failing, but not forever', () => {
  const isKept = (faults: readonly Injected[], script: Script): boolean =>
    undecidedOutages(historyOf(api, faults, script)).length > 0;
  assert.ok(isKept([unready], { seconds: 13 }));
  assert.ok(!isKept([unready], { seconds: 13, fails: (at) => at === 6 }));
  assert.ok(!isKept([noQuorum], { seconds: 13 }));
  assert.ok(!isKept([unready], { seconds: 26 }));
});
