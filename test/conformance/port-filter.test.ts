/**
 * Which packets for unlisted ports pass the responder, and which conntrack entries count as
 * untranslated. The host forwards packets, and its route to the VIPs leads back to the peer, as
 * with a routed VIP. Needs root.
 */
import assert from 'node:assert/strict';
import { createSocket } from 'node:dgram';
import { once } from 'node:events';
import { writeFileSync } from 'node:fs';
import { after, test } from 'node:test';
import { setImmediate } from 'node:timers/promises';
import { defined } from '../../src/base/assert.ts';
import { ipChecksum } from '../../src/base/ip-checksum.ts';
import { interfaceIndex } from '../../src/linux/libc.ts';
import { Conntrack } from '../../src/linux/netlink/conntrack.ts';
import { NetlinkSocket } from '../../src/linux/netlink/socket.ts';
import { endUntranslated } from '../../src/linux/netlink/untranslated.ts';
import { nftSync } from '../../src/linux/nftables/nft.ts';
import { decodePacket, encodeFrame, TcpFlag } from '../../src/linux/packets/self-test-packets.ts';
import { UNIT_RIGHTS, withRights } from '../../src/linux/process/capabilities.ts';
import { rawNow } from '../../src/linux/process/clock.ts';
import { ebpfResponders, removeResponder } from '../../src/linux/responder/responder.ts';
import { announcement } from '../../src/vip/frames.ts';
import type { OpenPort, Responder } from '../../src/vip/responder.ts';
import { until } from '../lab/harness/clock.ts';
import { addNamespace, cable, enterFreshNamespace, inNamespace, macOf, run } from './netns.ts';
import { Wire } from './wire.ts';

const families = [
  { vip: '10.88.0.200', client: '10.77.0.2', host: '10.77.0.1', type: 'udp4', family: 4 },
  { vip: 'fd88::200', client: 'fd77::2', host: 'fd77::1', type: 'udp6', family: 6 },
] as const;
const HOUR_MS = 3_600_000;
/** Always listed. A segment to this port comes back to the peer, and so marks the end of a wait. */
const LISTED = 7;
const { syn, ack, rst, fin } = TcpFlag;
const tcp = (...ports: number[]): OpenPort[] => ports.map((port) => ({ protocol: 'tcp', port }));

enterFreshNamespace();
const peer = addNamespace('peer');
cable('eth0', peer, { v4: '10.77.0', v6: 'fd77' });
const [mac, peerMac] = [macOf('eth0'), inNamespace(peer, () => macOf('eth0'))];
writeFileSync('/proc/sys/net/ipv4/ip_forward', '1');
writeFileSync('/proc/sys/net/ipv6/conf/all/forwarding', '1');
for (const { vip, client } of families) {
  run(`ip neigh replace ${client} lladdr ${peerMac} nud permanent dev eth0`);
  run(`ip route add ${vip} via ${client}`);
}
// Counts what the responder lets in, before conntrack can hold back a fragment.
nftSync(`table inet watch {
  counter admitted {}
  chain in {
    type filter hook prerouting priority -500
    tcp dport != ${LISTED} counter name admitted
  }
  chain on { type filter hook forward priority 0; ct state new; }
}`);
const wire = inNamespace(peer, () => new Wire('eth0'));
after(() => wire.close());

function holding(vip: string, filtersPorts: boolean): Responder {
  return withRights(UNIT_RIGHTS, () => {
    removeResponder();
    const responder = ebpfResponders.create(undefined, false, filtersPorts);
    responder.arm([{ address: vip, interface: 'eth0' }]);
    const reply = defined(announcement(vip, mac).at(-1), vip);
    responder.answer(vip, { index: interfaceIndex('eth0') }, reply);
    responder.grant(rawNow() + HOUR_MS);
    responder.open(rawNow() + HOUR_MS);
    responder.allow(vip, tcp(LISTED));
    return responder;
  });
}

function admittedSoFar(): number {
  return Number(/packets (\d+)/.exec(run('nft list counter inet watch admitted'))?.[1]);
}

for (const { vip, client, host, type, family } of families) {
  const segment = (toPort: number, flags: number): Buffer =>
    encodeFrame(
      { from: client, to: vip, fromPort: 5_000, toPort, flags, sequence: 1, acknowledges: 1 },
      { from: peerMac, to: mac },
    );

  /** Whether the host's stack gets the frame, and whether the frame is sent on to the peer. */
  const fateOf = async (frame: Buffer): Promise<string> => {
    const before = admittedSoFar();
    wire.take();
    for (const each of [frame, segment(LISTED, syn)]) wire.send(each);
    const ports: number[] = [];
    const hasMarker = (): boolean => {
      for (const packet of wire.take().map((it) => decodePacket(it.subarray(14))))
        if (packet !== null && packet !== 'unreachable') ports.push(packet.toPort);
      return ports.includes(LISTED);
    };
    await until(hasMarker, { what: 'the segment to the listed port' });
    const isAdmitted = admittedSoFar() > before;
    if (ports.length > 1) return isAdmitted ? 'routed back' : 'handed over';
    return isAdmitted ? 'admitted' : 'dropped';
  };
  const fatesAt = async (port: number): Promise<string[]> => {
    const fates: string[] = [];
    for (const flags of [syn, syn | ack, fin, ack, rst])
      fates.push(await fateOf(segment(port, flags)));
    return fates;
  };
  const closed = Array(5).fill('dropped');
  const closing = ['dropped', 'dropped', 'dropped', 'admitted', 'admitted'];

  test(`a former port of ${vip} admits open connections only, until the VIP is given up`, async () => {
    const responder = holding(vip, true);
    responder.allow(vip, tcp(LISTED, 80));
    responder.allow(vip, tcp(LISTED, 81));
    responder.allow(vip, tcp(LISTED, 82));
    assert.deepEqual([await fatesAt(80), await fatesAt(81)], [closing, closing]);
    assert.deepEqual(await fatesAt(22), closed);
    if (family === 4) {
      const fragment = segment(80, ack);
      fragment.writeUInt16BE(0x2000, 20);
      // At 28 bytes, the flags are in the next fragment, and what looks like them is padding.
      for (const [length, fate] of [
        [40, 'admitted'],
        [28, 'dropped'],
      ] as const) {
        fragment.writeUInt16BE(length, 16);
        fragment.writeUInt16BE(ipChecksum(fragment.fill(0, 24, 26).subarray(14, 34)), 24);
        assert.equal(await fateOf(fragment), fate);
      }
    }
    responder.allow(vip, tcp(LISTED, 80));
    assert.equal(await fateOf(segment(80, syn)), 'routed back');
    responder.allow(vip, []);
    responder.allow(vip, tcp(LISTED));
    assert.deepEqual(await fatesAt(81), closed);
  });

  test(`in a handover of ${vip}, a segment for an unlisted port goes only to other members`, async () => {
    const { handovers } = holding(vip, true);
    handovers.track(vip, { index: interfaceIndex('eth0'), mac });
    assert.deepEqual(await fatesAt(80), closed);
    handovers.forward(vip, { next: peerMac });
    assert.deepEqual(await fatesAt(80), closing.with(3, 'handed over').with(4, 'handed over'));
  });

  test(`without the filter, ${vip} admits all ports, and sends nothing back to its router`, async () => {
    holding(vip, false);
    assert.deepEqual(await fatesAt(22), Array(5).fill('admitted'));
  });

  test(`only the unanswered entries without DNAT for the given ports of ${vip} are deleted`, async (t) => {
    removeResponder();
    const [stuck, translated, answered, unlisted] = [514, 515, 516, 517];
    const dnat = family === 4 ? `ip to ${host}` : `ip6 to ${host}`;
    nftSync(`table inet proxy${family} { chain c {
      type nat hook output priority -100; udp dport ${translated} dnat ${dnat}; }; }`);
    run(`ip addr add ${vip} dev lo`);
    const conntrack = new Conntrack();
    t.after(() => conntrack.close());
    await using server = createSocket(type).bind(answered, vip);
    await once(server, 'listening');
    server.on('message', (data, { port, address }) => server.send(data, port, address));
    await using sender = createSocket(type);
    for (const port of [stuck, translated, unlisted, answered]) sender.send('?', port, vip);
    await once(sender, 'message');

    const ports = [stuck, translated, answered].map((port) => ({ protocol: 'udp', port }));
    assert.equal(await endUntranslated(new Map([[vip, [...ports, ...tcp(unlisted)]]])), 1);
    const left: number[] = [];
    await conntrack.to(vip, 'udp', ({ to }) => left.push(to.port));
    assert.deepEqual(left.sort(), [translated, answered, unlisted]);
  });
}

// The kernel makes close(2) on a netfilter socket wait for any nftables transaction, such as the
// one in which kube-proxy writes the new Service's rule. The agent could renew nothing meanwhile.
test('the search for untranslated entries closes no socket', async (t) => {
  const close = t.mock.method(NetlinkSocket.prototype, 'close');
  await endUntranslated(new Map(families.map(({ vip }) => [vip, tcp(80)])));
  await setImmediate();
  assert.equal(close.mock.callCount(), 0);
});
