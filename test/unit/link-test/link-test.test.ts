/** The link self-test from the leader's timer to the frames, on a model of filtered networks. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { Logger } from '../../../src/base/log.ts';
import { prng } from '../../../src/base/prng.ts';
import type { Host } from '../../../src/cluster/grants/host.ts';
import { automaticMoves } from '../../../src/cluster/grants/rebalancing.ts';
import { apply } from '../../../src/cluster/state/apply.ts';
import {
  decodeCommand,
  decodeState,
  encodeCommand,
  encodeState,
} from '../../../src/cluster/state/codec.ts';
import type { Command } from '../../../src/cluster/state/command.ts';
import { linkPaths, pathBetween, subjectOf } from '../../../src/cluster/state/link-test.ts';
import { type Allocation, noServices } from '../../../src/cluster/state/services.ts';
import { type ClusterState, emptyState, type Member } from '../../../src/cluster/state/state.ts';
import { networkProblems } from '../../../src/cluster/status/link-test.ts';
import { PathMonitor, type PathMonitorDeps } from '../../../src/link-test/monitor.ts';
import { Tester } from '../../../src/link-test/tester.ts';
import {
  decodePacket,
  LINK_TEST_ADDRESSES,
  type Segment,
  TcpFlag,
} from '../../../src/linux/packets/self-test-packets.ts';
import { ManualClock } from '../lb/manual-clock.ts';

const ids = ['n1', 'n2', 'n3'];
const macOf = (id: string): string => `02:00:00:00:00:0${id[1]}`;
const vipAt = (address: string): Allocation => ({
  address,
  pool: 'main',
  sharingKey: '',
  localMembers: null,
  isMovable: true,
  services: [{ key: 'default/web', uid: 'u', ports: [{ protocol: 'tcp', port: 80 }] }],
});
const [v4, v6] = [vipAt('10.0.0.200'), vipAt('fd00::200')];
const MINUTE_MS = 60_000;

function memberOf(id: string): Member {
  return {
    id,
    name: id,
    address: `10.0.0.${id[1]}:7443`,
    role: 'voter',
    joinsAs: 'voter',
    publicKeyHash: id,
    priority: 0,
    draining: false,
    version: '',
    certExpires: '',
    formatVersion: 12,
    macs: [macOf(id)],
    joinedIndex: 1,
  };
}

const initial: ClusterState = {
  ...emptyState,
  spec: {
    ...emptyState.spec,
    pools: [{ name: 'main', addresses: [], namespaces: [], interface: null, autoAssign: true }],
  },
  members: ids.map((id) => memberOf(id)),
  services: { ...noServices, allocations: new Map([v4, v6].map((it) => [it.address, it])) },
};

/** Drops an ACK that follows a SYN without a SYN-ACK, as conntrack does. */
class Firewall {
  readonly #unanswered = new Set<string>();

  passes({ flags, from, to, fromPort, toPort }: Segment): boolean {
    if (flags === TcpFlag.syn) this.#unanswered.add(`${from} ${fromPort}`);
    if (flags === (TcpFlag.syn | TcpFlag.ack)) this.#unanswered.delete(`${to} ${toPort}`);
    return flags !== TcpFlag.ack || !this.#unanswered.has(`${from} ${fromPort}`);
  }
}

class Model {
  readonly clock = new ManualClock();
  readonly down = new Set<string>();
  readonly antiSpoofing = new Set<string>();
  readonly firewalls = new Map<string, Firewall>();
  readonly mtus = new Map<string, number>();
  readonly testers = new Map(ids.map((id) => [id, this.#tester(id)]));
  switchMtu = 1_500;
  loss = 0;
  state: ClusterState;
  commits = 0;
  frames = 0;
  readonly #rng = prng(1);
  readonly #inboxes = new Map<string, Buffer[]>();
  #onView = (): void => undefined;

  constructor(state = initial) {
    this.state = state;
    const node = {
      view: () => ({ state: this.state, term: 1, ownTermApplied: true, selfId: 'n1' }),
      onView: (listener: () => void) => {
        this.#onView = listener;
        return () => undefined;
      },
      propose: async (command: Command) => {
        this.commits++;
        const { state } = apply(this.state, decodeCommand(encodeCommand(command)), 2);
        this.change({ paths: state.paths ?? [] });
      },
    };
    const ignore = (): void => undefined;
    new PathMonitor({
      clock: this.clock,
      log: { debug: ignore, info: ignore, warn: ignore } as unknown as Logger,
      rng: this.#rng,
      node: node as unknown as PathMonitorDeps['node'],
      reachable: () => ids.filter((id) => !this.down.has(id)),
      operationsOf: (id) => this.testers.get(id) ?? assert.fail(id),
    }).start();
  }

  change(fields: Partial<ClusterState>): void {
    this.state = { ...this.state, ...fields };
    this.#onView();
  }

  /** For n1 and n2, n1 and n3, and n2 and n3. Both families must agree. */
  paths(): string {
    const [first, second] = [v4, v6].map((vip) =>
      ['n1 n2', 'n1 n3', 'n2 n3'].map((pair) => {
        const [holder = '', member = ''] = pair.split(' ');
        const { carriesNew, fault } = pathBetween(this.state.paths, vip, holder, member);
        return carriesNew ? 'open' : fault === null ? 'untested' : `${fault.kind}@${fault.from}`;
      }),
    );
    assert.deepEqual(first, second);
    return `${first?.join(' ')}`;
  }

  #tester(id: string): Tester {
    const addresses = [`10.0.0.${id[1]}`, `fd00::${id[1]}`].map((address) => ({
      address,
      prefixLength: 24,
    }));
    const link = {
      index: 2,
      name: 'eth0',
      mac: macOf(id),
      up: true,
      loopback: false,
      addresses,
      carrierChanges: 0,
      carriers: [],
      defaultRouteOf: [],
    };
    const open = () => {
      const inbox: Buffer[] = [];
      this.#inboxes.set(macOf(id), inbox);
      return {
        mtuOf: () => this.mtus.get(id) ?? 1_500,
        send: (_: number, frame: Uint8Array) => this.#carry(id, Buffer.from(frame)),
        receive: () => inbox.splice(0),
        close: () => void this.#inboxes.delete(macOf(id)),
      };
    };
    return new Tester({
      clock: this.clock,
      selfId: id,
      members: () => this.state.members,
      linksOf: (vips) => vips.map(() => link),
      host: { open, release: () => undefined },
    });
  }

  #carry(from: string, frame: Buffer): void {
    this.frames++;
    const [segment, to] = [decodePacket(frame.subarray(14)), `n${frame[5]}`];
    assert.ok(segment !== null && segment !== 'unreachable');
    const isForeign = Object.values(LINK_TEST_ADDRESSES).some((it) => it.client === segment.from);
    if (this.antiSpoofing.has(from) && isForeign) return;
    if (this.firewalls.get(from)?.passes(segment) === false || to === from) return;
    if (this.#rng() < this.loss || frame.length - 14 > this.switchMtu) return;
    if (this.firewalls.get(to)?.passes(segment) === false) return;
    this.#inboxes.get(macOf(to))?.push(frame.subarray(0, 256));
  }
}

test('a plain network passes at once, and 5% loss changes nothing in an hour', async () => {
  const model = new Model();
  await model.clock.advance(100);
  assert.deepEqual([model.state.paths?.length, model.paths()], [2, 'open open open']);
  assert.deepEqual(decodeState(encodeState(model.state)).paths, model.state.paths);
  model.loss = 0.05;
  await model.clock.advance(60 * MINUTE_MS);
  assert.equal(model.commits, 1);
});

test('a member that missed the first test is tested as soon as it is back', async () => {
  const model = new Model();
  for (const id of ids) model.antiSpoofing.add(id);
  model.down.add('n3');
  await model.clock.advance(MINUTE_MS);
  assert.equal(model.paths(), 'source@n1 untested untested');
  // n3 returns just after a round, which is the worst time.
  const { frames } = model;
  while (model.frames === frames) await model.clock.advance(100);
  await model.clock.advance(5_000);
  model.down.clear();
  await model.clock.advance(10_000);
  assert.equal(model.paths(), 'source@n1 source@n1 source@n2');
});

const networks: Readonly<Record<string, readonly [(model: Model) => unknown, string]>> = {
  'an anti-spoofing filter on one port': [
    (model) => model.antiSpoofing.add('n3'),
    'open source@n3 source@n3',
  ],
  'a stateful firewall in front of one host': [
    (model) => model.firewalls.set('n2', new Firewall()),
    'stateful@n2 open stateful@n2',
  ],
  'a stateful firewall that two hosts share': [
    ({ firewalls }, shared = new Firewall()) => firewalls.set('n1', shared).set('n2', shared),
    'open stateful@n1 stateful@n2',
  ],
  'a host with a smaller MTU': [(model) => model.mtus.set('n1', 1_300), 'mtu@n1 mtu@n1 open'],
  'a switch with a smaller MTU': [
    (model) => Object.assign(model, { switchMtu: 1_300 }),
    'mtu@n1 mtu@n1 mtu@n2',
  ],
};

for (const [name, [impair, expected]] of Object.entries(networks)) {
  test(`${name} is noticed within a minute, and so is its end, despite loss`, async () => {
    const model = new Model();
    model.loss = 0.05;
    await model.clock.advance(MINUTE_MS);
    impair(model);
    await model.clock.advance(MINUTE_MS);
    assert.equal(model.paths(), expected);
    const { commits } = model;
    await model.clock.advance(10 * MINUTE_MS);
    assert.equal(model.commits, commits);
    for (const filters of [model.antiSpoofing, model.firewalls, model.mtus]) filters.clear();
    model.switchMtu = 1_500;
    await model.clock.advance(MINUTE_MS);
    assert.equal(model.paths(), 'open open open');
  });
}

test('a member that is down keeps its results, and a new one has none', async () => {
  const model = new Model();
  model.down.add('n3');
  await model.clock.advance(100);
  assert.equal(model.paths(), 'open untested untested');
  assert.equal(pathBetween(model.state.paths, v4, 'n1', 'n3').carriesEstablished, true);
  model.down.clear();
  await model.clock.advance(1_000);
  assert.equal(model.paths(), 'open open open');
  model.testers.get('n2')?.stop();
  await model.clock.advance(MINUTE_MS);
  assert.equal(model.paths(), 'open open open');
});

test('a closed path is committed once, and explained', async () => {
  const model = new Model(initial);
  model.antiSpoofing.add('n3');
  await model.clock.advance(MINUTE_MS);
  assert.deepEqual([model.commits, model.paths()], [1, 'open source@n3 source@n3']);
  assert.deepEqual(networkProblems(model.state, [v4, v6]), [
    {
      pools: ['main'],
      message:
        'an anti-spoofing filter drops the client packets forwarded by n3, so Services of pool ' +
        'main are not spread or rebalanced over those paths',
      hint: 'allow any source address from n3 in the IP filter or port security',
    },
  ]);
});

test('nothing is sent without a VIP, and a new pool is closed until it has passed', async () => {
  const model = new Model({ ...initial, services: noServices });
  await model.clock.advance(MINUTE_MS);
  assert.equal(model.frames, 0);
  model.change({ services: initial.services ?? noServices });
  assert.equal(model.paths(), 'untested untested untested');
  await model.clock.advance(200);
  assert.equal(model.paths(), 'open open open');
});

test('a member sends only to members, and only within an exchange', async () => {
  const model = new Model({ ...initial, services: noServices });
  const tester = model.testers.get('n2') ?? assert.fail();
  const hosts = [
    { id: 'n2', mac: macOf('n2'), mtu: 1_500 },
    { id: 'n1', mac: 'ff:ff:ff:ff:ff:ff', mtu: 1_500 },
  ];
  const links = [{ vip: 0, port: 80, hosts }];
  const request = { token: 1, step: 'send', vips: [v4], links, packets: ['syn'] };
  await assert.rejects(tester.testLink(request), /the exchange has ended/);
  await tester.testLink({ ...request, step: 'listen' });
  await assert.rejects(tester.testLink(request), /not a member/);
  assert.equal(model.frames, 0);
});

test('rebalancing uses only the paths that have passed', () => {
  const vips = [1, 2, 3, 4].map((last) => vipAt(`10.0.0.20${last}`));
  const services = {
    ...noServices,
    allocations: new Map(vips.map((it) => [it.address, it])),
    assignments: new Map(vips.map((it) => [it.address, { owner: 'n1', revoked: false, index: 1 }])),
  };
  const targets = (filtered: string): string => {
    const paths = [
      linkPaths([subjectOf(v4)], ids, (from) => (from === filtered ? 'source' : 'passed')),
    ];
    const hostOf = (id: string): Host => ({
      stability: 'steady',
      refuses: new Set(),
      fault: null,
      unserved: new Set(),
      usesConntrack: true,
      forwardsTo: (to, vip) => pathBetween(paths, vip, id, to).carriesNew,
    });
    const moves = automaticMoves(services, new Map(ids.map((id) => [id, hostOf(id)])), 0);
    return moves.map(({ to }) => to).join();
  };
  assert.deepEqual(['', 'n1', 'n2'].map(targets), ['n2,n3', '', 'n3,n3']);
});
