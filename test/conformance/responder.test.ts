/**
 * The responder for Service VIPs, with the unit's capabilities and a real neighbour. As under
 * kube-proxy's IPVS mode, the VIPs are also on a local interface, with strict ARP. Needs root.
 */
import assert from 'node:assert/strict';
import { createSocket } from 'node:dgram';
import { once } from 'node:events';
import { writeFileSync } from 'node:fs';
import { after, test } from 'node:test';
import { defined } from '../../src/base/assert.ts';
import { EbpfFence } from '../../src/linux/bpf/fence.ts';
import { interfaceIndex } from '../../src/linux/libc.ts';
import { UNIT_RIGHTS, withRights } from '../../src/linux/process/capabilities.ts';
import { rawNow } from '../../src/linux/process/clock.ts';
import { ebpfResponders, removeResponder } from '../../src/linux/responder/responder.ts';
import { announcement, probeCodec } from '../../src/vip/frames.ts';
import type { HoldMode } from '../../src/vip/responder.ts';
import { until } from '../lab/harness/clock.ts';
import {
  addNamespace,
  cable,
  enterFreshNamespace,
  enterNamespace,
  inNamespace,
  macOf,
  run,
} from './netns.ts';
import { answerKind, Wire } from './wire.ts';

const families = [
  { vip: '10.77.0.200', host: '10.77.0.1', type: 'udp4' },
  { vip: 'fd77::200', host: 'fd77::1', type: 'udp6' },
] as const;
const HOUR_MS = 3_600_000;

enterFreshNamespace();
const peer = addNamespace('peer');
cable('eth0', peer, { v4: '10.77.0', v6: 'fd77' });
writeFileSync('/proc/sys/net/ipv4/conf/all/arp_ignore', '1');
writeFileSync('/proc/sys/net/ipv4/conf/all/arp_announce', '2');
for (const { vip } of families) run(`ip addr add ${vip} dev lo`);
const [mac, peerMac] = [macOf('eth0'), inNamespace(peer, () => macOf('eth0'))];
const wire = inNamespace(peer, () => new Wire('eth0'));
const responder = withRights(UNIT_RIGHTS, ebpfResponders.create);
after(() => wire.close());

function hold(addresses: readonly string[]): void {
  withRights(UNIT_RIGHTS, () => {
    responder.arm(addresses.map((address) => ({ address, interface: 'eth0' })));
    const link = { index: interfaceIndex('eth0') };
    for (const vip of addresses)
      responder.answer(vip, link, defined(announcement(vip, mac).at(-1), vip));
    responder.grant(rawNow() + HOUR_MS);
    responder.open(rawNow() + HOUR_MS);
  });
}

/** The reply for the host's own address marks the end of the wait. */
async function answers(vip: string, host = '10.77.0.1'): Promise<boolean> {
  wire.take();
  for (const address of [vip, host]) wire.send(probeCodec.question(address, peerMac));
  const frames: Buffer[] = [];
  const hasReply = (address: string): boolean => {
    frames.push(...wire.take());
    return frames.some((frame) => answerKind(address, frame) !== null);
  };
  await until(() => hasReply(host), { what: "the host's own reply" });
  return hasReply(vip);
}

for (const { vip, host, type } of families) {
  test(`${vip} is answered for and announced only while it is held`, async () => {
    const own = new Wire('eth0');
    const announces = (): boolean => announcement(vip, mac).some((frame) => own.send(frame));
    const ends = [
      () => responder.silence(vip),
      () => responder.open(rawNow() + 20),
      () => responder.grant(rawNow() + 20),
      () => responder.shut(),
    ];
    for (const end of ends) {
      hold([vip]);
      assert.deepEqual([await answers(vip), announces()], [true, true]);
      end();
      const past = rawNow() + 20;
      await until(() => rawNow() > past, { what: 'the deadline' });
      assert.deepEqual([await answers(vip), announces()], [false, false]);
    }
    own.close();
  });

  test(`${vip} answers ping only while it is held`, (t) => {
    run(`ip addr del ${vip} dev lo`);
    t.after(() => run(`ip addr add ${vip} dev lo`));
    const ping = (flags: string): string => run(`ip netns exec ${peer} ping -c1 ${flags} ${vip}`);
    hold([vip]);
    for (const size of [56, 1_401]) assert.match(ping(`-t3 -s${size}`), /ttl=64 time=\S+ ms\n\n/);
    responder.shut();
    assert.throws(() => ping('-W0.1'));
  });

  test(`the fence of ${vip} passes its flows if it is kept, but no announcement`, async (t) => {
    t.after(() => responder.setHoldMode(vip, 'exclusive'));
    hold([vip]);
    responder.allow(vip, [{ protocol: 'udp', port: 55 }]);
    await using server = createSocket(type).bind(55, vip);
    await once(server, 'listening');
    server.on('message', (data, { port, address }) => server.send(data, port, address));
    const leave = enterNamespace(peer);
    await using client = createSocket(type).bind();
    await once(client, 'listening').finally(leave);
    const echoes: string[] = [];
    client.on('message', (data) => echoes.push(String(data)));
    run(`ip -n ${peer} neigh replace ${vip} lladdr ${mac} nud reachable dev eth0`);

    responder.shut();
    for (const holdMode of ['exclusive', 'kept'] as const) {
      responder.setHoldMode(vip, holdMode);
      await new Promise((resolve) => client.send(holdMode, 55, vip, resolve));
      assert.equal(await answers(vip), false);
    }
    await until(() => echoes.length > 0, { what: 'an echo' });
    const own = new Wire('eth0');
    const announces = announcement(vip, mac).some((frame) => own.send(frame));
    own.close();
    assert.deepEqual([echoes, announces], [['kept'], false]);
  });

  test(`a sole ${vip} lasts until its own deadline, or until another host claims it`, async (t) => {
    t.after(() => responder.setHoldMode(vip, 'exclusive'));
    hold([vip]);
    responder.extendSole(rawNow() + HOUR_MS);
    responder.leave([{ address: vip, interface: 'eth0' }]);
    responder.setHoldMode(vip, 'kept');
    assert.equal(await answers(vip), false);
    responder.setHoldMode(vip, 'kept', true);
    assert.equal(await answers(vip), true);
    responder.extendSole(0);
    assert.equal(await answers(vip), false);
    responder.extendSole(rawNow() + HOUR_MS);
    for (const frame of announcement(vip, peerMac)) wire.send(frame);
    await until(() => !responder.isAnswering(vip), { what: 'the yield' });
    assert.equal(await answers(vip), false);
    responder.claims();
  });

  test(`an expired responder leaves ${vip} alone, unless it is sole`, async (t) => {
    const pings = (): boolean => {
      run(`ip -n ${peer} neigh replace ${vip} lladdr ${mac} nud reachable dev eth0`);
      try {
        return run(`ip netns exec ${peer} ping -c1 -W0.3 ${vip}`) !== '';
      } catch {
        return false;
      }
    };
    t.after(() => {
      responder.expireAt(rawNow() + HOUR_MS);
      responder.setHoldMode(vip, 'exclusive');
    });
    // The VIP is also a local address, so the kernel answers a ping that the responder lets pass.
    hold([vip]);
    responder.silence(vip);
    responder.expireAt(rawNow() + HOUR_MS);
    assert.equal(pings(), false);
    responder.expireAt(rawNow() + 20);
    await until(pings, { what: 'the expiry' });

    hold([vip]);
    responder.shut();
    responder.setHoldMode(vip, 'kept', true);
    responder.extendSole(rawNow() + HOUR_MS);
    assert.equal(await answers(vip), true);
    responder.extendSole(0);
    assert.deepEqual([await answers(vip), pings()], [false, true]);
  });

  test(`${vip} is held without answers if it has no link`, async () => {
    const own = new Wire('eth0');
    hold([vip]);
    const frames = announcement(vip, mac);
    responder.answer(vip, null, defined(frames.at(-1), vip));
    const isHeld = responder.isAnswering(vip) && frames.some((frame) => own.send(frame));
    own.close();
    assert.deepEqual([await answers(vip), isHeld], [false, true]);
  });

  test(`${vip} passes its open ports only, also in fragments`, async () => {
    hold([vip]);
    await using server = createSocket(type).bind(53);
    await once(server, 'listening');
    const sizes: number[] = [];
    server.on('message', ({ length }) => sizes.push(length));
    const leave = enterNamespace(peer);
    await using client = createSocket(type).bind();
    await once(client, 'listening').finally(leave);
    run(`ip -n ${peer} neigh flush dev eth0`);

    responder.allow(vip, [{ protocol: 'udp', port: 53 }]);
    for (const size of [1, 4_000]) client.send(Buffer.alloc(size), 53, vip);
    await until(() => sizes.length === 2, { what: 'both datagrams', saw: () => sizes });
    assert.match(run(`ip -n ${peer} neigh show ${vip}`), new RegExp(`${mac} REACHABLE`));

    responder.allow(vip, [
      { protocol: 'tcp', port: 53 },
      { protocol: 'udp', port: 54 },
    ]);
    for (const size of [2, 4_001]) client.send(Buffer.alloc(size), 53, vip);
    client.send(Buffer.alloc(3), 53, host);
    await until(() => sizes.includes(3), { what: 'the datagram to the host' });
    assert.deepEqual(sizes, [1, 4_000, 3]);
  });

  test(`${vip} is served however many ports the other VIPs open`, async (t) => {
    hold([vip]);
    const others = Array.from({ length: 20 }, (_, at) => `10.77.1.${at}`);
    const ports = Array.from({ length: 1_024 }, (_, at) => ({
      protocol: 'udp',
      port: 1 + 64 * at,
    }));
    t.after(() => {
      for (const address of [...others, vip]) responder.allow(address, []);
    });
    for (const address of [...others, vip]) responder.allow(address, ports);
    // The first and the last of these are open.
    const tried = [1, 2, 16_384, 65_472, 65_474, 65_473];
    const reached: number[] = [];
    for (const port of tried) {
      const server = createSocket(type).bind(port);
      t.after(() => server.close());
      await once(server, 'listening');
      server.on('message', () => reached.push(port));
    }
    const leave = enterNamespace(peer);
    await using client = createSocket(type).bind();
    await once(client, 'listening').finally(leave);
    for (const port of tried) client.send('?', port, vip);
    await until(() => reached.includes(65_473), { what: 'the last datagram' });
    assert.deepEqual(new Set(reached), new Set([1, 65_473]));
  });

  test(`${vip} is kept without a grant, and yielded to another host`, async (t) => {
    t.after(() => responder.setHoldMode(vip, 'exclusive'));
    const answersAfterClaim = async (holdMode: HoldMode, isGranted: boolean): Promise<boolean> => {
      hold([vip]);
      responder.setHoldMode(vip, holdMode);
      if (!isGranted) responder.grant(0);
      assert.ok(await answers(vip));
      for (const frame of announcement(vip, peerMac)) wire.send(frame);
      const isAnswered = await answers(vip);
      assert.equal(responder.isAnswering(vip), isAnswered);
      responder.claims();
      return isAnswered;
    };
    responder.setOwnMacs(new Set([peerMac]));
    assert.equal(await answersAfterClaim('kept', false), true);
    responder.shut();
    assert.equal(await answers(vip), false);
    responder.setOwnMacs(new Set([mac]));
    assert.equal(await answersAfterClaim('kept', true), true);
    assert.equal(await answersAfterClaim('kept', false), false);
    assert.equal(await answersAfterClaim('adopted', true), false);
    assert.equal(await answersAfterClaim('exclusive', true), true);
  });

  test(`another host's claim of ${vip} is reported once`, async () => {
    hold([vip]);
    for (const frame of announcement(vip, peerMac)) wire.send(frame);
    await answers(vip);
    assert.deepEqual(
      [responder.claims(), responder.claims()],
      [[{ address: vip, mac: peerMac }], []],
    );
  });
}

test('a solicited-node group is joined for as long as a VIP needs it', () => {
  const groups = (): number =>
    run('ip -6 maddr show dev eth0').split(/ff02::1:ff07:\d{1,3}\b/).length - 1;
  hold([...Array.from({ length: 500 }, (_, at) => `fd77::7:${at}`), 'fd78::7:499']);
  assert.equal(groups(), 500);
  hold(['fd78::7:499']);
  assert.equal(groups(), 1);
});

test('it coexists with the control-plane fence, and is removed without any state', async () => {
  const { vip } = families[0];
  const fence = new EbpfFence();
  fence.arm([{ address: '10.77.0.100', interface: 'eth0' }]);
  hold([vip]);
  assert.deepEqual([fence.intact(), responder.intact(), await answers(vip)], [true, true, true]);
  assert.deepEqual(withRights(UNIT_RIGHTS, removeResponder), ['Service VIP responder on eth0']);
  assert.deepEqual([fence.intact(), responder.intact(), await answers(vip)], [true, false, false]);
  hold([vip]);
  assert.deepEqual([fence.intact(), responder.intact(), await answers(vip)], [true, true, true]);
});

test('a staged responder replaces the previous one only when it is activated', async () => {
  const [{ vip: previous }, { vip: next }] = families;
  hold([previous]);
  const staged = withRights(UNIT_RIGHTS, () => ebpfResponders.create(undefined, true));
  staged.arm([{ address: next, interface: 'eth0' }]);
  const reply = defined(announcement(next, mac).at(-1), next);
  staged.answer(next, { index: interfaceIndex('eth0') }, reply);
  staged.setHoldMode(next, 'adopted', true);
  staged.extendSole(rawNow() + HOUR_MS);
  withRights(UNIT_RIGHTS, () => staged.arm([{ address: next, interface: 'eth0' }]));
  assert.deepEqual([responder.intact(), await answers(previous)], [true, true]);
  withRights(UNIT_RIGHTS, () => staged.activate());
  assert.deepEqual([responder.intact(), staged.intact()], [false, true]);
  assert.equal(await answers(next, families[1].host), true);
  staged.disarm();
});

test('the uplink of a bridge gets a program that is removed with the others', () => {
  withRights(UNIT_RIGHTS, removeResponder);
  run('ip link add br0 up type bridge');
  for (const name of ['uplink0', 'guest0']) run(`ip link add ${name} master br0 type veth`);
  withRights(UNIT_RIGHTS, () => {
    const link = { index: interfaceIndex('br0'), mac: macOf('br0') };
    const bridged = ebpfResponders.create();
    bridged.handovers.track(families[0].vip, link);
    bridged.disarm();
    assert.deepEqual(removeResponder(), []);
    bridged.handovers.track(families[0].vip, link);
    const expected = ['br0', 'uplink0'].map((name) => `Service VIP responder on ${name}`);
    assert.deepEqual(removeResponder(), expected);
  });
});
