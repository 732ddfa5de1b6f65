/**
 * The packet socket of the Service probe. It listens on all interfaces, because a reply follows
 * the other host's routes, and ahead of tc and netfilter, to which the reply is unsolicited.
 */
import {
  type Arrival,
  arrivals,
  closePacketSocket,
  Ethertype,
  type FilterStep,
  FRAME_BYTES,
  listenOnAll,
  openPacketSocket,
  sendFrame,
  WITHOUT_VLAN_ID,
} from './packet-socket.ts';

/** The upper half of a probe's sequence number, by which the filter recognizes the reply. */
export const PROBE_MARK = 0x4846;
/** The responder delivers such a packet locally, and never passes it to another member. */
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
  /** The waiting ARP replies, neighbor advertisements and answers to marked SYNs. */
  receive(): Iterable<Arrival>;
  close(): void;
}

export function openProbeSocket(): ProbeSocket {
  const fd = openPacketSocket();
  try {
    // A tagged frame for one of this host's VLAN interfaces arrives again there, without its tag.
    listenOnAll(fd, [...WITHOUT_VLAN_ID, ...REPLIES]);
  } catch (error) {
    closePacketSocket(fd);
    throw error;
  }
  return {
    send: (index, frame) => sendFrame(fd, index, frame) === null,
    receive: () => arrivals(fd),
    close: () => closePacketSocket(fd),
  };
}
