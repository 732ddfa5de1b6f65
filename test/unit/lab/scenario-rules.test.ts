/** The rules of generated scenarios, their exceptions and the timeline, on written histories. */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { test } from 'node:test';
import { exceptions } from '../../lab/scenarios/exceptions.ts';
import { emptyHistory, type History, type Sample } from '../../lab/scenarios/history.ts';
import { findings, replyDeadline } from '../../lab/scenarios/rules.ts';
import {
  type Client,
  clientsOf,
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
  readonly breaks?: readonly (readonly [Client, openedAt: number, at: number])[];
  readonly states?: readonly (readonly [Partial<State>, at: number])[];
}

function historyOf(script: Script): History {
  const { seconds = 30, fails = () => false, n2 = () => false } = script;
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
    history.attempts.push(
      { client: api, at, outcome: { at, error: null } },
      { client: service, at, outcome: { at, error: fails(second) ? 'timeout' : null } },
    );
    if (!Number.isInteger(second)) continue;
    const lists = { warnings: [], unserved: [], holders: {} };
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
  return [...new Set(found.map(({ rule, client, member }) => `${rule} ${member ?? client?.id}`))];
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
  assert.deepEqual(broken({ fails, steps: [[drain, 5, 12]] }), ['1 n2']);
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

test('an exception covers its case, and not the next one', () => {
  const fails = between(5, 16);
  assert.deepEqual(broken({ fails, states: [[{ deadPods: ['n2'] }, 5]] }), []);
  assert.deepEqual(broken({ fails, states: [[{ deadPods: ['n1'] }, 5]] }), ['1 n2']);

  const cluster: ServicePlan = { ...web, policy: 'Cluster', pods: ['n1', 'n2'] };
  const on = (network: State['network'], plan: ServicePlan): string[] =>
    broken({ fails, states: [[{ network, services: [plan] }, 0]] });
  assert.deepEqual(on('bridged-nics', cluster), []);
  assert.deepEqual(on('plain', cluster), ['1 n2']);
  assert.deepEqual(on('bridged-nics', { ...cluster, policy: 'Local' }), ['1 n2']);
  assert.deepEqual(on('bridged-nics', { ...cluster, pods: ['n2'] }), ['1 n2']);
  const unprobed = { network: 'bridged-nics', probe: false } as const;
  const single = [{ ...cluster, pods: ['n2'] }];
  assert.deepEqual(broken({ fails, states: [[{ ...unprobed, services: single }, 0]] }), []);

  const n2 = (at: number) => between(10, 14)(at) && named;
  assert.deepEqual(broken({ n2, steps: [[{ ...power, kind: 'cable' }, 8, 15]] }), []);
  assert.deepEqual(broken({ n2, steps: [[{ ...power, kind: 'lost-quorum' }, 8, 15]] }), ['2 n2']);

  const spread = [[{ services: [{ ...web, policy: 'spread' }] }, 0]] as const;
  const killed = { steps: [[{ ...power, kind: 'lost-quorum' }, 1, 5]], states: spread } as const;
  const returned = (end: number) => [[{ ...power, kind: 'lost-quorum' }, 1, end]] as const;
  const heldBy = (host: string) => ({ fails, n2: () => ({ holders: { [service.vip]: host } }) });
  assert.deepEqual(broken({ ...heldBy('n2'), states: spread, steps: returned(9) }), []);
  assert.deepEqual(broken({ ...heldBy('n1'), states: spread, steps: returned(9) }), ['1 n2']);
  assert.deepEqual(broken({ ...heldBy('n2'), steps: returned(9) }), ['1 n2']);
  assert.deepEqual(broken({ ...heldBy('n2'), states: spread, steps: returned(3) }), ['1 n2']);
  assert.deepEqual(broken({ ...killed, n2 }), []);
  assert.deepEqual(broken({ ...killed, n2: (at) => at > 10 && named }), ['2 n2']);

  const both = {
    steps: [[drain, 5, 6]],
    breaks: [
      [api, 2, 7],
      [service, 2, 7],
    ],
  } as const;
  const [ofApi, ofService] = [`3 ${api.id}`, `3 ${service.id}`];
  assert.deepEqual(broken({ ...both, states: [[{ drained: ['n1'] }, 6]] }), [ofApi, ofService]);
  assert.deepEqual(broken({ ...both, states: [[{ drained: ['n2'] }, 6]] }), [ofApi]);
  assert.deepEqual(broken({ ...both, n2: () => ({ dataPath: 'proxy' }) }), [ofService]);
  const filtered = { ...both, states: [[{ network: 'anti-spoofing' }, 0]] } as const;
  assert.deepEqual(broken(filtered), [ofApi]);
  assert.deepEqual(broken({ ...filtered, steps: [[{ kind: 'undrain' }, 5, 6]] }), [
    ofApi,
    ofService,
  ]);
  const services = [{ ...web, policy: 'spread' } as const];
  assert.deepEqual(broken({ ...both, states: [[{ services }, 6]] }), [ofApi]);
  assert.deepEqual(broken({ ...both, states: [[{ services }, 1]] }), [ofApi, ofService]);
});

test('the manual lists each exception with its rules and its limit', () => {
  const page = readFileSync(new URL('../../../docs/design/testing.md', import.meta.url), 'utf8');
  const rows = exceptions.map(
    ({ name, rules, limit }) =>
      `| [${name}](${limit.replace('docs/', '../')}) | ${rules.join(', ')} |`,
  );
  assert.deepEqual(page.match(/^\| \[.*\) \| [1-4, ]+ \|$/gm), rows);
});

test('the timeline shows each change once, with those that saw it', () => {
  const history = historyOf({ fails: between(5, 16), steps: [[power, 4, 17]] });
  assert.deepEqual(timeline(history, findings(history).slice(0, 1)).split('\n'), [
    '   0.0 s  status: HEALTHY  [n1 n2]',
    '   0.0 s  leader: n1  [n1 n2]',
    '   0.0 s  data path: relay  [n1 n2]',
    '   4.0 s  BEGIN power n2 on n2',
    '   5.0 s  tcp 10.77.0.200 fails: timeout  [router]',
    '   5.0 s  status: DEGRADED  [n1]',
    '  15.0 s  RULE 1: client router tcp 10.77.0.200 fails for 10 s, and n2 says HEALTHY',
    '  16.0 s  tcp 10.77.0.200 stops failing  [router]',
    '  17.0 s  END power n2 on n2',
    '  18.0 s  status: HEALTHY  [n1]',
  ]);
});
