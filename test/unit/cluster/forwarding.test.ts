/** How the leader acts over time on service proxies and Nodes, and what status reports. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate } from 'node:timers/promises';
import { silentLogger } from '../../../src/base/log.ts';
import { serviceChecks } from '../../../src/cli/doctor/services.ts';
import { ecmpVipsOf } from '../../../src/cluster/grants/ecmp.ts';
import type { ProxyHealth } from '../../../src/cluster/grants/forwarding.ts';
import { Grantor, type GrantorDeps } from '../../../src/cluster/grants/grantor.ts';
import { STEADY_AFTER_MS } from '../../../src/cluster/grants/ledger.ts';
import { RETURN_MS } from '../../../src/cluster/grants/stand-ins.ts';
import { UNROUTED } from '../../../src/cluster/route-rank.ts';
import { RESTART_MS } from '../../../src/cluster/spec/graceful-restart.ts';
import { peerDefaults } from '../../../src/cluster/spec/routing.ts';
import { apply } from '../../../src/cluster/state/apply.ts';
import {
  decodeCommand,
  decodeState,
  encodeCommand,
  encodeState,
} from '../../../src/cluster/state/codec.ts';
import type { Command } from '../../../src/cluster/state/command.ts';
import { commandFormat } from '../../../src/cluster/state/command-format.ts';
import { noServices } from '../../../src/cluster/state/services.ts';
import { SOLE_MS } from '../../../src/cluster/state/sole-vips.ts';
import {
  type ClusterState,
  clusterFormatVersion,
  emptyState,
} from '../../../src/cluster/state/state.ts';
import type { ServicesStatus } from '../../../src/cluster/status/document.ts';
import { serviceFaults, servicesStatus } from '../../../src/cluster/status/services.ts';
import type { ClusterView } from '../../../src/cluster/view.ts';
import type { GrantRequest } from '../../../src/raft/message.ts';
import { FakeClock } from '../../conformance/fakes.ts';
import { pool } from '../../sim/services.ts';
import { linesOf } from './alarm-lines.ts';

const ids = ['a', 'b', 'c'];
const HEARTBEAT_MS = 500;

/** A leader and its replicated state; every member reports on each heartbeat. */
class Leader {
  state: ClusterState;
  /** Undefined for a version that does not report. */
  readonly health = new Map<string, ProxyHealth | undefined>();
  /** Other fields of a member's requests. */
  readonly requests = new Map<string, Partial<GrantRequest>>();
  revocations = 0;
  connecting: readonly string[] = [];
  refusing: readonly string[] = [];
  readonly #clock = new FakeClock();
  readonly #grantor: Grantor;
  #index = 1;
  #term = 1;

  constructor({ ecmp = false, formatVersion = 8 } = {}) {
    this.state = {
      ...emptyState,
      spec: { ...emptyState.spec, pools: [{ ...pool, ecmp }] },
      members: ids.map((id) => ({ id, name: id, joinsAs: 'voter', formatVersion })),
      kubernetes: { id: 'first' },
      services: noServices,
    } as unknown as ClusterState;
    const node = {
      view: () => this.#view(),
      isRunning: () => true,
      hasAppliedCommitted: () => true,
      timing: () => ({ timing: { promiseMs: 230 } }),
      propose: async (command: Command) => this.commit(command),
    } as unknown as GrantorDeps['node'];
    this.#grantor = new Grantor({
      clock: this.#clock,
      log: silentLogger,
      node,
      connectingIds: () => this.connecting,
      refusingIds: () => this.refusing,
    });
  }

  static async withSixVips(health: ProxyHealth | undefined, options = {}): Promise<Leader> {
    const leader = new Leader(options);
    await leader.run({ a: health, b: health, c: health });
    leader.allocate(0, 1, 2, 3, 4, 5);
    await leader.run({}, STEADY_AFTER_MS);
    assert.deepEqual(leader.loads(), [2, 2, 2]);
    return leader;
  }

  commit(command: Command): void {
    assert.ok(commandFormat(command) <= clusterFormatVersion(this.state));
    if (command.type === 'place-vips') this.revocations += command.revoke.length;
    this.state = apply(this.state, decodeCommand(encodeCommand(command)), ++this.#index).state;
  }

  allocate(...numbers: number[]): void {
    const put = numbers.map((at) => ({
      address: `10.0.0.${200 + at}`,
      pool: pool.name,
      services: [{ key: `default/s${at}`, uid: `${at}`, ports: [] }],
      sharingKey: '',
      localMembers: null,
    }));
    this.commit({ type: 'set-allocations', put, remove: [], excludedIds: null });
  }

  setNotReady(...notReadyIds: string[]): void {
    this.commit({ type: 'set-allocations', put: [], remove: [], excludedIds: null, notReadyIds });
  }

  reelect(): void {
    this.#term++;
  }

  async run(changes: Record<string, ProxyHealth | undefined>, ms = 2_000): Promise<void> {
    for (const [id, health] of Object.entries(changes)) this.health.set(id, health);
    for (let passed = 0; passed < ms; passed += HEARTBEAT_MS) {
      for (const [id, health] of this.health) {
        const proxy = health && { health, unserved: [] };
        const request = { incarnation: 1, askedAt: 0, applied: this.#index, refuses: [], proxy };
        this.#grantor.request(id, { ...request, ...this.requests.get(id) });
      }
      this.#grantor.check(this.#view());
      this.#clock.advance(HEARTBEAT_MS);
      await setImmediate();
    }
  }

  loads(): number[] {
    const owners = [...(this.state.services?.assignments.values() ?? [])];
    return ids.map((id) => owners.filter((it) => it.owner === id && !it.revoked).length);
  }

  statusOn(selfId: string): ServicesStatus | undefined {
    const assignments = [...(this.state.services?.assignments ?? [])];
    const held = assignments.filter(([, { owner }]) => owner === selfId).map(([vip]) => vip);
    const facts = {
      view: { state: this.state, selfId, quorum: true },
      local: { name: selfId, serviceVips: { held, problems: [], proxy: this.health.get(selfId) } },
    };
    return servicesStatus(facts as unknown as Parameters<typeof servicesStatus>[0]);
  }

  /** The warnings that degrade the verdict, on which all members must agree. */
  faults(): string {
    const [first = '', ...others] = ids.map((id) =>
      linesOf(serviceFaults(this.statusOn(id))).join('\n'),
    );
    for (const other of others) assert.equal(other, first);
    return first;
  }

  doctorOn(name: string): string | undefined {
    const status = { self: { name }, services: this.statusOn(name) };
    return serviceChecks({ status: { value: status } } as Parameters<typeof serviceChecks>[0])[0]
      ?.status;
  }

  #view(): ClusterView {
    return {
      state: this.state,
      lease: { deadline: Number.POSITIVE_INFINITY, claimNotBefore: 0 },
      term: this.#term,
      ownTermApplied: true,
      appliedIndex: this.#index,
      atMs: this.#clock.now(),
    } as ClusterView;
  }
}

test('a rebooted node gets no VIP before its proxy has synchronized, and none back', async () => {
  const leader = await Leader.withSixVips('ready');
  leader.health.delete('a');
  await leader.run({}, 4_000);
  assert.deepEqual(leader.loads(), [0, 3, 3]);

  for (const [at, health] of (['pending', 'absent', 'starting'] as const).entries()) {
    await leader.run({ a: health });
    leader.allocate(6 + at);
    await leader.run({}, 2 * STEADY_AFTER_MS);
    assert.equal(leader.loads()[0], 0);
  }
  assert.equal(leader.faults(), '');
  assert.deepEqual([leader.doctorOn('a'), leader.doctorOn('b')], ['warn', 'ok']);

  await leader.run({ a: 'ready' }, 2 * STEADY_AFTER_MS);
  leader.allocate(9);
  await leader.run({});
  assert.deepEqual(leader.loads(), [1, 5, 4]);
  assert.equal(leader.revocations, 2);
});

test('a restart of kube-proxy moves nothing, but a lasting failure does', async () => {
  const leader = await Leader.withSixVips('ready', { formatVersion: 10 });
  await leader.run({ a: 'failing' }, STEADY_AFTER_MS - 2_000);
  assert.equal(leader.faults(), '');
  assert.deepEqual([leader.doctorOn('a'), leader.doctorOn('b')], ['warn', 'ok']);
  await leader.run({ a: 'ready' }, STEADY_AFTER_MS);
  assert.equal(leader.revocations, 0);

  await leader.run({ a: 'failing' }, STEADY_AFTER_MS + 3_000);
  assert.deepEqual(leader.loads(), [0, 3, 3]);
  assert.equal(leader.faults(), '');
});

test('a lasting failure of every kube-proxy is a fault, also for a new leader', async () => {
  const leader = await Leader.withSixVips('ready', { formatVersion: 10 });
  await leader.run({ a: 'failing', b: 'failing', c: 'failing' }, STEADY_AFTER_MS + 3_000);
  leader.reelect();
  await leader.run({});
  assert.match(leader.faults(), /rules of a may be outdated: its service proxy has stopped/);
  for (const at of [0, 1, 2, 3, 4, 5]) assert.ok(leader.faults().includes(`10.0.0.20${at} (`));
  assert.equal(leader.statusOn('a')?.states.held, 6);
});

test('a signal that fails and recovers on all nodes, one by one, moves nothing', async () => {
  const leader = await Leader.withSixVips('ready');
  for (const health of ['failing', 'ready'] as const) {
    for (const id of ids) await leader.run({ [id]: health }, 10_000);
    await leader.run({}, 2 * STEADY_AFTER_MS);
  }
  for (const notReady of [['a'], ['a', 'b'], ids, ids, ids, ids, ['b', 'c'], ['c'], []]) {
    leader.setNotReady(...notReady);
    await leader.run({}, 10_000);
  }
  assert.equal(leader.revocations, 0);
});

test('after all nodes have rebooted, the VIPs stay until one forwards', async () => {
  const leader = await Leader.withSixVips('ready');
  leader.reelect();
  await leader.run({ a: 'absent', b: 'absent', c: 'absent' }, 2 * STEADY_AFTER_MS);
  assert.equal(leader.revocations, 0);
  assert.match(
    leader.faults(),
    /has not synchronized;.*\n5 more Service VIPs not forwarded: 10.*s5\);/,
  );

  await leader.run({ b: 'ready' });
  assert.deepEqual(leader.loads(), [0, 6, 0]);
  assert.equal(leader.faults(), '');
});

test('connecting again forgets a health endpoint that no longer exists', async () => {
  const leader = await Leader.withSixVips('ready');
  await leader.run({ a: 'failing', b: 'failing', c: 'failing' });
  leader.state = { ...leader.state, kubernetes: { id: 'second' } } as ClusterState;
  await leader.run({});
  await leader.run({ a: 'absent', b: 'absent', c: 'absent' });
  assert.equal(leader.faults(), '');
  assert.equal(leader.revocations, 0);
});

test('without a health endpoint, the conditions of the Nodes decide', async () => {
  const leader = await Leader.withSixVips('absent');
  assert.equal(leader.faults(), '');
  assert.equal(leader.doctorOn('a'), 'warn');
  leader.setNotReady('a');
  await leader.run({});
  assert.match(leader.faults(), /rules of a may be outdated: its Node is not ready/);
  await leader.run({}, STEADY_AFTER_MS + 1_000);
  assert.deepEqual(leader.loads(), [0, 3, 3]);
});

test('a new leader keeps the findings about a member until that has reported', async () => {
  const leader = await Leader.withSixVips('ready');
  await leader.run({ a: 'failing' });
  const before = leader.state;
  leader.reelect();
  await leader.run({ a: 'pending' });
  assert.equal(leader.state, before);
  const { services = noServices } = before;
  assert.deepEqual(decodeState(encodeState({ ...emptyState, services })).services, services);
});

test('a node stops announcing ECMP VIPs only while better nodes have taken over', async () => {
  const leader = await Leader.withSixVips('ready', { ecmp: true });
  const announced = (): number[] =>
    leader.loads().map((own, at) => own + ecmpVipsOf(ids[at] ?? '', leader.state).length);

  await leader.run({ a: 'absent' });
  assert.deepEqual(announced(), [0, 6, 6]);
  assert.equal(leader.faults(), '');

  await leader.run({ b: 'failing', c: 'failing' }, 2 * STEADY_AFTER_MS);
  assert.deepEqual(announced(), [0, 6, 6]);

  await leader.run({ a: 'ready', b: 'ready' });
  assert.deepEqual(announced(), [6, 6, 6]);
  assert.equal(leader.statusOn('a')?.atRisk?.[0]?.count, 6);
  assert.match(leader.faults(), /rules of c may be outdated/);
});

test('a VIP that may be served without its agent is unknown, and later has no holder', async () => {
  const leader = await Leader.withSixVips('ready', { formatVersion: 11 });
  const kept = { ...pool, onQuorumLoss: 'keep' } as const;
  leader.state = { ...leader.state, spec: { ...leader.state.spec, pools: [kept] } };
  const services = [{ key: 'default/dns', uid: 'dns', ports: [] }];
  const vip = { address: '10.0.0.210', pool: pool.name, services, sharingKey: '' };
  const put = [{ ...vip, localMembers: ['a'] }];
  leader.commit({ type: 'set-allocations', put, remove: [], excludedIds: null });
  const stateOnB = (): string | undefined =>
    leader.statusOn('b')?.vips.find(({ address }) => address === vip.address)?.state;
  const silence = async (ms: number): Promise<void> => {
    leader.health.delete('a');
    await leader.run({}, ms);
  };
  await leader.run({});
  await silence(4_000);
  assert.equal(stateOnB(), 'unknown');
  const faults = linesOf(serviceFaults(leader.statusOn('b')));
  assert.match(`${faults}`, /^the agent on a is down.* 10\.0\.0\.210 \(default\/dns\)/);
  leader.reelect();
  await silence(4_000);
  assert.equal(stateOnB(), 'unknown');
  await leader.run({ a: 'ready' });
  assert.deepEqual([stateOnB(), leader.faults()], ['held', '']);
  await silence(SOLE_MS + 10_000);
  assert.equal(stateOnB(), 'no-holder');
});

function faultsOfUnwritableFollower({ state }: Leader): string {
  const facts = {
    view: { state, selfId: 'b', leader: 'a', quorum: true },
    local: { name: 'b', eligibility: { code: 'disk-unwritable' } },
  };
  const status = servicesStatus(facts as unknown as Parameters<typeof servicesStatus>[0]);
  return linesOf(serviceFaults(status)).join();
}

test('a follower that cannot write still names the VIPs that were not forwarded', async () => {
  const leader = await Leader.withSixVips('starting');
  assert.match(faultsOfUnwritableFollower(leader), /last knew that a drops.*VIP 10\.0\.0\.20/);
});

test('a follower that cannot write names the VIPs that no other member can hold', async () => {
  const leader = await Leader.withSixVips('ready');
  const faults = (): string => faultsOfUnwritableFollower(leader);
  assert.equal(faults(), '');
  const vip = leader.state.services?.allocations.get('10.0.0.200') ?? assert.fail();
  const put = [{ ...vip, localMembers: ['b'] }];
  leader.commit({ type: 'set-allocations', put, remove: [], excludedIds: null });
  assert.match(faults(), /cannot write its log.*VIP 10\.0\.0\.200 \(default\/s0\); free space/);
});

/** One VIP of a `keep` pool that BGP announces. */
async function routedLeader(
  ecmp: boolean,
  excludedIds: string[],
  peer = {},
  { formatVersion = 12, fields = {} } = {},
): Promise<Leader> {
  const leader = new Leader({ formatVersion });
  const pools = [
    { ...pool, announce: 'bgp', onQuorumLoss: 'keep', ...(ecmp && { ecmp }), ...fields } as const,
  ];
  const peers = [{ ...peerDefaults, address: 'gateway', localAs: 1, peerAs: 2, ...peer }];
  leader.state = {
    ...leader.state,
    spec: { ...leader.state.spec, pools, bgp: { peers } },
    services: { ...noServices, nodeIds: ids, excludedIds },
  };
  await leader.run({ a: 'ready', b: 'ready', c: 'ready' });
  leader.allocate(0);
  await leader.run({});
  return leader;
}

const rank = { current: UNROUTED, asHolder: UNROUTED, asSuccessor: UNROUTED };
const noSession = { poolRanks: [{ subject: `${pool.name}/4`, ...rank }] };

for (const ecmp of [true, false]) {
  test(`an excluded node has a routed VIP only until another can announce (ecmp: ${ecmp})`, async () => {
    const leader = await routedLeader(ecmp, ['a', 'b']);
    leader.health.delete('c');
    await leader.run({}, 4_000);
    assert.deepEqual(leader.loads(), [ecmp ? 0 : 1, 0, 0]);
    await leader.run({}, RETURN_MS);
    assert.deepEqual(leader.loads(), [1, 0, 0]);
    leader.reelect();
    await leader.run({});
    leader.requests.set('c', noSession);
    await leader.run({ c: 'ready' });
    assert.equal(leader.revocations, 1);
    leader.requests.clear();
    await leader.run({});
    assert.deepEqual(leader.loads(), [0, 0, 1]);
  });

  test(`a VIP is not served once no holder has a session (ecmp: ${ecmp})`, async () => {
    const leader = await routedLeader(ecmp, []);
    leader.requests.set('a', noSession).set('b', noSession);
    await leader.run({});
    assert.equal(leader.faults(), '');
    leader.requests.set('c', noSession);
    await leader.run({});
    assert.match(leader.faults(), /no BGP session announces it/);
    leader.requests.delete('a');
    await leader.run({});
    assert.equal(leader.faults(), '');
  });
}

test('an excluded node waits for a stopped agent only if its routes stay', async () => {
  for (const gracefulRestart of [true, false]) {
    const leader = await routedLeader(true, ['a', 'b'], { gracefulRestart });
    leader.requests.set('c', { refuses: ['*'] });
    await leader.run({});
    leader.health.delete('c');
    if (gracefulRestart) {
      leader.reelect();
      await leader.run({}, RESTART_MS / 2);
      assert.deepEqual(leader.loads(), [0, 0, 0]);
      assert.equal(leader.statusOn('a')?.states.unknown, 1);
      await leader.run({}, RESTART_MS);
    }
    assert.deepEqual(leader.loads(), [1, 0, 0]);
  }
});

test('an excluded node waits for a killed agent only if its routes stay', async () => {
  for (const gracefulRestart of [false, true]) {
    const leader = await routedLeader(true, ['a', 'b'], { gracefulRestart });
    leader.refusing = ['c'];
    leader.health.delete('c');
    await leader.run({}, 2_500);
    assert.deepEqual(leader.loads(), [gracefulRestart ? 0 : 1, 0, 0]);
  }
});

test('an excluded node waits for the kept routes of a cordoned node too', async () => {
  for (const isKilled of [true, false]) {
    const leader = await routedLeader(true, ['a', 'b'], { gracefulRestart: true });
    if (!isKilled) {
      leader.requests.set('c', { refuses: ['*'] });
      await leader.run({});
    }
    const kubernetes = { id: 'first', memberNodes: [{ id: 'c', state: 'cordoned' }] };
    leader.state = { ...leader.state, kubernetes } as unknown as ClusterState;
    leader.refusing = ['c'];
    leader.health.delete('c');
    await leader.run({}, 2_500);
    assert.deepEqual(leader.loads(), [0, 0, 0], `killed: ${isKilled}`);
  }
});

test('if all nodes are excluded, all announce an ECMP VIP', async () => {
  const leader = await routedLeader(true, ids);
  const shared = ids.map((id) => ecmpVipsOf(id, leader.state).length);
  assert.deepEqual(
    [leader.loads(), shared],
    [
      [1, 0, 0],
      [0, 1, 1],
    ],
  );
});

/** Has a member's agent stop, with this last report. */
async function stop(leader: Leader, id: string, report = {}): Promise<void> {
  leader.requests.set(id, { refuses: ['*'], ...report });
  await leader.run({}, HEARTBEAT_MS);
  leader.health.delete(id);
}

/** Has the leader's probes of the node of c fail. */
function findDead(leader: Leader): void {
  const { kubernetes, services } = leader.state;
  const deadEndpoints = [{ node: 'c', count: 1, addresses: [] }];
  leader.state = {
    ...leader.state,
    kubernetes: { ...kubernetes, memberNodes: [{ id: 'c', node: 'c', state: 'schedulable' }] },
    services: { ...services, findings: { deadEndpoints } },
  } as unknown as ClusterState;
}

const withBfd = (intervalMs: number): object => ({ bfd: { intervalMs, multiplier: 3 } });

for (const [when, peer, report, load] of [
  ['once BFD has ended its route', withBfd(300), {}, 1],
  ['but not before slow BFD has', withBfd(1_000), {}, 0],
  ['but not without BFD', {}, {}, 0],
  ['but not if the stand-in is cut off itself', withBfd(300), noSession, 0],
] as const) {
  test(`a stand-in replaces an unreachable node at once, ${when}`, async () => {
    const leader = await routedLeader(true, ['a', 'b'], peer);
    leader.requests.set('a', report).set('b', report);
    leader.health.delete('c');
    findDead(leader);
    await leader.run({}, 2_500);
    assert.deepEqual(leader.loads(), [load, 0, 0]);
  });
}

test('a stand-in does not wait for the restart of a host that has shut down', async () => {
  const leader = await routedLeader(true, ['a', 'b'], { gracefulRestart: true });
  await stop(leader, 'c');
  findDead(leader);
  await leader.run({});
  assert.deepEqual(leader.loads(), [1, 0, 0]);
});

test('a stand-in does not wait for a restart in which no router keeps the route', async () => {
  const leader = await routedLeader(true, ['a', 'b'], { gracefulRestart: true });
  await stop(leader, 'c', noSession);
  await leader.run({});
  assert.deepEqual(leader.loads(), [1, 0, 0]);
});

for (const gracefulRestart of [true, false]) {
  test(`a stand-in notices a stop during an election (graceful: ${gracefulRestart})`, async () => {
    const leader = await routedLeader(true, ['a', 'b'], { gracefulRestart });
    leader.reelect();
    leader.health.delete('c');
    await leader.run({}, HEARTBEAT_MS);
    leader.health.set('c', 'ready');
    await stop(leader, 'c');
    await leader.run({}, gracefulRestart ? RESTART_MS / 2 : 2_000);
    assert.deepEqual(leader.loads(), [gracefulRestart ? 0 : 1, 0, 0]);
  });
}

test('a stand-in takes the VIP from the only next hop if that does not answer ARP', async () => {
  const leader = await routedLeader(true, ['a', 'b'], {}, { fields: { arp: true } });
  const group = { pool: pool.name, isIpv6: false, addresses: [], isGeneral: true };
  const probes = { failures: [{ id: 'c', kind: 'arp', ...group } as const], silent: [] };
  leader.state = { ...leader.state, services: { ...noServices, ...leader.state.services, probes } };
  await leader.run({}, 2 * STEADY_AFTER_MS);
  assert.deepEqual([leader.loads(), leader.revocations], [[1, 0, 0], 1]);
});

for (const [name, ecmp, options] of [
  ['a pool with arp', true, { fields: { arp: true } }],
  ['kernel routes and ECMP', true, { fields: { announce: 'route' } }],
  ['kernel routes and one holder', false, { fields: { announce: 'route' } }],
] as const) {
  test(`with ${name}, sessions are unknown, so a stand-in awaits a steady member`, async () => {
    const leader = await routedLeader(ecmp, ['a', 'b'], {}, options);
    leader.health.delete('c');
    await leader.run({}, 2 * RETURN_MS);
    await leader.run({ c: 'ready' }, STEADY_AFTER_MS / 2);
    assert.deepEqual(leader.loads(), [1, 0, 0], 'too early');
    await leader.run({}, STEADY_AFTER_MS);
    assert.deepEqual(leader.loads(), [0, 0, 1]);
  });
}

test("a VIP in its holder's subnet is served without a session", async () => {
  const leader = await routedLeader(false, []);
  const poolRanks = noSession.poolRanks.map((it) => ({ ...it, isOnLink: true }));
  for (const id of ids) leader.requests.set(id, { poolRanks });
  await leader.run({});
  assert.equal(leader.faults(), '');
});

for (const [name, role, connecting, ms, kept] of [
  ['a sole voter that starts waits for a member that is connecting', 'speaker', ['c'], 8_000, 2],
  ['it waits for at most 10 s', 'speaker', ['c'], 10_500, 0],
  ['it does not wait for a member that is down', 'speaker', [], 2_000, 0],
  ['an elected leader waits for no connection', 'voter', ['c'], 2_000, 0],
] as const) {
  test(name, async () => {
    const leader = await Leader.withSixVips('ready');
    const members = leader.state.members.map(
      (it, at) => ({ ...it, role: at ? role : 'voter' }) as const,
    );
    leader.state = { ...leader.state, members };
    leader.reelect();
    leader.health.delete('c');
    leader.connecting = connecting;
    await leader.run({}, ms);
    assert.equal(leader.loads()[2], kept);
  });
}
