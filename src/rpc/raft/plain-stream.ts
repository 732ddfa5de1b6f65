/**
 * Carries the control stream (heartbeats and votes) without gRPC, as length-prefixed frames. It
 * uses the same port and TLS handshake as gRPC, and is selected by ALPN. The client's first frame,
 * the greeting, is its advertised address. The server accepts with an empty frame.
 */
import { connect } from 'node:net';
import type { TLSSocket } from 'node:tls';
import { defined } from '../../base/assert.ts';
import type { Clock, Millis } from '../../base/clock.ts';
import { MAX_BACKERS } from '../../raft/message.ts';
import type { NodeId } from '../../raft/types.ts';
import { parseHostPort } from '../address.ts';
import { MAX_CONTROL_BYTES, MAX_ID_CHARS } from '../limits.ts';
import {
  beginTls,
  chainOf,
  judgeMember,
  KEEP_ALIVE_OPTIONS,
  PREFLIGHT_TIMEOUT_MS,
} from '../tls/client.ts';
import type { DialedStream, DialOptions } from './dialed-stream.ts';
import { FrameReader, frameOf } from './frames.ts';

/** The ALPN protocol name. */
export const plainProtocol = 'holdfast-raft/1';

const GREETING_TIMEOUT_MS: Millis = 2_000;

const acceptance = frameOf(new Uint8Array(0));

/**
 * The notices with which a server refuses a client that is not a member. The server sends the key
 * in place of the empty frame that accepts a client. The value explains the notice, and its "it" is
 * the server.
 */
const notices = {
  removed: 'it has removed this member',
  unknown: 'it leads with a quorum, and has no record of this member',
} as const;

export type MembershipNotice = keyof typeof notices;

export class NotMemberError extends Error {
  readonly notice: MembershipNotice;
  /**
   * The leader that sent the notice, and the members that could not vote for another leader at that
   * time.
   */
  readonly backers: readonly NodeId[];

  constructor(notice: MembershipNotice, backers: readonly NodeId[] = []) {
    super(notices[notice]);
    this.notice = notice;
    this.backers = backers;
  }
}

/**
 * Tells a client that it is not a member, and closes the connection. The client's greeting is read
 * first, because closing with unread data would send a TCP reset, and the client might then miss
 * the notice.
 *
 * @param backers this leader, and the members that currently cannot vote for another leader. The
 *   list follows in a second TLS record, because the client recognizes a notice only if it is
 *   alone in the first record.
 */
export function refuseWith(
  notice: MembershipNotice,
  socket: TLSSocket,
  clock: Clock,
  backers: readonly NodeId[] = [],
): void {
  const timer = clock.after(GREETING_TIMEOUT_MS, () => socket.destroy());
  socket.once('close', () => timer.cancel());
  const rest = Buffer.concat(backers.map((id) => frameOf(Buffer.from(id))));
  const end = (): void => void socket.end(rest, () => socket.destroy());
  socket.once('data', () => socket.write(frameOf(Buffer.from(notice)), end));
}

function noticeIn(reply: Buffer): MembershipNotice | undefined {
  return (['removed', 'unknown'] as const).find((it) => reply.equals(frameOf(Buffer.from(it))));
}

function backersIn(record: Buffer): NodeId[] {
  const ids: NodeId[] = [];
  new FrameReader(MAX_ID_CHARS, (id) => ids.push(id.toString())).push(record);
  return ids.slice(0, MAX_BACKERS);
}

export interface PlainDialOptions extends Omit<DialOptions, 'kind' | 'onOpen'> {
  readonly onOpen: () => void;
  /**
   * Bytes to send before the TLS handshake. The handshake starts once the peer has answered them.
   */
  readonly preamble?: Uint8Array;
}

/** Starts an attempt. */
export function dialPlain(options: PlainDialOptions): DialedStream {
  const { tls, clock, peer, advertise, onOpen, onEnd } = options;
  const at = defined(parseHostPort(peer.address), 'an address');
  const socket = connect({ ...at, ...KEEP_ALIVE_OPTIONS });
  let secure: TLSSocket | null = null;
  let over = false;
  let notice: MembershipNotice | undefined;
  const abandon = (): void => {
    over = true;
    deadlineTimer?.cancel();
    secure?.destroy();
    socket.destroy();
  };
  const end = (error: Error | null, backers?: readonly NodeId[]): void => {
    if (over) return;
    abandon();
    onEnd(notice === undefined ? error : new NotMemberError(notice, backers));
  };
  const deadlineTimer = options.preflight
    ? clock.after(PREFLIGHT_TIMEOUT_MS, () => end(new Error('no answer')))
    : null;
  const greet = (stream: TLSSocket): void => {
    if (over) return;
    const refusal = judgeMember(options)(chainOf(stream));
    if (refusal !== null) {
      end(refusal);
    } else if (stream.alpnProtocol === plainProtocol) {
      stream.write(frameOf(Buffer.from(advertise)));
      // Only the server's first reply matters. It is either a notice that refuses us, or the
      // acceptance, after which the server sends nothing else.
      stream.once('data', (reply: Buffer) => {
        notice = noticeIn(reply);
        if (notice === undefined) onOpen();
        else stream.once('data', (record: Buffer) => end(null, backersIn(record)));
      });
    } else {
      end(new Error('unknown protocol'));
    }
  };
  const startHandshake = (): void => {
    const stream = beginTls(socket, tls.context, [plainProtocol, 'h2']);
    secure = stream;
    stream.once('secureConnect', () => greet(stream));
    stream.once('end', () => end(null));
    stream.on('error', end);
    stream.once('close', () => end(new Error('closed by the peer')));
  };
  socket.once('connect', () => {
    deadlineTimer?.cancel();
    tls.tune(socket);
    if (options.preamble === undefined) startHandshake();
    else socket.once('data', startHandshake).write(options.preamble);
  });
  socket.on('error', end);
  socket.once('close', () => end(new Error('closed while connecting')));
  return {
    write: (bytes, onTaken) => void secure?.write(frameOf(bytes), onTaken),
    end(onEnded) {
      if (onEnded !== undefined) secure?.once('close', onEnded);
      secure?.end();
    },
    abandon,
  };
}

export interface PlainEvents {
  /** Receives the client's advertised address. */
  readonly onGreeting: (address: string) => void;
  /** Receives each message as a view into the receive buffer, and must copy whatever it keeps. */
  readonly onMessage: (bytes: Buffer) => void;
  /** The client sent an oversized message, and was disconnected. */
  readonly onTooLong: () => void;
}

/** The server side, on an authenticated connection. */
export function servePlain(socket: TLSSocket, events: PlainEvents): void {
  let greeted = false;
  const reader = new FrameReader(MAX_CONTROL_BYTES, (bytes) => {
    if (greeted) {
      events.onMessage(bytes);
      return;
    }
    greeted = true;
    events.onGreeting(bytes.toString('utf8'));
    socket.write(acceptance);
  });
  socket.on('data', (chunk: Buffer) => {
    if (reader.push(chunk)) return;
    events.onTooLong();
    socket.destroy();
  });
}
