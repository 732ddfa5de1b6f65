/** Which routes a host announces, and on which interface it holds a routed VIP. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { inMemoryHost } from '../../../src/agent/warm-up/in-memory-host.ts';
import { silentLogger } from '../../../src/base/log.ts';
import type { Announcement } from '../../../src/cluster/spec/routing.ts';
import { RouteAnnouncer } from '../../../src/routing/agent/route-announcer.ts';
import { LeasedRoutes } from '../../../src/routing/kernel/leased-routes.ts';
import { EcmpVips } from '../../../src/vip/agent/ecmp-vips.ts';
import { otherPlaces, placeVip } from '../../../src/vip/interface-choice.ts';
import type { Place } from '../../../src/vip/ports.ts';
import { FakeClock } from '../../conformance/fakes.ts';

const vip = { address: '10.9.0.1', interface: 'eth0' };
const link: Place['link'] = {
  index: 2,
  name: 'eth0',
  mac: '02:00:00:00:00:01',
  up: true,
  loopback: false,
  addresses: [],
  carrierChanges: 0,
  carriers: [],
  defaultRouteOf: [],
};

test('a routed VIP uses an uplink that is up, and is fenced on the others but not for pods', () => {
  const links = [
    { ...link, name: 'cni0' },
    { ...link, name: 'eth1', isUplink: true, up: false },
    { ...link, isUplink: true },
  ];
  assert.deepEqual(placeVip(vip.address, links, { isRouted: true }), {
    interface: 'eth0',
    warning: null,
  });
  assert.deepEqual(otherPlaces([vip], links), [{ ...vip, interface: 'eth1' }]);
});

test('a held VIP follows the spec from one method to the next', async () => {
  const calls: string[] = [];
  const sink = (name: string) => ({
    setRoutes: (_: string, routes: readonly object[]) => calls.push(`${name} ${routes.length}`),
    renew: (_: string, deadline: number) => calls.push(`${name} until ${deadline}`),
  });
  let announcement: Announcement = {};
  const announcer = new RouteAnnouncer({
    clock: new FakeClock(),
    group: 'lease',
    isNextHop: () => false,
    neighbors: {
      begin: () => calls.push('arp'),
      end: () => calls.push('no arp'),
      see: () => undefined,
      defend: () => undefined,
    },
    sinks: { bgp: sink('bgp'), route: sink('route') },
    announcementOf: () => announcement,
    isOnLink: () => true,
    mayAggregate: () => true,
    sessionsWith: (peers) => peers,
  });
  const after = async (next: Announcement, deadline: number): Promise<string[]> => {
    announcement = next;
    announcer.refresh();
    announcer.renew(deadline);
    await Promise.resolve();
    return calls.splice(0);
  };
  announcer.begin([{ vip, link }]);
  assert.deepEqual(await after({}, 1), ['arp']);
  assert.deepEqual(await after({ announce: 'bgp' }, 2), ['bgp 1', 'bgp until 2']);
  assert.deepEqual(await after({ announce: 'route', ecmp: true }, 3), [
    'no arp',
    'bgp 0',
    'route 1',
    'route until 3',
  ]);
  assert.deepEqual(await after({}, 4), ['arp', 'route 0']);
});

test('a lasting route survives a lapse of its VIP, but not a revocation', async () => {
  const clock = new FakeClock();
  const counts: number[] = [];
  const ignore = (): void => undefined;
  const sink = {
    setRoutes: (_: string, all: readonly object[]) => counts.push(all.length),
    renew: ignore,
  };
  const pool = { announce: 'bgp', ecmp: true, onQuorumLoss: 'keep' } as const;
  let isNextHop = true;
  const announcer = new RouteAnnouncer({
    clock,
    group: 'grant',
    neighbors: { begin: ignore, end: ignore, see: ignore, defend: ignore },
    sinks: { bgp: sink, route: sink },
    announcementOf: () => pool,
    isNextHop: () => isNextHop,
    isOnLink: () => false,
    mayAggregate: () => true,
    sessionsWith: (peers) => peers,
  });
  const isWithdrawnAfter = async (stallMs: number, releasedMs: number): Promise<boolean> => {
    announcer.begin([{ vip, link }]);
    announcer.renew(clock.now() + 500);
    await clock.advance(stallMs);
    announcer.end(vip.address);
    await clock.advance(releasedMs);
    return counts.splice(0).includes(0);
  };
  assert.equal(await isWithdrawnAfter(5_000, 3_000), false);
  assert.equal(await isWithdrawnAfter(5_000, 5_500), true);
  assert.equal(await isWithdrawnAfter(6_000, 0), true);
  isNextHop = false;
  assert.equal(await isWithdrawnAfter(0, 0), true);
});

test('an ECMP VIP waits for the load balancer and ends with the grant', async () => {
  const clock = new FakeClock();
  let isBalancing = false;
  const host = inMemoryHost('10.0.0.1');
  const ecmp = new EcmpVips({ ...host, clock, log: silentLogger, marginMs: 10 }, () => isBalancing);
  ecmp.set([vip], null);
  ecmp.extend(clock.now() + 500);
  assert.deepEqual(host.table.ours(), []);
  isBalancing = true;
  ecmp.extend(clock.now() + 1_000);
  assert.deepEqual([host.table.ours(), ecmp.rest.ours()], [[vip], []]);
  await clock.advance(1_000);
  assert.deepEqual(host.table.ours(), []);
});

test('kernel routes expire by group, and are restored if deleted', () => {
  const expired: string[] = [];
  const kernel = new Set<string>();
  const routes = new LeasedRoutes({
    add: (it) => kernel.add(it),
    remove: (it) => kernel.delete(it),
    expire: (all) => expired.push(...all),
  });
  routes.set('lease', ['a']);
  routes.set('grant', ['b']);
  routes.renew('lease', 300);
  assert.deepEqual([routes.reconcile(0), ...kernel], [300, 'a']);
  routes.renew('grant', 3_000);
  const next = routes.reconcile(300);
  assert.deepEqual([...kernel], ['b']);
  kernel.clear();
  assert.deepEqual([routes.reconcile(next), ...kernel], [3_000, 'b']);
  routes.set('grant', []);
  routes.reconcile(next);
  assert.deepEqual(expired, ['a']);
});
