/** The interface of a pool's addresses, and the check before one is allocated. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { parseSpecDocument } from '../../../src/cluster/spec/parse.ts';
import { noServices } from '../../../src/cluster/state/services.ts';
import { emptyState } from '../../../src/cluster/state/state.ts';
import { findAddressesInUse } from '../../../src/services/agent/address-check.ts';
import { PoolInterfaces } from '../../../src/services/holder/pool-interfaces.ts';
import type { AnnounceLink, Link } from '../../../src/vip/ports.ts';

const links = ['10.0.0.1', '10.0.1.1'].map(
  (address, index): Link => ({
    index,
    name: `eth${index}`,
    mac: `02:00:00:00:00:0${index}`,
    up: true,
    loopback: false,
    addresses: [{ address, prefixLength: 25 }],
    carrierChanges: 0,
    carriers: [],
    defaultRouteOf: index === 0 ? [4] : [],
  }),
);

function placesOf(
  named: string | null,
  hostChoice: string | null,
  state = emptyState,
): PoolInterfaces {
  const addresses = ['10.0.0.0/16'];
  const pool = { name: 'p', addresses, namespaces: [], interface: named, autoAssign: true };
  const config = { interface: hostChoice, interfaces: { '10.0.1.7': 'eth0' } };
  return new PoolInterfaces({ ...state, spec: { ...state.spec, pools: [pool] } }, links, config);
}

function linkOf(places: PoolInterfaces, address: string): string | null {
  const { interface: name, problem } = places.place(address, 'p');
  return problem === null ? name : null;
}

test("a pool's interface and subnet come before the host's interface", () => {
  const cases = [
    ['eth1', '10.0.0.5', 'eth1'],
    [null, '10.0.1.5', 'eth1'],
    [null, '10.0.9.5', 'eth0'],
    ['eth1', '10.0.1.7', 'eth0'],
    ['none', '10.0.0.5', null],
    ['none', '10.0.1.7', null],
    ['route:auto', '10.0.1.5', 'eth1'],
    ['missing', '10.0.0.5', 'eth0'],
    ['missing', '10.0.9.5', null],
  ] as const;
  for (const [named, address, expected] of cases)
    assert.equal(linkOf(placesOf(named, 'eth0'), address), expected, `${named} ${address}`);
});

test("route:auto falls back to the host's interface, and then to the default route", () => {
  assert.equal(linkOf(placesOf('route:auto', 'eth1'), '10.0.9.5'), 'eth1');
  assert.equal(linkOf(placesOf('route:auto', null), '10.0.9.5'), 'eth0');
});

test('a pool on several interfaces uses those that the host has and that are up', () => {
  const usedOf = (interfaces: readonly string[], down = ''): string => {
    const pool = { name: 'p', addresses: ['10.0.1.8/29'], interfaces };
    const document = {
      apiVersion: 'holdfast/v1',
      kind: 'Cluster',
      spec: { vips: [], pools: [pool] },
    };
    const { spec } = parseSpecDocument(document, { unsupportedDataPath: () => null });
    const all = links.map((link) => ({ ...link, up: link.name !== down }));
    const places = new PoolInterfaces({ ...emptyState, spec }, all, {
      interface: null,
      interfaces: {},
    });
    const others = places.otherLinks('10.0.1.9', 'p').map(({ name }) => name);
    return `${linkOf(places, '10.0.1.9')} +${others} -${places.failedLinks('10.0.1.9', 'p')}`;
  };
  assert.equal(usedOf(['eth0', 'eth1', 'subnet:10.0.0.0/25']), 'eth1 +eth0 -');
  assert.equal(usedOf(['ens3', 'eth0']), 'eth0 + -');
  assert.equal(usedOf(['eth0', 'eth1'], 'eth1'), 'eth0 + -eth1');
  assert.equal(usedOf(['ens3', 'ens4']), 'null + -');
  assert.throws(() => usedOf(['eth0', 'none']), /none excludes all others/);
});

test("a Service's choice applies to its own address, and has no stand-in", () => {
  const [address, interfaces] = ['10.0.1.8', ['eth0', 'eth1', 'ens9']];
  const pool = { name: 'p', addresses: [`${address}/29`], namespaces: [], autoAssign: true };
  const stateOf = (link: string): typeof emptyState => {
    const vip = { address, pool: 'p', services: [], sharingKey: '', localMembers: null };
    return {
      ...emptyState,
      spec: { ...emptyState.spec, pools: [{ ...pool, interface: null, interfaces }] },
      services: { ...noServices, allocations: new Map([[address, { ...vip, interface: link }]]) },
    };
  };
  const [chosen, missing] = ['eth0', 'ens9'].map(
    (link) => new PoolInterfaces(stateOf(link), links, { interface: 'eth1', interfaces: {} }),
  );
  assert.ok(chosen && missing);
  assert.deepEqual([linkOf(chosen, address), chosen.otherLinks(address, 'p')], ['eth0', []]);
  assert.equal(chosen.otherLinks('10.0.1.9', 'p').length, 1);
  assert.deepEqual([linkOf(missing, address), missing.refusedPools.size], [null, 0]);
  assert.ok(chosen.hasChoicesOf(stateOf('eth0')) && !chosen.hasChoicesOf(stateOf('eth1')));
});

test("finds a slow device and a subnet's broadcast address, but no former member", async () => {
  const [member, device] = ['02:00:00:00:00:aa', '02:00:00:00:00:bb'];
  let elapsedMs = 0;
  const probe: AnnounceLink['probe'] = async (link, { addresses, waitMs }) => {
    assert.equal(link, 'eth1');
    elapsedMs += waitMs;
    const macsOf = (address: string): string[] =>
      address === '10.0.1.5' ? [member] : address === '10.0.1.6' && elapsedMs > 900 ? [device] : [];
    return new Map(addresses.map((address) => [address, macsOf(address)]));
  };
  const places = placesOf(null, null, { ...emptyState, removedMacs: [member] });
  const wanted = [4, 5, 6, 127].map((host) => ({ address: `10.0.1.${host}`, pool: 'p' }));
  assert.deepEqual(await findAddressesInUse({ probe }, places, wanted), [
    { address: '10.0.1.127', reason: 'is the network or broadcast address of 10.0.1.0/25' },
    { address: '10.0.1.6', reason: `is in use by ${device}, which is not a member` },
  ]);
});

test('spaces in a range do not keep a host from holding it', () => {
  for (const range of ['10.0.1.20 - 10.0.1.30', ' 10.0.1.20 ', ' 10.0.1.16/28 ']) {
    const pool = {
      name: 'p',
      addresses: [range],
      namespaces: [],
      interface: null,
      autoAssign: true,
    };
    const state = { ...emptyState, spec: { ...emptyState.spec, pools: [pool] } };
    const places = new PoolInterfaces(state, links, { interface: null, interfaces: {} });
    assert.deepEqual([...places.refusedPools], [], range);
    assert.deepEqual(places.carrierMacs, ['02:00:00:00:00:01'], range);
  }
});
