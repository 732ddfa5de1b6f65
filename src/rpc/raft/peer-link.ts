/**
 * The outbound link to one peer. It has a control stream for heartbeats and votes, a log stream for
 * appends, and a further connection for each snapshot.
 *
 * TCP takes many seconds to detect a peer that lost power or its link, and its retransmissions back
 * off. So when several messages have gone unanswered for a second, the control and log streams
 * reconnect. This restores contact soon after the peer returns.
 */

import type { Clock, Millis } from '../../base/clock.ts';
import type { Prng } from '../../base/prng.ts';
import { isDenial } from '../../base/tcp-probe.ts';
import type { PeerAddress } from '../../cluster/ports.ts';
import type { TimeValidity } from '../../pki/inspect.ts';
import type { InstallSnapshot, Message } from '../../raft/message.ts';
import { MAX_CONTROL_BYTES, MAX_MESSAGE_BYTES } from '../limits.ts';
import type { NodeTls } from '../tls/material.ts';
import { encodeMessage, type MessageClass } from './codec.ts';
import type { TransportCounters } from './counters.ts';
import { dialStream } from './dial.ts';
import type { DialOptions } from './dialed-stream.ts';
import { SnapshotSender } from './snapshot-sender.ts';
import { StreamLink } from './stream-link.ts';

const SILENCE_MS: Millis = 1_000;

/** The streams reconnect only if at least this many messages have gone unanswered. */
const SILENCE_MESSAGES = 3;

/**
 * How many messages the control stream may queue. That is a second and a half of heartbeats, and
 * many more messages than an election needs.
 */
const MAX_PENDING_CONTROL_MESSAGES = 32;

/**
 * The limits on the append messages that are queued for a slow peer. Dropping further ones is safe,
 * because the Raft core resends them. The core also has a limit of its own.
 */
const MAX_PENDING_LOG_BYTES = 2 * MAX_MESSAGE_BYTES;
const MAX_PENDING_LOG_MESSAGES = 512;

export interface PeerLinkOptions {
  readonly peer: PeerAddress;
  /** `host:port` at which the peer can reach us. */
  readonly advertise: string;
  readonly tls: NodeTls;
  readonly clock: Clock;
  readonly random: Prng;
  readonly counters: TransportCounters;
  readonly onUnreachable: () => void;
  readonly onSnapshotResult: (ok: boolean) => void;
  readonly onFailure: (error: Error) => void;
  readonly onConnected: () => void;
  readonly onTimeAlarm: (nodeId: string, time: TimeValidity) => void;
}

export class PeerLink {
  readonly peer: PeerAddress;
  readonly #options: PeerLinkOptions;
  readonly #control: StreamLink;
  readonly #log: StreamLink;
  readonly #snapshots: SnapshotSender;
  #lastHeard: Millis | null = null;
  #unansweredSince: Millis | null = null;
  #unanswered = 0;
  #isRefused = false;
  #isDenied = false;

  constructor(options: PeerLinkOptions) {
    this.peer = options.peer;
    this.#options = options;
    this.#control = this.#streamLink('control');
    this.#log = this.#streamLink('log');
    this.#snapshots = new SnapshotSender({
      clock: options.clock,
      dial: (events) => this.#dial('snapshot', events),
      onResult: options.onSnapshotResult,
    });
  }

  /** Whether heartbeats can be sent. */
  get connected(): boolean {
    return this.#control.open;
  }

  /**
   * Whether the peer's host refused the last attempt to connect, which shows that the host is up
   * but runs no agent.
   */
  get isRefused(): boolean {
    return this.#isRefused && !this.connected;
  }

  /** Whether a policy of this host forbade the last attempt to connect. */
  get isDenied(): boolean {
    return this.#isDenied && !this.connected;
  }

  /** When the peer's last message arrived; null if none has. */
  get lastHeard(): Millis | null {
    return this.#lastHeard;
  }

  /** Sends the message, or drops it if it cannot be sent now. Never waits. */
  send(message: Message): void {
    if (message.type === 'snapshot') this.#snapshots.send(message);
    else if (message.type === 'append') this.#sendLog(encodeOpen(message, this.#log));
    else this.#sendControl(encodeOpen(message, this.#control), message.term > 0);
  }

  /** Call when a message from this peer has arrived. */
  heard(): void {
    this.#lastHeard = this.#options.clock.now();
    this.#isRefused = false;
    this.#unansweredSince = null;
    this.#unanswered = 0;
  }

  /**
   * Call when the peer has opened a stream to us. That shows that the peer can be reached again, so
   * any of our streams that is down dials at once.
   */
  called(): void {
    this.#control.nudge();
    this.#log.nudge();
  }

  async close(): Promise<void> {
    this.#snapshots.close();
    await Promise.all([this.#control.close(), this.#log.close()]);
  }

  /**
   * @param expectsTraffic whether the peer should answer this message, so that a lack of answers
   *   suggests a dead connection. It is false for a message that only reports this node's log
   *   history, because such a message usually gets no answer.
   */
  #sendControl(bytes: Uint8Array | null, expectsTraffic: boolean): void {
    if (!this.#count('control', bytes, MAX_CONTROL_BYTES, this.#control) || !expectsTraffic) return;
    const now = this.#options.clock.now();
    this.#unansweredSince ??= now;
    this.#unanswered += 1;
    if (this.#unanswered < SILENCE_MESSAGES || now - this.#unansweredSince < SILENCE_MS) return;
    this.#unansweredSince = null;
    this.#unanswered = 0;
    this.#control.redial();
    this.#log.redial();
  }

  #sendLog(bytes: Uint8Array | null): void {
    // If the append was dropped, tell the Raft core. It then finds out where the peer's log ends,
    // instead of sending further entries that the peer would reject.
    if (!this.#count('log', bytes, MAX_MESSAGE_BYTES, this.#log)) this.#options.onUnreachable();
  }

  #count(
    kind: 'control' | 'log',
    bytes: Uint8Array | null,
    maxBytes: number,
    link: StreamLink,
  ): boolean {
    if (bytes !== null && bytes.length <= maxBytes && link.send(bytes)) return true;
    this.#options.counters.droppedMessages[kind] += 1;
    return false;
  }

  #streamLink(kind: 'control' | 'log'): StreamLink {
    const { clock, random, onUnreachable, onFailure, onConnected } = this.#options;
    return new StreamLink({
      clock,
      random,
      dial: (events) => this.#dial(kind, events),
      maxPendingMessages:
        kind === 'control' ? MAX_PENDING_CONTROL_MESSAGES : MAX_PENDING_LOG_MESSAGES,
      maxPendingBytes: kind === 'control' ? MAX_CONTROL_BYTES * 4 : MAX_PENDING_LOG_BYTES,
      onOpen: kind === 'control' ? onConnected : () => undefined,
      onLost: onUnreachable,
      onFailure: (error) => {
        if (kind === 'control') this.#isRefused = 'code' in error && error.code === 'ECONNREFUSED';
        if (kind === 'control') this.#isDenied = isDenial(error);
        onFailure(error);
      },
    });
  }

  #dial(kind: MessageClass, events: Pick<DialOptions, 'onOpen' | 'onEnd' | 'preflight'>) {
    const { tls, clock, peer, advertise, counters, onTimeAlarm } = this.#options;
    counters.dials += 1;
    return dialStream({ tls, clock, peer, kind, advertise, onTimeAlarm, ...events });
  }
}

/** Encodes the message, or returns null to save that work if the stream would drop it anyway. */
function encodeOpen(
  message: Exclude<Message, InstallSnapshot>,
  link: StreamLink,
): Uint8Array | null {
  return link.canSend ? encodeMessage(message) : null;
}

/** Whether the two peers have the same address and key. */
export function samePeer(left: PeerAddress | undefined, right: PeerAddress | undefined): boolean {
  if (left === undefined || right === undefined) return false;
  return left.address === right.address && left.publicKeyHash === right.publicKeyHash;
}
