/**
 * Tunes the TCP connections between members, so that a peer that disappears is dropped after a few
 * seconds, and lost segments are retransmitted early.
 *
 * The kernel's minimum retransmission timeout (RTO) of 200 ms is as long as a short lease, so one
 * lost segment could let the lease expire. On a LAN, 20 ms is plenty. Linux 6.15 allows setting the
 * minimum per socket (linux/tcp.h). On older kernels, operators can set it per route (`rto_min`)
 * or, since 6.11, globally (`net.ipv4.tcp_rto_min_us`).
 */
import type { Socket } from 'node:net';
import type { Millis } from '../../base/clock.ts';
import { IPPROTO_TCP, TCP_USER_TIMEOUT } from '../constants.ts';
import { setSocketOption } from '../libc.ts';
import { socketDescriptor } from '../process/peer-cred.ts';

const TCP_RTO_MIN_US = 45;
const TCP_DELACK_MAX_US = 46;

const RESEND_MICROSECONDS = 20_000;
/**
 * The longest delay of an ACK. It must stay below the retransmission timeout above, or the peer
 * would take a delayed ACK for a loss.
 */
const ACKNOWLEDGE_MICROSECONDS = 5_000;

/** A connection ends if data or keepalive probes stay unacknowledged for this long. */
const SILENCE_MILLISECONDS = 4_000;

/** Lowers the minimum RTO and the ACK delay. Returns whether the kernel accepted both. */
export function lowerTcpDelays(socket: Socket): boolean {
  giveUpAfter(socket, SILENCE_MILLISECONDS);
  const acknowledges = setOption(socket, TCP_DELACK_MAX_US, ACKNOWLEDGE_MICROSECONDS);
  return setOption(socket, TCP_RTO_MIN_US, RESEND_MICROSECONDS) && acknowledges;
}

/** Ends the connection if sent data stays unacknowledged for this long. */
export function giveUpAfter(socket: Socket, silenceMs: Millis): void {
  setOption(socket, TCP_USER_TIMEOUT, silenceMs);
}

function setOption(socket: Socket, option: number, time: number): boolean {
  const fd = socketDescriptor(socket);
  const value = Buffer.alloc(4);
  value.writeInt32LE(time);
  return fd !== null && setSocketOption(fd, IPPROTO_TCP, option, value, value.length) === 0;
}
