/**
 * Which connections a handover copies from conntrack and from Cilium's table, when those list more
 * than it has capacity for. Needs root.
 */
import assert from 'node:assert/strict';
import { afterEach, test } from 'node:test';
import koffi from 'koffi';
import { defined } from '../../src/base/assert.ts';
import { mappedBytes, parseIp } from '../../src/base/ip.ts';
import { atOnce } from '../../src/base/slices.ts';
import { deleteFromMap, MapType, readMap } from '../../src/linux/bpf/syscall.ts';
import { NLA_F_NESTED } from '../../src/linux/constants.ts';
import { attribute } from '../../src/linux/netlink/message.ts';
import { NetlinkSocket, NLM_F_CREATE } from '../../src/linux/netlink/socket.ts';
import { NETLINK_NETFILTER } from '../../src/linux/nftables/nft.ts';
import { MAX_HALF_OPEN } from '../../src/linux/responder/cilium-connections.ts';
import { EbpfHandovers } from '../../src/linux/responder/handover.ts';
import { addEntries, clientOf, type Entries, pinTables } from '../lab/harness/cilium-tables.ts';
import { enterFreshNamespace, run } from './netns.ts';

const CLONE_NEWNS = 0x2_0000;
const [IPCTNL_MSG_CT_NEW, IPCTNL_MSG_CT_DELETE] = [0x100, 0x102];
const [ESTABLISHED, FIN_WAIT, CLOSE] = [3, 4, 8];
const DAY = 86_400;
/** More than the whole table of a handover holds. */
const EXCESS = 135_000;
const [busy, quiet] = ['10.77.0.200', '10.77.0.201'];

enterFreshNamespace();
assert.equal(koffi.load(null).func('int unshare(int)')(CLONE_NEWNS), 0);
run('mount --make-rprivate /');
run('ip link add cilium_host type veth peer name cilium_net');
const cilium = pinTables();
const conntrack = new NetlinkSocket(NETLINK_NETFILTER);
const ipv4 = Uint8Array.of(2, 0, 0, 0);
const table = new EbpfHandovers(
  () => undefined,
  () => new Set(),
);

afterEach(() => {
  for (const vip of [busy, quiet]) table.untrack(vip);
  atOnce(table.prune());
  conntrack.acknowledge({ type: IPCTNL_MSG_CT_DELETE, payload: ipv4, what: 'flush conntrack' });
  for (const key of keysOf(cilium.table4, 14, 56)) deleteFromMap(cilium.table4, key);
});

function keysOf(map: number, keyBytes: number, valueBytes: number): readonly Buffer[] {
  const shape = { type: MapType.hash, keyBytes, valueBytes, maxEntries: 262_144 };
  return readMap(map, shape).map(([key]) => key);
}

type Clients = Pick<Entries, 'vip' | 'first' | 'count'>;

/** The numbers are the attributes of linux/netfilter/nfnetlink_conntrack.h. */
function addToConntrack({ vip, first, count }: Clients, state: number, secondsLeft: number): void {
  const nested = (type: number, ...parts: Buffer[]): Buffer =>
    attribute(type | NLA_F_NESTED, Buffer.concat(parts));
  const number = (type: number, bytes: number, value: number): Buffer => {
    const data = Buffer.alloc(bytes);
    data.writeUIntBE(value, 0, bytes);
    return attribute(type, data);
  };
  const ports = (from: number, to: number): Buffer =>
    nested(2, number(1, 1, 6), number(2, 2, from), number(3, 2, to));
  const [inbound, outbound] = [ports(1_000, 80), ports(80, 1_000)];
  const server = defined(parseIp(vip), vip);
  const answeredAssuredConfirmed = number(3, 4, 0b1110);
  const tcpState = nested(4, nested(1, number(1, 1, state)));
  const rest = [answeredAssuredConfirmed, tcpState, number(7, 4, secondsLeft)];
  for (let at = first; at < first + count; at++) {
    const client = clientOf(at);
    const original = nested(1, nested(1, attribute(1, client), attribute(2, server)), inbound);
    const reply = nested(2, nested(1, attribute(1, server), attribute(2, client)), outbound);
    const payload = Buffer.concat([ipv4, original, reply, ...rest]);
    conntrack.acknowledge({ type: IPCTNL_MSG_CT_NEW, flags: NLM_F_CREATE, payload, what: 'add' });
  }
}

async function copy(...vips: readonly string[]): Promise<void> {
  for (const vip of vips) table.track(vip, { index: 1, mac: '02:00:00:00:00:01' });
  await Promise.all(vips.map((vip) => table.addExisting(vip)));
}

/** How many of these clients' connections the responder would keep on this host. */
function countKept({ vip, first, count }: Clients): number {
  const start = clientOf(first).readUInt32BE();
  return keysOf(table.maps.flows, 40, 8).filter((key) => {
    const client = key.readUInt32BE(12);
    return client >= start && client < start + count && key.subarray(16, 32).equals(to(vip));
  }).length;
}

const addresses = new Map([busy, quiet].map((vip) => [vip, mappedBytes(vip)]));
const to = (vip: string): Uint8Array => defined(addresses.get(vip), vip);

function assertAllKept(...groups: readonly Clients[]): void {
  for (const clients of groups) assert.equal(countKept(clients), clients.count, clients.vip);
  const used = keysOf(table.maps.flows, 40, 8).length;
  assert.ok(used < 101_000, `${used} entries leave capacity for new connections`);
  assert.equal(table.counts(busy).connections + table.counts(quiet).connections, used);
}

const ended = { vip: busy, first: 0, count: EXCESS };
const live = { vip: busy, first: 200_000, count: 1_000 };
/** These have been idle for longer than the busy VIP's ended connections. */
const idle = { vip: quiet, first: 300_000, count: 20_000 };

for (const [order, rounds] of Object.entries({
  'at the same time': [[busy, quiet]],
  before: [[quiet], [busy]],
  afterwards: [[busy], [quiet]],
})) {
  test(`Cilium: the latest entries are kept, and those of a VIP that is copied ${order}`, async () => {
    addEntries(cilium, { ...ended, idleSeconds: 600 });
    addEntries(cilium, { ...live, idleSeconds: 500 });
    addEntries(cilium, { ...idle, idleSeconds: 7_000 });
    for (const vips of rounds) await copy(...vips);
    assertAllKept(live, idle);
  });
}

test('Cilium: no entry is dropped while all fit, however old it is', async () => {
  const old = { ...ended, count: 64_000 };
  addEntries(cilium, { ...old, idleSeconds: 7_999 });
  addEntries(cilium, { ...live, idleSeconds: 0 });
  await copy(busy);
  assertAllKept(old, live);
});

test("Cilium: a SYN flood to one VIP does not displace another's handshakes", async () => {
  const opening = { ...idle, count: 100 };
  for (const clients of [{ ...ended, count: 30_000 }, opening])
    addEntries(cilium, { ...clients, idleSeconds: 0, isHalfOpen: true });
  await copy(busy, quiet);
  assertAllKept(opening);
  assert.equal(countKept(ended), MAX_HALF_OPEN);
});

test('a listing copies nothing once its handover has ended', async () => {
  addEntries(cilium, { ...live, idleSeconds: 0 });
  const copying = copy(busy);
  table.untrack(busy);
  await copying;
  assert.equal(countKept(live), 0);
});

test('conntrack: the entries of vanished clients and closing connections go first', async () => {
  const sending = { ...live, first: 210_000 };
  const closing = { ...live, first: 220_000 };
  addToConntrack(ended, ESTABLISHED, DAY - 600);
  addToConntrack(idle, ESTABLISHED, DAY - 7_000);
  addToConntrack(live, ESTABLISHED, DAY);
  addToConntrack(sending, ESTABLISHED, 300);
  addToConntrack(closing, FIN_WAIT, 120);
  await copy(busy, quiet);
  assertAllKept(live, sending, idle);
  assert.ok(countKept(closing) < closing.count);
});

test('conntrack: a connection that was reset is not copied', async () => {
  addToConntrack({ ...ended, count: 1_000 }, CLOSE, DAY);
  addToConntrack(live, ESTABLISHED, DAY);
  await copy(busy);
  assertAllKept(live);
  assert.equal(countKept(ended), 0);
});
