/**
 * Answers the requests of hosts that run `holdfast bootstrap`. It needs no limit of its own on open
 * connections, because the listener limits their rate, and each one times out.
 */
import type { TLSSocket } from 'node:tls';
import type { Clock } from '../../base/clock.ts';
import type { Refusals } from '../refusals.ts';
import {
  type BootstrapReply,
  type BootstrapRequest,
  EXCHANGE_TIMEOUT_MS,
  readLine,
  refusalLine,
  signLine,
  verifyLine,
} from './protocol.ts';

export interface BootstrapService {
  /** Null if this host has no bootstrap secret. */
  key(): Promise<string | null>;
  reply(request: BootstrapRequest): Promise<BootstrapReply>;
}

/** Serves one established TLS connection. Never rejects. */
export async function serveBootstrap(
  socket: TLSSocket,
  service: BootstrapService,
  clock: Clock,
  refusals?: Refusals,
): Promise<void> {
  const timer = clock.after(EXCHANGE_TIMEOUT_MS, () => socket.destroy());
  socket.once('close', () => timer.cancel());
  try {
    const line = await readLine(socket);
    const key = await service.key();
    const request = key === null ? null : verifyLine(socket, key, 'client', line);
    if (key === null || (request !== 'probe' && request !== 'token')) {
      refusals?.note('bootstrap-refused', { from: socket.remoteAddress });
      socket.end(`${refusalLine}\n`);
      return;
    }
    const reply = JSON.stringify(await service.reply(request));
    socket.end(`${signLine(socket, key, 'server', reply)}\n`);
  } catch {
    // The connection broke. The client reports that, and retries.
    socket.destroy();
  }
}
