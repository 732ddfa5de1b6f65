/** What the leader concludes from probes, on a virtual clock and a modeled network. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { defined } from '../../../src/base/assert.ts';
import { sleep } from '../../../src/base/clock.ts';
import { silentLogger } from '../../../src/base/log.ts';
import { prng } from '../../../src/base/prng.ts';
import type { Host } from '../../../src/cluster/grants/host.ts';
import { place } from '../../../src/cluster/grants/placement.ts';
import type { Probe, ProbeOutcome } from '../../../src/cluster/service-probes.ts';
import { decodeCommand, encodeCommand } from '../../../src/cluster/state/codec.ts';
import { linkPaths } from '../../../src/cluster/state/link-test.ts';
import { probeFailureOf } from '../../../src/cluster/state/probes.ts';
import {
  type Allocation,
  noServices,
  type PlaceVips,
  type ServiceState,
  withPlacement,
} from '../../../src/cluster/state/services.ts';
import { servicesToProto } from '../../../src/cluster/state/services-codec.ts';
import { statesFrom } from '../../../src/cluster/state/serving.ts';
import { spreadNodes } from '../../../src/cluster/state/spread.ts';
import { type ClusterState, emptyState } from '../../../src/cluster/state/state.ts';
import { ARP_PENALTY_MS } from '../../../src/services/probe/failures.ts';
import { Monitor } from '../../../src/services/probe/monitor.ts';
import { pool } from '../../sim/services.ts';
import { VirtualClock } from '../cluster/cluster.ts';

const firstVip = '10.1.0.0';
const host: Host = { stability: 'recent', refuses: new Set(), fault: null, unserved: new Set() };

type Shape = (vip: Allocation, at: number) => Allocation;

class Model {
  readonly clock = new VirtualClock();
  state: ClusterState & { readonly services: ServiceState };
  drops: (probe: Probe, prober: string) => boolean = () => false;
  /** The members that have no rules of kube-proxy, and route each SYN on to the holder. */
  readonly withoutRules = new Set<string>();
  /** Whether the members' routes to each other lead through each VIP's holder. */
  routesViaHolder = false;
  /** The members whose host does not answer on the link. */
  readonly silentIds = new Set<string>();
  hasSourceRanges = false;
  /** By VIP, the member that has all of its pods. */
  readonly soleMembers = new Map<string, string>();
  sent = 0;
  moves = 0;
  commits = 0;
  readonly #hosts: Map<string, Host>;
  #monitor: Monitor | undefined;
  #index = 0;

  /** @param shape changes an allocation; by default, each has a namespace of its own */
  constructor(members: number, vips: number, shape: Shape = (vip) => vip) {
    const ids = Array.from({ length: members }, (_, at) => `m${at}`);
    const allocations = Array.from({ length: vips }, (_, at): [string, Allocation] => {
      const address = `10.1.${at >> 8}.${at & 255}`;
      const services = [{ key: address, uid: address, ports: [{ protocol: 'tcp', port: 80 }] }];
      const vip = { address, pool: pool.name, services, sharingKey: '', localMembers: null };
      return [address, shape(vip, at)];
    });
    this.#hosts = new Map(ids.map((id) => [id, host]));
    this.state = {
      ...emptyState,
      spec: { ...emptyState.spec, pools: [pool] },
      members: ids.map((id) => ({ id, name: id, joinsAs: 'voter', formatVersion: 9 })),
      kubernetes: { id: 'first' },
      services: { ...noServices, nodeIds: ids, allocations: new Map(allocations) },
    } as unknown as Model['state'];
    this.#place();
    this.elect('m0');
  }

  static async settled(members = 3, vips = 6, shape?: Shape): Promise<Model> {
    const model = new Model(members, vips, shape);
    await model.clock.advance(5_000);
    return model;
  }

  elect(selfId: string): void {
    this.#monitor?.stop();
    this.#monitor = new Monitor({
      clock: this.clock,
      log: silentLogger,
      snapshot: () => ({
        state: this.state,
        selfId,
        hosts: this.#hosts,
        statesOf: statesFrom(this.state.services ?? noServices, this.#hosts),
        isSilent: (_, id) => this.silentIds.has(id),
      }),
      shouldAnswer: async () => !this.hasSourceRanges,
      soleMemberOf: async ({ address }) => this.soleMembers.get(address),
      run: async (prober, probes) => {
        const results = probes.map((it) => ({ ...it, prober, outcome: this.#outcome(it, prober) }));
        this.sent += probes.length;
        if (results.some(({ outcome }) => outcome === 'silent')) await sleep(this.clock, 360);
        return results;
      },
      commit: async (probes) => {
        const command: PlaceVips = {
          type: 'place-vips',
          revoke: [],
          assign: [],
          grantMs: null,
          probes,
        };
        this.commits++;
        this.#apply(decodeCommand(encodeCommand(command)) as PlaceVips);
        this.#place();
      },
    });
  }

  async run(ms: number, drops: Model['drops']): Promise<void> {
    this.drops = drops;
    await this.clock.advance(ms);
  }

  stopAgent(id: string): void {
    this.#hosts.delete(id);
    this.#place();
  }

  refusePool(id: string): void {
    this.#hosts.set(id, { ...host, refuses: new Set([pool.name]) });
    this.#place();
  }

  /** How many spread VIPs still send new connections to the member. */
  spreadTo(id: string): number {
    return [...this.state.services.allocations.values()]
      .flatMap((vip) => spreadNodes(this.state, vip, () => false))
      .filter((it) => it.id === id && it.reason === '').length;
  }

  load(id: string): number {
    return [...this.state.services.assignments.values()].filter(({ owner }) => owner === id).length;
  }

  failures(): string[] {
    return (this.state.services.probes?.failures ?? [])
      .map(({ id, kind }) => `${id} ${kind}`)
      .sort();
  }

  #outcome(probe: Probe, prober: string): ProbeOutcome {
    if (probe.kind !== 'held' && this.drops(probe, prober)) return 'silent';
    if (probe.kind !== 'syn') return 'answered';
    const holder = this.state.services.assignments.get(probe.address)?.owner;
    const involvesHolder = holder === probe.target || holder === prober;
    if (this.withoutRules.has(probe.target)) return involvesHolder ? 'silent' : 'relayed';
    return this.routesViaHolder && !involvesHolder ? 'relayed' : 'answered';
  }

  #place(): void {
    const steps = place(this.state.services, this.#hosts, () => true);
    if (steps.revoke.length + steps.assign.length === 0) return;
    this.moves += steps.revoke.length;
    this.#apply({ type: 'place-vips', ...steps, grantMs: null });
    this.#place();
  }

  #apply(command: PlaceVips): void {
    const services = withPlacement(
      this.state.services,
      command,
      ++this.#index,
      new Set(this.state.members.map(({ id }) => id)),
    );
    this.state = { ...this.state, services };
  }
}

const noForwarding =
  (...ids: string[]): Model['drops'] =>
  ({ kind, target }) =>
    kind === 'syn' && ids.includes(target);

for (const [members, vips] of [
  [2, 2],
  [3, 1],
  [3, 300],
  [50, 4_096],
] as const) {
  test(`a holder that does not forward is empty in 5 s: ${members} members, ${vips} VIPs`, async () => {
    const model = await Model.settled(members, vips);
    assert.ok(model.sent / 5 <= members + 8, `${model.sent} probes in 5 s`);
    assert.equal(model.commits, 0);
    const held = model.load('m0');
    await model.run(5_000, noForwarding('m0'));
    assert.deepEqual([model.load('m0'), model.moves, model.failures()], [0, held, ['m0 syn']]);
    await model.run(2_000, () => false);
    assert.deepEqual([model.moves, model.failures()], [held, []]);
  });
}

test('VIPs move only to a member that answers', async () => {
  const model = await Model.settled();
  await model.run(5_000, noForwarding('m0', 'm1'));
  assert.deepEqual([model.load('m2'), model.moves], [6, 4]);
});

test('probers that are off the link are blamed, and not their targets', async () => {
  const model = await Model.settled(6, 12);
  const off = ['m0', 'm1', 'm2'];
  await model.run(15_000, ({ target }, prober) => off.includes(target) || off.includes(prober));
  assert.deepEqual(model.failures(), ['m0 syn', 'm1 syn', 'm2 syn']);
});

test('a member that fails for one Service loses only that VIP', async () => {
  const model = await Model.settled();
  await model.run(
    60_000,
    (it) => it.kind === 'syn' && it.target === 'm0' && it.address === firstVip,
  );
  assert.deepEqual([model.load('m0'), model.moves, model.commits], [1, 1, 1]);
});

/** The first VIPs are spread Services of one tenant, and the others belong to a second one. */
function tenants(count: number, otherProtocol = 'tcp'): Shape {
  return (vip, at) => {
    const [namespace, protocol] = at < count ? ['first', 'tcp'] : ['second', otherProtocol];
    const services = [
      { key: `${namespace}/s${at}`, uid: `${at}`, ports: [{ protocol, port: 80 }] },
    ];
    const localMembers = ['m0', 'm1', 'm2'];
    const spread = { nodes: localMembers.map((id) => ({ id, endpoints: 1 })), hasAffinity: false };
    return { ...vip, services, ...(at < count && { localMembers, spread }) };
  };
}

for (const [count, protocol] of [
  [1, 'udp'],
  [8, 'tcp'],
  [40, 'tcp'],
  [40, 'udp'],
] as const) {
  test(`a pod that drops SYNs for ${count} Services moves no ${protocol} VIP of another namespace`, async () => {
    const model = await Model.settled(3, count + 3, tenants(count, protocol));
    await model.clock.advance(20_000);
    const others = (): unknown[] =>
      [...model.state.services.assignments].filter(([address]) => !isOwn(address));
    const isOwn = (address: string): boolean => Number(address.split('.')[3]) < count;
    const before = others();
    await model.run(60_000, (it) => it.kind === 'syn' && it.target === 'm0' && isOwn(it.address));
    assert.deepEqual([others(), model.load('m0')], [before, 1]);
    await model.run(10_000, () => false);
    assert.deepEqual(model.failures(), []);
  });
}

test('a holder that does not forward is empty in 5 s, however the namespaces share the VIPs', async () => {
  for (const count of [0, 1, 40, 43]) {
    const model = await Model.settled(3, 43, tenants(count));
    await model.clock.advance(20_000);
    await model.run(5_000, noForwarding('m0'));
    assert.equal(model.load('m0'), 0, `${count} VIPs in the first namespace`);
  }
});

for (const [members, count] of [
  [3, 1],
  [4, 1],
  [4, 12],
] as const) {
  for (const [agent, fault] of [
    ['stopped', 'drops SYNs'],
    ['stopped', 'has no rules'],
    ['running', 'has no rules'],
  ]) {
    test(`1 of ${members} nodes ${fault}, agent ${agent}: ${count} VIPs avoid it in 10 s`, async () => {
      const model = await Model.settled(members, count + 1, tenants(count));
      await model.clock.advance(10_000);
      if (agent === 'stopped') model.stopAgent('m2');
      await model.clock.advance(10_000);
      assert.deepEqual([model.spreadTo('m2'), model.failures()], [count, []]);
      if (fault === 'has no rules') model.withoutRules.add('m2');
      await model.run(10_000, fault === 'drops SYNs' ? noForwarding('m2') : () => false);
      assert.deepEqual([model.spreadTo('m2'), model.failures()], [0, ['m2 syn']]);
      model.withoutRules.clear();
      await model.run(5_000, () => false);
      assert.deepEqual([model.spreadTo('m2'), model.failures()], [count, []]);
    });
  }
}

test('a node without an agent is not blamed for its fence, or for being switched off', async () => {
  const model = await Model.settled(4, 12, (vip, at) => (at === 0 ? tenants(1)(vip, at) : vip));
  model.stopAgent('m2');
  await model.run(30_000, ({ target, address }) => target === 'm2' && address !== firstVip);
  model.silentIds.add('m2');
  await model.run(30_000, ({ target }) => target === 'm2');
  assert.equal(model.commits, 0);
});

test("a node with a pod is not blamed for having no interface on the pool's link", async () => {
  const model = new Model(4, 1, tenants(1));
  const paths = [linkPaths([`${pool.name}/IPv4`], ['m0', 'm1', 'm3'], () => 'passed')];
  model.state = { ...model.state, paths };
  model.refusePool('m2');
  await model.run(30_000, noForwarding('m2'));
  assert.equal(model.commits, 0);
  model.stopAgent('m2');
  await model.clock.advance(30_000);
  assert.equal(model.commits, 0);
});

test('a spread node whose replies the holder routes is blamed only while it has no rules', async () => {
  const localMembers = ['m0', 'm1', 'm2', 'm3'];
  const spread = { nodes: localMembers.map((id) => ({ id, endpoints: 1 })), hasAffinity: false };
  const model = await Model.settled(4, 4, (vip) => ({ ...vip, localMembers, spread }));
  assert.equal(model.load('m3'), 1, 'one holder is not among the three probers');
  model.routesViaHolder = true;
  await model.clock.advance(30_000);
  assert.equal(model.commits, 0);

  model.withoutRules.add('m2');
  await model.clock.advance(10_000);
  assert.equal(model.spreadTo('m2'), 0);
  model.withoutRules.clear();
  await model.clock.advance(10_000);
  assert.deepEqual([model.spreadTo('m2'), model.failures()], [4, []]);
});

for (const nodes of [2, 4]) {
  const localMembers = ['m0', 'm1', 'm2', 'm3'].slice(0, nodes);
  const spread = { nodes: localMembers.map((id) => ({ id, endpoints: 1 })), hasAffinity: false };
  const spreadModel = (): Model => new Model(4, 1, (vip) => ({ ...vip, localMembers, spread }));
  const holderIn = ({ state }: Model): string | undefined =>
    state.services.assignments.get(firstVip)?.owner;

  test(`a policy against a holder that routes the replies blames none of ${nodes} nodes`, async () => {
    const model = spreadModel();
    model.routesViaHolder = true;
    await model.run(40_000, (probe, prober) => probe.kind === 'syn' && prober === holderIn(model));
    assert.deepEqual(model.failures(), []);
  });

  test(`such a policy blames none of ${nodes} nodes if it is added later`, async () => {
    const model = spreadModel();
    model.routesViaHolder = true;
    await model.clock.advance(10_000);
    await model.run(40_000, (probe, prober) => probe.kind === 'syn' && prober === holderIn(model));
    assert.deepEqual(model.failures(), []);
  });
}

test('a spread node is blamed for lost rules despite source ranges', async () => {
  const localMembers = ['m0', 'm1', 'm2', 'm3'];
  const spread = { nodes: localMembers.map((id) => ({ id, endpoints: 1 })), hasAffinity: false };
  const model = await Model.settled(4, 1, (vip) => ({ ...vip, localMembers, spread }));
  model.hasSourceRanges = true;
  model.withoutRules.add('m2');
  await model.clock.advance(10_000);
  assert.equal(model.spreadTo('m2'), 0);
});

test("the holder's reply for another node is no fault unless the VIP is spread", async () => {
  const model = await Model.settled(3, 1);
  model.withoutRules.add('m2');
  await model.clock.advance(30_000);
  assert.equal(model.commits, 0);
});

/** Versions before 0.12.0 apply a stored general failure to all VIPs, including `Local` ones. */
function isGeneralForOlderMembers(services: ServiceState): boolean {
  return servicesToProto(services).probes?.failures.some((it) => it.isGeneral) === true;
}

test('a failure through the node with all pods covers no Local VIP, unless another fails too', async () => {
  for (const [vips, coversLocal] of [
    [2, false],
    [3, true],
  ] as const) {
    const model = await Model.settled(3, vips, (vip, at) => ({
      ...tenants(0)(vip, at),
      localMembers: at === 1 ? ['m0'] : null,
    }));
    model.soleMembers.set(firstVip, 'm0');
    await model.run(
      30_000,
      ({ kind, target, address }) => kind === 'syn' && (target === 'm0' || address === '10.1.0.1'),
    );
    for (const leader of ['m1', 'm2']) {
      const { services } = model.state;
      const local = defined(services.allocations.get('10.1.0.1'), 'the Local VIP');
      assert.deepEqual(model.failures(), ['m0 syn']);
      assert.equal(probeFailureOf(services, 'm0', local) !== undefined, coversLocal);
      assert.equal(isGeneralForOlderMembers(services), coversLocal);
      model.elect(leader);
      await model.clock.advance(10_000);
    }
  }
});

test('a node that has all pods and does not forward still loses its VIPs', async () => {
  const model = await Model.settled(3, 30, (vip, at) =>
    tenants(0, at < 20 ? 'tcp' : 'udp')(vip, at),
  );
  await model.clock.advance(20_000);
  for (const address of model.state.services.allocations.keys())
    model.soleMembers.set(address, 'm0');
  await model.run(5_000, noForwarding('m0'));
  assert.equal(model.load('m0'), 0);
  assert.ok(isGeneralForOlderMembers(model.state.services));
});

for (const [policy, protocol, localMembers] of [
  ['Cluster', 'udp', null],
  ['Local', 'udp', ['m0', 'm1']],
  ['Local', 'tcp', ['m0', 'm1']],
] as const) {
  test(`a broken node with a Local pod loses its ${protocol} ${policy} VIPs`, async () => {
    // The first three are TCP Cluster VIPs, and the fourth can only be on m0.
    const model = await Model.settled(3, 12, (vip, at) => ({
      ...tenants(0, at > 3 ? protocol : 'tcp')(vip, at),
      ...(at >= 3 && { localMembers: at === 3 ? ['m0'] : localMembers }),
    }));
    for (const at of [0, 1, 2, 3]) model.soleMembers.set(`10.1.0.${at}`, 'm0');
    const movable = (): string[] =>
      [...model.state.services.assignments].flatMap(([address, { owner }]) =>
        owner === 'm0' && address !== '10.1.0.3' ? address : [],
      );
    assert.ok(movable().some((address) => !model.soleMembers.has(address)));
    await model.run(10_000, noForwarding('m0'));
    assert.deepEqual(movable(), []);
    model.elect('m1');
    const { commits } = model;
    await model.clock.advance(10_000);
    assert.ok(model.commits <= commits + 3, 'the findings are stable');
    await model.run(10_000, () => false);
    assert.deepEqual(model.failures(), []);
  });
}

const random = prng(1);
const harmless: Record<string, Model['drops']> = {
  'half of the pods are broken': ({ kind }) => kind === 'syn' && random() < 0.5,
  'most pods are broken': ({ kind }) => kind === 'syn' && random() < 0.9,
  'only one member is admitted': ({ kind }, prober) => kind === 'syn' && prober !== 'm1',
  'one member reports another falsely': ({ target }, prober) => prober === 'm1' && target === 'm0',
  'the switch isolates its ports': () => true,
};
for (const [name, drops] of Object.entries(harmless)) {
  test(`nothing moves if ${name}`, async () => {
    const model = await Model.settled();
    await model.run(600_000, drops);
    assert.deepEqual([model.moves, model.failures()], [0, []]);
  });
}

test('two members do not compare a Service with source ranges', async () => {
  const model = await Model.settled(2);
  model.hasSourceRanges = true;
  await model.run(30_000, ({ kind }, prober) => kind === 'syn' && prober !== 'm1');
  assert.equal(model.commits, 0);
});

test('a VIP that no member answers is reported until one does', async () => {
  const model = await Model.settled();
  await model.run(10_000, ({ kind, address }) => kind === 'syn' && address === firstVip);
  assert.deepEqual(model.state.services.probes, { failures: [], silent: [firstVip] });
  await model.run(10_000, () => false);
  assert.deepEqual(model.state.services.probes?.silent, []);
});

test('a new leader keeps the findings, and lifts them', async () => {
  const model = await Model.settled();
  await model.run(5_000, noForwarding('m2'));
  model.elect('m1');
  await model.clock.advance(10_000);
  assert.deepEqual([model.commits, model.failures()], [1, ['m2 syn']]);
  await model.run(2_000, () => false);
  assert.deepEqual(model.failures(), []);
});

test('VIPs do not circle among members that all ignore ARP', async () => {
  const model = await Model.settled(3, 1);
  await model.run(2 * ARP_PENALTY_MS, ({ kind }) => kind === 'arp');
  assert.deepEqual([model.moves, model.failures().length], [2, 3]);
  await model.run(ARP_PENALTY_MS + 2_000, () => false);
  assert.deepEqual([model.moves, model.failures()], [2, []]);
});

test('`probe: false` stops the probes and drops the findings', async () => {
  const model = await Model.settled();
  await model.run(5_000, noForwarding('m2'));
  const { state, sent } = model;
  model.state = { ...state, spec: { ...state.spec, pools: [{ ...pool, probe: false }] } };
  await model.clock.advance(5_000);
  assert.deepEqual([model.sent, model.failures()], [sent, []]);
});
