/**
 * Sends the loopback datagrams that open and close the nftables fence. An open fence lets the VIPs'
 * frames pass until a timeout, which the datagram's destination port selects.
 */

import type { Millis } from '../../base/clock.ts';
import { OperatingError } from '../../base/errors.ts';
import { parseIp } from '../../base/ip.ts';
import { SOL_SOCKET } from '../constants.ts';
import { check, Errno, lastErrno, sendTo, setSocketOption, socket } from '../libc.ts';
import { u32 } from '../netlink/message.ts';
import { rawNow } from '../process/clock.ts';
import { AF_INET } from '../sockets/socket-address.ts';
import { RENEWAL_ADDRESS, RENEWAL_PRIORITY, SHUT_PORT, STEPS_MS } from './fence-rules.ts';

/** SOCK_DGRAM | SOCK_CLOEXEC */
const SOCKET_TYPE = 2 | 0x80000;
const SO_PRIORITY = 12;

/**
 * The share of the remaining time for which the fence is opened. The rest is a margin: time daemons
 * change the rate of the kernel's clock relative to the agent's, and the kernel's timers count in
 * ticks of 4 ms.
 */
const SLEW_SHARE = 0.9;

export class FenceRenewals {
  readonly socket: number;
  readonly #datagram = Uint8Array.of(0);
  /** struct sockaddr_in; the port is written before each use. */
  readonly #to = Buffer.alloc(16);

  /**
   * @param fd the socket to send on, if another thread's instance has already opened one. By
   *   default a new socket is opened.
   */
  constructor(fd = check(socket(AF_INET, SOCKET_TYPE, 0), 'open a datagram socket')) {
    this.socket = fd;
    this.#to.writeUInt16LE(AF_INET, 0);
    this.#to.set(parseIp(RENEWAL_ADDRESS) ?? [], 4);
  }

  /**
   * Sets the socket priority by which the fence's rules recognize a real renewal. Setting it needs
   * privileges, and the rules ignore datagrams without it, so an ordinary process cannot open the
   * fence.
   */
  setPriority(): void {
    const priority = u32(RENEWAL_PRIORITY.value);
    check(
      setSocketOption(this.socket, SOL_SOCKET, SO_PRIORITY, priority, priority.length),
      'set the socket priority for fence renewals',
    );
  }

  /**
   * Opens the fence until shortly before `deadline`. Returns false if too little time is left for
   * even the shortest timeout.
   */
  open(deadline: Millis): boolean {
    const leftMs = (deadline - rawNow()) * SLEW_SHARE;
    const step = STEPS_MS.findLastIndex((stepMs) => stepMs <= leftMs);
    this.#send(SHUT_PORT + step + 1);
    return step >= 0;
  }

  shut(): void {
    this.#send(SHUT_PORT);
  }

  #send(port: number): void {
    this.#to.writeUInt16BE(port, 2);
    const sent = sendTo(this.socket, this.#datagram, 1, 0, this.#to, this.#to.length);
    if (sent < 0 && lastErrno() === Errno.EPERM) throw unreachable('are blocked');
    check(sent, 'send the renewal of the fence to itself');
  }
}

/** The error for a host firewall that blocks the renewal datagrams. */
export function unreachable(what: string): OperatingError {
  return new OperatingError({
    code: 'fence-unreachable',
    message: `its renewals ${what} on the loopback interface`,
    hint: 'allow all output to lo in the firewall',
  });
}
