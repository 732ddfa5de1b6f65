/** Stream sockets over raw system calls, for minimal overhead per connection. */
import type { Socket } from 'node:net';
import { getSystemErrorName } from 'node:util';
import type { Millis } from '../../base/clock.ts';
import { OperatingError } from '../../base/errors.ts';
import type {
  Fd,
  ListenerSockets,
  Pipe,
  Poller,
  Result,
  StreamSockets,
} from '../../lb/tcp/sockets.ts';
import { offerListener } from '../bpf/steering.ts';
import {
  IPPROTO_IPV6,
  IPPROTO_TCP,
  SO_REUSEPORT,
  SOL_SOCKET,
  TCP_ESTABLISHED,
  TCP_USER_TIMEOUT,
} from '../constants.ts';
import {
  accept4,
  addressOf,
  bind,
  check,
  closeFd,
  connectSocket,
  controlFd,
  Errno,
  epollControl,
  epollCreate,
  epollWait,
  getSocketOption,
  KernelError,
  lastErrno,
  listenSocket,
  makePipe,
  peerName,
  receiveAt,
  sendAt,
  setSocketOption,
  shutdownSocket,
  socket,
  splice,
} from '../libc.ts';
import { socketDescriptor } from '../process/peer-cred.ts';
import { AF_INET, AF_INET6, localPort, socketAddress } from './socket-address.ts';

/** sys/socket.h, netinet/in.h, netinet/tcp.h, bits/socket_type.h */
const STREAM = 1 | 0x800 | 0x80000; // SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC
const NONBLOCKING = 0x800 | 0x80000;
const SO_REUSEADDR = 2;
const SO_ERROR = 4;
const SO_KEEPALIVE = 9;
const SO_LINGER = 13;
const TCP_NODELAY = 1;
const TCP_KEEPIDLE = 4;
const TCP_KEEPINTVL = 5;
const TCP_KEEPCNT = 6;
const TCP_INFO = 11;
/** An offset in struct tcp_info (linux/tcp.h), whose first byte is the state. */
const LAST_ACK_RECEIVED = 56;
const IPV6_V6ONLY = 26;
const MSG_NOSIGNAL = 0x4000;
const SHUT_WR = 1;
const SHUT_RDWR = 2;

/**
 * How many connections may wait to be accepted. It is large enough for a burst of reconnecting
 * clients. The kernel caps it at somaxconn.
 */
const BACKLOG = 4_096;
/**
 * A connection ends after 30 s without a reply from its peer. On an idle connection, keepalive
 * starts after 20 s and sends two probes 5 s apart. On a busy one, sent data must be acknowledged
 * within the same 30 s (the user timeout of RFC 5482). The kernel applies that timeout to
 * unanswered keepalive probes too (tcp(7)).
 */
const KEEP_ALIVE_SECONDS = 20;
const KEEP_ALIVE_INTERVAL_SECONDS = 5;
const KEEP_ALIVE_PROBES = 2;
const USER_TIMEOUT_MS = 30_000;

/** bits/fcntl-linux.h */
const F_SETPIPE_SZ = 1031;
const SPLICE_MOVE_NONBLOCK = 1 | 2;
/**
 * The size that we request for a pipe. It is the most that an unprivileged process may have by
 * default (pipe-max-size in proc_sys_fs(5)).
 */
const PIPE_BYTES = 1024 * 1024;

/** sys/epoll.h */
const EPOLL_ADD = 1;
const EPOLL_DEL = 2;
const EPOLLIN = 0x1;
const EPOLLOUT = 0x4;
const EPOLLRDHUP = 0x2000;
const EPOLLET = 0x8000_0000;
const EVENTS = 512;
/**
 * The size of struct epoll_event and the offset of its data, in 32-bit words. They depend on the
 * CPU, because the struct has no padding on x86-64, but has on other architectures
 * (linux/eventpoll.h).
 */
const EVENT_WORDS = process.arch === 'x64' ? 3 : 4;
const DATA_WORD = process.arch === 'x64' ? 1 : 2;

const number = new Uint8Array(4);
const numberView = new DataView(number.buffer);
const LINGER_NEVER = Uint8Array.of(1, 0, 0, 0, 0, 0, 0, 0);

function setOption(fd: Fd, level: number, name: number, value: number): number {
  numberView.setInt32(0, value, true);
  return setSocketOption(fd, level, name, number, number.length);
}

/** The options of every connection. Accepted sockets inherit them from the listener (tcp(7)). */
function setConnectionOptions(fd: Fd): void {
  setOption(fd, IPPROTO_TCP, TCP_NODELAY, 1);
  setOption(fd, SOL_SOCKET, SO_KEEPALIVE, 1);
  setOption(fd, IPPROTO_TCP, TCP_KEEPIDLE, KEEP_ALIVE_SECONDS);
  setOption(fd, IPPROTO_TCP, TCP_KEEPINTVL, KEEP_ALIVE_INTERVAL_SECONDS);
  setOption(fd, IPPROTO_TCP, TCP_KEEPCNT, KEEP_ALIVE_PROBES);
  setOption(fd, IPPROTO_TCP, TCP_USER_TIMEOUT, USER_TIMEOUT_MS);
}

/** Applies the same options to a Node socket, unless it is closed. */
export function tuneConnection(connection: Socket): void {
  const fd = socketDescriptor(connection);
  if (fd !== null) setConnectionOptions(fd);
}

/**
 * Creates the functions that open TCP listeners.
 *
 * @param offers an eBPF map in which each listener registers itself. It is given if an sk_lookup
 *   program directs the VIP's connections to the listeners (bpf/steering.ts), and null otherwise.
 */
export function createListenerSockets(offers: Fd | null = null): ListenerSockets {
  const withdrawals = new Map<Fd, () => void>();
  return {
    claim(port) {
      const fd = boundSocket(port);
      return { fd, port: port === 0 ? localPort(fd) : port };
    },
    listen(port) {
      const fd = boundSocket(port);
      setConnectionOptions(fd);
      // Connections that the sk_lookup program directs to this listener keep the VIP's port as
      // their local port. Without SO_REUSEADDR, they would keep a local API server from binding
      // that port.
      if (offers !== null) setOption(fd, SOL_SOCKET, SO_REUSEADDR, 1);
      try {
        check(listenSocket(fd, BACKLOG), `listen on port ${port}`);
        const withdraw = offers === null ? null : offerListener(offers, port, fd);
        if (withdraw !== null) withdrawals.set(fd, withdraw);
        return fd;
      } catch (error) {
        closeFd(fd);
        throw error;
      }
    },
    refuse(listener) {
      withdrawals.get(listener)?.();
      withdrawals.delete(listener);
      shutdownSocket(listener, SHUT_RDWR);
    },
    close(fd) {
      withdrawals.delete(fd);
      closeFd(fd);
    },
  };
}

/**
 * Opens a socket that is bound to `port` on all IPv4 and IPv6 addresses. On a host without IPv6, it
 * is bound to the IPv4 addresses only.
 */
function boundSocket(port: number): Fd {
  const six = socket(AF_INET6, STREAM, 0);
  const fd = six >= 0 ? six : check(socket(AF_INET, STREAM, 0), 'open a socket');
  if (six >= 0) setOption(fd, IPPROTO_IPV6, IPV6_V6ONLY, 0);
  // With SO_REUSEPORT, the port can be bound even if an earlier process has left sockets in
  // TIME_WAIT on it, but only by the same user. SO_REUSEADDR is not used here, because it would let
  // any user bind the port while nothing listens on it.
  setOption(fd, SOL_SOCKET, SO_REUSEPORT, 1);
  const address = socketAddress(six >= 0 ? '::' : '0.0.0.0', port);
  if (bind(fd, address, address.length) === 0) return fd;
  const errno = lastErrno();
  closeFd(fd);
  if (errno !== Errno.EADDRINUSE) throw new KernelError(`bind port ${port}`, errno);
  throw new OperatingError({
    code: 'port-in-use',
    message: `port ${port} is in use`,
  });
}

export function createStreamSockets(): StreamSockets {
  const peer = new Uint8Array(28);
  const peerLength = new Uint32Array(1);
  const info = new Uint8Array(LAST_ACK_RECEIVED + 4);
  const infoView = new DataView(info.buffer);
  const infoLength = new Uint32Array(1);
  const addressOfBytes = rememberAddress();
  return {
    createPoller,
    createPipe,
    addressOf: socketAddress,
    accept: (listener) => orErrno(accept4(listener, null, null, NONBLOCKING)),
    connect(to) {
      const fd = socket(to.length === 28 ? AF_INET6 : AF_INET, STREAM, 0);
      if (fd < 0) return -lastErrno();
      setConnectionOptions(fd);
      if (connectSocket(fd, to, to.length) === 0) return fd;
      const errno = lastErrno();
      if (errno === Errno.EINPROGRESS) return fd;
      closeFd(fd);
      return -errno;
    },
    failure(fd) {
      const length = Uint32Array.of(4);
      const failed = getSocketOption(fd, SOL_SOCKET, SO_ERROR, number, length);
      return failed < 0 ? lastErrno() : numberView.getInt32(0, true);
    },
    nameOf: (errno) => getSystemErrorName(-errno),
    peerAddress(fd) {
      peerLength[0] = peer.length;
      return peerName(fd, peer, peerLength) < 0 ? '' : textOf(peer);
    },
    peerPort(fd) {
      peerLength[0] = peer.length;
      return peerName(fd, peer, peerLength) < 0 ? 0 : ((peer[2] ?? 0) << 8) | (peer[3] ?? 0);
    },
    silentMs(fd) {
      infoLength[0] = info.length;
      const isGone = getSocketOption(fd, IPPROTO_TCP, TCP_INFO, info, infoLength) < 0;
      if (isGone || info[0] !== TCP_ESTABLISHED) return Number.POSITIVE_INFINITY;
      return infoView.getUint32(LAST_ACK_RECEIVED, true);
    },
    receive: (fd, into) => orErrno(receiveAt(fd, addressOfBytes(into), into.length, 0)),
    send: (fd, bytes, length) => orErrno(sendAt(fd, addressOfBytes(bytes), length, MSG_NOSIGNAL)),
    endWriting: (fd) => void shutdownSocket(fd, SHUT_WR),
    close: (fd) => void closeFd(fd),
    reset(fd) {
      setSocketOption(fd, SOL_SOCKET, SO_LINGER, LINGER_NEVER, LINGER_NEVER.length);
      closeFd(fd);
    },
  };
}

/**
 * Returns a function that gives a buffer's memory address. It caches the last result, because
 * nearly all connections use the same buffer.
 */
function rememberAddress(): (bytes: Uint8Array) => number {
  let known: Uint8Array | null = null;
  let address = 0;
  return (bytes) => {
    if (bytes !== known) {
      address = Number(addressOf(bytes));
      known = bytes;
    }
    return address;
  };
}

function orErrno(result: number): Result {
  return result < 0 ? -lastErrno() : result;
}

/**
 * Formats the IP address in a socket address. IPv4 and IPv4-mapped addresses are written in dotted
 * form, and other IPv6 addresses in uncompressed hexadecimal.
 */
function textOf(address: Uint8Array): string {
  const family = (address[0] ?? 0) | ((address[1] ?? 0) << 8);
  if (family === AF_INET) return address.subarray(4, 8).join('.');
  const ip = address.subarray(8, 24);
  const isMapped = ip.subarray(0, 12).join() === '0,0,0,0,0,0,0,0,0,0,255,255';
  if (isMapped) return ip.subarray(12).join('.');
  return Buffer.from(ip)
    .toString('hex')
    .replace(/(.{4})(?=.)/g, '$1:');
}

/** Creates a pipe. If it cannot be enlarged, the default size works too. */
function createPipe(): Pipe | null {
  const ends = new Int32Array(2);
  if (makePipe(ends, NONBLOCKING) < 0) return null;
  const [exit = -1, entry = -1] = ends;
  controlFd(entry, F_SETPIPE_SZ, PIPE_BYTES);
  let held = 0;
  return {
    get held() {
      return held;
    },
    fill(from) {
      const count = orErrno(splice(from, entry, PIPE_BYTES, SPLICE_MOVE_NONBLOCK));
      if (count > 0) held += count;
      return count;
    },
    drain(to) {
      const count = orErrno(splice(exit, to, held, SPLICE_MOVE_NONBLOCK));
      if (count > 0) held -= count;
      return count;
    },
    close() {
      closeFd(entry);
      closeFd(exit);
    },
  };
}

/**
 * A poller based on epoll(7). Each event's 64-bit data holds the descriptor in its lower half, and
 * the caller's tag in its upper half.
 */
function createPoller(): Poller {
  const poll = check(epollCreate(0x80000), 'create an epoll instance');
  const events = new Uint8Array(EVENTS * EVENT_WORDS * 4);
  const words = new Uint32Array(events.buffer);
  const event = new Uint32Array(EVENT_WORDS);
  const eventBytes = new Uint8Array(event.buffer);
  const add = (fd: Fd, tag: number, mask: number): void => {
    event[0] = mask;
    event[DATA_WORD] = fd;
    event[DATA_WORD + 1] = tag;
    check(epollControl(poll, EPOLL_ADD, fd, eventBytes), 'watch a socket');
  };
  return {
    watch: (fd, tag) => add(fd, tag, (EPOLLIN | EPOLLOUT | EPOLLRDHUP | EPOLLET) >>> 0),
    watchListener: (fd, tag) => add(fd, tag, EPOLLIN),
    forget: (fd) => void epollControl(poll, EPOLL_DEL, fd, eventBytes),
    wait(maxMs: Millis, onEvent) {
      const count = epollWait(poll, events, EVENTS, Math.ceil(maxMs));
      if (count < 0 && lastErrno() !== Errno.EINTR) check(count, 'wait for sockets');
      for (let at = 0; at < count * EVENT_WORDS; at += EVENT_WORDS) {
        // The event mask needs no conversion, because `Readiness` uses the same bits as epoll.
        onEvent(words[at + DATA_WORD] ?? 0, words[at + DATA_WORD + 1] ?? 0, words[at] ?? 0);
      }
    },
    close: () => void closeFd(poll),
  };
}
