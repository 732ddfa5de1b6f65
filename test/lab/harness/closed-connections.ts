/**
 * Gives a host the conntrack table of a busy Service. A closed TCP connection stays in conntrack
 * for two minutes, so 1,000 new connections a second leave 120,000 entries. Opening that many would
 * take the lab's CPUs, so netlink writes the entries (linux/netfilter/nfnetlink_conntrack.h).
 */
import { setImmediate } from 'node:timers/promises';
import { defined } from '../../../src/base/assert.ts';
import { parseIp } from '../../../src/base/ip.ts';
import { NLA_F_NESTED } from '../../../src/linux/constants.ts';
import { attribute } from '../../../src/linux/netlink/message.ts';
import { NetlinkSocket, NLM_F_CREATE } from '../../../src/linux/netlink/socket.ts';
import { NETLINK_NETFILTER } from '../../../src/linux/nftables/nft.ts';
import { AF_INET, AF_INET6 } from '../../../src/linux/sockets/socket-address.ts';
import { inNamespace } from '../../conformance/netns.ts';

export const BUSY_SERVICE_ENTRIES = 120_000;

const IPCTNL_MSG_CT_NEW = 1 << 8;
const cta = { tupleOrig: 1, tupleReply: 2, status: 3, protoInfo: 4, timeout: 7 };
const IPPROTO_TCP = 6;
const TCP_CONNTRACK_TIME_WAIT = 7;
/** IPS_SEEN_REPLY, IPS_ASSURED and IPS_CONFIRMED. */
const STATUS = 0b1110;
const TIME_WAIT_SECONDS = 120;
const PORTS_PER_CLIENT = 30_000;
/** The test's own clients run in this process too. */
const ENTRIES_PER_TURN = 200;

interface End {
  readonly address: Uint8Array;
  readonly port: number;
}

/** The clients have addresses from the ranges for documentation, which no lab uses. */
export async function addClosedConnections(
  namespace: string,
  to: { readonly address: string; readonly port: number },
  count = BUSY_SERVICE_ENTRIES,
): Promise<void> {
  const bytesOf = (text: string): Uint8Array => defined(parseIp(text), text);
  const server = { address: bytesOf(to.address), port: to.port };
  const prefix = server.address.length === 4 ? '198.51.100.' : '2001:db8:100::';
  const socket = inNamespace(namespace, () => new NetlinkSocket(NETLINK_NETFILTER));
  try {
    for (let at = 0; at < count; at++) {
      const address = bytesOf(`${prefix}${1 + Math.floor(at / PORTS_PER_CLIENT)}`);
      const payload = entryOf({ address, port: 1_024 + (at % PORTS_PER_CLIENT) }, server);
      const what = 'add a conntrack entry';
      socket.acknowledge({ type: IPCTNL_MSG_CT_NEW, flags: NLM_F_CREATE, payload, what });
      if (at % ENTRIES_PER_TURN === 0) await setImmediate();
    }
  } finally {
    socket.close();
  }
}

function entryOf(client: End, server: End): Buffer {
  return Buffer.concat([
    Uint8Array.of(server.address.length === 4 ? AF_INET : AF_INET6, 0, 0, 0),
    nested(cta.tupleOrig, ...tupleOf(client, server)),
    nested(cta.tupleReply, ...tupleOf(server, client)),
    attribute(cta.status, bigEndian(STATUS, 4)),
    attribute(cta.timeout, bigEndian(TIME_WAIT_SECONDS, 4)),
    // CTA_PROTOINFO_TCP, and in it CTA_PROTOINFO_TCP_STATE.
    nested(cta.protoInfo, nested(1, attribute(1, Uint8Array.of(TCP_CONNTRACK_TIME_WAIT)))),
  ]);
}

/** CTA_TUPLE_IP with the two addresses, and CTA_TUPLE_PROTO with the protocol and the ports. */
function tupleOf(from: End, to: End): readonly Buffer[] {
  const source = from.address.length === 4 ? 1 : 3;
  return [
    nested(1, attribute(source, from.address), attribute(source + 1, to.address)),
    nested(
      2,
      attribute(1, Uint8Array.of(IPPROTO_TCP)),
      attribute(2, bigEndian(from.port, 2)),
      attribute(3, bigEndian(to.port, 2)),
    ),
  ];
}

function nested(type: number, ...attributes: readonly Uint8Array[]): Buffer {
  return attribute(type | NLA_F_NESTED, Buffer.concat(attributes));
}

function bigEndian(value: number, bytes: number): Buffer {
  const buffer = Buffer.alloc(bytes);
  buffer.writeUIntBE(value, 0, bytes);
  return buffer;
}
