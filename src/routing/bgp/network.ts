/**
 * The sockets that BGP and BFD sessions use. Their callbacks never run synchronously from within
 * one of their methods, and never after `close`.
 */
import type { BfdSocket } from '../../linux/sockets/bfd-sockets.ts';
import type { Connection, ConnectionEvents } from '../../linux/sockets/bgp-connection.ts';
import type { BgpPeer } from './ports.ts';

/** Both calls throw if the socket cannot be set up; the error code `no-route` means unreachable. */
export interface BgpNetwork {
  connect(peer: BgpPeer, events: ConnectionEvents): Connection;
  openBfd(peer: BgpPeer, localAddress: string, onPacket: (packet: Buffer) => void): BfdSocket;
}
