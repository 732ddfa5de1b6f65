/**
 * The join service, which serves hosts that have no certificate yet. Each sends one request on a
 * short-lived connection. Any member accepts the request, and the leader decides on it. Attempts
 * with invalid tokens are rate-limited per address, so that a host that guesses tokens cannot lock
 * out other hosts.
 */

import type { TLSSocket } from 'node:tls';
import {
  type ConnectionInjector,
  Server,
  ServerCredentials,
  type ServerUnaryCall,
  type sendUnaryData,
} from '@grpc/grpc-js';
import { JoinReply, JoinRequest, JoinService } from '../../../proto/gen/join.ts';
import type { Clock } from '../../base/clock.ts';
import { OperatingError } from '../../base/errors.ts';
import { plainAddress } from '../../base/ip.ts';
import type { Operations } from '../../cluster/operations.ts';
import { MAX_JOIN_BYTES } from '../limits.ts';
import { toStatus } from '../operating-errors.ts';
import { rawMethod } from '../raft/service.ts';
import type { Refusals } from '../refusals.ts';
import { AddressBuckets } from '../tls/handshake-gate.ts';
import { fromJoinRequest, toJoinReply } from './codec.ts';

/** How many joining hosts may be connected at once. */
const MAX_CONNECTIONS = 32;

/**
 * The rate limit for invalid join tokens from one address. The burst tolerates typos, and after
 * that a host can guess only ten times per minute.
 */
const failedTokens = { burst: 10, perSecond: 1 / 6 };
const MAX_ADDRESSES = 1_024;

export interface JoinServerOptions {
  /** Handles the request locally or forwards it to the leader. */
  readonly admit: Operations['admit'];
  readonly clock: Clock;
  readonly refusals: Refusals;
}

export class JoinServer {
  readonly #options: JoinServerOptions;
  readonly #server: Server;
  readonly #injector: ConnectionInjector;
  readonly #failures: AddressBuckets;
  readonly #sockets = new Set<TLSSocket>();

  constructor(options: JoinServerOptions) {
    this.#options = options;
    this.#failures = new AddressBuckets(failedTokens, MAX_ADDRESSES);
    this.#server = new Server({
      'grpc.max_receive_message_length': MAX_JOIN_BYTES,
      'grpc.max_concurrent_streams': 1,
      'grpc.max_connection_idle_ms': 5_000,
      'grpc.max_connection_age_ms': 20_000,
      'grpc.max_connection_age_grace_ms': 5_000,
      'grpc.enable_channelz': 0,
    });
    this.#server.addService(
      {
        join: { ...rawMethod, path: JoinService.join.path },
      },
      {
        join: (call: ServerUnaryCall<Uint8Array, Uint8Array>, done: sendUnaryData<Uint8Array>) => {
          this.#join(call).then(
            (reply) => done(null, reply),
            (error: unknown) => done(toStatus(error)),
          );
        },
      },
    );
    this.#injector = this.#server.createConnectionInjector(ServerCredentials.createInsecure());
  }

  /** Serves an established TLS connection without a client certificate. */
  accept(socket: TLSSocket): void {
    if (this.#sockets.size >= MAX_CONNECTIONS) {
      this.#options.refusals.note('too-many-joiners', { from: socket.remoteAddress });
      socket.destroy();
      return;
    }
    this.#sockets.add(socket);
    socket.once('close', () => this.#sockets.delete(socket));
    this.#injector.injectConnection(socket);
  }

  close(): void {
    for (const socket of this.#sockets) socket.destroy();
    this.#server.forceShutdown();
  }

  async #join(call: ServerUnaryCall<Uint8Array, Uint8Array>): Promise<Uint8Array> {
    const from = plainAddress(call.getPeer().replace(/:\d+$/, ''));
    if (!this.#failures.available(from, this.#options.clock.now())) throw tooManyAttempts();
    const request = fromJoinRequest(decode(call.request));
    try {
      return JoinReply.encode(toJoinReply(await this.#options.admit(request))).finish();
    } catch (error) {
      if (error instanceof OperatingError && error.code.startsWith('token-')) {
        this.#failures.take(from, this.#options.clock.now());
        this.#options.refusals.note(error.code, { from, name: request.name.slice(0, 64) });
      }
      throw error;
    }
  }
}

function decode(bytes: Uint8Array): JoinRequest {
  try {
    return JoinRequest.decode(bytes);
  } catch (error) {
    throw new OperatingError({
      code: 'bad-request',
      message: 'the join request cannot be decoded',
      cause: error,
    });
  }
}

function tooManyAttempts(): OperatingError {
  return new OperatingError({
    code: 'too-many-attempts',
    message: 'too many join attempts with an invalid token from this address',
    hint: 'wait a minute, then use a new token from `holdfast token create`',
  });
}
