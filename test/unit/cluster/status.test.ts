/** The status document: its contents, its wording, and what it reports as unknown. */
import assert from 'node:assert/strict';
import { describe, it, test } from 'node:test';
import { atOnce } from '../../../src/base/slices.ts';
import { statusText } from '../../../src/cli/status-text.ts';
import { connectionRefused, unresolved } from '../../../src/cluster/reasons.ts';
import { poolAddresses, poolSize } from '../../../src/cluster/spec/pools.ts';
import type { KubernetesConnection } from '../../../src/cluster/state/kubernetes.ts';
import { type Allocation, noServices } from '../../../src/cluster/state/services.ts';
import { emptyState } from '../../../src/cluster/state/state.ts';
import type { StatusFacts } from '../../../src/cluster/status/facts.ts';
import { Observations } from '../../../src/cluster/status/observations.ts';
import { buildingStatus, offlineStatus } from '../../../src/cluster/status/status.ts';
import { type Transition, Transitions } from '../../../src/cluster/status/transitions.ts';
import type { ClusterView } from '../../../src/cluster/view.ts';
import { serviceChanges } from '../../../src/events/agent/services.ts';
import { VirtualClock } from './cluster.ts';
import {
  backend,
  facts,
  founded,
  local,
  member,
  view,
  wallNowMs,
  withMembers,
} from './status-facts.ts';

describe('1,000 Services on 100 speakers', () => {
  const speakers = Array.from({ length: 100 }, (_, at) =>
    member(`s${at}`, { role: 'speaker', joinsAs: 'speaker' }),
  );
  const addresses = Array.from({ length: 1_000 }, (_, at) => `fd00::${at + 1}`);
  const last = 'fd00::1000';

  /** All VIPs but the last are held. */
  function withLast(
    owner: string | null,
    localMembers: string[] | null = null,
    revoked = false,
  ): StatusFacts {
    const allocation = (address: string): Allocation => ({
      address,
      pool: 'main',
      services: [{ key: `a/${address.slice(6)}`, uid: address, ports: [] }],
      sharingKey: '',
      localMembers: address === last ? localMembers : null,
    });
    const allocations = new Map(addresses.map((address) => [address, allocation(address)]));
    const assignments = new Map(
      addresses.map((address, at) => [
        address,
        { owner: `s${at % 100}`, revoked: false, index: 1 },
      ]),
    );
    if (owner === null) assignments.delete(last);
    else assignments.set(last, { owner, revoked, index: 2 });
    const services = { ...noServices, allocations, assignments };
    const state = { ...founded, members: [...founded.members, ...speakers], services };
    return { ...facts, view: { ...view, state } };
  }

  it('is healthy when every VIP with a ready endpoint has a holder', () => {
    assert.equal(atOnce(buildingStatus(withLast('s1'))).verdict, 'healthy');
    assert.equal(atOnce(buildingStatus(withLast(null, []))).verdict, 'healthy');
  });

  it('is degraded by one VIP without a holder, and names it on one screen', () => {
    for (const [given, reason] of [
      [withLast(null), 'no member can hold it'],
      [withLast(null, ['s7']), 'on s7'],
      [withLast(null, ['non-member']), '--role speaker'],
      [withLast('s1', null, true), 'moving from s1'],
      [withLast('gone'), 'a removed member'],
      [withLast('n1'), 'has not claimed it'],
    ] as const) {
      const text = statusText(atOnce(buildingStatus(given)), wallNowMs);
      assert.match(text, new RegExp(`^DEGRADED.*\\n\\n! Service VIP ${last} .*${reason}`));
      assert.ok(text.split('\n').length < 45, text);
    }
  });

  it('records one event for each kind of change', () => {
    const [before, after] = [withLast('s1').view.state, withLast('s2').view.state];
    assert.deepEqual(serviceChanges(before, after), [
      {
        event: 'services.assigned',
        facts: { count: 1, vips: `${last} (a/1000)`, from: 's1', to: 's2' },
      },
    ]);
    assert.deepEqual(
      serviceChanges(founded, after).map(({ event, facts }) => `${event} ${facts.count}`),
      ['services.allocated 1000', 'services.assigned 1000'],
    );
  });

  it('counts only the addresses that a pool allocates', () => {
    const pool = { addresses: ['10.0.0.255-10.0.3.0', '10.1.0.1', 'fd00::/120', 'fd01::5'] };
    assert.equal(poolSize(pool), [...poolAddresses(pool, 4), ...poolAddresses(pool, 6)].length);
  });
});

test('a healthy installation of the chart has no warning', () => {
  const textWith = (onQuorumLoss: 'keep' | 'release'): string => {
    const pool = { name: 'main', addresses: ['10.0.0.200'], interface: null, onQuorumLoss };
    const pools = [{ ...pool, namespaces: [], autoAssign: true }];
    const spec = { ...founded.spec, vips: [], frontends: [], pools };
    const members = [...founded.members, member('w1', { role: 'speaker', joinsAs: 'speaker' })];
    const kubernetes = { id: 'k' } as KubernetesConnection;
    const status = atOnce(
      buildingStatus({
        ...facts,
        view: { ...view, state: { ...founded, spec, members, services: noServices, kubernetes } },
        local: { ...local, vips: [], frontends: [], isChartPod: true },
      }),
    );
    return statusText(status, wallNowMs).replaceAll(/\s+/g, ' ');
  };
  assert.doesNotMatch(textWith('keep'), /survives no|!/);
  assert.match(textWith('release'), /survives no further failure [^!]*$/);
});

test('buildingStatus() of a founder that serves', () => {
  const status = atOnce(buildingStatus(facts));

  assert.equal(status.verdict, 'healthy');
  assert.deepEqual(status.warnings, ['one voter survives no failure; join two more hosts']);
  assert.deepEqual(status.view, { kind: 'local', ageMs: 12 });
  assert.equal(status.cluster.leader, 'one');
  assert.equal(status.cluster.failuresLeft, 0);
  assert.equal(status.self.role, 'leader');
  assert.deepEqual(status.vips[0], {
    address: '10.0.0.100',
    interface: 'eth0',
    interfaceFrom: 'subnet',
    holder: 'one',
    heldHere: true,
    since: '2026-01-01T00:00:00.000Z',
    reason: 'leader in term 3',
    observedBy: {},
    unanswered: null,
  });
  assert.deepEqual(status.frontends[0]?.backends[0]?.since, '2026-01-01T00:00:00.000Z');
});

test('buildingStatus() warns of each missing guard, with its cause and a remedy', () => {
  const lacking = (...names: readonly string[]) => {
    const guards = ['fence-ebpf', 'fence-nft', 'steering', 'real-time'].map((name) => {
      const isThere = !names.includes(name);
      return {
        name,
        problem: isThere ? null : `no ${name}: EPERM`,
        cure: isThere ? null : 'do so',
      };
    });
    return atOnce(buildingStatus({ ...facts, local: { ...local, guards } }));
  };

  for (const name of ['fence-ebpf', 'fence-nft', 'steering']) {
    const { verdict, warnings, self } = lacking(name);
    assert.equal(verdict, 'degraded');
    assert.equal(warnings[0], `no ${name}: EPERM; do so`);
    assert.equal(self.guards?.find((guard) => guard.name === name)?.cure, 'do so');
  }
  // Tuning is left to `doctor`.
  assert.equal(lacking('real-time').verdict, 'healthy');
  assert.deepEqual(lacking('real-time').warnings, atOnce(buildingStatus(facts)).warnings);
});

test('buildingStatus() names the holder on a follower, and none without a quorum', () => {
  const follower = { ...view, selfId: 'n2', role: 'follower' as const };
  const state = { ...founded, members: [...founded.members, member('n2')] };
  const away = { ...local, vips: [] };
  const with2 = { ...facts, local: away, view: { ...follower, state } };

  assert.equal(atOnce(buildingStatus(with2)).vips[0]?.holder, 'one');
  assert.equal(atOnce(buildingStatus(with2)).members[0]?.reachable, null);
  assert.equal(atOnce(buildingStatus(with2)).cluster.failuresLeft, null);
  const lost = { ...with2, view: { ...with2.view, quorum: false } };
  assert.equal(atOnce(buildingStatus(lost)).vips[0]?.holder, null);
  assert.equal(atOnce(buildingStatus(lost)).verdict, 'down');
});

test('buildingStatus() names the last resort and its risk, only without a quorum', () => {
  const members = [...founded.members, member('n2'), member('n3')];
  const state = { ...founded, members };
  const follower = { ...view, selfId: 'n2', role: 'follower' as const, quorum: false, state };
  const advice = (changes: Partial<ClusterView>) =>
    atOnce(buildingStatus({ ...facts, view: { ...follower, ...changes } })).warnings.find(
      (warning) => warning.includes('holdfast recover'),
    );

  assert.match(
    advice({}) ?? '',
    /--force-new-cluster --fenced one,n3 --yes.*two hosts may hold the VIP/,
  );
  assert.equal(advice({ quorum: true }), undefined);
  const witness = [...founded.members, member('n2', { role: 'witness', joinsAs: 'witness' })];
  assert.equal(advice({ state: { ...founded, members: witness } }), undefined);
});

const silent = {
  id: 'n2',
  match: 0,
  next: 1,
  state: 'probe',
  isLearner: false,
  recentlyActive: false,
  lastAckMs: 5000.4,
  silentMs: 5000.4,
  steadyMs: 0,
  eligibility: null,
} as const;

const judgements: readonly {
  readonly name: string;
  readonly facts: StatusFacts;
  readonly verdict: string;
  readonly want: RegExp;
}[] = [
  {
    name: 'a member is not reachable',
    facts: withMembers([...founded.members, member('n2'), member('n3')], {
      raft: { ...facts.raft, peers: [silent, { ...silent, id: 'n3', recentlyActive: true }] },
    }),
    verdict: 'degraded',
    want: /^n2 \(.*\) is not reachable; start its agent, or `holdfast member remove n2`/,
  },
  {
    name: 'a learner waits for an odd number',
    facts: withMembers([...founded.members, member('n2', { role: 'learner' })]),
    verdict: 'healthy',
    want: /^n2 will vote once another host has joined.*witness/,
  },
  {
    name: 'two voters',
    facts: withMembers([...founded.members, member('n2')]),
    verdict: 'healthy',
    want: /^2 voters survive no more failures than 1/,
  },
  {
    name: 'a backend is down',
    facts: {
      ...facts,
      local: {
        ...local,
        frontends: local.frontends.map((each) => ({
          ...each,
          backends: [
            backend,
            { ...backend, name: 'two', state: 'down' as const, reason: 'refused' },
          ],
        })),
      },
    },
    verdict: 'degraded',
    want: /^backend two of kube-apiserver is down: refused; start it on 10\.0\.0\.1\d, its clients/,
  },
  {
    name: 'something is in the way of clients, though every backend is up',
    facts: {
      ...facts,
      local: {
        ...local,
        frontends: local.frontends.map((each) => ({ ...each, dataPathTrouble: 'it is dropped' })),
      },
    },
    verdict: 'degraded',
    want: /^kube-apiserver via proxy on \S+: it is dropped; this affects 10.0.0.100:6443;/,
  },
  {
    name: 'frontends wait for their data path, though every backend is up',
    facts: {
      ...facts,
      local: {
        ...local,
        frontends: ['a', 'b', 'c', 'd', 'e'].flatMap((name) =>
          local.frontends.map((each) => ({ ...each, name, dataPathPending: true })),
        ),
      },
    },
    verdict: 'degraded',
    want: /^\S+ is still installing the data path of a, b, c and 2 more, and refuses their clients/,
  },
  {
    name: 'the certificate ends soon',
    facts: withMembers([member('n1', { certExpires: '2026-01-09T00:00:00.000Z' })]),
    verdict: 'healthy',
    want: /the certificate of n1 expires at 2026-01-09.*cert renew/,
  },
  {
    name: 'a leader does not hold its VIP',
    facts: {
      ...facts,
      local: { ...local, vips: local.vips.map((vip) => ({ ...vip, heldHere: false })) },
    },
    verdict: 'down',
    want: /^one is the leader but does not hold 10.0.0.100: leader in term 3;/,
  },
  {
    name: 'the node was removed',
    facts: { ...facts, view: { ...view, removed: true } },
    verdict: 'down',
    want: /^this node was removed/,
  },
  {
    name: 'the node has not heard the leader yet',
    facts: { ...facts, view: { ...view, selfId: 'n9' } },
    verdict: 'unknown',
    want: /is waiting for the leader/,
  },
];

for (const row of judgements) {
  test(`buildingStatus() says it when ${row.name}`, () => {
    const { verdict, warnings } = atOnce(buildingStatus(row.facts));

    assert.equal(verdict, row.verdict);
    assert.ok(
      warnings.some((warning) => row.want.test(warning)),
      warnings.join('\n'),
    );
  });
}

test('offlineStatus() reports only the stored state', () => {
  const status = offlineStatus({
    version: '1.0.0',
    self: { id: 'n1', name: 'one', clusterId: 'c1' },
    state: founded,
    term: 3,
    heldHere: [{ address: '10.0.0.100', interface: 'eth0' }],
    detections: [{ code: 'agent-stopped', message: 'the agent is not running on this host' }],
  });

  assert.equal(status.view.kind, 'offline');
  assert.equal(status.verdict, 'unknown');
  assert.equal(status.cluster.quorum, null);
  assert.equal(status.vips[0]?.heldHere, true);
  assert.match(status.warnings.join('\n'), /systemctl start holdfast/);
});

test('a quick election is one transition; the newest are kept', async () => {
  const clock = new VirtualClock();
  const transitions = new Transitions(clock);
  const state = { ...emptyState, members: [member('n1'), member('n2')] };
  const saw = (leader: string | null) => transitions.saw({ ...view, state, leader });
  const story = (each: Transition) => `${each.from} → ${each.to}`;

  saw('n1');
  saw('n1');
  saw(null);
  await clock.advance(500);
  saw('n2');
  assert.deepEqual(transitions.list().map(story), ['n1 → n2', 'null → n1']);
  saw(null);
  saw('n2');
  assert.equal(transitions.list().length, 2);
  saw(null);
  await clock.advance(5000);
  saw('n1');
  assert.deepEqual(transitions.list().slice(0, 2).map(story), ['null → n1', 'n2 → null']);

  for (let i = 0; i < 100; i++) saw(i % 2 === 0 ? 'n2' : 'n1');
  assert.equal(transitions.list().length, 32);
});

describe('observedBy', () => {
  const members = [
    member('n1'),
    member('n2'),
    member('n3'),
    member('n4'),
    member('w', { role: 'witness', joinsAs: 'witness' }),
  ];
  const state = { ...founded, members };
  const observed = (nodeId: string, reason: string, atWallMs = wallNowMs + 5) => ({
    nodeId,
    address: '10.0.0.100',
    reached: reason === '',
    reason,
    atWallMs,
  });

  it('shows whether each other member reaches the VIP, and why not', () => {
    const reports = [observed('n2', ''), observed('n3', 'no ARP answer')];
    const status = atOnce(
      buildingStatus({ ...facts, view: { ...view, state }, observed: reports }),
    );

    assert.deepEqual(status.vips[0]?.observedBy, { n2: true, n3: false, n4: null });
    assert.ok(
      status.warnings.some((it) => it.startsWith('n3 cannot reach 10.0.0.100: no ARP answer;')),
    );
    assert.equal(status.verdict, 'degraded');
  });

  it('leaves out what was seen before the claim', () => {
    const reports = [observed('n2', 'no ARP answer', wallNowMs - 1)];
    const status = atOnce(
      buildingStatus({ ...facts, view: { ...view, state }, observed: reports }),
    );

    assert.deepEqual(status.vips[0]?.observedBy, { n2: null, n3: null, n4: null });
    assert.doesNotMatch(status.warnings.join('\n'), /cannot reach/);
  });

  it("as follower shows only this host's observation", () => {
    const [vip] = local.vips;
    assert.ok(vip !== undefined);
    const seen = { address: vip.address, reached: true, reason: '' };
    const status = atOnce(
      buildingStatus({
        ...facts,
        view: { ...view, state, role: 'follower', leader: 'n2' },
        local: { ...local, vips: [{ ...vip, heldHere: false, observed: seen }] },
        observed: [observed('n3', '')],
      }),
    );

    assert.deepEqual(status.vips[0]?.observedBy, { n1: true, n3: null, n4: null });
  });

  for (const [{ reason, code }, failures, isFault] of [
    [unresolved('ARP'), 1, true],
    [connectionRefused(6443), 1, false],
    [connectionRefused(6443), 3, true],
  ] as const) {
    it(`as follower ${isFault ? 'reports' : 'ignores'} ${failures} × ${reason}`, () => {
      const vips = local.vips.map((vip) => ({
        ...vip,
        heldHere: false,
        observed: { address: vip.address, reached: false, reason, code, failures },
      }));
      const { warnings } = atOnce(
        buildingStatus({
          ...facts,
          view: { ...view, state, role: 'follower', leader: 'n2' },
          local: { ...local, vips },
        }),
      );

      assert.equal(
        warnings.join().includes(`${local.name} cannot reach 10.0.0.100: ${reason}`),
        isFault,
      );
    });
  }
});

test('Observations keep the newest report of each member about the present leader', () => {
  const observations = new Observations();
  const report = (nodeId: string, term: number, reached: boolean) => ({
    nodeId,
    term,
    ageMs: 100,
    observations: [{ address: '10.0.0.100', reached, reason: 'x'.repeat(300) }],
  });
  observations.note(report('n2', 3, false), 3, 1_000);
  observations.note(report('n2', 3, true), 3, 2_000);
  observations.note(report('n3', 2, true), 3, 2_000);
  const list = observations.list(3, 2_000);

  assert.deepEqual(
    list.map(({ nodeId, reached, atWallMs, reason }) => [nodeId, reached, atWallMs, reason.length]),
    [['n2', true, 1_900, 200]],
  );
  assert.deepEqual(observations.list(3, 31_900), [], 'too old');
  assert.deepEqual(observations.list(4, 2_000), [], 'of a former leader');
  observations.note(report('n4', 4, true), 4, 3_000);
  assert.deepEqual(observations.list(3, 3_000), []);
});

test('before the first API server there is no fault, and status shows the next step', () => {
  const down = { ...backend, state: 'down', reason: 'connect refused' } as const;
  const frontends = local.frontends.map((each) => ({ ...each, backends: [down] }));
  const refused = {
    nodeId: 'n2',
    address: '10.0.0.100',
    reached: false,
    atWallMs: wallNowMs,
    ...connectionRefused(6443),
  };
  const members = [...founded.members, member('n2')];
  const judged = (awaitsFirstServer: boolean) =>
    atOnce(
      buildingStatus(
        withMembers(members, {
          local: { ...local, frontends, awaitsFirstServer },
          observed: [refused],
          raft: { ...facts.raft, peers: [{ ...silent, recentlyActive: true }] },
        }),
      ),
    );

  const before = judged(true);
  assert.deepEqual([before.verdict, before.waitingFor], ['healthy', 'first-api-server']);
  assert.equal(
    before.warnings[0],
    'waiting for the first API server; ' +
      '`kubeadm init --control-plane-endpoint 10.0.0.100:6443 --upload-certs`, with IP forwarding on',
  );
  assert.deepEqual(before.vips[0]?.observedBy, { n2: true });
  const after = judged(false);
  assert.deepEqual([after.verdict, after.waitingFor], ['degraded', null]);
  assert.match(after.warnings[0] ?? '', /^no backend of kube-apiserver answers/);
  assert.deepEqual(after.vips[0]?.observedBy, { n2: false });
});

test("the wait covers a distribution's other ports, and names that distribution's step", () => {
  const down = { ...backend, state: 'down', reason: 'connect refused' } as const;
  const judged = (ports: readonly number[], distribution?: string) => {
    const withPorts = <T extends object>(all: readonly T[]): T[] =>
      all.flatMap((api) => [api, ...ports.map((port) => ({ ...api, name: `port-${port}`, port }))]);
    const { state } = facts.view;
    const spec = { ...state.spec, frontends: withPorts(state.spec.frontends) };
    const frontends = withPorts(local.frontends).map((each) => ({ ...each, backends: [down] }));
    const { verdict, warnings } = atOnce(
      buildingStatus({
        ...facts,
        view: { ...facts.view, state: { ...state, spec } },
        local: { ...local, frontends, awaitsFirstServer: true, distribution },
      }),
    );
    return `${verdict}: ${warnings[0]}`;
  };
  assert.match(judged([8132, 9443]), /^healthy: .*install k0s with `externalAddress: "10.0.0.100"/);
  assert.match(judged([9345]), /^healthy: .*install RKE2/);
  assert.match(judged([], 'k3s'), /^healthy: .*install k3s with .*--tls-san 10.0.0.100/);
  assert.match(judged([8080]), /^degraded: no backend of port-8080/);
});

test('the wait for the first API server does not hide the faults of other frontends', () => {
  for (const state of ['down', 'degraded'] as const) {
    const frontends = local.frontends.map((frontend) => ({
      ...frontend,
      name: 'ingress',
      port: 443,
      backends: frontend.backends.map((backend) => ({ ...backend, state })),
    }));
    const status = atOnce(
      buildingStatus({
        ...facts,
        local: { ...local, frontends, awaitsFirstServer: true },
      }),
    );
    assert.equal(status.verdict, 'degraded');
    assert.match(status.warnings[0] ?? '', /of ingress/);
  }
});
