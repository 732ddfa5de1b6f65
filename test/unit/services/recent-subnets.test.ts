/** Which lost addresses still place a pool, and for how long. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { RecentSubnets } from '../../../src/services/holder/recent-subnets.ts';
import type { Link } from '../../../src/vip/ports.ts';
import { ManualClock } from '../lb/manual-clock.ts';

const bare: Link = {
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
const linkWith = (address: string, prefixLength = 24): Link => ({
  ...bare,
  addresses: [{ address, prefixLength }],
  defaultRouteOf: [4],
});
const eth0 = linkWith('10.0.0.11');

test('a lost address and its default route count for five seconds, each time', async () => {
  const clock = new ManualClock();
  const expiries: (readonly Link[])[] = [];
  const recent: RecentSubnets = new RecentSubnets(clock, () => expiries.push(recent.addTo([bare])));
  for (let loss = 0; loss < 2; loss++) {
    recent.addTo([eth0]);
    assert.deepEqual(recent.addTo([bare]), [eth0]);
    await clock.advance(4_999);
    assert.deepEqual(recent.addTo([bare]), [eth0]);
    await clock.advance(1);
    assert.deepEqual(expiries.splice(0), [[bare]]);
  }
});

test('a link that is down keeps its subnet for five minutes, but not its default route', async () => {
  const clock = new ManualClock();
  const recent = new RecentSubnets(clock, () => undefined);
  const down = { ...bare, up: false };
  const subnetsAfter = async (ms: number, link: Link): Promise<number | undefined> => {
    await clock.advance(ms);
    return recent.addTo([link])[0]?.addresses.length;
  };
  recent.addTo([eth0]);
  assert.deepEqual(recent.addTo([down]), [{ ...down, addresses: eth0.addresses }]);
  assert.equal(await subnetsAfter(60_000, bare), 1);
  assert.equal(await subnetsAfter(5_000, bare), 0);
  recent.addTo([eth0]);
  recent.addTo([down]);
  assert.equal(await subnetsAfter(5 * 60_000, down), 0);
});

const immediate: Readonly<Record<string, readonly [before: Link, ...after: Link[]]>> = {
  'an address that moves to a bridge': [eth0, bare, { ...eth0, index: 3, name: 'br0' }],
  'a new address in the same subnet': [eth0, linkWith('10.0.0.12')],
  'a new prefix length': [eth0, linkWith('10.0.0.11', 32)],
  'a released /32': [linkWith('192.0.2.1', 32), bare],
};
for (const [change, [before, ...after]] of Object.entries(immediate)) {
  test(`${change} takes effect at once`, () => {
    const recent = new RecentSubnets(new ManualClock(), () => undefined);
    recent.addTo([before]);
    assert.deepEqual(recent.addTo(after), after);
  });
}
