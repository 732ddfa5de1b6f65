/**
 * The C library bindings for this directory, and the error type for failed calls. Buffers are
 * passed by address only for the duration of a call, unless a comment says otherwise.
 */
import koffi from 'koffi';
import { OperatingError } from '../base/errors.ts';
import { AF_UNIX, IFNAMSIZ } from './constants.ts';

/**
 * Functions are looked up in this process instead of in a named library, which works with both
 * glibc and musl.
 */
const library = koffi.load(null);

export const socket: (domain: number, type: number, protocol: number) => number = library.func(
  'int socket(int, int, int)',
);
export const bind: (fd: number, address: Uint8Array, length: number) => number = library.func(
  'int bind(int, const void *, uint32_t)',
);
export const sendTo: (
  fd: number,
  bytes: Uint8Array,
  length: number,
  flags: number,
  to: Uint8Array | null,
  toLength: number,
) => number = library.func('long sendto(int, const void *, size_t, int, const void *, uint32_t)');
export const receive: (fd: number, into: Uint8Array, length: number, flags: number) => number =
  library.func('long recv(int, void *, size_t, int)');
export const receiveFrom: (
  fd: number,
  into: Uint8Array,
  length: number,
  flags: number,
  from: Uint8Array,
  fromLength: Uint32Array,
) => number = library.func('long recvfrom(int, void *, size_t, int, void *, void *)');
export const setSocketOption: (
  fd: number,
  level: number,
  name: number,
  value: Uint8Array,
  length: number,
) => number = library.func('int setsockopt(int, int, int, const void *, uint32_t)');
export const getSocketOption: (
  fd: number,
  level: number,
  name: number,
  value: Uint8Array,
  length: Uint32Array,
) => number = library.func('int getsockopt(int, int, int, void *, void *)');
/** The peer's address is not requested, so accepting a client takes one call. */
export const accept4: (fd: number, from: null, fromLength: null, flags: number) => number =
  library.func('int accept4(int, void *, void *, int)');
export const listenSocket: (fd: number, backlog: number) => number =
  library.func('int listen(int, int)');
export const connectSocket: (fd: number, address: Uint8Array, length: number) => number =
  library.func('int connect(int, const void *, uint32_t)');
type CallWithAddress = (fd: number, address: number, length: number, flags: number) => number;
/**
 * Like {@link receive}, but takes the buffer's memory address. For frequent calls, converting a
 * typed array for C each time would be most of the cost. The result is declared as an int, which is
 * large enough and cheaper to convert than a long.
 */
export const receiveAt: CallWithAddress = library.func('int recv(int, uintptr_t, size_t, int)');
/** send(2), with the buffer's memory address as in {@link receiveAt}. */
export const sendAt: CallWithAddress = library.func('int send(int, uintptr_t, size_t, int)');
export const shutdownSocket: (fd: number, how: number) => number =
  library.func('int shutdown(int, int)');
type SocketNameCall = (fd: number, address: Uint8Array, length: Uint32Array) => number;
export const getSocketName: SocketNameCall = library.func('int getsockname(int, void *, void *)');
export const peerName: SocketNameCall = library.func('int getpeername(int, void *, void *)');
export const epollCreate: (flags: number) => number = library.func('int epoll_create1(int)');
export const epollControl: (
  epoll: number,
  operation: number,
  fd: number,
  event: Uint8Array,
) => number = library.func('int epoll_ctl(int, int, int, const void *)');
export const epollWait: (
  epoll: number,
  events: Uint8Array,
  count: number,
  timeoutMs: number,
) => number = library.func('int epoll_wait(int, void *, int, int)');
export const eventCounter: (initial: number, flags: number) => number =
  library.func('int eventfd(uint, int)');
export const readBytes: (fd: number, into: Uint8Array, length: number) => number = library.func(
  'long read(int, void *, size_t)',
);
export const writeBytes: (fd: number, bytes: Uint8Array, length: number) => number = library.func(
  'long write(int, const void *, size_t)',
);
export const makePipe: (ends: Int32Array, flags: number) => number =
  library.func('int pipe2(void *, int)');
export const controlFd: (fd: number, command: number, argument: number) => number = library.func(
  'int fcntl(int, int, int)',
);
const spliceBytes: (
  from: number,
  fromOffset: null,
  to: number,
  toOffset: null,
  length: number,
  flags: number,
) => number = library.func('long splice(int, void *, int, void *, size_t, uint)');
/** @param flags SPLICE_F_* of bits/fcntl-linux.h */
export function splice(from: number, to: number, length: number, flags: number): number {
  return spliceBytes(from, null, to, null, length, flags);
}
export const ioctl: (fd: number, request: number, argument: Uint8Array) => number = library.func(
  'int ioctl(int, ulong, void *)',
);
export const createMemoryFile: (name: string, flags: number) => number = library.func(
  'int memfd_create(const char *, unsigned int)',
);
export const closeFd: (fd: number) => number = library.func('int close(int)');
const nameOfInterface: (index: number, into: Uint8Array) => string | null = library.func(
  'const char *if_indextoname(uint, void *)',
);
export const clockGetTime: (clock: number, into: Uint32Array) => number = library.func(
  'int clock_gettime(int, void *)',
);
export const processControl: (option: number, argument: number) => number =
  library.func('int prctl(int, ulong)');
export const setScheduler: (pid: number, policy: number, parameters: Int32Array) => number =
  library.func('int sched_setscheduler(int, int, const void *)');
const changeSignalMask: (how: number, set: Uint8Array, old: Uint8Array | null) => number =
  library.func('int sigprocmask(int, const void *, void *)');
export const capget: (header: Uint32Array, data: Uint32Array) => number = library.func(
  'int capget(void *, void *)',
);
export const capset: (header: Uint32Array, data: Uint32Array) => number = library.func(
  'int capset(void *, const void *)',
);
export const adviseMemory: (address: bigint, length: bigint, advice: number) => number =
  library.func('int madvise(uintptr_t, size_t, int)');
/** adjtimex(2); with an empty structure it only returns the state of the clock. */
export const adjustTime: (timex: Uint8Array) => number = library.func('int adjtimex(void *)');
/** Calls bpf(2) through syscall(2), because the C library has no wrapper for it. */
export const syscallBpf: (
  number: number,
  command: number,
  attributes: Uint8Array,
  size: number,
) => number = library.func('long syscall(long, int, void *, uint)');

const errorText: (errno: number) => string = library.func('const char *strerror(int)');

/** The errno(3) values that this directory handles (asm-generic/errno-base.h, errno.h). */
export const Errno = {
  EPERM: 1,
  ENOENT: 2,
  ESRCH: 3,
  EINTR: 4,
  EAGAIN: 11,
  EACCES: 13,
  EEXIST: 17,
  ENODEV: 19,
  EINVAL: 22,
  EADDRINUSE: 98,
  EADDRNOTAVAIL: 99,
  ENETUNREACH: 101,
  ENOBUFS: 105,
  EHOSTUNREACH: 113,
  EOPNOTSUPP: 95,
  EINPROGRESS: 115,
} as const;

/** A failed system call. Branch on `errno`; the message is for display. */
export class KernelError extends OperatingError {
  readonly errno: number;

  constructor(what: string, errno: number) {
    super({
      code: 'kernel-refused',
      message: `${what}: ${errorText(errno)}`,
      ...(errno === Errno.EPERM && {
        hint: 'run as root, or with CAP_NET_ADMIN, CAP_NET_RAW and CAP_BPF',
      }),
    });
    this.errno = errno;
  }
}

/** The errno of the latest C call. Read it before making another call, which may overwrite it. */
export function lastErrno(): number {
  return koffi.errno();
}

/** Returns `result`, or throws {@link KernelError} if it is negative. */
export function check(result: number, what: string): number {
  if (result < 0) throw new KernelError(what, lastErrno());
  return result;
}

/** SOCK_DGRAM | SOCK_CLOEXEC */
const DATAGRAM_SOCKET = 2 | 0x80000;
const [SOL_SOCKET, SO_BINDTODEVICE, SO_BINDTOIFINDEX] = [1, 25, 62];

/**
 * The index of the interface with this name, or 0 if there is none. This avoids if_nametoindex(3),
 * which for a missing name would wait while the kernel runs modprobe.
 */
export function interfaceIndex(name: string): number {
  const bytes = Buffer.from(name);
  if (bytes.length === 0 || bytes.length >= IFNAMSIZ) return 0;
  const fd = socket(AF_UNIX, DATAGRAM_SOCKET, 0);
  if (fd < 0) return 0;
  const index = Buffer.alloc(4);
  if (setSocketOption(fd, SOL_SOCKET, SO_BINDTODEVICE, bytes, bytes.length) === 0) {
    getSocketOption(fd, SOL_SOCKET, SO_BINDTOIFINDEX, index, Uint32Array.of(index.length));
  }
  closeFd(fd);
  return index.readInt32LE();
}

/** The name of the interface with this index; null where there is none. */
export function interfaceName(index: number): string | null {
  const name = new Uint8Array(IFNAMSIZ);
  return nameOfInterface(index, name);
}

/** Runs `action`, ignoring kernel errors in `errnos`. Returns whether it succeeded. */
export function unless(errnos: readonly number[], action: () => void): boolean {
  return resultUnless(errnos, () => void action()) !== null;
}

/** The result of `action`; null if the kernel refuses it with one of `errnos`. */
export function resultUnless<T>(errnos: readonly number[], action: () => T): T | null {
  try {
    return action();
  } catch (error) {
    if (error instanceof KernelError && errnos.includes(error.errno)) return null;
    throw error;
  }
}

/** sigset_t of glibc and musl */
const SIGNAL_SET_BYTES = 128;
const SIG_SETMASK = 2;
const everySignal = new Uint8Array(SIGNAL_SET_BYTES).fill(0xff);

/** Runs `action` with signals blocked on this thread, for calls that a signal would interrupt. */
export function withoutSignals<T>(action: () => T): T {
  const before = new Uint8Array(SIGNAL_SET_BYTES);
  check(changeSignalMask(SIG_SETMASK, everySignal, before), 'hold signals back');
  try {
    return action();
  } finally {
    changeSignalMask(SIG_SETMASK, before, null);
  }
}

/**
 * The memory address of `bytes`, for a pointer field in a kernel structure. The caller must keep a
 * reference to `bytes` until the system call has returned, or the garbage collector may free them.
 */
export function addressOf(bytes: Uint8Array): bigint {
  return koffi.address(bytes);
}

export function missingInterface(name: string): OperatingError {
  const message = `interface ${name} does not exist`;
  return new OperatingError({ code: 'interface-missing', message });
}
