/**
 * A synchronous netlink socket: each call returns only after the kernel has replied. The kernel
 * replies within the system call, so nothing else runs on this thread in between. Releasing a VIP
 * depends on this: when the call returns, the kernel must have confirmed that the address is
 * removed.
 *
 * The npm package `netlink` is not used, because it is asynchronous, and because it aborts the
 * process when a multicast queue overflows.
 */

import { assert } from '../../base/assert.ts';
import { OperatingError } from '../../base/errors.ts';
import { nextTurn } from '../../base/slices.ts';
import { AF_NETLINK, SOL_SOCKET } from '../constants.ts';
import {
  check,
  closeFd,
  Errno,
  KernelError,
  lastErrno,
  receive,
  sendTo,
  setSocketOption,
  socket,
} from '../libc.ts';
import {
  decodeMessage,
  encodeMessage,
  HEADER_BYTES,
  Header,
  type MessageVisitor,
  type NetlinkMessage,
  u16At,
  u32At,
  visitMessages,
} from './message.ts';

const SOCK_RAW_CLOEXEC = 3 | 0x80000;
const SO_RCVTIMEO = 20;
const SOL_NETLINK = 270;
/** Linux 4.20: dumps honor the filters in the request. */
const NETLINK_GET_STRICT_CHK = 12;

/** linux/netlink.h */
const NLMSG_ERROR = 2;
const NLMSG_DONE = 3;
const NLM_F_REQUEST = 0x1;
const NLM_F_ACK = 0x4;
const NLM_F_DUMP = 0x300;
/** The listed objects changed while the kernel listed them. */
const NLM_F_DUMP_INTR = 0x10;
export const NLM_F_REPLACE = 0x100;
export const NLM_F_EXCL = 0x200;
export const NLM_F_CREATE = 0x400;

/**
 * The size of the receive buffer. The kernel sends a dump in datagrams ("pages") that fit it.
 * iproute2 uses the same size.
 */
const RECEIVE_BYTES = 32 * 1024;
/**
 * The kernel flags a dump as interrupted if the listed objects change meanwhile, and the dump is
 * then repeated. After this many attempts, the last result is accepted as it is.
 */
const DUMP_ATTEMPTS = 5;
/** Only a bug or a broken kernel leaves a request without an answer for so long. */
const ANSWER_TIMEOUT_SECONDS = 2;

export interface NetlinkRequest {
  readonly type: number;
  /** Further NLM_F_… flags. The socket itself sets REQUEST, ACK and DUMP as needed. */
  readonly flags?: number;
  readonly payload: Uint8Array;
  /** Describes the request in error messages. */
  readonly what: string;
}

type Delimiter = Pick<NetlinkRequest, 'type' | 'payload'>;

export class NetlinkSocket {
  /**
   * The socket's descriptor. It is set to -1 on closing, because the kernel may give the same
   * number to another file at once.
   */
  #fd: number;
  readonly #buffer = Buffer.alloc(RECEIVE_BYTES);
  readonly #kernel = Buffer.alloc(12);
  #sequence = 0;

  /** @param protocol NETLINK_ROUTE is 0, NETLINK_NETFILTER 12. */
  constructor(protocol: number) {
    this.#fd = check(socket(AF_NETLINK, SOCK_RAW_CLOEXEC, protocol), 'open a netlink socket');
    const timeout = Buffer.alloc(16);
    timeout.writeUInt32LE(ANSWER_TIMEOUT_SECONDS, 0);
    check(setSocketOption(this.#fd, SOL_SOCKET, SO_RCVTIMEO, timeout, 16), 'set a receive timeout');
    this.#kernel.writeUInt16LE(AF_NETLINK, 0);
  }

  /** Sends `request` and waits for the ACK. Throws {@link KernelError} on failure. */
  acknowledge(request: NetlinkRequest): void {
    this.#exchange(request, NLM_F_REQUEST | NLM_F_ACK | (request.flags ?? 0), () => undefined);
  }

  /**
   * Like {@link acknowledge}, but sends `request` as a transaction: in one datagram, between the
   * messages `begin` and `end`.
   */
  transact(request: NetlinkRequest, begin: Delimiter, end: Delimiter): void {
    this.#sequence = (this.#sequence + 1) >>> 0;
    // All three messages share one sequence number, because the kernel reports a failed commit as
    // an error of `begin`, and the reader accepts only the current number.
    const encode = ({ type, payload }: Delimiter, flags = 0): Buffer =>
      encodeMessage({ type, flags: NLM_F_REQUEST | flags, sequence: this.#sequence }, payload);
    this.#write(
      Buffer.concat([encode(begin), encode(request, NLM_F_ACK), encode(end)]),
      request.what,
    );
    while (!this.#readPage(request.what, () => undefined));
  }

  /**
   * Sends `request` and returns the kernel's single answer, or null if the kernel only acknowledges
   * it.
   */
  ask(request: NetlinkRequest): NetlinkMessage | null {
    let answer: NetlinkMessage | null = null;
    const flags = NLM_F_REQUEST | NLM_F_ACK | (request.flags ?? 0);
    this.#exchange(request, flags, (page, start, end) => {
      answer = copyOf(page, start, end);
    });
    return answer;
  }

  /** Every object that the kernel lists for `request`. */
  dump(request: NetlinkRequest): NetlinkMessage[] {
    return this.dumpAs(request, (page, start, end) => copyOf(page, start, end));
  }

  /**
   * Like {@link dump}, but passes each message to `convert` without copying it. `convert` must not
   * keep `page`, because the next read overwrites that buffer.
   */
  dumpAs<T>(
    request: NetlinkRequest,
    convert: (page: Buffer, start: number, end: number, position: number) => T,
  ): T[] {
    let results: T[] = [];
    for (let attempt = 0; attempt < DUMP_ATTEMPTS; attempt++) {
      results = [];
      let torn = false;
      const flags = NLM_F_REQUEST | NLM_F_DUMP | (request.flags ?? 0);
      this.#exchange(request, flags, (page, start, end) => {
        if ((u16At(page, start + Header.flags) & NLM_F_DUMP_INTR) !== 0) torn = true;
        results.push(convert(page, start, end, results.length));
      });
      if (!torn) break;
    }
    return results;
  }

  /**
   * Like {@link dump}, but yields to the event loop after each page, so that a long list does not
   * block the thread. Objects that change during the dump may be missing or out of date. The socket
   * must not be used for anything else until the dump has ended.
   */
  async dumpInTurns(
    request: NetlinkRequest,
    onMessage: (message: NetlinkMessage) => void,
  ): Promise<void> {
    this.#send(request, NLM_F_REQUEST | NLM_F_DUMP | (request.flags ?? 0));
    const visit: MessageVisitor = (page, start, end) => onMessage(decodeMessage(page, start, end));
    while (!this.#readPage(request.what, visit)) {
      await nextTurn();
    }
  }

  /** Enables kernel-side filtering of dumps; false if it is not supported. */
  filter(): boolean {
    const on = Buffer.from([1, 0, 0, 0]);
    return setSocketOption(this.#fd, SOL_NETLINK, NETLINK_GET_STRICT_CHK, on, on.length) === 0;
  }

  close(): void {
    if (this.#fd >= 0) closeFd(this.#fd);
    this.#fd = -1;
  }

  [Symbol.dispose](): void {
    this.close();
  }

  #exchange(request: NetlinkRequest, flags: number, visit: MessageVisitor): void {
    this.#send(request, flags);
    while (!this.#readPage(request.what, visit));
  }

  #send({ type, payload, what }: NetlinkRequest, flags: number): void {
    this.#sequence = (this.#sequence + 1) >>> 0;
    this.#write(encodeMessage({ type, flags, sequence: this.#sequence }, payload), what);
  }

  #write(bytes: Buffer, what: string): void {
    check(sendTo(this.#fd, bytes, bytes.length, 0, this.#kernel, this.#kernel.length), what);
  }

  /** Reads one datagram. Returns whether it was the last of the reply. */
  #readPage(what: string, visit: MessageVisitor): boolean {
    let isLast = false;
    visitMessages(this.#receive(what), (page, start, end) => {
      if (isLast || u32At(page, start + Header.sequence) !== this.#sequence) return;
      const type = u16At(page, start + Header.type);
      isLast = type === NLMSG_ERROR || type === NLMSG_DONE;
      if (!isLast) return visit(page, start, end);
      const errno = end - start >= HEADER_BYTES + 4 ? -page.readInt32LE(start + HEADER_BYTES) : 0;
      if (errno > 0) throw new KernelError(what, errno);
    });
    return isLast;
  }

  #receive(what: string): Buffer {
    for (;;) {
      const length = receive(this.#fd, this.#buffer, this.#buffer.length, 0);
      if (length >= 0) {
        assert(length <= this.#buffer.length, 'a netlink answer was cut short');
        return this.#buffer.subarray(0, length);
      }
      const errno = lastErrno();
      if (errno === Errno.EINTR) continue;
      if (errno !== Errno.EAGAIN) throw new KernelError(what, errno);
      throw new OperatingError({
        code: 'kernel-silent',
        message: `${what}: no answer from the kernel in ${ANSWER_TIMEOUT_SECONDS} s`,
      });
    }
  }
}

function copyOf(page: Buffer, start: number, end: number): NetlinkMessage {
  return decodeMessage(Buffer.from(page.subarray(start, end)), 0, end - start);
}
