/** UDP transport for single-hop (RFC 5881) and multihop (RFC 5883) BFD. */
import { createSocket, type Socket } from 'node:dgram';
import { canonicalIp, splitZone } from '../../base/ip.ts';
import { intBetween, prng } from '../../base/prng.ts';
import { hashOf } from '../../base/rendezvous.ts';
import { bind, check, closeFd, Errno, KernelError, lastErrno, sendTo } from '../libc.ts';
import { attachFilter } from '../packets/packet-socket.ts';
import { MAX_TTL, scopedAddress, withRoutingSocket } from './routing-socket.ts';

const SINGLE_HOP_PORT = 3784;
const MULTIHOP_PORT = 4784;
const sourcePorts = [49152, 65535] as const;
const MAX_BIND_ATTEMPTS = 100;
/**
 * A socket filter adds this to an offset in order to count from the start of the IP header
 * (linux/filter.h).
 */
const SKF_NET_OFF = 2 ** 32 - 0x100000;

type OnPacket = (packet: Buffer) => void;

interface Peer {
  readonly address: string;
  readonly multihop: boolean;
}

export interface BfdSocket {
  send(packet: Buffer): void;
  close(): void;
}

interface Listener {
  readonly socket: Socket;
  /** The callback for each peer's packets, by the peer's address. */
  readonly receivers: Map<string | null, OnPacket>;
}

export class BfdSockets {
  /** The receiving sockets, by local address and port. */
  readonly #listeners = new Map<string, Listener>();

  open(peer: Peer, localAddress: string, onPacket: OnPacket): BfdSocket {
    const port = peer.multihop ? MULTIHOP_PORT : SINGLE_HOP_PORT;
    // For a link-local address, the key includes the interface's index instead of its name. An
    // interface that is recreated keeps its name but gets a new index, so it gets a new key and
    // with it the new listener that it needs.
    const key = scopedAddress(localAddress, port).join();
    const { ip } = splitZone(peer.address);
    const target = scopedAddress(peer.address, port);
    return withRoutingSocket(localAddress, 'udp', (fd): BfdSocket => {
      bindSourcePort(fd, localAddress, peer);
      const listener = this.#listeners.get(key) ?? listen(localAddress, port);
      this.#listeners.set(key, listener);
      listener.receivers.set(ip, onPacket);
      return {
        // A send error is ignored. It has the same effect as a lost packet, which the BFD session
        // detects.
        send: (packet) => void sendTo(fd, packet, packet.length, 0, target, target.length),
        close: () => {
          closeFd(fd);
          listener.receivers.delete(ip);
          if (listener.receivers.size > 0) return;
          listener.socket.close();
          this.#listeners.delete(key);
        },
      };
    });
  }
}

/**
 * Binds a session's socket to its source port. A session must keep that port (RFC 5881, section 4),
 * even when a new process resumes the session after a graceful restart. So the port is derived from
 * the local and the peer's address, and every process computes the same one. If it is taken, every
 * process also tries the same further ports in the same order.
 */
function bindSourcePort(fd: number, localAddress: string, peer: Peer): void {
  const ports = prng(hashOf(`${localAddress} ${peer.address}`));
  for (let attempt = 1; ; attempt++) {
    const source = scopedAddress(localAddress, intBetween(ports, ...sourcePorts));
    if (bind(fd, source, source.length) === 0) return;
    const errno = lastErrno();
    if (errno !== Errno.EADDRINUSE || attempt === MAX_BIND_ATTEMPTS) {
      throw new KernelError(`bind to ${localAddress}`, errno);
    }
  }
}

/**
 * Opens the socket that receives BFD packets. It does not set SO_REUSEADDR, because it could then
 * bind beside a routing daemon on this host, and take that daemon's packets away.
 */
function listen(address: string, port: number): Listener {
  const isSix = address.includes(':');
  return withRoutingSocket(address, 'udp', (fd) => {
    if (port === SINGLE_HOP_PORT) dropForwardedPackets(fd, isSix);
    const local = scopedAddress(address, port);
    check(bind(fd, local, local.length), `listen on UDP port ${port}`);
    const receivers: Listener['receivers'] = new Map();
    const socket = createSocket(isSix ? 'udp6' : 'udp4');
    socket.on('message', (packet, from) =>
      receivers.get(canonicalIp(splitZone(from.address).ip))?.(packet),
    );
    // A receive error is ignored. It has the same effect as a lost packet, which the BFD session
    // detects.
    socket.on('error', () => undefined);
    socket.bind({ fd });
    return { socket, receivers };
  });
}

/**
 * Makes the socket drop packets whose TTL is below 255. Single-hop BFD peers send with 255, so a
 * lower TTL means that a router has forwarded the packet. This needs a socket filter, because
 * IP_MINTTL applies to TCP only and Node.js does not report the TTL.
 */
function dropForwardedPackets(fd: number, isSix: boolean): void {
  const ttlAt = isSix ? 7 : 8;
  attachFilter(fd, [
    [0x30, 0, 0, SKF_NET_OFF + ttlAt], // load the byte
    [0x15, 0, 1, MAX_TTL], // if it differs, skip the next step
    [0x06, 0, 0, 0xffff], // accept
    [0x06, 0, 0, 0], // ignore
  ]);
}
