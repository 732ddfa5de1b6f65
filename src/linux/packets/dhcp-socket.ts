/**
 * Sends and receives DHCP messages on a packet socket instead of a UDP socket, so that UDP port 68
 * stays free for the host's own DHCP client.
 */
import type { Link } from '../../vip/ports.ts';
import { receive } from '../libc.ts';
import {
  closePacketSocket,
  Ethertype,
  type FilterStep,
  listenOn,
  openConfigured,
  sendFrame,
} from './packet-socket.ts';

const MAX_FRAME_BYTES = 1_514;
const FRAMES_PER_READ = 128;

/**
 * The socket listens for all protocols, because such a socket receives frames before tc programs
 * can drop them. The DHCP server Kea makes that necessary. It sends its reply to a REBINDING
 * request to the leased address, which is a VIP. Our responder, the tc program that answers for
 * Service VIPs, would drop that reply.
 */
const ETH_P_ALL = 3;

const TO_CLIENT_PORT: readonly FilterStep[] = [
  [0x28, 0, 0, 12], // ldh: EtherType
  [0x15, 0, 8, Ethertype.ipv4],
  [0x30, 0, 0, 23], // ldb: IP protocol
  [0x15, 0, 6, 17], // jeq UDP
  [0x28, 0, 0, 20], // ldh: flags and fragment offset
  [0x45, 4, 0, 0x3fff], // jset: a fragment
  [0xb1, 0, 0, 14], // ldxb: IP header length
  [0x48, 0, 0, 16], // ldh: destination port
  [0x15, 0, 1, 68],
  [0x06, 0, 0, MAX_FRAME_BYTES],
  [0x06, 0, 0, 0],
];

export interface DhcpSocket {
  send(frame: Uint8Array): void;
  /** Yields the waiting frames for the DHCP client port, up to a limit for each call. */
  receive(): Iterable<Buffer>;
  close(): void;
}

export function openDhcpSocket({ index }: Link): DhcpSocket {
  const fd = openConfigured((fd) => listenOn(fd, index, ETH_P_ALL, TO_CLIENT_PORT));
  const buffer = Buffer.alloc(MAX_FRAME_BYTES);
  return {
    send(frame) {
      const failure = sendFrame(fd, index, frame);
      if (failure !== null) throw new Error(failure);
    },
    *receive() {
      for (let frames = 0; frames < FRAMES_PER_READ; frames++) {
        const length = receive(fd, buffer, buffer.length, 0);
        if (length < 0) return;
        yield buffer.subarray(0, length);
      }
    },
    close: () => closePacketSocket(fd),
  };
}
