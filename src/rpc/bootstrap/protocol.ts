/**
 * The messages of `holdfast bootstrap`: one line each way over TLS on the members' port.
 *
 * A new host does not know the cluster's CA, and so cannot verify a certificate. Each line
 * therefore carries an HMAC, with the key derived from the bootstrap secret. The HMAC covers three
 * things: the message, the sender's side (client or server), and a value that is unique to the TLS
 * connection (its exporter value). So a line cannot be replayed on another connection, or sent back
 * to its sender.
 */
import { createHmac } from 'node:crypto';
import type { TLSSocket } from 'node:tls';
import * as z from 'zod';
import { systemCrypto } from '../../pki/crypto.ts';
import { parseLine } from '../discovery/protocol.ts';

export const EXCHANGE_TIMEOUT_MS = 4_000;
/** Sent in place of a reply, without an HMAC, if the server does not accept the request's HMAC. */
export const refusalLine = 'refused';

const MAX_LINE_CHARS = 16 * 1024;
const MAC_CHARS = 64;
/** A text in a reply. It may have no control characters, because it is printed. */
const text = z.string().regex(/^\P{Cc}{1,1024}$/u);

const replySchema = z.discriminatedUnion('kind', [
  z.object({ kind: z.literal('unconfigured'), session: text, name: text, settings: text }),
  z.object({
    kind: z.literal('member'),
    clusterId: text,
    quorum: z.boolean(),
    members: z.array(z.object({ name: text, address: text })),
  }),
  z.object({ kind: z.literal('token'), token: text, caHash: text }),
  z.object({ kind: z.literal('failed'), reason: text }),
]);

export type BootstrapRequest = 'probe' | 'token';
export type BootstrapReply = z.output<typeof replySchema>;

type Side = 'client' | 'server';
type Channel = Pick<TLSSocket, 'exportKeyingMaterial'>;

export function parseReply(message: string): BootstrapReply | null {
  return replySchema.safeParse(parseLine(message)).data ?? null;
}

export function signLine(channel: Channel, key: string, sender: Side, message: string): string {
  const binding = channel.exportKeyingMaterial(32, 'EXPORTER-holdfast', Buffer.from(sender));
  return createHmac('sha256', key).update(binding).update(message).digest('hex') + message;
}

/** The message in `line`; null unless `sender` signed it with this key on this connection. */
export function verifyLine(
  channel: Channel,
  key: string,
  sender: Side,
  line: string,
): string | null {
  const message = line.slice(MAC_CHARS);
  const expected = signLine(channel, key, sender, message);
  return systemCrypto().timingSafeEqual(line, expected) ? message : null;
}

/** Reads one line and discards what follows. */
export function readLine(socket: TLSSocket): Promise<string> {
  return new Promise((resolve, reject) => {
    let received = '';
    socket.on('error', reject).once('close', () => reject(new Error('connection closed')));
    socket.setEncoding('utf8').on('data', (chunk: string) => {
      received += chunk;
      const end = received.indexOf('\n');
      if (end >= 0) {
        socket.removeAllListeners('data');
        resolve(received.slice(0, end));
      } else if (received.length > MAX_LINE_CHARS) socket.destroy(new Error('message too long'));
    });
  });
}
