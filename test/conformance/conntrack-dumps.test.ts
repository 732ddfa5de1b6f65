/** What it costs to list conntrack, for which a failover can wait, and its zones. Needs root. */
import assert from 'node:assert/strict';
import { createSocket } from 'node:dgram';
import { writeFileSync } from 'node:fs';
import { after, type TestContext, test } from 'node:test';
import { type Connection, Conntrack, endMatchingSync } from '../../src/linux/netlink/conntrack.ts';
import { attribute } from '../../src/linux/netlink/message.ts';
import { AF_INET } from '../../src/linux/netlink/rtnetlink.ts';
import { NetlinkSocket } from '../../src/linux/netlink/socket.ts';
import { endUntranslated } from '../../src/linux/netlink/untranslated.ts';
import { NETLINK_NETFILTER, nftSync } from '../../src/linux/nftables/nft.ts';
import { enterFreshNamespace, run } from './netns.ts';

enterFreshNamespace();
run('ip link set lo up');
run('ip route add local fd77::/64 dev lo');
run('nft table inet t { chain c { type filter hook output priority 0; ct state new; }; }');
// By default, entries would expire while a slow machine is still adding the others.
writeFileSync('/proc/sys/net/netfilter/nf_conntrack_udp_timeout', '3600');
const conntrack = new Conntrack();
const socket = new NetlinkSocket(NETLINK_NETFILTER);
after(() => {
  conntrack.close();
  socket.close();
});

async function addEntries(address: string, count: number): Promise<void> {
  await using socket = createSocket(address.includes(':') ? 'udp6' : 'udp4');
  for (let port = 1; port <= count; port++) {
    await new Promise((resolve) => socket.send('x', port, address, resolve));
  }
}

/** Checks that each of three VIPs gets only its own entry. */
async function countDumps(t: TestContext, prefix: string, otherEntries: number): Promise<number> {
  const vips = [1, 2, 3].map((it) => `${prefix}${it}`);
  await addEntries(`${prefix}9`, otherEntries);
  for (const vip of vips) await addEntries(vip, 1);
  const { mock } = t.mock.method(NetlinkSocket.prototype, 'dumpInTurns');
  const check = async (vip: string): Promise<void> => {
    const found: string[] = [];
    await conntrack.to(vip, 'udp', ({ to }) => found.push(to.address));
    assert.deepEqual(found, [vip]);
  };
  await Promise.all(vips.map(check));
  return mock.callCount();
}

test('VIPs share one dump of a small table', async (t) => {
  assert.equal(await countDumps(t, '127.0.1.', 100), 1);
});

test('the kernel filters a large table for each IPv4 VIP', async (t) => {
  assert.equal(await countDumps(t, '127.0.2.', 10_000), 3);
});

test('IPv6 VIPs, for which the kernel cannot filter, always share one dump', async (t) => {
  assert.equal(await countDumps(t, 'fd77::', 10_000), 1);
});

const sweep = (vip: string): Promise<number> =>
  endUntranslated(new Map([[vip, [{ protocol: 'udp', port: 1 }]]]));

async function entriesOf(vip: string): Promise<number> {
  let count = 0;
  await conntrack.to(vip, 'udp', () => count++);
  return count;
}

/**
 * Whether the kernel can filter a dump by status. Every listed entry is confirmed, so such a kernel
 * lists nothing when it is asked for unconfirmed ones. Another kernel ignores that request.
 */
async function filtersByStatus(): Promise<boolean> {
  const [IPCTNL_MSG_CT_GET, CTA_STATUS, CTA_STATUS_MASK, IPS_CONFIRMED] = [0x101, 3, 26, 8];
  const payload = Buffer.concat([
    Uint8Array.of(AF_INET, 0, 0, 0),
    attribute(CTA_STATUS, Uint8Array.of(0, 0, 0, 0)),
    attribute(CTA_STATUS_MASK, Uint8Array.of(0, 0, 0, IPS_CONFIRMED)),
  ]);
  let listed = 0;
  await socket.dumpInTurns({ type: IPCTNL_MSG_CT_GET, payload, what: 'list' }, () => listed++);
  return listed === 0;
}

test('the kernel does not list one-way flows that have their DNAT for a sweep', async (t) => {
  const vip = '127.0.3.1';
  await conntrack.endMatching(new Set([vip]), () => true);
  await addEntries(vip, 1);
  nftSync(`table ip proxy { chain c {
    type nat hook output priority -100; ip daddr ${vip} dnat to 127.0.3.2; }; }`);
  await addEntries(vip, 500);
  const expected = (await filtersByStatus()) ? 1 : 501;
  t.diagnostic(`the kernel should list ${expected} of 501 entries`);
  const { dumpInTurns } = NetlinkSocket.prototype;
  let listed = 0;
  const counting: typeof dumpInTurns = function (this: NetlinkSocket, request, onMessage) {
    return dumpInTurns.call(this, request, (message) => {
      listed++;
      onMessage(message);
    });
  };
  t.mock.method(NetlinkSocket.prototype, 'dumpInTurns', counting);
  assert.deepEqual([await sweep(vip), listed], [1, expected]);
  assert.equal(await entriesOf(vip), 500);
});

for (const [at, zone] of ['zone', 'original zone', 'reply zone'].entries()) {
  test(`every kind of deletion finds an entry with \`ct ${zone} set\``, async () => {
    for (const [ip, vip] of [
      ['ip', `127.0.4.${at + 1}`],
      ['ip6', `fd77::4:${at + 1}`],
    ] as const) {
      nftSync(`table inet zones { chain c {
        type filter hook output priority raw; ${ip} daddr ${vip} ct ${zone} set 7; }; }`);
      const isOwn = ({ to }: Connection): boolean => to.address === vip;
      const find = () => conntrack.find(ip === 'ip' ? 4 : 6, 'unanswered', isOwn);
      const deletions = {
        end: () => conntrack.end(vip, 'udp', isOwn),
        endMatching: () => conntrack.endMatching(new Set([vip]), isOwn),
        endMatchingSync: () => endMatchingSync(socket, new Set([vip]), isOwn),
        drop: async () => conntrack.drop(await find()),
        forget: async () => conntrack.forget(await find()),
        sweep: () => sweep(vip),
      };
      for (const [name, deletion] of Object.entries(deletions)) {
        await addEntries(vip, 1);
        assert.equal(await entriesOf(vip), 1);
        await deletion();
        assert.equal(await entriesOf(vip), 0, `${name} for ${vip}`);
      }
    }
  });
}

test('only an entry in zone 0 keeps the sweeps going', async () => {
  const [zoned, plain] = ['127.0.5.1', '127.0.5.2'];
  nftSync(`table inet zones { chain c {
    type filter hook output priority raw; ip daddr ${zoned} ct zone set 7; }; }`);
  for (const vip of [zoned, plain]) await addEntries(vip, 1);
  assert.deepEqual([await sweep(zoned), await sweep(plain)], [0, 1]);
});
