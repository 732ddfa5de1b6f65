// Unmanaged VIPs are distinguished from ours, and each has a remedy.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { otherPlaces, placeVip } from '../../../src/vip/interface-choice.ts';
import type { Link, LinkAddress } from '../../../src/vip/ports.ts';
import { unmanagedOf, unmanagedRemedy } from '../../../src/vip/unmanaged.ts';
import { FakeClock, FakeKernel } from '../../conformance/fakes.ts';

const VIP = '10.0.0.100';

function link(index: number, ...addresses: readonly string[]): Link {
  return {
    index,
    name: `eth${index}`,
    mac: `02:00:00:00:00:0${index}`,
    up: true,
    loopback: false,
    carrierChanges: 0,
    carriers: [],
    defaultRouteOf: [],
    addresses: addresses.map((text): LinkAddress => {
      const [address = '', prefixLength] = text.split('/');
      return { address, prefixLength: Number(prefixLength) };
    }),
  };
}

test('our own address is not unmanaged, but a second copy is', () => {
  const links = [link(0, '10.0.0.1/24', `${VIP}/24`, `${VIP}/32`), link(1, `${VIP}/32`)];
  const ours = [{ address: VIP, interface: 'eth0' }];

  assert.deepEqual(unmanagedOf([VIP], links, ours), [
    { address: VIP, interface: 'eth0', prefixLength: 24 },
    { address: VIP, interface: 'eth1', prefixLength: 32, isOnlyAddress: true },
  ]);
  assert.deepEqual(unmanagedOf([VIP], [link(0, `${VIP}/32`)], ours), []);
  assert.deepEqual(unmanagedOf(['10.0.0.7'], links, ours), []);
});

test('the remedy is a command, and names the file if known', () => {
  const unmanaged = { address: VIP, interface: 'eth0', prefixLength: 24 };

  const command = 'run `ip addr del 10.0.0.100/24 dev eth0`, and ';
  const known = unmanagedRemedy(unmanaged, ['/etc/netplan/1.yaml']);
  assert.equal(known, `${command}remove it from /etc/netplan/1.yaml`);
  assert.match(
    unmanagedRemedy(unmanaged, []),
    /^run .*, and make sure that nothing adds it again: netplan, ifup/,
  );
});

test('an unmanaged VIP does not move ours to another interface', () => {
  const unmanagedFirst = [link(0, `${VIP}/24`), link(1, '10.0.0.1/24')];

  assert.deepEqual(placeVip(VIP, unmanagedFirst), { interface: 'eth1', warning: null });
  assert.deepEqual(placeVip(VIP, [link(0, `${VIP}/24`)]), { interface: 'eth0', warning: null });
});

test('the fence covers a second NIC in the subnet, and any link with the address', () => {
  const links = [link(0, '10.0.0.1/24'), link(1, '10.0.0.2/24'), link(2, `${VIP}/32`), link(3)];

  assert.deepEqual(otherPlaces([{ address: VIP, interface: 'eth0' }], links), [
    { address: VIP, interface: 'eth1' },
    { address: VIP, interface: 'eth2' },
  ]);
});

test('a link with only a link-local address is another place for a link-local VIP alone', () => {
  const kernel = new FakeKernel(new FakeClock());
  kernel.plug('eth0');
  kernel.plug('pod', { addresses: [{ address: 'fe80::1', prefixLength: 64 }] });
  const placesOf = (address: string): readonly string[] =>
    otherPlaces([{ address, interface: 'eth0' }], kernel.links()).map((it) => it.interface);

  assert.deepEqual([placesOf('fd00::100'), placesOf('fe80::100')], [[], ['pod']]);
});

test("no remedy deletes an interface's only address", () => {
  const remedy = (vips: readonly string[], ...addresses: string[]): string => {
    const [unmanaged] = unmanagedOf(vips, [link(0, ...addresses)], []);
    assert.ok(unmanaged !== undefined);
    return unmanagedRemedy(unmanaged, []);
  };
  const refusal = /^it is the only address of eth0, so use another VIP/;
  assert.match(remedy([VIP], `${VIP}/24`), refusal);
  assert.match(remedy([VIP], `${VIP}/24`, `${VIP}/32`, 'fd00::1/64'), refusal);
  assert.match(remedy([VIP, '10.0.0.101'], `${VIP}/24`, '10.0.0.101/32'), refusal);
  assert.match(remedy(['fd00::1'], 'fd00::1/64', 'fe80::1/64', '10.0.0.1/24'), refusal);
  assert.match(remedy([VIP], `${VIP}/24`, '10.0.0.1/24'), /ip addr del/);
});
