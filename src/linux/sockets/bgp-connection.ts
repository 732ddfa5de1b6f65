/**
 * The TCP connection to a BGP peer. It is opened with system calls, because Node.js cannot set the
 * TCP MD5 key before it sends the SYN.
 */
import { Socket } from 'node:net';
import type { Clock, Millis } from '../../base/clock.ts';
import { errorCode, OperatingError } from '../../base/errors.ts';
import { formatIp, type IpFamily, splitZone } from '../../base/ip.ts';
import { IPPROTO_TCP, RT_SCOPE_UNIVERSE } from '../constants.ts';
import {
  bind,
  check,
  connectSocket,
  Errno,
  getSocketName,
  KernelError,
  lastErrno,
  setSocketOption,
} from '../libc.ts';
import { type AddressRow, listAddresses, NETLINK_ROUTE } from '../netlink/rtnetlink.ts';
import { NetlinkSocket } from '../netlink/socket.ts';
import { linkIndex, scopedAddress, withRoutingSocket } from './routing-socket.ts';
import { socketAddress } from './socket-address.ts';
import { giveUpAfter } from './tcp-options.ts';

const TCP_MD5SIG = 14;
/** linux/if_addr.h. A temporary IPv6 address and a secondary IPv4 address have the same flag. */
const IFA_F_TEMPORARY = 0x01;
const IFA_F_DEPRECATED = 0x20;
const IFA_F_TENTATIVE = 0x40;
/**
 * How long reading pauses after a large read. Without the pause, a peer that sends a full routing
 * table could take the CPU time that BFD and the other BGP sessions need.
 */
const READ_PAUSE_MS: Millis = 5;
const BULK_BYTES = 4096;
/**
 * The connection ends if the peer accepts no data for this long, or for the hold time if that is
 * longer. A peer that has stopped reading would otherwise keep routes that we have withdrawn (RFC
 * 9687).
 */
const MIN_SEND_TIMEOUT_MS: Millis = 30_000;

interface Peer {
  /** The peer's address. A link-local address includes its interface, as in `fe80::1%eth1`. */
  readonly address: string;
  readonly port: number;
  readonly sourceAddress?: string;
  readonly holdTimeSeconds: number;
}

export interface ConnectionEvents {
  onData(bytes: Buffer): void;
  /** @param code an errno name such as `ECONNREFUSED`, or `EOF`. */
  onClose(code: string): void;
}

export type NextHops = Readonly<Record<IpFamily, string | null>>;

export interface Connection {
  /** Both addresses have a zone, as in `fe80::1%eth1`, if they are link-local. */
  readonly peerAddress: string;
  readonly localAddress: string;
  /** Whether the TCP handshake has completed. Data sent earlier is queued. */
  isConnected(): boolean;
  /**
   * The next hop to announce for each address family. Normally that is the connection's local
   * address. If that address is link-local, or belongs to the other family, another address of the
   * same interface is used.
   */
  nextHops(): NextHops;
  send(bytes: Buffer): void;
  close(): void;
}

export function connectBgp(
  clock: Clock,
  peer: Peer,
  password: string | undefined,
  events: ConnectionEvents,
): Connection {
  const { socket, localAddress } = withRoutingSocket(peer.address, 'tcp', (fd) => {
    startConnect(fd, peer, password);
    const { zone } = splitZone(peer.address);
    const localAddress = localAddressOf(fd) + (zone === null ? '' : `%${zone}`);
    return { localAddress, socket: new Socket({ fd }) };
  });
  let isConnected = false;
  let isClosed = false;
  let nextHops = nextHopsOf(localAddress, []);
  const closed = (code: string): void => {
    if (!isClosed) events.onClose(code);
  };
  socket.setNoDelay(true);
  giveUpAfter(socket, Math.max(MIN_SEND_TIMEOUT_MS, peer.holdTimeSeconds * 1_000));
  socket.on('error', (error) => closed(errorCode(error) ?? 'EIO'));
  socket.on('end', () => closed('EOF'));
  socket.on('data', (bytes: Buffer) => {
    if (isClosed) return;
    // Pause only after large reads. A small read may be followed by a NOTIFICATION, in which the
    // peer says why it ends the session. If the peer reset the connection during a pause, that
    // message would be lost unread.
    if (bytes.length > BULK_BYTES) {
      socket.pause();
      clock.after(READ_PAUSE_MS, () => socket.resume());
    }
    events.onData(bytes);
  });
  return {
    peerAddress: peer.address,
    localAddress,
    isConnected: () => isConnected,
    nextHops() {
      try {
        nextHops = nextHopsOf(localAddress, interfaceAddresses(localAddress));
      } catch {
        // Listing the host's addresses can fail while they change. Keep using the next hops that
        // were found last time.
      }
      return nextHops;
    },
    send(bytes) {
      socket.write(bytes, (error) => {
        isConnected ||= !error;
      });
    },
    close() {
      isClosed = true;
      socket.destroy();
    },
  };
}

function startConnect(fd: number, { address, port, sourceAddress }: Peer, password?: string): void {
  if (password !== undefined) {
    // struct tcp_md5sig: a 128-byte address, flags, prefix length, key length, interface, key.
    const option = Buffer.alloc(216);
    option.set(socketAddress(splitZone(address).ip, 0));
    option.writeUInt16LE(Buffer.byteLength(password), 130);
    option.write(password, 136);
    check(setSocketOption(fd, IPPROTO_TCP, TCP_MD5SIG, option, option.length), 'enable TCP MD5');
  }
  if (sourceAddress !== undefined) {
    const source = socketAddress(sourceAddress, 0);
    check(bind(fd, source, source.length), `bind to the source address ${sourceAddress}`);
  }
  const target = scopedAddress(address, port);
  if (connectSocket(fd, target, target.length) === 0) return;
  const errno = lastErrno();
  if (errno === Errno.ENETUNREACH || errno === Errno.EHOSTUNREACH) {
    throw new OperatingError({ code: 'no-route', message: `no route to ${address}` });
  }
  if (errno !== Errno.EINPROGRESS) throw new KernelError(`connect to ${address}`, errno);
}

function localAddressOf(fd: number): string {
  const [name, length] = [new Uint8Array(28), Uint32Array.of(28)];
  check(getSocketName(fd, name, length), 'read the local address');
  return formatIp(length[0] === 28 ? name.slice(8, 24) : name.slice(4, 8));
}

function nextHopsOf(local: string, rows: readonly AddressRow[]): NextHops {
  const [isSix, isLinkLocal] = [local.includes(':'), local.includes('%')];
  return {
    4: isSix ? bestAddress(rows, 4) : local,
    6: isSix && !isLinkLocal ? local : bestAddress(rows, 6),
  };
}

/**
 * Chooses a next hop among an interface's addresses. It prefers the oldest address that is neither
 * deprecated nor temporary. A deprecated address is a poor choice, because after a prefix change
 * the old address stays for hours, although the router no longer routes it. /32 and /128 addresses
 * are never chosen, because they may be VIPs.
 */
function bestAddress(rows: readonly AddressRow[], family: IpFamily): string | null {
  const usable = rows.filter(
    ({ address, prefixLength, scope, flags }) =>
      address.includes(':') === (family === 6) &&
      prefixLength < (family === 6 ? 128 : 32) &&
      scope === RT_SCOPE_UNIVERSE &&
      (flags & IFA_F_TENTATIVE) === 0,
  );
  // The kernel lists IPv6 addresses newest first.
  if (family === 6) usable.reverse();
  const penalty = ({ flags }: AddressRow): number => flags & (IFA_F_DEPRECATED | IFA_F_TEMPORARY);
  return usable.sort((left, right) => penalty(left) - penalty(right))[0]?.address ?? null;
}

function interfaceAddresses(local: string): readonly AddressRow[] {
  const { ip, zone } = splitZone(local);
  using netlink = new NetlinkSocket(NETLINK_ROUTE);
  const rows = listAddresses(netlink);
  const link = zone === null ? rows.find(({ address }) => address === ip)?.index : linkIndex(zone);
  return rows.filter(({ index }) => index === link);
}
