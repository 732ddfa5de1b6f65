/** After an edit of its pool, a Service keeps its address only where clients can reach it. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { HostReports } from '../../../src/cluster/findings/host-reports.ts';
import { emptyState } from '../../../src/cluster/state/state.ts';
import { unservedVips } from '../../../src/cluster/status/unserved.ts';
import type { ClusterView } from '../../../src/cluster/view.ts';
import type { Service } from '../../../src/services/controller/service.ts';
import { holderAlarms } from '../../../src/services/holder/alarms.ts';
import { PoolInterfaces } from '../../../src/services/holder/pool-interfaces.ts';
import { problemsOf } from '../../../src/services/holder/reports.ts';
import type { Link } from '../../../src/vip/ports.ts';
import { type Options, type Pools, service, World } from './address-world.ts';

const link = (index: number, subnets: Readonly<Record<string, number>>): Link => ({
  index,
  name: `eth${index}`,
  mac: `02:00:00:00:00:0${index}`,
  up: true,
  loopback: false,
  addresses: Object.entries(subnets).map(([address, prefixLength]) => ({ address, prefixLength })),
  carrierChanges: 0,
  carriers: [],
  defaultRouteOf: index === 0 ? [4, 6] : [],
});
const eth0 = link(0, { '10.0.0.1': 16, 'fd00::1': 64 });
const eth1 = link(1, { '10.1.0.1': 24, 'fd01::1': 64 });
const eth2 = link(2, {});

/** A cluster whose only member has these links, holds what it can, and tells the controller. */
class Site {
  links = [eth0, eth1, eth2];
  alarms: readonly string[] = [];
  /** A device that uses an address, and whether the member had claimed that address first. */
  device: { readonly address: string; readonly isHeld: boolean } | undefined;
  readonly world = new World();

  /** Returns the addresses of the Services, once nothing changes any more. */
  apply(pools: Pools, services: readonly Service[] = [service('web')]): string {
    for (let round = 0; round < 3; round++) {
      this.world.settle(services, pools);
      this.#report();
    }
    return this.world.last?.outcomes.flatMap(({ addresses }) => addresses).join(' ') ?? '';
  }

  #report(): void {
    const { world, device } = this;
    const mac = '02:00:00:00:00:bb';
    const spec = { ...emptyState.spec, pools: [...world.specPools, ...world.pools] };
    const state = { ...emptyState, spec, services: world.state };
    const places = new PoolInterfaces(state, this.links, { interface: null, interfaces: {} });
    const placed = [...world.state.allocations.values()].map(({ address, pool }) => {
      const isBlocked = device?.address === address && !device.isHeld;
      const blocked = isBlocked ? `a non-member host, ${mac}, answers for ${address}` : '';
      return { address, pool, reason: places.place(address, pool).problem ?? blocked };
    });
    const held = placed.filter(({ reason }) => reason === '').map(({ address }) => address);
    const refused = placed.filter(({ reason }) => reason !== '');
    const contested = held
      .filter((it) => it === device?.address)
      .map((address) => ({ address, mac }));
    const facts = { state, places, held: () => held, contested, egressProblem: null };
    const alarms = holderAlarms(facts);
    this.alarms = alarms.map(({ code }) => code);
    const assignment = { owner: 'n1', revoked: false, index: 1 };
    const assignments = new Map(held.map((address) => [address, assignment]));
    const view = {
      state: { ...state, services: { ...world.state, assignments } },
      selfId: 'n1',
      leader: 'n1',
      term: 1,
      quorum: true,
    } as unknown as ClusterView;
    world.unserved = unservedVips({
      view,
      local: { name: 'n1', isChartPod: false },
      problems: problemsOf(places.refusedPools, refused),
      alarms,
      reports: new HostReports(),
    });
  }
}

/** Ten addresses of this /24, or of this /64. */
const range = (network: string, first = 10): string => `${network}${first}-${network}19`;
const on = (name: string, ...addresses: string[]) => ({ interface: name, addresses });
const bySubnet = (...addresses: string[]) => ({ addresses });
const routed = (...addresses: string[]) => ({ announce: 'route', addresses });
const [lan, dmz, far, other] = ['10.0.0.', '10.1.0.', '192.0.2.', '198.51.100.'];
type Edit = readonly [before: Pools[string], after: Pools[string]];

const renumbering: Readonly<Record<string, Edit>> = {
  'a corrected slip': [on('eth1', range(far)), on('eth1', range(dmz))],
  'a corrected slip, with no interface': [bySubnet(range(far)), bySubnet(range(dmz))],
  'a corrected slip, with route:auto': [on('route:auto', range(far)), on('route:auto', range(dmz))],
  "a corrected slip into another link's subnet": [on('eth1', range(lan)), on('eth1', range(dmz))],
  "a corrected slip in a gateway's subnet": [
    { ...on('eth2', range(far)), gateway: ['10.1.0.254'] },
    { ...on('eth2', range(dmz)), gateway: ['10.1.0.254'] },
  ],
  'a move to another link': [on('eth0', range(lan)), on('eth1', range(dmz))],
  'a move to a link without addresses': [bySubnet(range(lan)), on('eth2', range(dmz))],
  'a move to other links': [
    on('eth0', range(lan)),
    { interfaces: ['eth1', 'eth2'], addresses: [range(dmz)] },
  ],
  'a move from routes to ARP': [routed(range(far)), on('eth1', range(dmz))],
};
for (const [name, [before, after]] of Object.entries(renumbering)) {
  test(`${name} renumbers, and its revert restores the address`, () => {
    const site = new Site();
    const first = site.apply({ p: before });
    assert.notEqual(first, '');
    assert.equal(site.apply({ p: after }), '10.1.0.10');
    assert.deepEqual(site.alarms, []);
    assert.equal(site.apply({ p: before }), first);
  });
}

const gateway = ['192.0.2.1/22'];
const retaining: Readonly<Record<string, Edit>> = {
  'a shrunk range': [on('eth1', range(dmz)), on('eth1', range(dmz, 11))],
  "a shrunk range outside the hosts' subnets": [on('eth2', range(far)), on('eth2', range(far, 11))],
  "another range of the link's subnet": [on('eth0', range(lan)), on('eth0', range('10.0.9.'))],
  "another range of the gateway's subnet": [
    { ...on('eth2', range(far)), gateway },
    { ...on('eth2', range('192.0.3.')), gateway },
  ],
  'a slip in a working range': [on('eth1', range(dmz)), on('eth1', range(far))],
  'a slip in a working range, with no interface': [bySubnet(range(dmz)), bySubnet(range(far))],
  'a further link': [
    on('eth1', range(dmz)),
    { interfaces: ['eth0', 'eth1'], addresses: [range(lan)] },
  ],
  'another routed range': [routed(range(far)), routed(range(other))],
  "a move to routes that the address's link still answers": [
    bySubnet(range(lan)),
    routed(range(far)),
  ],
};
for (const [name, [before, after]] of Object.entries(retaining)) {
  test(`${name} renumbers nothing`, () => {
    const site = new Site();
    const first = site.apply({ p: before });
    assert.equal(site.apply({ p: after }), first);
    assert.equal(site.world.last?.outcomes[0]?.problem?.reason, 'PoolChanged');
    assert.deepEqual(site.alarms, []);
  });
}

/** The host's own subnets do not show whether clients reach the old range, or the new one. */
const doubtful: Readonly<Record<string, Edit>> = {
  'a slip in a subnet that is routed to the link': [
    on('eth0', range(far)),
    on('eth0', range(other)),
  ],
  'a slip on a link without addresses': [on('eth2', range(far)), on('eth2', range(dmz))],
  'the removal of one of two routed subnets': [
    on('route:auto', range(far), range(other), range(lan)),
    on('route:auto', range(other), range(lan)),
  ],
  'the removal of a routed IPv4 subnet beside an IPv6 range': [
    on('eth0', range(far), range('fd00::')),
    on('eth0', range('fd00::')),
  ],
  "another ECMP range, after one in the hosts' subnet": [
    { ...routed(range(lan)), ecmp: true },
    { ...routed(range(far)), ecmp: true },
  ],
};
for (const [name, [before, after]] of Object.entries(doubtful)) {
  test(`${name} is an alarm, and renumbers nothing`, () => {
    const site = new Site();
    const first = site.apply({ p: before });
    assert.equal(site.apply({ p: after, spare: bySubnet(range('10.0.9.')) }), first);
    assert.deepEqual(site.alarms, ['service-off-network']);
  });
}

test('a holder that lacks its address for a while renumbers nothing', () => {
  const site = new Site();
  site.apply({ p: on('eth1', range(dmz)) });
  site.links = [eth0, { ...eth1, addresses: [] }];
  assert.equal(site.apply({ p: on('eth1', range(far)) }), '10.1.0.10');
});

test('a link that is down and has lost its addresses renumbers nothing', () => {
  for (const pool of [bySubnet, (it: string) => on('eth1', it)]) {
    const site = new Site();
    site.apply({ p: pool(range(dmz)) });
    const shrunk = { p: pool(range(dmz, 11)), spare: bySubnet(range(lan)) };
    site.apply(shrunk);
    site.links = [eth0, { ...eth1, up: false, addresses: [] }];
    assert.equal(site.apply(shrunk), '10.1.0.10');
  }
});

test("a deleted pool's slip is left, unless a silent member may have its link", () => {
  const site = new Site();
  site.apply({ p: bySubnet(range(far)) });
  assert.equal(site.apply({}), '192.0.2.10');
  site.world.deadNodes = { kubelets: [], silent: ['n2'], suspected: [], confirmed: [] };
  assert.equal(site.apply({ q: bySubnet(range(dmz)) }), '192.0.2.10');
  site.world.deadNodes = undefined;
  assert.equal(site.apply({ q: bySubnet(range(dmz)) }), '10.1.0.10');
});

test('a device that claims a retained address renumbers nothing', () => {
  for (const isHeld of [true, false]) {
    const site = new Site();
    const spare = bySubnet(range(lan));
    site.apply({ p: bySubnet(range(dmz)) });
    site.device = { address: '10.1.0.10', isHeld };
    assert.equal(site.apply({ p: bySubnet(range(dmz)), spare }), '10.1.0.10');
    assert.equal(site.apply({ p: bySubnet(range(dmz, 11)) }), '10.1.0.10');
  }
});

test('a dual-stack Service is renumbered in the families that have moved', () => {
  const web = [
    service('web', { ipFamilies: ['IPv4', 'IPv6'], ipFamilyPolicy: 'RequireDualStack' }),
  ];
  const site = new Site();
  const apply = (...pool: Parameters<typeof on>): string => site.apply({ p: on(...pool) }, web);
  assert.equal(apply('eth0', range(lan), range('fd09::')), '10.0.0.10 fd09::10');
  assert.equal(apply('eth0', range(lan, 11), range('fd00::')), '10.0.0.10 fd00::10');
  assert.equal(apply('eth1', range(dmz), range('fd01::')), '10.1.0.10 fd01::10');
});

test('a Service that requests its old address keeps it, and the holder raises an alarm', () => {
  const site = new Site();
  const pinned = [service('web', { loadBalancerIP: '10.0.0.10' })];
  site.apply({ p: on('eth0', range(lan)) }, pinned);
  assert.equal(site.apply({ p: on('eth1', range(dmz)) }, pinned), '10.0.0.10');
  assert.deepEqual(site.alarms, ['service-off-network']);
  const reason = 'pool p has left 10.0.0.0/16';
  assert.deepEqual(site.world.unserved, [{ state: 'unusable', reason, addresses: ['10.0.0.10'] }]);
  assert.equal(site.apply({ p: on('eth1', range(dmz)) }), '10.1.0.10');
});

const inPool = (name: string): Options => ({ annotations: { 'holdfast/pool': name } });
const pair = [service('a', inPool('a')), service('b', inPool('b'))];

test('Services that name their pools follow when the pools exchange their ranges', () => {
  const site = new Site();
  site.apply({ a: on('eth0', range(dmz)), b: on('eth1', range(lan)) }, pair);
  const corrected = { a: on('eth0', range(lan)), b: on('eth1', range(dmz)) };
  assert.equal(site.apply(corrected, pair), '10.0.0.11 10.1.0.11');
});

test("one pool's move does not renumber what another pool retains on the same subnet", () => {
  const site = new Site();
  site.apply({ a: on('eth0', range(lan)), b: on('eth0', range('10.0.9.')) }, pair);
  const edited = { a: on('eth1', range(dmz)), b: on('eth0', range('10.0.9.', 11)) };
  assert.equal(site.apply(edited, pair), '10.1.0.10 10.0.9.10');
});

test('a pool of the spec renumbers at once when it moves', () => {
  const site = new Site();
  const pool = { name: 'p', namespaces: [], autoAssign: true };
  site.world.specPools = [{ ...pool, ...on('eth0', range(lan)) }];
  site.apply({});
  site.world.specPools = [{ ...pool, ...on('eth1', range(dmz)) }];
  assert.equal(site.apply({}), '10.1.0.10');
});
