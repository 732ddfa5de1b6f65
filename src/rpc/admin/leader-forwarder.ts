/**
 * Forwards operations to the leader if this node cannot handle them. A `not-leader` error means
 * that nothing was done, so retrying is safe. Retries hide short elections from callers, such as
 * three hosts that join at once.
 */
import { type Clock, type Millis, sleep } from '../../base/clock.ts';
import { errorCode, OperatingError } from '../../base/errors.ts';
import type { Operations } from '../../cluster/operations.ts';
import type { PeerAddress } from '../../cluster/ports.ts';
import type { TimeValidity } from '../../pki/inspect.ts';
import { samePeer } from '../raft/peer-link.ts';
import type { NodeTls } from '../tls/material.ts';
import { type MemberConnection, memberClient } from './member-client.ts';
import {
  call,
  type OperationArgs,
  type OperationName,
  type OperationResult,
  operationsBy,
} from './operations.ts';

/** How long to keep looking for a leader. This is time enough for several elections. */
const LEADER_PATIENCE_MS: Millis = 3_000;
const RETRY_MS: Millis = 50;

export interface ForwarderOptions {
  readonly local: Operations;
  /** Handles requests from other members, which are never forwarded a second time. */
  readonly forwarded: Operations;
  readonly tls: NodeTls;
  readonly clock: Clock;
  /** A member's address and key; null if unknown. */
  readonly peerOf: (id: string) => PeerAddress | null;
  readonly onTimeAlarm: (nodeId: string, time: TimeValidity) => void;
}

export class Forwarder {
  readonly #options: ForwarderOptions;
  /** Cached connections, by member ID. */
  readonly #connections = new Map<
    string,
    { readonly peer: PeerAddress; readonly client: MemberConnection }
  >();
  #closed = false;

  constructor(options: ForwarderOptions) {
    this.#options = options;
  }

  get clock(): Clock {
    return this.#options.clock;
  }

  /** Every operation, answered here or by the leader. */
  readonly operations: Operations = operationsBy((name, args) => this.perform(name, args, true));

  /**
   * Returns the operations of the member `id`, which does not forward them to the leader. If that
   * member is unknown or unreachable, each operation rejects with `peer-unreachable` and has no
   * effect.
   */
  operationsOf(id: string): Operations {
    if (id === this.#options.tls.nodeId) return this.#options.forwarded;
    return operationsBy(async (name, args) => {
      const peer = this.#options.peerOf(id);
      if (peer === null || this.#closed) throw unknownPeer(id);
      return call(this.#clientTo(peer), name, args);
    });
  }

  /** @param mayForward false for what another node forwarded to us. */
  async perform<K extends OperationName>(
    name: K,
    args: OperationArgs<K>,
    mayForward: boolean,
  ): Promise<OperationResult<K>> {
    const { local, forwarded, clock } = this.#options;
    if (!mayForward) return call(forwarded, name, args);
    const giveUpAt = clock.now() + LEADER_PATIENCE_MS;
    for (;;) {
      try {
        return await call(local, name, args);
      } catch (error) {
        if (!isNotLeader(error)) throw error;
        const answer = await this.#askLeader(name, args, error);
        if (answer !== null) return answer.result;
        if (this.#closed || clock.now() >= giveUpAt) throw error;
        await sleep(clock, RETRY_MS);
      }
    }
  }

  close(): void {
    this.#closed = true;
    for (const { client } of this.#connections.values()) client.close();
    this.#connections.clear();
  }

  /**
   * Sends the operation to the leader that `error` names. Returns null if no leader is known, or if
   * it is unreachable or has stepped down. The operation then had no effect.
   */
  async #askLeader<K extends OperationName>(
    name: K,
    args: OperationArgs<K>,
    error: OperatingError,
  ): Promise<{ readonly result: OperationResult<K> } | null> {
    const leaderId = leaderOf(error);
    const peer = leaderId === null ? null : this.#options.peerOf(leaderId);
    if (peer === null || this.#closed) return null;
    try {
      return { result: await call(this.#clientTo(peer), name, args) };
    } catch (theirs) {
      const again = isNotLeader(theirs) || errorCode(theirs) === 'peer-unreachable';
      if (!again) throw theirs;
      return null;
    }
  }

  #clientTo(peer: PeerAddress): MemberConnection {
    this.#forgetNonMembers();
    const open = this.#connections.get(peer.id);
    if (open !== undefined && samePeer(open.peer, peer)) return open.client;
    open?.client.close();
    const { tls, clock, onTimeAlarm } = this.#options;
    const client = memberClient({ tls, clock, peer, onTimeAlarm });
    this.#connections.set(peer.id, { peer, client });
    return client;
  }

  #forgetNonMembers(): void {
    for (const [id, { client }] of this.#connections) {
      if (this.#options.peerOf(id) !== null) continue;
      client.close();
      this.#connections.delete(id);
    }
  }
}

function unknownPeer(id: string): OperatingError {
  return new OperatingError({
    code: 'peer-unreachable',
    message: `cannot contact the member ${id}: its address is unknown`,
    hint: 'try again in a moment; see `holdfast status`',
  });
}

function isNotLeader(error: unknown): error is OperatingError {
  return error instanceof OperatingError && error.code === 'not-leader';
}

function leaderOf(error: OperatingError): string | null {
  const { leader } = error.facts;
  if (typeof leader !== 'object' || leader === null || !('id' in leader)) return null;
  return typeof leader.id === 'string' ? leader.id : null;
}
