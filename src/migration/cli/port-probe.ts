/**
 * Classifies how a TCP port responds. Connecting is not enough to tell, because a proxy accepts
 * connections even if its backends fail.
 */
import type { Socket } from 'node:net';
import { connect as startTls } from 'node:tls';
import type { Clock, Millis } from '../../base/clock.ts';
import { errorCode } from '../../base/errors.ts';
import { probeTcp } from '../../base/tcp-probe.ts';

/**
 * `closed` means that the connection was refused, dropped, or ended without data. `open` means that
 * it was accepted, and that no data came.
 */
export type PortResponse = 'closed' | 'open' | 'data' | 'TLS' | `HTTP ${string}xx`;

export interface PortTarget {
  readonly address: string;
  readonly port: number;
  /** The local address; null lets the kernel choose. */
  readonly source: string | null;
  /** False for a port that does not belong to a load balancer. The probe then only connects. */
  readonly sendsData: boolean;
}

const TIMEOUT_MS: Millis = 2_000;

export async function probePort(clock: Clock, target: PortTarget): Promise<PortResponse> {
  if (!target.sendsData) return (await exchange(clock, target, async () => 'open')) ?? 'closed';
  const first = await exchange(clock, target, handshake);
  if (first === null || first === 'TLS') return first ?? 'closed';
  const second = await exchange(clock, target, (socket) => request(socket, target));
  return second === null || second === 'closed' ? first : second;
}

/** Connects, and lets `talk` classify the response. Returns null if the connection fails. */
async function exchange(
  clock: Clock,
  target: PortTarget,
  talk: (socket: Socket) => Promise<PortResponse>,
): Promise<PortResponse | null> {
  const outcome = await probeTcp(clock, target, TIMEOUT_MS, talk);
  return outcome.kind === 'connected' ? (outcome.reply ?? 'open') : null;
}

/** Tries a TLS handshake. Nothing is sent afterwards, so the certificate need not be verified. */
function handshake(socket: Socket): Promise<PortResponse> {
  return new Promise((resolve) => {
    startTls({ socket, rejectUnauthorized: false }, () => resolve('TLS'))
      .on('error', (error) => {
        const code = errorCode(error) ?? '';
        if (!code.startsWith('ERR_SSL')) resolve('closed');
        else resolve(/ALERT|UNRECOGNIZED_NAME/.test(code) ? 'TLS' : 'data');
      })
      .on('close', () => resolve('closed'));
  });
}

function request(socket: Socket, { address }: PortTarget): Promise<PortResponse> {
  const host = address.includes(':') ? `[${address}]` : address;
  socket.write(`HEAD / HTTP/1.0\r\nHost: ${host}\r\nUser-Agent: holdfast-migrate\r\n\r\n`);
  return new Promise((resolve) => {
    socket.on('close', () => resolve('closed'));
    socket.on('data', (chunk: Buffer) => {
      const [, digit] = /^HTTP\/\d\.\d (\d)/.exec(chunk.toString('latin1', 0, 16)) ?? [];
      resolve(digit === undefined ? 'data' : `HTTP ${digit}xx`);
    });
  });
}
