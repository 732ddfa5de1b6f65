/**
 * The packet socket of the Service probe, which tests a Service VIP by sending it a SYN. The socket
 * listens on all interfaces, because the other host's routes decide where the reply arrives. It
 * receives frames before tc and netfilter do. Those have not seen the SYN open a connection, and so
 * may drop the reply.
 */
import {
  type Arrival,
  arrivals,
  closePacketSocket,
  Ethertype,
  type FilterStep,
  FRAME_BYTES,
  listenOnAll,
  openConfigured,
  sendFrame,
  WITHOUT_VLAN_ID,
} from './packet-socket.ts';

/**
 * The upper 16 bits of a probe's TCP sequence number. The reply repeats them in its acknowledgment
 * number, by which the socket's filter recognizes it.
 */
export const PROBE_MARK = 0x4846;
/**
 * The TTL of a probe. The responder, the eBPF program that handles Service VIPs, delivers a packet
 * with this TTL on its own host, and never passes it to another member.
 */
export const PROBE_TTL = 8;

const [LDH, LDB, JEQ, JSET, RET] = [0x28, 0x30, 0x15, 0x45, 0x06];
const SYN_OR_RST = 0x06;

const REPLIES: readonly FilterStep[] = [
  [LDH, 0, 0, 12],
  [JEQ, 0, 2, Ethertype.arp],
  [LDH, 0, 0, 20], // operation
  [JEQ, 17, 18, 2],
  [JEQ, 0, 6, Ethertype.ipv4],
  [LDH, 0, 0, 42], // acknowledgment number
  [JEQ, 0, 15, PROBE_MARK],
  [LDB, 0, 0, 23], // protocol
  [JEQ, 0, 13, 6],
  [LDB, 0, 0, 47], // flags
  [JSET, 10, 11, SYN_OR_RST],
  [JEQ, 0, 10, Ethertype.ipv6],
  [LDB, 0, 0, 20], // next header
  [JEQ, 0, 2, 58],
  [LDB, 0, 0, 54], // ICMPv6 type
  [JEQ, 5, 6, 136],
  [JEQ, 0, 5, 6],
  [LDH, 0, 0, 62], // acknowledgment number
  [JEQ, 0, 3, PROBE_MARK],
  [LDB, 0, 0, 67], // flags
  [JSET, 0, 1, SYN_OR_RST],
  [RET, 0, 0, FRAME_BYTES],
  [RET, 0, 0, 0],
];

export interface ProbeSocket {
  /** Returns whether the frame was sent. */
  send(interfaceIndex: number, frame: Uint8Array): boolean;
  /**
   * The waiting ARP replies, neighbor advertisements, and replies to SYNs that carry {@link
   * PROBE_MARK}.
   */
  receive(): Iterable<Arrival>;
  close(): void;
}

export function openProbeSocket(): ProbeSocket {
  const fd = openConfigured((fd) => {
    // The filter drops frames with a VLAN ID. That loses no reply from one of this host's own
    // VLANs, because the socket receives such a frame again, without its tag, on the VLAN's
    // interface.
    listenOnAll(fd, [...WITHOUT_VLAN_ID, ...REPLIES]);
  });
  return {
    send: (index, frame) => sendFrame(fd, index, frame) === null,
    receive: () => arrivals(fd),
    close: () => closePacketSocket(fd),
  };
}
