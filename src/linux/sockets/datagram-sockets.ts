/**
 * The UDP listeners of a VIP. They are bound to the VIP itself, even while another host holds it,
 * so that their replies have the VIP as their source. With any other source, conntrack would not
 * recognize a reply, and could not undo the NAT that redirected the request to the listener.
 */
import { OperatingError } from '../../base/errors.ts';
import type { Fd, ListenerSockets } from '../../lb/tcp/sockets.ts';
import { IPPROTO_IP, IPPROTO_IPV6, SO_REUSEPORT, SOL_SOCKET } from '../constants.ts';
import {
  bind,
  check,
  closeFd,
  connectSocket,
  Errno,
  KernelError,
  lastErrno,
  setSocketOption,
  socket,
} from '../libc.ts';
import { AF_INET, AF_INET6, localPort, socketAddress } from './socket-address.ts';

/** bits/socket_type.h: SOCK_DGRAM | SOCK_NONBLOCK | SOCK_CLOEXEC */
const DATAGRAM = 2 | 0x800 | 0x80000;
/** sys/socket.h, netinet/in.h, linux/in6.h */
const IP_TRANSPARENT = 19;
const IPV6_TRANSPARENT = 75;
const ONE = Uint8Array.of(1, 0, 0, 0);
/**
 * The port of the discard service (RFC 863). A socket is connected to it only in order to refuse
 * other datagrams, and nothing is ever sent there.
 */
const DISCARD_PORT = 9;

/** @param address the VIP to bind to */
export function createDatagramListeners(address: string): ListenerSockets {
  const isSix = address.includes(':');
  // To refuse datagrams and still keep the port, connect the socket to an unused peer. A connected
  // socket accepts only its peer's datagrams, so the kernel rejects all others.
  const refuse = (fd: Fd): void => {
    const discardAddress = socketAddress(isSix ? '::1' : '127.0.0.1', DISCARD_PORT);
    check(connectSocket(fd, discardAddress, discardAddress.length), 'reserve a port');
  };
  return {
    claim(port) {
      const fd = boundSocket(address, port);
      try {
        refuse(fd);
        return { fd, port: port === 0 ? localPort(fd) : port };
      } catch (error) {
        closeFd(fd);
        throw error;
      }
    },
    listen: (port) => boundSocket(address, port),
    refuse,
    close: (fd) => void closeFd(fd),
  };
}

function boundSocket(address: string, port: number): Fd {
  const isSix = address.includes(':');
  const fd = check(socket(isSix ? AF_INET6 : AF_INET, DATAGRAM, 0), 'open a socket');
  // A transparent socket can bind the VIP even while another host holds it. Setting that option
  // needs a capability. A failure is ignored, because the socket can still bind an address that
  // this host has.
  if (isSix) setSocketOption(fd, IPPROTO_IPV6, IPV6_TRANSPARENT, ONE, ONE.length);
  else setSocketOption(fd, IPPROTO_IP, IP_TRANSPARENT, ONE, ONE.length);
  setSocketOption(fd, SOL_SOCKET, SO_REUSEPORT, ONE, ONE.length);
  const to = socketAddress(address, port);
  if (bind(fd, to, to.length) === 0) return fd;
  const errno = lastErrno();
  closeFd(fd);
  if (errno !== Errno.EADDRINUSE) throw new KernelError(`bind ${address}, port ${port}`, errno);
  throw new OperatingError({
    code: 'port-in-use',
    message: `UDP port ${port} is in use`,
  });
}
