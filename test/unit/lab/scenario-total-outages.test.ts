/**
 * No exception of the generated scenarios may excuse a total outage. Each exception has a written
 * situation here, in which it applies. In that situation, the outside clients of a VIP then fail
 * for 115 s, and a rule must fire. An exception without a situation fails its test.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { exceptions, excusesOf } from '../../lab/scenarios/exceptions/all.ts';
import { emptyHistory, type History, type Sample } from '../../lab/scenarios/history.ts';
import { undecidedOutages } from '../../lab/scenarios/outage-rule.ts';
import { unexcused, type Violation, violationsIn } from '../../lab/scenarios/rules.ts';
import {
  type Client,
  clientsOf,
  type Fault,
  isFault,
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
const shop: ServicePlan = { ...web, name: 'shop', number: 1, pods: ['n1', 'n3'] };
const base: State = {
  hosts: ['n1', 'n2', 'n3'].map((name) => ({ name, role: 'voter', isNode: true })),
  controlPlane: 4,
  proxyMode: 'iptables',
  onQuorumLoss: 'keep',
  probe: true,
  services: [web, shop],
  clientNode: 'n1',
  network: 'plain',
  drained: [],
  deadPods: [],
};
const clientOf = (id: string): Client =>
  clientsOf(base).find((it) => it.id === id) ?? assert.fail(id);
const ofWeb = clientOf('link tcp 10.77.0.200');
const ofShop = clientOf('link tcp 10.77.0.201');
const ofApi = clientOf('link tcp 10.77.0.100');
const healthy: Sample = {
  member: 'n1',
  at: 0,
  verdict: 'healthy',
  leader: 'n1',
  warnings: [],
  faults: [],
  unserved: [],
  holders: { [ofWeb.vip]: 'n2' },
  dataPath: 'relay',
};

const STEP_AT_MS = 10_000;
const OPERATION_MS = 2_000;
const OUTAGE_MS = 115_000;
const ATTEMPT_EVERY_MS = 500;

interface Situation {
  /**
   * A step and its host. It begins at 10 s. A fault lasts, so that rule 4, which judges the
   * recovery, cannot make up for an exception that is too wide.
   */
  readonly step: readonly [Step, host: string];
  /** The exception is about the time after the fault, so the fault ends as an operation does. */
  readonly heals?: true;
  /** A violation that the exception excuses; by default of the client of `web`, from 1 to 11 s. */
  readonly excuses: Pick<Violation, 'rule'> & Partial<Violation>;
  readonly state?: Partial<State>;
  readonly service?: Partial<ServicePlan>;
  /** The holder of all VIPs until the outage; by default n2. */
  readonly holder?: (at: number) => string;
  /** Whether every other attempt fails between the step and the outage. */
  readonly failsInPart?: true;
  /** Adds whatever else the exception looks at. */
  readonly amend?: (history: History) => void;
  /** The client that has the outage; by default that of `web`. */
  readonly victim?: Client;
  /**
   * Why MetalLB would fail all clients too, for as long as the holder answers ARP. An outage in
   * which no host answers must still break a rule.
   */
  readonly holderMayDropAll?: string;
}

const fault = (kind: Fault['kind'], host: string): Situation['step'] => [
  { kind, host, overlaps: false },
  host,
];
const drain: Situation['step'] = [{ kind: 'drain', host: 'n2' }, 'n2'];
const restart: Situation['step'] = [{ kind: 'restart-agent', host: 'n2' }, 'n2'];
const movesTo =
  (host: string, from = STEP_AT_MS + 500) =>
  (at: number) =>
    at < from ? 'n2' : host;
const alarm = (member: string): Situation['excuses'] => ({
  rule: 2,
  member,
  sample: { ...healthy, member, at: 11_000, verdict: 'degraded', unserved: [ofWeb.vip] },
});
const sampling =
  (change: Partial<Sample>) =>
  ({ samples }: History): void => {
    for (const sample of samples) Object.assign(sample, change);
  };
const earlier =
  (step: Step) =>
  ({ periods }: History): void =>
    void periods.splice(1, 0, { step, hosts: [], from: 2_000, to: 3_000 });
const hangs = { rule: 12, server: 'n2' } as const;
const lasts = { rule: 13, since: 30_000, at: 35_000 } as const;
const [cluster, spread] = [{ policy: 'Cluster' }, { policy: 'spread' }] as const;
const [filtered, bridged] = [{ network: 'anti-spoofing' }, { network: 'bridged-nics' }] as const;
const noProbe = 'it has no probe, and keeps a VIP on a node that does not forward';

/** By the name of the exception. */
const situations: Readonly<Record<string, readonly Situation[]>> = {
  'A Service without a ready endpoint does not change the verdict': [
    // No load balancer can serve `web`, so the outage is that of another Service.
    {
      step: fault('dead-pod', 'n2'),
      service: { pods: ['n2'] },
      state: { deadPods: ['n2'] },
      excuses: { rule: 1 },
      victim: ofShop,
    },
  ],
  'A member that is cut off reports its own view': [
    { step: fault('cable', 'n2'), excuses: alarm('n2') },
  ],
  'After an agent is killed while a Service is spread, the next one misses some holders at first': [
    { step: fault('read-only-disk', 'n2'), service: spread, excuses: alarm('n2') },
  ],
  'A VIP that answers no probe counts as not forwarded while kube-proxy is down': [
    {
      step: [{ kind: 'restart-kube-proxy', host: 'n2' }, 'n2'],
      service: { protocols: ['udp'] },
      amend: earlier({ kind: 'add-port', service: 'web' }),
      excuses: alarm('n1'),
    },
  ],
  'A member with an unwritable disk still serves its VIPs, but they count as moving for one grant':
    [{ step: fault('full-disk', 'n2'), excuses: alarm('n1') }],
  'If a spreading agent was killed, its VIPs count as held for one grant once the quorum returns': [
    {
      step: fault('lost-quorum', 'n2'),
      heals: true,
      service: spread,
      excuses: { rule: 1, sample: healthy },
    },
  ],

  'A VIP needs a member on a Node; with `Local`, that Node must have one of the pods': [
    // No member may hold the VIP of `web`, so the outage is that of another Service.
    {
      step: [{ kind: 'scale', service: 'web', pods: ['n4'] }, 'n4'],
      state: { hosts: [...base.hosts, { name: 'n4', role: null, isNode: true }] },
      service: { pods: ['n4'] },
      excuses: { rule: 6 },
      victim: ofShop,
    },
  ],
  'Only `relay` preserves connections to the control-plane VIP': [
    {
      step: drain,
      holder: movesTo('n1'),
      amend: sampling({ dataPath: 'nftables' }),
      excuses: { rule: 3, client: ofApi },
      victim: ofApi,
    },
  ],
  'Switching `spread` on or off can reset connections': [
    {
      step: [{ kind: 'set-policy', service: 'web', to: 'spread' }, 'n2'],
      service: spread,
      excuses: { rule: 3, server: 'n3' },
    },
  ],
  'A stopped agent does not pass connections on to a former holder that has lost its pod': [
    {
      step: [{ kind: 'restart-agent', host: 'n3' }, 'n3'],
      service: { pods: ['n3'] },
      holder: movesTo('n3', 5_000),
      excuses: { rule: 3, server: 'n2' },
    },
  ],
  'A handshake that loses a packet just before its VIP moves can be reset': [
    {
      step: drain,
      state: { network: 'packet-loss' },
      holder: movesTo('n3'),
      excuses: { rule: 6, since: STEP_AT_MS, error: 'ECONNRESET' },
    },
  ],
  'In a pool with `keep`, two hosts answer while they cannot hear each other': [
    { step: fault('cable', 'n2'), excuses: { rule: 5, vip: ofWeb.vip, hosts: ['n2', 'n3'] } },
  ],
  'In a pool with `release`, a restart of the only candidate interrupts its VIP': [[], ['n2']].map(
    (drained) => ({
      step: restart,
      state: { onQuorumLoss: 'release', drained },
      service: { pods: ['n2'] },
      excuses: { rule: 6 },
    }),
  ),
  'While a speaker is reset to become a voter, a VIP that only it can hold is down': [
    { step: [{ kind: 'promote' }, 'n2'], service: { pods: ['n2'] }, excuses: { rule: 6 } },
  ],
  'While the only voter restarts, there is no control-plane VIP and no `release` VIP': [
    ofApi,
    ofWeb,
  ].map((client) => ({
    step: restart,
    state: {
      onQuorumLoss: 'release',
      hosts: base.hosts.map((it) => (it.name === 'n2' ? it : { ...it, role: 'speaker' })),
    },
    excuses: { rule: 6, client },
    victim: client,
  })),
  'The clients that a stale announcement misleads can fail until the holder announces again': [
    { step: [{ kind: 'stale-announcement' }, 'n3'], excuses: { rule: 6 } },
  ],

  'Connections through a live holder to the pod of a dead node wait for Kubernetes': [
    { step: fault('power', 'n3'), service: cluster, excuses: { ...hangs, server: 'n3' } },
  ],
  "While a spread node's interface is missing, its connections hang": [
    { step: fault('recreated-link', 'n2'), service: spread, excuses: hangs },
  ],
  'If a former holder reboots after a planned move, its old connections hang until its agent runs':
    [{ step: fault('quick-reboot', 'n2'), holder: movesTo('n3', 5_000), excuses: hangs }],
  'If the Service probe takes a VIP from a holder that is rebooting, its old connections hang': [
    {
      step: fault('quick-reboot', 'n2'),
      amend: sampling({
        warnings: ['n2 cannot forward Service traffic: it does not answer probes'],
      }),
      excuses: hangs,
    },
  ],
  'The connections of a failed holder hang if they are passed on to a former holder without a pod':
    [
      {
        step: fault('hung-host', 'n2'),
        holder: (at) => (at < 3_000 ? 'n1' : 'n2'),
        amend: (history) => {
          earlier({ kind: 'set-policy', service: 'web', to: 'Local' })(history);
          const before = { ...base, services: [{ ...web, ...cluster }] };
          history.states.splice(0, 1, { at: 0, state: before }, { at: 3_000, state: base });
        },
        excuses: { ...hangs, since: 5_000 },
      },
    ],
  'A lost connection hangs if the next holder still tracks an earlier one from the same port': [
    {
      step: fault('power', 'n2'),
      holder: (at) => (at < 3_000 || at > STEP_AT_MS ? 'n3' : 'n2'),
      amend: ({ handshakes }) => void handshakes.push({ client: ofWeb, at: 1_000, port: 40_000 }),
      excuses: { ...hangs, since: 5_000, port: 40_000 },
    },
  ],
  'In a pool with `release`, the fence of a hung agent stops its connections': [
    { step: fault('hung-agent', 'n2'), state: { onQuorumLoss: 'release' }, excuses: hangs },
  ],

  'kube-proxy sends connections to the pod of a dead node until Kubernetes withdraws the pod': [
    // Rule 7 does not apply to a hung host.
    ...(['power', 'hung-host'] as const).flatMap((kind) =>
      ['n2', 'n3'].map(
        (host): Situation => ({
          step: fault(kind, host),
          service: cluster,
          holder: host === 'n2' ? movesTo('n3') : () => 'n2',
          failsInPart: true,
          excuses: lasts,
        }),
      ),
    ),
  ],
  'A node that does not forward is not reported if the Service probe cannot compare it': [
    {
      step: fault('no-forwarding', 'n2'),
      state: { probe: false },
      excuses: { rule: 1 },
      holderMayDropAll: noProbe,
    },
    {
      step: fault('no-forwarding', 'n3'),
      state: { probe: false },
      service: spread,
      failsInPart: true,
      excuses: { rule: 1 },
    },
  ],
  'A holder that does not forward keeps its VIP if the Service probe cannot compare it': [
    {
      step: fault('no-forwarding', 'n2'),
      state: { probe: false },
      failsInPart: true,
      excuses: lasts,
      holderMayDropAll: noProbe,
    },
  ],
  'A node that does not forward keeps its share of a spread Service that cannot be probed': [
    {
      step: fault('no-forwarding', 'n3'),
      state: { probe: false },
      service: spread,
      failsInPart: true,
      excuses: lasts,
    },
  ],
  'The clients on a member use the rules of its hung agent until the watchdog ends that agent': [
    {
      step: fault('hung-agent', 'n1'),
      excuses: { ...lasts, client: clientOf('node tcp 10.77.0.100') },
      victim: ofApi,
    },
  ],

  'With `br_netfilter`, a bridged holder cannot forward to the pods of other nodes': [
    {
      step: fault('stopped-agent', 'n1'),
      state: bridged,
      service: cluster,
      failsInPart: true,
      excuses: lasts,
    },
    {
      step: fault('stopped-agent', 'n3'),
      state: bridged,
      service: cluster,
      holder: () => 'n1',
      failsInPart: true,
      excuses: lasts,
      holderMayDropAll: 'it too can choose a bridged holder that has no pod',
    },
  ],
  'The finding about a bridged holder disappears while that holder is silent': [
    {
      step: fault('hung-agent', 'n2'),
      state: bridged,
      service: cluster,
      excuses: { rule: 1, sample: { ...healthy, verdict: 'degraded' } },
    },
  ],
  'A lost connection hangs if it is passed on to a bridged former holder without a pod': [
    {
      step: fault('power', 'n2'),
      state: bridged,
      service: cluster,
      holder: (at) => (at < STEP_AT_MS ? 'n2' : at < 11_000 ? 'n1' : 'n3'),
      excuses: hangs,
    },
  ],

  'Behind an anti-spoofing filter, a move that an operation requires resets connections': [
    {
      step: drain,
      state: filtered,
      holder: movesTo('n3'),
      excuses: { rule: 3, error: 'ECONNRESET' },
    },
  ],
  'Without a quorum, a filter that the self-test has not found yet hangs forwarded connections': [
    { step: fault('lost-quorum', 'n2'), state: filtered, excuses: hangs },
  ],
  'A filter hangs the connections of a host whose agent is away before the first self-test': [
    { step: restart, state: filtered, excuses: { rule: 6 } },
    { step: fault('stopped-agent', 'n2'), state: filtered, excuses: hangs },
  ],
};

interface Outage {
  readonly from: number;
  /** Whether a holder goes on answering ARP, although no connection works. */
  readonly isAnswered: boolean;
  /** Whether `status` names the VIP. If it does, only the rules about clients can fire. */
  readonly isReported: boolean;
}

function hasLastingFault({ step: [step], heals }: Situation): boolean {
  return isFault(step) && heals === undefined;
}

function historyOf(situation: Situation, outage: Outage, until = outage.from + OUTAGE_MS): History {
  const { holder = () => 'n2', victim: client = ofWeb } = situation;
  const [step, host] = situation.step;
  const state = { ...base, services: [{ ...web, ...situation.service }, shop], ...situation.state };
  const history = emptyHistory(state);
  history.now = until;
  // A lost quorum takes a second voter.
  const hosts = step.kind === 'lost-quorum' ? [host, 'n1'] : [host];
  history.periods.push(
    { step: null, hosts: [], from: 0, to: 0 },
    {
      step,
      hosts,
      from: STEP_AT_MS,
      to: hasLastingFault(situation) ? null : STEP_AT_MS + OPERATION_MS,
    },
  );
  for (let at = 0; at <= until; at += ATTEMPT_EVERY_MS) {
    const isOut = at >= outage.from;
    const isUnlucky = situation.failsInPart === true && at > STEP_AT_MS && at % 1_000 === 0;
    const error = isOut || isUnlucky ? 'timeout' : null;
    history.attempts.push({ client, at, outcome: { at, error } });
    const answering = isOut && !outage.isAnswered ? [] : [holder(at)];
    history.answers.push({ at, vip: client.vip, hosts: answering });
    if (at % 1_000 !== 0) continue;
    const isAlarmed = outage.isReported && at >= STEP_AT_MS && (isOut || situation.failsInPart);
    const report = isAlarmed && ({ verdict: 'degraded', unserved: [client.vip] } as const);
    history.samples.push({ ...healthy, at, ...report });
  }
  situation.amend?.(history);
  return history;
}

/** Whether a rule fires. Rule 1 judges `status`, and the others judge what the client gets. */
function fires(history: History, judged: 'status' | 'client', since: number): boolean {
  return violationsIn(history)
    .toReversed()
    .some(
      (it) =>
        it.client !== undefined &&
        it.at >= since &&
        (it.rule === 1) === (judged === 'status') &&
        excusesOf(it, history).length === 0,
    );
}

/** The outage begins with the step, or when the clients have been through the step's effects. */
function outagesIn({ holderMayDropAll }: Situation): Omit<Outage, 'isReported'>[] {
  const kinds = holderMayDropAll === undefined ? [false, true] : [false];
  return [STEP_AT_MS + 500, 40_000].flatMap((from) =>
    kinds.map((isAnswered) => ({ from, isAnswered })),
  );
}

for (const exception of exceptions) {
  test(`a total outage breaks a rule, although: ${exception.name}`, () => {
    const own = situations[exception.name] ?? [];
    assert.ok(own.length > 0, 'add the situation of this exception to `situations` in this file');
    for (const [index, situation] of own.entries()) {
      const none = { from: Infinity, isAnswered: true, isReported: false };
      const usual = { client: ofWeb, since: 1_000, at: 11_000, message: '' };
      const excuses = excusesOf(
        { ...usual, ...situation.excuses },
        historyOf(situation, none, 40_000),
      );
      assert.ok(excuses.includes(exception), `the exception does not apply in situation ${index}`);

      for (const outage of outagesIn(situation)) {
        const what = `situation ${index}, outage ${JSON.stringify(outage)}`;
        const reported = historyOf(situation, { ...outage, isReported: true });
        assert.ok(fires(reported, 'client', outage.from), `no rule fires in ${what}`);
        if (!exception.rules.includes(1)) continue;
        const hidden = historyOf(situation, { ...outage, isReported: false });
        assert.ok(fires(hidden, 'status', outage.from), `HEALTHY is accepted in ${what}`);
      }
    }
  });
}

test('each situation belongs to an exception', () => {
  const names = exceptions.map(({ name }) => name);
  assert.deepEqual(Object.keys(situations).sort(), names.sort());
});

// The lab heals a fault as soon as exceptions excuse all clients that still fail, but not before
// 14 s. If an outage were excused by then, rule 13 would never get to judge it.
test('no exception lets the lab end a fault during a total outage', () => {
  for (const [name, own] of Object.entries(situations)) {
    for (const situation of own.filter(hasLastingFault)) {
      for (const outage of outagesIn(situation).filter(({ from }) => from < 20_000)) {
        const history = historyOf(situation, { ...outage, isReported: true }, STEP_AT_MS + 14_000);
        const waitsFor = unexcused(history, undecidedOutages(history));
        assert.equal(waitsFor.length, 1, `${name}: ${JSON.stringify(outage)}`);
      }
    }
  }
});

test('a drained member that is the only possible holder must go on serving', () => {
  const sole = { state: { drained: ['n2'] }, service: { pods: ['n2'] } };
  const outage = { from: STEP_AT_MS + 500, isAnswered: false, isReported: true };
  for (const step of [drain, fault('stopped-agent', 'n1')]) {
    const history = historyOf({ ...sole, step, excuses: lasts }, outage);
    assert.ok(fires(history, 'client', outage.from), step[0].kind);
  }
});
