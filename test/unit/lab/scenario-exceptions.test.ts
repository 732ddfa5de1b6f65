/**
 * Exceptions of the generated scenarios, on written violations. Each test shows that an exception
 * excuses its own case, and none of the cases that differ from it in one respect.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  countExcuses,
  describeExcuses,
  type Excused,
  exceptions,
} from '../../lab/scenarios/exceptions/all.ts';
import { emptyHistory, type Sample } from '../../lab/scenarios/history.ts';
import { unexcused, type Violation } from '../../lab/scenarios/rules.ts';
import {
  type Client,
  clientsOf,
  type Fault,
  type ServicePlan,
  type State,
  type Step,
} from '../../lab/scenarios/scenario.ts';

const web: ServicePlan = {
  name: 'web',
  number: 0,
  policy: 'Local',
  families: [4],
  protocols: ['tcp'],
  sourceRanges: 'none',
  pods: ['n2', 'n3'],
};
const base: State = {
  hosts: ['n1', 'n2', 'n3'].map((name) => ({ name, role: 'voter', isNode: true })),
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
const clientOf = (id: string): Client =>
  clientsOf(base).find((it) => it.id === id) ?? assert.fail(id);
const outside = clientOf('link tcp 10.77.0.200');
const onNode = clientOf('node tcp 10.77.0.200');
const api = clientOf('link tcp 10.77.0.100');
const healthy: Sample = {
  member: 'n1',
  at: 0,
  verdict: 'healthy',
  leader: 'n1',
  warnings: [],
  faults: [],
  unserved: [],
  holders: {},
  dataPath: null,
};

/** Times are in seconds. */
type Timed = readonly [Step, host: string, from: number, to: number | null];

/** A violation and what has led to it. Times are in seconds, and n2 holds all VIPs by default. */
interface Case {
  readonly rule: Violation['rule'];
  readonly span: readonly [since: number, at: number];
  readonly steps: readonly Timed[];
  readonly client?: Client;
  readonly state?: Partial<State>;
  readonly service?: Partial<ServicePlan>;
  readonly details?: Partial<Violation>;
  /** When `status` first names an anti-spoofing filter. */
  readonly filterFoundAt?: number;
  readonly holder?: (at: number) => string | null;
  readonly handshakes?: readonly (readonly [Client, port: number, at: number])[];
}

function isExcused(given: Case): boolean {
  const { rule, span, client = outside, filterFoundAt } = given;
  const [since, at] = [span[0] * 1_000, span[1] * 1_000];
  const services = [{ ...web, ...given.service }];
  const history = emptyHistory({ ...base, services, ...given.state });
  history.now = at + 1_000;
  history.periods.push({ step: null, hosts: [], from: 0, to: 0 });
  for (const [step, host, from, to] of given.steps) {
    history.periods.push({ step, hosts: [host], from: from * 1_000, to: to && to * 1_000 });
  }
  for (let time = 0; time <= history.now; time += 250) {
    const host = given.holder ? given.holder(time / 1_000) : 'n2';
    const hosts = host === null ? [] : [host];
    for (const { vip } of [outside, api]) history.answers.push({ at: time, vip, hosts });
  }
  for (const [opener, port, second] of given.handshakes ?? []) {
    history.handshakes.push({ client: opener, port, at: second * 1_000 });
  }
  if (filterFoundAt !== undefined) {
    const warnings = ['an anti-spoofing filter drops the client packets'];
    history.samples.push({ ...healthy, at: filterFoundAt * 1_000, warnings });
  }
  const violation = { rule, since, at, client, message: '', ...given.details };
  return unexcused(history, [violation]).length === 0;
}

/** Each neighbor is a change to the case, by a name that a failure prints. */
function excusesOnly(given: Case, neighbors: Readonly<Record<string, Partial<Case>>>): void {
  assert.ok(isExcused(given), `rule ${given.rule}: the case itself`);
  const excused = Object.entries(neighbors).filter(([, it]) => isExcused({ ...given, ...it }));
  assert.deepEqual(Object.keys(Object.fromEntries(excused)), [], `rule ${given.rule}`);
}

const fault = (kind: Fault['kind']): Step => ({ kind, host: 'holder', overlaps: false });
const restart: Step = { kind: 'restart-agent', host: 'holder' };
const drain: Step = { kind: 'drain', host: 'holder' };
const filtered = { network: 'anti-spoofing' } as const;
const bridged = { network: 'bridged-nics' } as const;

test('a restart before the first self-test may hang the outside connections of its host', () => {
  const restarts: readonly Step[] = [
    restart,
    { kind: 'restart-agents' },
    { kind: 'upgrade' },
    { kind: 'promote' },
  ];
  const violations = [
    { rule: 3, span: [2, 30], details: { error: 'no reply', server: 'n2' } },
    { rule: 6, span: [6, 6], details: { error: 'timeout' } },
  ] as const;
  for (const step of restarts) {
    for (const violation of violations) {
      excusesOnly(
        { ...violation, state: filtered, steps: [[step, 'n2', 5, 8]], filterFoundAt: 10 },
        {
          'no filter': { state: {} },
          'a known filter': { filterFoundAt: 4 },
          'a late restart': { steps: [[step, 'n2', 25, 28]], span: [25, 30], filterFoundAt: 29 },
          'a host without the connection': { steps: [[step, 'n3', 5, 8]] },
          'a connection that began after the restart': { span: [9, 30] },
          'a drain': { steps: [[drain, 'n2', 5, 8]] },
          'a client on a node': { client: onNode },
          'the control plane': { client: api },
        },
      );
    }
  }
});

test('an agent that stops or hangs that early may hang them until the next step', () => {
  for (const kind of ['stopped-agent', 'hung-agent'] as const) {
    for (const to of [null, 20]) {
      const early: Timed = [fault(kind), 'n2', 5, to];
      const given: Case = { rule: 12, span: [2, 25], state: filtered, steps: [early] };
      excusesOnly(given, {
        'no filter': { state: {} },
        'a known filter': { filterFoundAt: 4 },
        'a late fault': { steps: [[fault(kind), 'n2', 21, null]] },
        'a host without the connection': { steps: [[fault(kind), 'n3', 5, to]] },
        'a power loss': { steps: [[fault('power'), 'n2', 5, to]] },
      });
      assert.ok(isExcused({ ...given, client: api }));
    }
  }
});

test('an early interruption of an agent excuses nothing that a later step causes', () => {
  for (const step of [restart, fault('stopped-agent')]) {
    for (const [rule, later] of [
      [3, drain],
      [12, fault('power')],
    ] as const) {
      const steps: Timed[] = [
        [step, 'n2', 5, 8],
        [later, 'n2', 15, 16],
      ];
      assert.ok(!isExcused({ rule, span: [2, 30], state: filtered, steps }), `${rule}`);
    }
  }
});

test('after a read-only disk, the next agent may miss Service holders for one grant', () => {
  const alarm = (at: number, unserved = [outside.vip], member = 'n2'): Partial<Case> => {
    const sample: Sample = { ...healthy, member, at: at * 1_000, verdict: 'degraded', unserved };
    return { span: [at - 2, at], details: { member, sample, alarmSince: (at - 2) * 1_000 } };
  };
  const steps: Timed[] = [[fault('read-only-disk'), 'n2', 5, 15]];
  excusesOnly(
    { rule: 2, span: [0, 0], steps, service: { policy: 'spread' }, ...alarm(26) },
    {
      'a later alarm': alarm(27),
      'the control-plane VIP': alarm(26, [outside.vip, api.vip]),
      'another member': alarm(26, [outside.vip], 'n3'),
      'a full disk': { steps: [[fault('full-disk'), 'n2', 5, 15]] },
      'no spread Service': { service: {} },
      'a pool with release': { state: { onQuorumLoss: 'release' } },
    },
  );
});

test('while a bridged holder is silent, a verdict other than HEALTHY need not name its VIP', () => {
  for (const kind of ['hung-host', 'hung-agent', 'cable', 'power'] as const) {
    excusesOnly(
      {
        rule: 1,
        span: [5, 15],
        state: bridged,
        service: { policy: 'Cluster' },
        steps: [[fault(kind), 'n2', 10, null]],
        details: { sample: { ...healthy, verdict: 'degraded' } },
      },
      {
        HEALTHY: { details: { sample: healthy } },
        'no bridge': { state: {} },
        'a Local Service': { service: {} },
        'a client on a node': { client: onNode },
        'another host hangs': { steps: [[fault(kind), 'n3', 10, null]] },
        'the hang is over': { steps: [[fault(kind), 'n2', 1, 4]] },
        'a stopped agent': { steps: [[fault('stopped-agent'), 'n2', 10, null]] },
      },
    );
  }
});

test('a lost connection may hang on a bridged former holder that has no pod', () => {
  excusesOnly(
    {
      rule: 12,
      span: [5, 60],
      state: bridged,
      service: { policy: 'Cluster', pods: ['n2'] },
      steps: [[fault('switched-off'), 'n2', 10, 40]],
      holder: (at) => (at > 20 && at < 42 ? 'n3' : 'n2'),
      details: { server: 'n2' },
    },
    {
      'no bridge': { state: {} },
      'a Local Service': { service: { pods: ['n2'] } },
      'a client on a node': { client: onNode },
      'the former holder has a pod': { service: { policy: 'Cluster' } },
      'the VIP has not moved': { holder: () => 'n2' },
      'the connection is not lost': { steps: [[fault('switched-off'), 'n1', 10, 40]] },
    },
  );
});

test('in a fault, a bridged holder may go on failing outside clients of a Cluster Service', () => {
  const steps: Timed[] = [[fault('stopped-agent'), 'n1', 5, null]];
  excusesOnly(
    { rule: 13, span: [25, 30], state: bridged, service: { policy: 'Cluster' }, steps },
    {
      'no bridge': { state: {} },
      'a Local Service': { service: {} },
      'the holder has the only pod': { service: { policy: 'Cluster', pods: ['n2'] } },
      'a client on a node': { client: onNode },
      'the control plane': { client: api },
    },
  );
});

test('the connections of a spread node may hang while its interface is missing', () => {
  excusesOnly(
    {
      rule: 12,
      span: [2, 15],
      service: { policy: 'spread' },
      steps: [[fault('recreated-link'), 'n3', 5, null]],
      details: { server: 'n3' },
    },
    {
      'a Local Service': { service: {} },
      'the control plane': { client: api },
      'a connection to another node': { details: { server: 'n2' } },
      'the interface is back': { steps: [[fault('recreated-link'), 'n3', 5, 12]] },
      'a pulled cable': { steps: [[fault('cable'), 'n3', 5, null]] },
    },
  );
});

test('a lost connection may hang on a holder that had an earlier one from the same port', () => {
  const port = 40_000;
  const own = [outside, port, 10] as const;
  const heldBy = (first: string, last: string) => (at: number) => {
    // The first holder is rebooting when it gets the earlier SYN.
    if (at < 5) return at < 1 ? first : null;
    return at < 15 ? 'n2' : last;
  };
  excusesOnly(
    {
      rule: 12,
      span: [10, 25],
      steps: [[fault('power'), 'n2', 14, null]],
      details: { server: 'n2', port },
      holder: heldBy('n3', 'n3'),
      handshakes: [[outside, port, 2], own],
    },
    {
      'a fresh port': { handshakes: [[outside, port + 2, 2], own] },
      "another client's port": { handshakes: [[onNode, port, 2], own] },
      'a later connection': { handshakes: [own, [outside, port, 20]] },
      'a new holder': { holder: heldBy('n3', 'n1') },
      'one host has accepted both': { holder: heldBy('n2', 'n2') },
      'the control plane': { client: api, handshakes: [[api, port, 2]] },
    },
  );
});

const dropsOn = (host: string): Timed[] => [[fault('no-forwarding'), host, 5, null]];

test('a node that does not forward may go unreported only where the probe is blind', () => {
  for (const host of ['n2', 'n3']) {
    const [state, service] = [{ probe: false }, { policy: 'spread' }] as const;
    excusesOnly(
      { rule: 1, span: [5, 15], state, service, steps: dropsOn(host) },
      {
        'a probed Service': { state: {} },
        'a node without a pod': { steps: dropsOn('n1') },
        'a node of a Local Service': { service: {}, steps: dropsOn('n3') },
        'a client on a node': { client: onNode },
      },
    );
  }
});

test('a run counts the violations that each exception excuses, and lists the unused ones too', () => {
  const history = emptyHistory({ ...base, deadPods: web.pods });
  const violation = { rule: 1, since: 0, at: 10_000, client: outside, message: '' } as const;
  const excused: Excused = {};
  countExcuses(excused, [violation, violation, { ...violation, client: api }], history);
  const [, first, ...others] = describeExcuses([excused, {}, excused]).split('\n');
  assert.match(first ?? '', /^ +2 +4 {2}A Service without a ready endpoint/);
  assert.equal(others.filter((line) => /^ +0 +0 /.test(line)).length, exceptions.length - 1);
});
