/**
 * One suite for the address table's port, on the kernel in memory and on the real one; then what
 * only the real one can show. Needs root.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setTimeout as pause } from 'node:timers/promises';
import { systemClock } from '../../src/base/clock.ts';
import { interfaceIndex } from '../../src/linux/libc.ts';
import { createAddressTable } from '../../src/linux/netlink/address-table.ts';
import { createPacketLink } from '../../src/linux/packets/packet-link.ts';
import { rawNow } from '../../src/linux/process/clock.ts';
import { probeCodec } from '../../src/vip/frames.ts';
import type { AddressTable, VipPlacement } from '../../src/vip/ports.ts';
import { until } from '../lab/harness/clock.ts';
import { ManualClock } from '../unit/lb/manual-clock.ts';
import { FakeClock, FakeKernel } from './fakes.ts';
import { addNamespace, cable, enterFreshNamespace, inNamespace, macOf, run } from './netns.ts';
import { answerKind, Wire } from './wire.ts';

const V4: VipPlacement = { address: '10.77.0.100', interface: 'eth0' };
const V6: VipPlacement = { address: 'fd77::100', interface: 'eth0' };

enterFreshNamespace();
const peer = addNamespace('peer');
cable('eth0', peer, { v4: '10.77.0', v6: 'fd77' });
run('ip link add eth1 type veth peer name eth2');
const clock = systemClock(rawNow);
const real = createAddressTable(clock);

interface Body {
  readonly name: string;
  readonly table: AddressTable;
  /** Lets `forMs` pass for the table. */
  wait(forMs: number): Promise<void>;
}

function bodies(): Body[] {
  const fakeClock = new FakeClock();
  const fake = new FakeKernel(fakeClock);
  fake.plug('eth0', { addresses: [{ address: '10.77.0.1', prefixLength: 24 }] });
  fake.plug('eth1', { up: false });
  return [
    { name: 'in memory', table: fake, wait: async (forMs) => fakeClock.advance(forMs) },
    { name: 'in the kernel', table: real, wait: (forMs) => pause(forMs) },
  ];
}

const byAddress = (left: VipPlacement, right: VipPlacement): number =>
  left.address.localeCompare(right.address);
const ours = (table: AddressTable): VipPlacement[] => [...table.ours()].sort(byAddress);

for (const { name, table, wait } of bodies()) {
  test(`${name}: put() adds the VIP alone, marked as ours, and refreshes it`, () => {
    table.put([V4], 60);
    table.put([V6], 60);
    table.put([V4], 60);

    assert.deepEqual(ours(table), [V4, V6]);
    const eth0 = table.links().find((link) => link.name === 'eth0');
    const found = eth0?.addresses.filter(({ address }) => address === V4.address);
    assert.deepEqual(found, [{ address: V4.address, prefixLength: 32 }]);
  });

  test(`${name}: remove() removes only the VIP, and is idempotent`, () => {
    table.remove([V4.address]);
    table.remove([V4.address]);

    assert.deepEqual(ours(table), [V6]);
    const eth0 = table.links().find((link) => link.name === 'eth0');
    assert.ok(eth0?.addresses.some(({ address }) => address === '10.77.0.1'));
    table.remove([V6.address]);
  });

  test(`${name}: a VIP expires unless it is refreshed`, async () => {
    table.put([V4], 1);
    table.put([V6], 1);

    // The kernel expires addresses lazily.
    for (let looks = 0; looks < 8 && ours(table).length > 0; looks++) await wait(500);

    assert.deepEqual(ours(table), []);
  });

  test(`${name}: put() reports which could not be added, and adds the others`, () => {
    const nowhere = { ...V4, interface: 'eth9' };

    const failures = table.put([nowhere, V6], 60);

    assert.deepEqual([...failures.keys()], [nowhere]);
    assert.deepEqual(ours(table), [V6]);
    table.remove([V6.address]);
  });

  test(`${name}: put() and remove() take several at once`, () => {
    assert.equal(table.put([V4, V6], 60).size, 0);
    assert.deepEqual(ours(table), [V4, V6]);

    table.remove([V4.address, V6.address]);

    assert.deepEqual(ours(table), []);
  });

  test(`${name}: links() reports index, name, MAC and whether frames can pass`, () => {
    const links = table.links();
    const state = new Map(links.map((link) => [link.name, link.up]));

    assert.equal(state.get('eth0'), true);
    assert.equal(state.get('eth1'), false);
    assert.match(links.find((link) => link.name === 'eth0')?.mac ?? '', /^([0-9a-f]{2}:){5}/);
  });
}

test('in the kernel: the VIP is never a source, not even as the only address', () => {
  run('ip link set eth1 up');
  run('ip link set eth2 up');
  run('ip route add 192.0.2.0/24 dev eth1');
  real.put([{ address: '10.99.0.100', interface: 'eth1' }], 60);

  assert.doesNotMatch(run('ip route get 192.0.2.1'), /10\.99\.0\.100/);
  assert.match(run('ip addr show dev eth1'), /scope host deprecated dynamic noprefixroute eth1:hf/);
  real.remove(['10.99.0.100']);
  run('ip link set eth1 down');
});

test("in the kernel: the VIP follows the host's address, which kubelet uses", () => {
  const firstOf = (): string => /inet (\S+)/.exec(run('ip -4 addr show dev eth0'))?.[1] ?? '';
  real.put([V4], 60);
  assert.equal(firstOf(), '10.77.0.1/24');
  assert.match(run('ip route get 10.77.0.2'), /src 10\.77\.0\.1 /);

  // The own address goes and comes back, as when a network daemon is restarted.
  run('ip addr del 10.77.0.1/24 dev eth0');
  real.put([V4], 60);
  assert.match(run('ip addr show dev eth0'), /10\.77\.0\.100\/32 .*scope host/);
  run('ip addr add 10.77.0.1/24 dev eth0');
  real.put([V4], 60);

  assert.equal(firstOf(), '10.77.0.1/24');
  assert.deepEqual(real.ours(), [V4]);
  real.remove([V4.address]);
});

test('in the kernel: an IPv6 VIP is deprecated, is not a source, and skips DAD', () => {
  real.put([V6], 60);

  assert.match(run('ip -6 addr show dev eth0'), /fd77::100\/128 .*nodad deprecated/);
  assert.doesNotMatch(run('ip -6 addr show dev eth0'), /tentative dadfailed/);
  assert.match(run('ip -6 route get fd77::2'), /src fd77::1 /);
  real.remove([V6.address]);
});

test('in the kernel: links() reports the lower interfaces of a bridge and a macvlan', async () => {
  run('ip link add br9 type bridge');
  run('ip link add port9 type veth peer name far9');
  run('ip link set port9 master br9');
  run('ip link add mv9 link br9 type macvlan mode bridge');
  for (const name of ['br9', 'port9', 'far9', 'mv9']) run(`ip link set ${name} up`);
  // The kernel reports carrier changes with a delay (linkwatch).
  const carriedBy = async (name: string, wanted: string): Promise<void> => {
    const carriers = (): string => `${real.links().find((link) => link.name === name)?.carriers}`;
    await until(() => carriers() === wanted, { what: `the carriers of ${name}`, saw: carriers });
  };

  await carriedBy('br9', 'far9,port9');
  await carriedBy('mv9', 'br9,far9,port9');
  run('ip link set far9 down');
  await carriedBy('br9', '');
  run('ip link del br9');
  run('ip link del port9');
});

test('in the kernel: defaultRoute() finds interface and gateway, of one interface or of all', () => {
  assert.equal(real.defaultRoute(4), null);
  run('ip route add default via 10.77.0.2 dev eth0');
  run('ip -6 route add default via fd77::2 dev eth0');

  assert.deepEqual(real.defaultRoute(4), { interface: 'eth0', gateway: '10.77.0.2' });
  assert.deepEqual(real.defaultRoute(6, 'eth0'), { interface: 'eth0', gateway: 'fd77::2' });
  assert.equal(real.defaultRoute(4, 'eth1'), null);
  assert.equal(real.defaultRoute(4, 'eth9'), null);
  const eth0 = real.links().find((link) => link.name === 'eth0');
  assert.deepEqual(eth0?.defaultRouteOf, [4, 6]);
  run('ip route del default');
  run('ip route add 192.0.2.0/24 via 10.77.0.2');
  assert.equal(real.defaultRoute(4), null, 'a narrower route is not the default route');
  run('ip route del 192.0.2.0/24 via 10.77.0.2');
  run('ip -6 route del default');
});

test('in the kernel: remove() finds the VIP on any interface, also if unmanaged', () => {
  run('ip addr add 10.77.0.100/24 dev eth1');

  real.remove(['10.77.0.100']);

  assert.doesNotMatch(run('ip addr show dev eth1'), /10\.77\.0\.100/);
});

test("in the kernel: removing a primary VIP keeps the host's own address", () => {
  run('ip addr flush dev eth1');
  run('sysctl -qw net.ipv4.conf.eth1.promote_secondaries=0');
  run('ip addr add 10.99.0.100/24 dev eth1');
  run('ip addr add 10.99.0.1/24 dev eth1');

  real.remove(['10.99.0.100']);

  assert.match(run('ip addr show dev eth1'), /inet 10\.99\.0\.1\/24/);
  run('ip addr flush dev eth1');
});

test('in the kernel: a listing shows an address that was replaced in the same position', () => {
  const addresses = (): unknown => real.links().find(({ name }) => name === 'eth1')?.addresses;
  for (const [address, prefixLength] of [
    ['10.89.0.1', 24],
    ['10.89.0.2', 24],
    ['10.89.0.2', 25],
  ] as const) {
    run(`ip addr add ${address}/${prefixLength} dev eth1`);
    assert.deepEqual(addresses(), [{ address, prefixLength }]);
    run(`ip addr del ${address}/${prefixLength} dev eth1`);
  }
});

test('in the kernel: addresses of others are not ours', () => {
  run('ip addr add 10.88.0.1/32 dev eth0 label eth0:foo');

  assert.deepEqual(real.ours(), []);
});

test('in the kernel: watch() reports external changes, also after an event storm', async (t) => {
  let calls = 0;
  const watch = real.watch(() => {
    calls++;
  });
  t.after(() => watch.close());
  const told = async (change: () => void): Promise<void> => {
    const before = calls;
    change();
    await until(() => calls > before, { what: 'a word of the change' });
  };

  await told(() => run('ip addr add 10.88.0.2/32 dev eth0'));
  // More than the socket's queue holds: the kernel drops events, and says so.
  await told(() => {
    for (let i = 0; i < 1500; i++) {
      real.put([V4], 60);
      real.remove([V4.address]);
    }
  });
  await pause(200);
  await told(() => run('ip addr del 10.88.0.2/32 dev eth0'));

  real.remove([V4.address]);
});

test('in the kernel: watch() ignores lifetime refreshes', async (t) => {
  real.put([V4], 60);
  // The kernel's address timestamps have a resolution of 10 ms.
  await pause(50);
  let calls = 0;
  const watch = real.watch(() => {
    calls++;
  });
  t.after(() => watch.close());

  const renewals = 5;
  for (let i = 0; i < renewals; i++) {
    real.put([V4], 60);
    await pause(50);
  }
  // The kernel may send a few events of its own, when IPv6 DAD completes.
  assert.ok(calls < renewals, `${calls} words of ${renewals} renewals`);

  const before = calls;
  real.remove([V4.address]);
  await until(() => calls > before, { what: 'a word of its end' });
});

/** The MACs that answer for one address on eth0. */
async function answerers(address: string, waitMs: number, source?: string): Promise<unknown> {
  const link = createPacketLink(clock, probeCodec);
  const question = { addresses: [address], waitMs, ...(source === undefined ? {} : { source }) };
  return (await link.probe('eth0', question)).get(address);
}

test('probe() reports the replying host, and none for a free address', async () => {
  const link = createPacketLink(clock, probeCodec);
  const peerMac = inNamespace(peer, () => macOf('eth0'));

  for (const address of ['10.77.0.2', 'fd77::2']) {
    assert.deepEqual(await answerers(address, 100), [peerMac], address);
  }
  for (const address of ['10.77.0.77', 'fd77::77', '10.77.0.1']) {
    assert.deepEqual(await answerers(address, 50), [], address);
  }
  await assert.rejects(link.probe('eth9', { addresses: ['10.77.0.2'], waitMs: 10 }), {
    code: 'interface-missing',
  });
  await assert.rejects(link.probe('lo', { addresses: ['10.77.0.2'], waitMs: 10 }), {
    code: 'interface-not-ethernet',
  });
});

test("probe() ignores this host's second NIC on the same switch", async (t) => {
  const hub = addNamespace('switch');
  inNamespace(hub, () => run('ip link add br0 type bridge forward_delay 0'));
  for (const [card, port] of ['one', 'two'].map((name) => [`card-${name}`, name] as const)) {
    run(`ip link add ${card} type veth peer name ${port} netns ${hub}`);
    t.after(() => run(`ip link del ${card}`));
    run(`ip link set ${card} up`);
    inNamespace(hub, () => run(`ip link set ${port} master br0 up`));
  }
  inNamespace(hub, () => run('ip link set br0 up'));
  run('ip addr add 10.66.0.100/24 dev card-two');
  const wire = new Wire('card-one');
  t.after(() => wire.close());

  const link = createPacketLink(clock, probeCodec);
  // The kernel starts forwarding on bridge ports from a work queue, up to a second later.
  const answers = await until(
    async () => {
      const found = await link.probe('card-one', { addresses: ['10.66.0.100'], waitMs: 200 });
      return wire.take().some((frame) => answerKind('10.66.0.100', frame) === 'arp') && found;
    },
    { what: 'an answer from the second card' },
  );

  assert.deepEqual(answers.get('10.66.0.100'), []);
});

test('probe() probes all addresses at once, and reports each reply early', async () => {
  const link = createPacketLink(clock, probeCodec);
  const peerMac = inNamespace(peer, () => macOf('eth0'));
  const addresses = ['10.77.0.2', '10.77.0.77', 'fd77::2'];
  const heard: string[] = [];
  let isOver = false;

  const onAnswer = (address: string, mac: string): void => {
    assert.equal(isOver, false);
    heard.push(`${address} ${mac}`);
  };
  const answers = await link.probe('eth0', { addresses, waitMs: 200, onAnswer });
  isOver = true;

  assert.deepEqual(
    [...answers],
    [
      ['10.77.0.2', [peerMac]],
      ['10.77.0.77', []],
      ['fd77::2', [peerMac]],
    ],
  );
  assert.deepEqual(heard.sort(), [`10.77.0.2 ${peerMac}`, `fd77::2 ${peerMac}`]);
});

test('probe() and ping() report a reply that arrives after their wait', async (t) => {
  // Time stands still while the replies are queued.
  const manual = new ManualClock();
  const link = createPacketLink(manual, probeCodec);
  const mac = inNamespace(peer, () => macOf('eth0'));
  const late: string[] = [];
  const how = { waitMs: 25, onLateAnswer: (address: string) => void late.push(address) };
  const from = { index: interfaceIndex('eth0'), mac: macOf('eth0') };
  const targets = [{ address: 'fd77::2', source: 'fd77::1', mac }];
  run('tc qdisc add dev eth0 root tbf rate 8bit burst 200 limit 10000');
  t.after(() => run('tc qdisc del dev eth0 root'));
  const filler = Buffer.alloc(190, 2);
  for (let count = 0; count < 3; count++) link.send('eth0', filler);

  const probed = link.probe('eth0', { addresses: ['10.77.0.2'], ...how });
  const pinged = link.ping?.({ from, targets, needsResponder: false, ...how });
  await manual.advance(500);
  assert.deepEqual([(await probed).get('10.77.0.2'), (await pinged)?.size, late], [[], 0, []]);

  run('tc qdisc change dev eth0 root tbf rate 1gbit burst 10000 limit 10000');
  // This queues behind both requests.
  run('ping -c1 fd77::2');
  await manual.advance(500);
  assert.deepEqual(late.sort(), ['10.77.0.2', 'fd77::2']);
});

test('probe() ignores replies to an earlier probe', async () => {
  const link = createPacketLink(clock, probeCodec);
  inNamespace(peer, () => run('ip addr add 10.77.0.78/24 dev eth0'));
  const question = { addresses: ['10.77.0.78'], waitMs: 50 };

  await link.probe('eth0', { ...question, waitMs: 0 });
  await pause(50);
  inNamespace(peer, () => run('ip addr del 10.77.0.78/24 dev eth0'));

  assert.deepEqual((await link.probe('eth0', question)).get('10.77.0.78'), []);
});

test('probe() with a source address sends an ordinary request', async () => {
  const peerMac = inNamespace(peer, () => macOf('eth0'));

  for (const [address, own] of [
    ['10.77.0.2', '10.77.0.1'],
    ['fd77::2', 'fd77::1'],
  ] as const) {
    assert.deepEqual(await answerers(address, 100, own), [peerMac]);
  }
});

test('send() reports a missing interface', () => {
  const link = createPacketLink(clock, probeCodec);

  const sent = link.send('eth9', new Uint8Array(42));

  assert.deepEqual(sent, { ok: false, error: 'interface eth9 does not exist' });
});

test('the table of a closed socket is closed', () => {
  real.close();

  assert.throws(() => real.links(), { code: 'kernel-refused' });
});
