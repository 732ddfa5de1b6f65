/**
 * The packet socket of the self-test that checks whether the link carries forwarded packets between
 * members. Its frames bypass tc programs in both directions. That is intended: real forwarded
 * packets bypass a CNI's tc programs too, so a program that dropped the test's frames would give a
 * false result.
 */
import { ipBytes } from '../../base/ip.ts';
import { RTA_DST, SOL_SOCKET } from '../constants.ts';
import { check, ioctl, KernelError, setSocketOption } from '../libc.ts';
import { attribute, u32 } from '../netlink/message.ts';
import { AF_INET, AF_INET6, NETLINK_ROUTE } from '../netlink/rtnetlink.ts';
import { NetlinkSocket, NLM_F_CREATE } from '../netlink/socket.ts';
import {
  closePacketSocket,
  Ethertype,
  type FilterStep,
  FRAME_BYTES,
  listenOnAll,
  openConfigured,
  received,
  SOL_PACKET,
  sendFrame,
} from './packet-socket.ts';
import { LINK_TEST_ADDRESSES } from './self-test-packets.ts';

export interface LinkTestSocket {
  /** Null if the interface is gone. */
  mtuOf(name: string): number | null;
  /**
   * Sends a frame. Errors are not reported, so the test treats an unsent frame like one that the
   * network has lost.
   */
  send(interfaceIndex: number, frame: Uint8Array): void;
  /** A batch of the waiting frames, each cut to its first bytes; empty if there are none. */
  receive(): readonly Buffer[];
  close(): void;
}

export interface LinkTestHost {
  open(): LinkTestSocket;
  /**
   * Removes the blackhole routes that keep this host from forwarding the test's packets. Closing a
   * socket does not remove them.
   */
  release(): void;
}

const PACKET_QDISC_BYPASS = 20;
const SO_SNDBUFFORCE = 32;
const SO_RCVBUFFORCE = 33;
const SIOCGIFMTU = 0x8921;
/** struct ifreq */
const [IFREQ_BYTES, IFNAMSIZ] = [40, 16];
/**
 * The limit for the socket's buffers. It fits the test packets of a hundred members with jumbo
 * frames.
 */
const BUFFER_BYTES = 8 << 20;

/** linux/rtnetlink.h */
const RTM_NEWROUTE = 24;
const RTM_DELROUTE = 25;
const RT_TABLE_LOCAL = 255;
const RTN_BLACKHOLE = 6;
/**
 * The protocol number that identifies the test's routes. linux/rtnetlink.h does not assign it, and
 * it differs from the default for the routes of routed VIPs.
 */
const ROUTE_PROTOCOL = 73;

const [LDW, LDH, JEQ, RET] = [0x20, 0x28, 0x15, 0x06];

function serverBytes(family: 4 | 6): Buffer {
  return Buffer.from(ipBytes(LINK_TEST_ADDRESSES[family].server));
}

function toServerAddress(): readonly FilterStep[] {
  return [
    [LDH, 0, 0, 12],
    [JEQ, 0, 2, Ethertype.ipv4],
    [LDW, 0, 0, 30], // destination
    [JEQ, 5, 6, serverBytes(4).readUInt32BE(0)],
    [JEQ, 0, 5, Ethertype.ipv6],
    [LDW, 0, 0, 38], // the first half of the destination
    [JEQ, 0, 3, serverBytes(6).readUInt32BE(0)],
    [LDW, 0, 0, 42],
    [JEQ, 0, 1, serverBytes(6).readUInt32BE(4)],
    [RET, 0, 0, FRAME_BYTES],
    [RET, 0, 0, 0],
  ];
}

export function createLinkTestHost(): LinkTestHost {
  let hasRoutes = false;
  return {
    open() {
      // Add the routes each time, because a network manager may have removed them.
      changeRoutes(RTM_NEWROUTE, NLM_F_CREATE);
      hasRoutes = true;
      return openSocket();
    },
    release() {
      if (hasRoutes) removeLinkTestRoutes();
      hasRoutes = false;
    },
  };
}

export function removeLinkTestRoutes(): void {
  changeRoutes(RTM_DELROUTE, 0);
}

/**
 * Adds or deletes blackhole routes for the test's addresses. Without them, a host with IP
 * forwarding would pass the test's packets on to its gateway. The routes are in the `local` table,
 * so that routing daemons do not export them.
 */
function changeRoutes(type: number, flags: number): void {
  using socket = new NetlinkSocket(NETLINK_ROUTE);
  for (const { client } of Object.values(LINK_TEST_ADDRESSES)) {
    const bytes = ipBytes(client);
    const payload = Buffer.concat([
      // struct rtmsg. The prefix is one bit shorter than an address, so that it covers both the
      // test's client address and its server address.
      Uint8Array.of(bytes.length === 4 ? AF_INET : AF_INET6, bytes.length * 8 - 1, 0, 0),
      Uint8Array.of(RT_TABLE_LOCAL, ROUTE_PROTOCOL, 0, RTN_BLACKHOLE),
      u32(0),
      attribute(RTA_DST, bytes),
    ]);
    try {
      socket.acknowledge({ type, flags, payload, what: `change the route to ${client}` });
    } catch (error) {
      // The route is already as wanted, or IPv6 is off. The test works either way.
      if (!(error instanceof KernelError)) throw error;
    }
  }
}

function openSocket(): LinkTestSocket {
  const fd = openConfigured((fd) => {
    check(setSocketOption(fd, SOL_PACKET, PACKET_QDISC_BYPASS, u32(1), 4), 'bypass the qdisc');
    // In a user namespace, the kernel refuses these options. That is ignored, because the default
    // buffer sizes are enough for a few dozen members.
    for (const option of [SO_SNDBUFFORCE, SO_RCVBUFFORCE])
      setSocketOption(fd, SOL_SOCKET, option, u32(BUFFER_BYTES), 4);
    listenOnAll(fd, toServerAddress());
  });
  return {
    mtuOf(name) {
      const request = Buffer.alloc(IFREQ_BYTES);
      request.write(name, 0, IFNAMSIZ - 1);
      return ioctl(fd, SIOCGIFMTU, request) < 0 ? null : request.readInt32LE(IFNAMSIZ);
    },
    send: (index, frame) => void sendFrame(fd, index, frame),
    receive: () => Array.from(received(fd), (frame) => Buffer.from(frame)),
    close: () => closePacketSocket(fd),
  };
}
