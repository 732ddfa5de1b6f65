/** The rules of generated scenarios, their exceptions and the timeline, on written histories. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { emptyHistory, type History, type Sample } from '../../lab/scenarios/history.ts';
import { findings, replyDeadline } from '../../lab/scenarios/rules.ts';
import {
  type Client,
  clientsOf,
  type Fault,
  type ServicePlan,
  type State,
  type Step,
} from '../../lab/scenarios/scenario.ts';
import { timeline } from '../../lab/scenarios/timeline.ts';

const web: ServicePlan = {
  name: 'web',
  number: 0,
  policy: 'Local',
  families: [4],
  protocols: ['tcp'],
  sourceRanges: 'router',
  pods: ['n2'],
};
const state: State = {
  hosts: [
    { name: 'n1', role: 'voter', isNode: true },
    { name: 'n2', role: 'speaker', isNode: true },
  ],
  controlPlane: 4,
  proxyMode: 'iptables',
  onQuorumLoss: 'keep',
  probe: true,
  services: [web],
  clientNode: 'n1',
  network: 'plain',
  drained: [],
  deadPods: [],
};
const clients = clientsOf(state);
const [api, service] = [clients[0], clients.at(-1)] as [Client, Client];
const drain: Step = { kind: 'drain', host: 'n2' };
const power: Step = { kind: 'power', host: 'n2', overlaps: false };
const named = { verdict: 'degraded', unserved: [service.vip] } as const;

/** Times are in seconds. */
interface Script {
  readonly seconds?: number;
  /** Whether an attempt of the Service's client fails. */
  readonly fails?: (at: number) => boolean;
  /** What n2 reports. n1 reports the truth. */
  readonly n2?: (at: number) => Partial<Sample> | false;
  readonly steps?: readonly (readonly [Step, from: number, to: number | null])[];
  /** The hosts that answer for a VIP; by default n1 for the control plane's, and else n2. */
  readonly holders?: (at: number, vip: string) => readonly string[] | false;
  /** The client that `fails` applies to; by default the Service's behind the router. */
  readonly client?: Client;
  readonly breaks?: readonly (readonly [Client, openedAt: number, at: number])[];
  readonly states?: readonly (readonly [Partial<State>, at: number])[];
}

function historyOf(script: Script): History {
  const { seconds = 30, fails = () => false, n2 = () => false } = script;
  const { holders = () => false, client: failing = service } = script;
  const history = emptyHistory(state);
  history.now = seconds * 1_000;
  history.periods.push({ step: null, hosts: [], from: 0, to: 0 });
  for (const [step, from, to] of script.steps ?? []) {
    history.periods.push({ step, hosts: ['n2'], from: from * 1_000, to: to && to * 1_000 });
  }
  for (const [client, from, to] of script.breaks ?? []) {
    const times = { openedAt: from * 1_000, at: to * 1_000 };
    history.breaks.push({ client, ...times, error: 'ECONNRESET', server: 'n2' });
  }
  for (const [change, at] of script.states ?? []) {
    history.states.push({ at: at * 1_000, state: { ...state, ...change } });
  }
  for (let second = 0; second <= seconds; second += 0.5) {
    const at = second * 1_000;
    for (const client of new Set([api, service, failing])) {
      const error = client === failing && fails(second) ? 'timeout' : null;
      history.attempts.push({ client, at, outcome: { at, error } });
    }
    for (const { vip } of [api, service]) {
      const hosts = holders(second, vip) || [vip === api.vip ? 'n1' : 'n2'];
      history.answers.push({ at, vip, hosts });
    }
    if (!Number.isInteger(second)) continue;
    const lists = { warnings: [], faults: [], unserved: [], holders: {} };
    const healthy = { at, verdict: 'healthy', leader: 'n1', dataPath: 'relay', ...lists } as const;
    history.samples.push(
      { ...healthy, member: 'n1', ...((fails(second) || fails(second - 1)) && named) },
      { ...healthy, member: 'n2', ...n2(second) },
    );
  }
  return history;
}

function broken(script: Script): string[] {
  const found = findings(historyOf(script));
  return [...new Set(found.map((it) => `${it.rule} ${it.member ?? it.client?.id ?? it.vip}`))];
}

const between = (from: number, to: number) => (at: number) => at >= from && at <= to;

test('a healthy cluster breaks no rule', () => {
  assert.deepEqual(broken({ seconds: 60, steps: [[drain, 5, 6]] }), []);
});

test('rule 1: a client that fails for 10 s must be reported by every member', () => {
  const fails = between(5, 16);
  assert.deepEqual(broken({ fails }), ['1 n2']);
  assert.deepEqual(broken({ fails: between(5, 14.5) }), []);
  assert.deepEqual(broken({ fails, n2: (at) => between(14, 17)(at) && named }), []);
});

test('rule 1: a client of which a third of the attempts fail is failing', () => {
  assert.deepEqual(broken({ fails: (at) => at >= 6 && at % 1.5 === 0 }), ['1 n2']);
  assert.deepEqual(broken({ fails: (at) => at % 6 === 0 }), []);
});

test('rule 1: a fault starts another outage only for a client that was served again', () => {
  const fails = (at: number) => at <= 2 || between(5.5, 12)(at);
  assert.deepEqual(broken({ fails, steps: [[power, 5, 12]] }), []);
  assert.deepEqual(broken({ fails, steps: [[power, 4, 12]] }), ['1 n2']);
  assert.deepEqual(broken({ fails, steps: [[drain, 5, 12]] }), ['1 n2', `6 ${service.id}`]);
  const longer = (at: number) => fails(at) || between(12, 16)(at);
  assert.deepEqual(broken({ fails: longer, steps: [[power, 5, 16]] }), ['1 n2']);
});

test('rule 1: the report changes the verdict, names the VIP, and lasts', () => {
  const fails = between(5, 25);
  const saying = (verdict: Sample['verdict'], warning: string): string[] =>
    broken({ fails, n2: (at) => fails(at) && { verdict, warnings: [warning] } });
  assert.deepEqual(saying('degraded', 'no node answers for 10.77.0.200'), []);
  assert.deepEqual(saying('degraded', 'default/web has pods on a dead node'), []);
  assert.deepEqual(saying('degraded', 'n3 is not reachable'), ['1 n2']);
  assert.deepEqual(saying('healthy', 'no node answers for 10.77.0.200'), ['1 n2']);
  assert.deepEqual(broken({ fails, n2: (at) => between(5, 15)(at) && named }), ['1 n2']);
});

test('rule 1 spares a member without a leader, and the release before an upgrade', () => {
  const fails = between(5, 16);
  assert.deepEqual(broken({ fails, n2: (at) => fails(at) && { leader: null } }), []);
  assert.deepEqual(findings({ ...historyOf({ fails }), judgedFrom: 20_000 }), []);
});

test('rule 2: a lasting alarm needs a failing client', () => {
  const alarms: readonly Partial<Sample>[] = [
    { verdict: 'down' },
    named,
    { warnings: ['no quorum, so the VIP is down'] },
  ];
  for (const alarm of alarms) {
    const n2 = (at: number) => between(10, 12)(at) && alarm;
    assert.deepEqual(broken({ n2 }), ['2 n2']);
    assert.deepEqual(broken({ n2, fails: (at) => at === 7.5 }), []);
    assert.deepEqual(broken({ n2: (at) => between(10, 11)(at) && alarm }), []);
  }
  assert.deepEqual(broken({ n2: () => ({ verdict: 'degraded', warnings: ['n3 is down'] }) }), []);
});

test('rule 2 waits for attempts that are under way, and takes a slow one for an outage', () => {
  for (const outcome of [null, { at: 11_000, error: null }]) {
    const history = historyOf({ n2: (at) => between(10, 12)(at) && named });
    for (const attempt of history.attempts) if (attempt.at === 10_000) attempt.outcome = outcome;
    assert.deepEqual(findings(history), []);
  }
});

test('rule 3: only a connection that has met no fault must survive an operation', () => {
  const steps = [
    [power, 5, 10],
    [drain, 15, 16],
  ] as const;
  assert.deepEqual(broken({ steps, breaks: [[api, 12, 20]] }), [`3 ${api.id}`]);
  assert.deepEqual(broken({ steps, breaks: [[api, 2, 20]] }), []);
  assert.deepEqual(broken({ steps, breaks: [[api, 11, 12]] }), []);
  assert.deepEqual(broken({ steps, breaks: [[api, 1, 2]] }), []);
  const overlapping = [
    [power, 5, 20],
    [drain, 15, 16],
  ] as const;
  assert.deepEqual(broken({ steps: overlapping, breaks: [[api, 21, 22]] }), []);
});

test('rule 3: a silent connection has time for two retransmissions after an outage', () => {
  for (const rto of [0.2, 0.25, 1, 3]) {
    const retransmissions = Array.from({ length: 12 }, (_, count) => 5 + rto * (2 ** count - 1));
    for (let end = 5; end <= 30; end++) {
      const history = historyOf({ fails: between(5, end) });
      const second = retransmissions.filter((at) => at > end)[1] ?? Infinity;
      const deadline = replyDeadline(history, service, 5_000, end * 1_000);
      assert.ok(deadline > second * 1_000, `timeout ${rto} s, outage until ${end} s`);
    }
  }
});

test('rule 3: without an outage of its own client, a silent connection has 15 s', () => {
  const history = historyOf({ fails: (at) => between(5, 18)(at) || at > 22 });
  assert.equal(replyDeadline(history, api, 5_000, 20_000), 35_000);
  assert.equal(replyDeadline(history, service, 19_000, 20_000), 35_000);
  assert.equal(replyDeadline(history, service, 40_000, 20_000), 55_000);
});

test('rule 4: clients and verdicts recover after the last fault has healed', () => {
  const steps = [[power, 5, 10]] as const;
  const n2 = () => ({ verdict: 'degraded' }) as const;
  assert.deepEqual(broken({ steps, n2, seconds: 49 }), []);
  assert.deepEqual(broken({ steps, n2, seconds: 50 }), ['4 n2']);
  assert.deepEqual(broken({ steps: [[power, 5, null]], n2, seconds: 60 }), []);
  assert.deepEqual(broken({ steps, fails: (at) => at === 48, seconds: 50 }), [`4 ${service.id}`]);
  assert.deepEqual(broken({ steps, n2: (at) => at > 20 && { at: 20_000 }, seconds: 50 }), ['4 n2']);
});

const cable: Step = { ...power, kind: 'cable' };
const lostQuorum: Step = { ...power, kind: 'lost-quorum' };
const restart: Step = { kind: 'restart-agent', host: 'n2' };
const inPod: Client = { ...service, id: 'pod', place: 'pod' };
const spread: ServicePlan = { ...web, policy: 'spread' };
const [ofApi, ofService] = [`3 ${api.id}`, `3 ${service.id}`];
const always = (change: Partial<State>) => [[change, 0]] as const;
/** The VIP moves to the other host at second 6. */
const moving = (moved: string) => (at: number, vip: string) =>
  at >= 6 && vip === moved && [vip === api.vip ? 'n2' : 'n1'];

test("rule 2 spares a VIP without a served TCP port while its holder's kube-proxy is down", () => {
  const addPort = [{ kind: 'add-port', service: 'web' }, 1, 2] as const;
  const restart = [{ kind: 'restart-kube-proxy', host: 'n2' }, 5, 12] as const;
  const n2 = (at: number) => between(6, 12)(at) && { ...named, holders: { [service.vip]: 'n2' } };
  const states = always({ services: [{ ...web, protocols: ['udp'] }] });
  assert.deepEqual(broken({ n2, states, steps: [addPort, restart] }), []);
  assert.deepEqual(broken({ n2, states, steps: [addPort] }), ['2 n2']);
  assert.deepEqual(broken({ n2, states, steps: [restart] }), ['2 n2']);
  assert.deepEqual(broken({ n2, steps: [addPort, restart] }), ['2 n2']);
});

test('rule 2 spares the move from a failed disk for one grant', () => {
  const steps = [[{ kind: 'full-disk', host: 'n2', overlaps: false }, 2, 25]] as const;
  const movesUntil = (end: number) => (at: number) =>
    between(6, end)(at) ? named : { holders: { [service.vip]: 'n2' } };
  assert.deepEqual(broken({ steps, n2: movesUntil(12) }), []);
  assert.deepEqual(broken({ steps, n2: movesUntil(20) }), ['2 n2']);
  assert.deepEqual(broken({ n2: movesUntil(12) }), ['2 n2']);
});

test('rule 5: two hosts answer only for a kept VIP, just after one of them was cut off', () => {
  const both = (vip: string, second: number) => (at: number, asked: string) =>
    at === second && asked === vip && ['n1', 'n2'];
  const steps = [[cable, 5, 10]] as const;
  const holders = both(service.vip, 11.5);
  const twice = [`5 ${service.vip}`];
  assert.deepEqual(broken({ steps, holders }), []);
  assert.deepEqual(broken({ steps, holders: both(service.vip, 12.5) }), twice);
  assert.deepEqual(broken({ steps, holders: both(api.vip, 11.5) }), [`5 ${api.vip}`]);
  assert.deepEqual(broken({ steps, holders, states: always({ onQuorumLoss: 'release' }) }), twice);
  assert.deepEqual(broken({ steps: [[power, 5, 10]], holders }), twice);
});

test('rule 6: only an attempt that has met no fault must succeed in an operation', () => {
  const fails = (at: number) => at === 16;
  const operation = [drain, 15, 15.5] as const;
  assert.deepEqual(broken({ fails, steps: [[power, 5, 10], operation] }), [`6 ${service.id}`]);
  assert.deepEqual(broken({ fails, steps: [[power, 5, 15.5], operation] }), []);
  assert.deepEqual(broken({ fails, steps: [[drain, 17, 18]] }), []);
});

test('rule 6 spares a Service while its only candidate restarts, with `release`', () => {
  const withPods = (...pods: string[]) =>
    always({ onQuorumLoss: 'release', services: [{ ...web, pods }] });
  const script = {
    fails: between(6, 8),
    steps: [[restart, 5, 7]],
    states: withPods('n2'),
  } as const;
  const failed = [`6 ${service.id}`];
  assert.deepEqual(broken({ ...script, states: [] }), failed);
  assert.deepEqual(broken(script), []);
  assert.deepEqual(broken({ ...script, fails: between(6, 10) }), failed);
  assert.deepEqual(broken({ ...script, states: withPods('n1', 'n2') }), failed);
  assert.deepEqual(broken({ ...script, states: withPods('n1') }), failed);
  assert.deepEqual(broken({ ...script, client: api }), [`6 ${api.id}`]);
});

test('with `keep`, rule 6 spares only the outside clients of a sole VIP in a promotion', () => {
  const script = { fails: between(6, 8), steps: [[{ kind: 'promote' }, 5, 7]] } as const;
  const inPod: Client = { ...service, id: 'pod', place: 'pod' };
  const twoPods = always({ services: [{ ...web, pods: ['n1', 'n2'] }] });
  assert.deepEqual(broken(script), []);
  assert.deepEqual(broken({ ...script, client: inPod }), ['6 pod']);
  assert.deepEqual(broken({ ...script, states: twoPods }), [`6 ${service.id}`]);
  assert.deepEqual(broken({ ...script, steps: [[{ kind: 'upgrade' }, 5, 7]] }), [
    `6 ${service.id}`,
  ]);
});

test('rule 6 spares the VIPs that need a quorum while the only voter restarts', () => {
  const script = { fails: between(6, 8), steps: [[restart, 5, 7]] } as const;
  const hosts = state.hosts.map(({ name }) => {
    return { name, role: name === 'n2' ? 'voter' : 'speaker', isNode: true } as const;
  });
  const site = { hosts, services: [{ ...web, pods: ['n1'] }] };
  const voters = hosts.map((it) => ({ ...it, role: 'voter' }) as const);
  assert.deepEqual(broken({ ...script, client: api, states: always(site) }), []);
  assert.deepEqual(broken({ ...script, states: always({ ...site, onQuorumLoss: 'release' }) }), []);
  assert.deepEqual(broken({ ...script, states: always(site) }), [`6 ${service.id}`]);
  assert.deepEqual(broken({ ...script, client: api, states: always({ hosts: voters }) }), [
    `6 ${api.id}`,
  ]);
});

test('a Service without an endpoint is excused only until it has had one for 10 s', () => {
  const states = (host: string) =>
    [
      [{ deadPods: [host] }, 5],
      [{ deadPods: [] }, 10],
    ] as const;
  assert.deepEqual(broken({ fails: between(5, 19), states: states('n2') }), []);
  assert.deepEqual(broken({ fails: between(5, 21), states: states('n2') }), ['1 n2']);
  assert.deepEqual(broken({ fails: between(5, 19), states: states('n1') }), ['1 n2']);
});

test('a bridged holder may fail the share of the other pods, which every member must report', () => {
  const plan: ServicePlan = { ...web, policy: 'Cluster', pods: ['n1', 'n2'], sourceRanges: 'none' };
  const half = (at: number) => at % 1 === 0;
  const bridge = {
    verdict: 'degraded',
    faults: ['service-bridge'],
    warnings: [`outside clients cannot reach other nodes' pods; this affects ${service.vip}`],
  } as const;
  const on = (script: Script, change: Partial<ServicePlan> = {}, more: Partial<State> = {}) => {
    const states = always({ network: 'bridged-nics', services: [{ ...plan, ...change }], ...more });
    // n1 reports a failing client without a code, so only n2's verdict is under test.
    const all = broken({ n2: () => bridge, seconds: 45, ...script, states });
    return all.filter((it) => it !== '4 n1');
  };
  const outage = { fails: between(5, 45) };
  const unserved = `4 ${service.id}`;
  assert.deepEqual(on({ fails: half }), []);
  assert.deepEqual(on({ fails: half, n2: () => false }), ['1 n2']);
  assert.deepEqual(on(outage), [unserved]);
  const alsoSays = (line: string) => () =>
    ({
      ...bridge,
      faults: [...bridge.faults, 'disk-unwritable'],
      warnings: [...bridge.warnings, line],
    }) as const;
  assert.deepEqual(on({ n2: alsoSays('this host cannot write'), seconds: 20 }), []);
  assert.deepEqual(on({ n2: alsoSays('the VIP is down'), seconds: 20 }), ['2 n2']);
  assert.deepEqual(on({ fails: half }, {}, { network: 'plain' }), [unserved, '4 n2']);
  assert.deepEqual(on({ fails: half }, { policy: 'Local' }), [unserved, '4 n2']);
  assert.deepEqual(on({ fails: half }, { pods: ['n2'] }), [unserved, '4 n2']);
  assert.ok(on({ fails: half, client: inPod }).includes(`4 ${inPod.id}`));
  // A holder without a pod serves no client. The probe can move the VIP only to a sole pod.
  assert.deepEqual(on(outage, { pods: ['n1'] }), [unserved, '4 n2']);
  assert.deepEqual(on(outage, { pods: ['n1', 'n3'] }), []);
  assert.deepEqual(on(outage, { pods: ['n1'] }, { probe: false }), []);
  assert.deepEqual(on(outage, { pods: ['n1'], protocols: ['udp'] }), []);
  assert.deepEqual(on({ ...outage, holders: () => [] }, {}, { probe: false }), [unserved]);
  // While the holder has all pods, the report may stand only until the probe can have shown that.
  assert.deepEqual(on({ seconds: 29 }, { pods: ['n2'] }), []);
  assert.deepEqual(on({}, { pods: ['n2'] }), ['2 n2', '4 n2']);
  assert.deepEqual(on({}, { pods: ['n2'] }, { probe: false }), []);
  const also = () => ({ ...bridge, unserved: [service.vip] });
  assert.deepEqual(on({ n2: also }, { pods: ['n2'] }, { probe: false }), ['2 n2']);
});

test('a member may raise a false alarm only until it has had time to reconnect', () => {
  const until = (end: number) => (at: number) => between(10, end)(at) && named;
  assert.deepEqual(broken({ n2: until(19), steps: [[cable, 8, 15]] }), []);
  assert.deepEqual(broken({ n2: until(20), steps: [[cable, 8, 15]] }), ['2 n2']);
  assert.deepEqual(broken({ n2: until(14), steps: [[lostQuorum, 8, 15]] }), ['2 n2']);
});

test('an agent that was killed beside a spread Service may miss adopted VIPs for one grant', () => {
  const n2 = (at: number) => between(10, 14)(at) && named;
  const killed = {
    n2,
    steps: [[lostQuorum, 1, 5]],
    states: always({ services: [spread] }),
  } as const;
  const withState = (change: Partial<State>) => always({ services: [spread], ...change });
  const ofBoth = (at: number) => n2(at) && { ...named, unserved: [api.vip, service.vip] };
  assert.deepEqual(broken(killed), []);
  assert.deepEqual(broken({ ...killed, n2: (at) => at > 10 && named }), ['2 n2']);
  assert.deepEqual(broken({ ...killed, n2: ofBoth }), ['2 n2']);
  assert.deepEqual(broken({ ...killed, holders: () => ['n1'] }), []);
  assert.deepEqual(broken({ ...killed, states: [] }), ['2 n2']);
  assert.deepEqual(broken({ ...killed, states: withState({ timing: 'lan' }) }), ['2 n2']);
  assert.deepEqual(broken({ ...killed, states: withState({ onQuorumLoss: 'release' }) }), ['2 n2']);
});

test('the VIPs of such an agent may count as held for one grant', () => {
  const states = always({ services: [spread] });
  const returned = (end: number) => [[lostQuorum, 1, end]] as const;
  const heldBy = (host: string) => ({
    fails: between(5, 16),
    n2: () => ({ holders: { [service.vip]: host } }),
  });
  const script = { ...heldBy('n2'), states, steps: returned(9) };
  assert.deepEqual(broken(script), []);
  assert.deepEqual(broken({ ...script, ...heldBy('n1') }), ['1 n2']);
  assert.deepEqual(broken({ ...script, states: [] }), ['1 n2']);
  // The next agent waits on every member that takes part in spreading, not only on the holder.
  assert.deepEqual(broken({ ...script, holders: () => ['n1'] }), []);
  assert.deepEqual(broken({ ...script, steps: returned(3) }), ['1 n2']);
});

const resets = {
  steps: [[drain, 5, 6]],
  breaks: [
    [api, 2, 7],
    [service, 2, 7],
  ],
} as const;

test('a Service without a candidate excuses its own clients, and a report of only that', () => {
  const onNoMember = { services: [{ ...web, pods: ['n3'] }] };
  const states = [[onNoMember, 6]] as const;
  assert.deepEqual(broken({ ...resets, states }), [ofApi]);
  assert.deepEqual(broken({ ...resets, states: [[{ drained: ['n2'] }, 6]] }), [ofApi, ofService]);
  const earlier = [
    [onNoMember, 3],
    [{}, 4],
  ] as const;
  assert.deepEqual(broken({ ...resets, states: earlier }), [ofApi, ofService]);

  const reporting = (sample: Partial<Sample>): string[] => {
    const n2 = (at: number) => at > 6 && { ...named, faults: ['service-no-holder'], ...sample };
    return broken({ seconds: 50, steps: resets.steps, states, fails: (at) => at > 6, n2 });
  };
  assert.deepEqual(reporting({}), []);
  assert.deepEqual(reporting({ verdict: 'down' }).at(-1), '4 n2');
  assert.deepEqual(reporting({ unserved: [service.vip, api.vip] }).at(-1), '4 n2');
  assert.deepEqual(reporting({ faults: ['service-no-holder', 'member-unreachable'] }), ['4 n2']);
});

test('without the relay, only a move of the control-plane VIP may reset its connections', () => {
  const script = { steps: [[drain, 15, 16]], breaks: [[api, 2, 17]] } as const;
  const holders = (at: number, vip: string) => moving(api.vip)(at - 10, vip);
  const pathAt = (second: number) => (at: number) => at === second && { dataPath: 'nftables' };
  assert.deepEqual(broken({ ...script, holders, n2: pathAt(16) }), []);
  assert.deepEqual(broken({ ...script, n2: pathAt(16) }), [ofApi]);
  assert.deepEqual(broken({ ...script, holders }), [ofApi]);
  assert.deepEqual(broken({ ...script, holders, n2: pathAt(9) }), [ofApi]);
  const leavingN2 = (at: number) => (at < 15.5 ? ['n2'] : ['n1']);
  assert.deepEqual(broken({ ...script, holders: leavingN2, n2: pathAt(15) }), []);
  assert.deepEqual(broken({ ...script, holders: leavingN2, n2: pathAt(17) }), [ofApi]);
  const heldByN2 = { ...script, holders: () => ['n2'], n2: pathAt(2) };
  assert.deepEqual(broken(heldByN2), [ofApi]);
  assert.deepEqual(broken({ ...heldByN2, steps: [[restart, 10, 12]] }), []);
});

test('behind an anti-spoofing filter, only a required move may reset outside clients', () => {
  const states = always({ network: 'anti-spoofing' });
  const script = { ...resets, states, holders: moving(service.vip) };
  assert.deepEqual(broken(script), [ofApi]);
  assert.deepEqual(broken({ ...resets, states }), [ofApi, ofService]);
  assert.deepEqual(broken({ ...script, breaks: [[inPod, 2, 7]] }), ['3 pod']);
  assert.deepEqual(broken({ ...script, steps: [[{ kind: 'undrain' }, 5, 6]] }), [ofApi, ofService]);
});

test('with packet loss, only a handshake that spans a move may be reset', () => {
  const resetAt = (second: number, network: State['network'], error = 'ECONNRESET'): number => {
    const script = { steps: [[drain, 3, 6]], holders: moving(service.vip) } as const;
    const history = historyOf({ ...script, states: always({ network }) });
    const attempt = history.attempts.find(
      (it) => it.client === service && it.at === second * 1_000,
    );
    Object.assign(attempt ?? {}, { outcome: { at: (second + 1) * 1_000, error } });
    return findings(history).length;
  };
  assert.equal(resetAt(5, 'packet-loss'), 0);
  assert.equal(resetAt(5, 'plain'), 1);
  assert.equal(resetAt(5, 'packet-loss', 'timeout'), 1);
  assert.deepEqual([resetAt(4, 'packet-loss'), resetAt(6, 'packet-loss')], [1, 1]);
});

test('a stopped agent may reset connections to the removed pod of an earlier holder', () => {
  const found = (pods: string[], restarted: string, holder = 'n1'): number => {
    const history = historyOf({
      steps: [[restart, 6, 8]],
      breaks: [[service, 2, 7]],
      states: [[{ services: [{ ...web, pods }] }, 4]],
      holders: (at) => [at < 4 ? 'n2' : holder],
    });
    const periods = history.periods.map((it) => ({ ...it, hosts: it.step ? [restarted] : [] }));
    return findings({ ...history, periods }).length;
  };
  assert.equal(found(['n1'], 'n1'), 0);
  assert.equal(found(['n1', 'n2'], 'n1'), 1);
  assert.equal(found(['n1'], 'n2'), 1);
  assert.equal(found(['n1'], 'n1', 'n2'), 1);
});

test('rule 6: an attempt that timed out as the operation began is not its fault', () => {
  const found = (endedAt: number): number => {
    const history = historyOf({ steps: [[drain, 5, 6]] });
    const attempt = { client: service, at: 2_500, outcome: { at: endedAt, error: 'timeout' } };
    const attempts = [...history.attempts, attempt].sort((a, b) => a.at - b.at);
    return findings({ ...history, attempts }).length;
  };
  assert.deepEqual([found(5_000), found(5_100)], [0, 1]);
});

test('switching `spread` may reset only the connections that are not on the holder', () => {
  const step: Step = { kind: 'set-policy', service: 'web', to: 'spread' };
  const script = {
    steps: [[step, 5, 6]],
    breaks: [[service, 2, 7]],
    states: [[{ services: [spread] }, 5]],
    holders: () => ['n1'],
  } as const;
  assert.deepEqual(broken(script), []);
  assert.deepEqual(broken({ ...script, holders: () => ['n2'] }), [ofService]);
  assert.deepEqual(broken({ ...script, holders: (at) => [at < 3 ? 'n1' : 'n2'] }), []);
  assert.deepEqual(
    broken({
      ...script,
      steps: [
        [step, 5, 6],
        [drain, 6.5, 7],
      ],
    }),
    [ofService],
  );
  assert.deepEqual(broken({ ...script, breaks: [[inPod, 2, 7]] }), ['3 pod']);
});

test('the timeline shows each change once, with those that saw it', () => {
  const history = historyOf({ fails: between(5, 16), steps: [[power, 4, 17]] });
  assert.deepEqual(timeline(history, findings(history).slice(0, 1)).split('\n'), [
    '   0.0 s  status: HEALTHY  [n1 n2]',
    '   0.0 s  leader: n1  [n1 n2]',
    '   0.0 s  data path: relay  [n1 n2]',
    '   0.0 s  10.77.0.100 is answered by n1',
    '   0.0 s  10.77.0.200 is answered by n2',
    '   4.0 s  BEGIN power n2 on n2',
    '   5.0 s  tcp 10.77.0.200 fails: timeout  [router]',
    '   5.0 s  status: DEGRADED  [n1]',
    '  15.0 s  RULE 1: client router tcp 10.77.0.200 fails for 10 s, and n2 says HEALTHY',
    '  16.0 s  tcp 10.77.0.200 stops failing  [router]',
    '  17.0 s  END power n2 on n2',
    '  18.0 s  status: HEALTHY  [n1]',
  ]);
});

test('rule 7: new connections avoid a dead node, where Holdfast can see to that', () => {
  const both: ServicePlan = { ...web, policy: 'Cluster', pods: ['n1', 'n2'] };
  const script = (change: Partial<State>, failsUntil: number, holder = 'n1'): Script => ({
    states: [[{ services: [both], ...change }, 1]],
    steps: [[power, 10, 25]],
    holders: () => [holder],
    fails: (at) => between(10, failsUntil)(at) && at % 2 === 0,
    n2: () => named,
  });
  const breaks = (...args: Parameters<typeof script>): boolean =>
    broken(script(...args)).includes(`7 ${service.id}`);
  assert.equal(breaks({}, 20), true);
  assert.equal(breaks({}, 15), false);
  assert.equal(breaks({}, 20, 'n2'), false, 'the VIP has not moved');
  const isFound = (change: Script): boolean =>
    broken({ ...script({}, 20), ...change }).includes(`7 ${service.id}`);
  const movesAt = (second: number) => (at: number) =>
    at <= 10 ? ['n2'] : at < second ? [] : ['n1'];
  assert.equal(isFound({ holders: movesAt(17) }), true, 'failures after the move');
  assert.equal(isFound({ holders: movesAt(21) }), false, 'failures before the move');
  for (const kind of ['shutdown', 'quick-reboot'] as const) {
    assert.ok(isFound({ steps: [[{ kind, host: 'n2', overlaps: false }, 10, 25]] }), kind);
  }
  assert.equal(breaks({ services: [{ ...both, pods: ['n2'] }] }, 20), false, 'no other pod');
  const hosts = state.hosts.map((it) => (it.name === 'n2' ? { ...it, role: null } : it));
  assert.equal(breaks({ hosts }, 20), false, 'no member runs there');
});

test('rules 4 and 8: the pod on the holder gets the VIP as source, and keeps it', () => {
  const rulesBroken = (
    sourceAt: (second: number) => string | null,
    script: Script = {},
  ): number[] => {
    const states = always({ services: [{ ...web, egress: true }] });
    const history = historyOf({ seconds: 60, steps: [[restart, 5, 7]], states, ...script });
    for (let second = 0; second <= 60; second += 0.25) {
      const source = sourceAt(second);
      if (source !== null) history.calls.push({ at: second * 1_000, node: 'n2', source });
    }
    return [...new Set(findings(history).map(({ rule }) => rule))];
  };
  const during = (other: string | null) => (at: number) =>
    between(5, 7)(at) ? other : service.vip;
  assert.deepEqual(rulesBroken(during(service.vip)), []);
  assert.deepEqual(
    rulesBroken(() => '10.77.0.12'),
    [4],
  );
  for (const other of ['10.77.0.12', null]) {
    assert.deepEqual(rulesBroken(during(other)), [8]);
    const holders = (at: number, vip: string) => vip === service.vip && between(5, 7)(at) && ['n1'];
    assert.deepEqual(rulesBroken(during(other), { holders }), []);
  }
});

test('a short silence may fail an attempt, but must break no connection', () => {
  const steps = [[{ kind: 'silence', host: 'n2', forMs: 2_000 }, 5, 7]] as const;
  assert.deepEqual(broken({ steps, fails: between(5, 8) }), []);
  assert.deepEqual(broken({ steps, fails: between(5, 11) }), [`6 ${service.id}`]);
  assert.deepEqual(broken({ steps, breaks: [[service, 1, 8]] }), [`3 ${service.id}`]);
});

test('a member that can stop gets its turn in the end', () => {
  const history = historyOf({ seconds: 60 });
  const turn = { member: 'n1', since: 0, refusal: 'n2 cannot take it over yet' };
  history.turns.push({ ...turn, at: 30_000 });
  assert.deepEqual(findings(history), []);
  history.turns.push({ ...turn, at: 45_000 });
  assert.deepEqual(
    findings(history).map(({ rule }) => rule),
    [11],
  );
});

test('an idle connection that sends must get a reply or a reset', () => {
  const hangs = (
    kind: Fault['kind'],
    script: Script = {},
    answeredAt: number | null = null,
  ): boolean => {
    const history = historyOf({
      steps: [[{ kind, host: 'n2', overlaps: false }, 4, null]],
      ...script,
    });
    history.wakes.push({ client: service, server: 'n2', openedAt: 1_000, at: 15_000, answeredAt });
    return findings(history).some(({ rule }) => rule === 12);
  };
  const release = { states: always({ onQuorumLoss: 'release' }) };
  const cluster = { states: always({ services: [{ ...web, policy: 'Cluster' }] }) };
  for (const kind of ['quick-reboot', 'hung-host', 'hung-agent'] as const) assert.ok(hangs(kind));
  assert.ok(!hangs('quick-reboot', {}, 24_000));
  assert.ok(hangs('quick-reboot', {}, 26_000));
  assert.ok(!hangs('power', { fails: between(4, 17) }), 'its VIP is down');
  assert.ok(!hangs('quick-reboot', { holders: (at) => at > 2 && ['n1'] }), 'it had moved');
  const warnings = ['n2 cannot forward Service traffic: it does not answer probes for 10.0.0.9'];
  const blamedFrom = (from: number): Script => ({ n2: (at) => at >= from && { warnings } });
  assert.ok(!hangs('quick-reboot', blamedFrom(6)), 'the probe has moved it');
  assert.ok(hangs('quick-reboot', blamedFrom(12)), 'its grant had expired before');
  assert.deepEqual([hangs('hung-agent', release), hangs('hung-host', release)], [false, true]);
  assert.ok(hangs('power', cluster), 'its holder has died too');
  assert.ok(!hangs('power', { ...cluster, holders: () => ['n1'] }));
});

test('rule 12 excuses a filter only before the first self-test has found it', () => {
  const rulesAfter = (kind: Fault['kind'], from: number, warnings: string[]): number[] => {
    const history = historyOf({
      seconds: 42,
      n2: () => ({ warnings }),
      steps: [[{ kind, host: 'n2', overlaps: false }, from, null]],
      states: [[{ network: 'anti-spoofing' }, 0]],
    });
    const times = { openedAt: 1_000, at: 30_000, answeredAt: null };
    history.wakes.push({ client: service, server: 'n2', ...times });
    return findings(history).map(({ rule }) => rule);
  };
  const found = ['an anti-spoofing filter drops the client packets'];
  for (const kind of ['lost-quorum', 'stopped-agent', 'hung-agent'] as const) {
    assert.deepEqual(rulesAfter(kind, 5, []), [], kind);
    assert.deepEqual(rulesAfter(kind, 5, found), [12], kind);
    assert.deepEqual(rulesAfter(kind, 25, []), [12], kind);
  }
  assert.deepEqual(rulesAfter('power', 5, []), [12]);
});

test('rule 12 excuses an earlier holder only without a pod, and with its connections', () => {
  const hangs = (before: ServicePlan['policy'], pods: string[], script: Script = {}): boolean => {
    const history = historyOf({
      holders: (at) => at < 3 && ['n1'],
      steps: [
        [{ kind: 'set-policy', service: 'web', to: 'Local' }, 3, 4],
        [{ kind: 'hung-host', host: 'n2', overlaps: false }, 8, null],
      ],
      states: [
        [{ services: [{ ...web, policy: before, pods }] }, 0],
        [{ services: [{ ...web, pods }] }, 4],
      ],
      ...script,
    });
    const times = { openedAt: 6_000, at: 15_000, answeredAt: null };
    history.wakes.push({ client: service, server: 'n2', ...times });
    return findings(history).some(({ rule }) => rule === 12);
  };
  assert.ok(!hangs('Cluster', ['n2']));
  assert.ok(hangs('Cluster', ['n1', 'n2']));
  assert.ok(hangs('spread', ['n2']));
  assert.ok(hangs('Cluster', ['n2'], { breaks: [[service, 1, 5]] }));
});

test('rule 4 accepts flapping only after four faults that moved the VIP', () => {
  const rulesAfter = (starts: readonly number[], successor = 'n1'): number[] => {
    const history = historyOf({
      seconds: 70,
      n2: () => ({ verdict: 'degraded', faults: ['vip-flapping'] }),
      holders: (at) => [starts.includes(at - 0.5) ? successor : 'n2'],
      steps: starts.map((at) => [power, at, at + 1]),
    });
    return findings(history).map(({ rule }) => rule);
  };
  assert.deepEqual(rulesAfter([2, 4, 6]), [4]);
  assert.deepEqual(rulesAfter([2, 4, 6, 8]), []);
  assert.deepEqual(rulesAfter([2, 4, 6, 8], 'n2'), [4]);
});
