/**
 * Checks whether an API server responds. Opening a connection would prove nothing, because the
 * kernel accepts connections even for a hung server. So the probe also sends bytes that are not a
 * valid request. A live TLS server rejects them immediately, while a hung one stays silent.
 */
import type { Socket } from 'node:net';
import type { Clock, Millis } from '../base/clock.ts';
import { probeTcp, type TcpTarget } from '../base/tcp-probe.ts';

const WITHIN_MS: Millis = 2_000;

export async function answers(server: TcpTarget, clock: Clock): Promise<boolean> {
  const outcome = await probeTcp(clock, server, WITHIN_MS, anyResponse);
  return outcome.kind === 'connected' && outcome.reply !== null;
}

function anyResponse(socket: Socket): Promise<true> {
  socket.write('GET /readyz HTTP/1.0\r\n\r\n');
  return new Promise((resolve) => {
    for (const event of ['data', 'end', 'error']) socket.once(event, () => resolve(true));
  });
}
