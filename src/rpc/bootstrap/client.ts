/** Sends one bootstrap request to a peer. */
import { connect } from 'node:tls';
import type { Clock } from '../../base/clock.ts';
import { describeError, errorCode } from '../../base/errors.ts';
import type { HostPort } from '../address.ts';
import { bootstrapProtocol } from '../listener.ts';
import {
  type BootstrapReply,
  type BootstrapRequest,
  EXCHANGE_TIMEOUT_MS,
  parseReply,
  readLine,
  refusalLine,
  signLine,
  verifyLine,
} from './protocol.ts';

/** Never rejects. Every reply other than `failed` comes from a host that has the key. */
export async function callPeer(
  { host, port }: HostPort,
  request: BootstrapRequest,
  key: string,
  clock: Clock,
): Promise<BootstrapReply> {
  const socket = connect({
    host,
    port,
    minVersion: 'TLSv1.3',
    ALPNProtocols: [bootstrapProtocol],
    // The certificate is not verified, because the HMAC on the reply authenticates the server.
    ca: [],
    rejectUnauthorized: false,
  });
  const timer = clock.after(EXCHANGE_TIMEOUT_MS, () => socket.destroy(new Error('timeout')));
  socket.once('secureConnect', () => socket.write(`${signLine(socket, key, 'client', request)}\n`));
  try {
    const line = await readLine(socket);
    if (line === refusalLine) return failed('has a different bootstrap secret, or none');
    const message = verifyLine(socket, key, 'server', line);
    if (message === null) return failed('did not prove that it has the bootstrap secret');
    return parseReply(message) ?? failed('sent a reply that this version does not support');
  } catch (error) {
    const cause = errorCode(error) ?? describeError(error);
    if (cause.endsWith('NO_APPLICATION_PROTOCOL')) return failed('does not support bootstrap');
    return failed(`is unreachable (${cause})`);
  } finally {
    timer.cancel();
    socket.destroy();
  }
}

function failed(reason: string): BootstrapReply {
  return { kind: 'failed', reason };
}
