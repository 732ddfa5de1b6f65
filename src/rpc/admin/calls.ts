/** gRPC calls to the local agent over its Unix socket. */
import { Client, credentials, type ServiceError, status } from '@grpc/grpc-js';
import type { Millis } from '../../base/clock.ts';
import { OperatingError } from '../../base/errors.ts';
import type { Operations, StatusRequest } from '../../cluster/operations.ts';
import { MAX_ADMIN_REPLY_BYTES } from '../limits.ts';
import { callUnary } from '../unary.ts';
import { wireOf } from './codec.ts';
import { type AdminConnection, type AdminOptions, agentDown } from './connection.ts';
import { operationsBy } from './operations.ts';

/**
 * The default timeout of a call. It is long enough for a change to be forwarded to the leader and
 * to time out there for lack of a quorum, so that the user sees the leader's error.
 */
const DEFAULT_TIMEOUT_MS: Millis = 10_000;

/**
 * The timeout for this member's own status. It can be short, because that status never waits for a
 * quorum. It has to be, so that `holdfast status` stays fast if the agent is stalled.
 */
const LOCAL_STATUS_TIMEOUT_MS: Millis = 250;

/** The agent must be running. Operations throw the errors listed at `connectAdmin`. */
export function adminCalls(options: AdminOptions): AdminConnection {
  const client = new Client(`unix:${options.socketPath}`, credentials.createInsecure(), {
    'grpc.enable_http_proxy': 0,
    'grpc.enable_channelz': 0,
    'grpc.enable_retries': 0,
    'grpc.use_local_subchannel_pool': 1,
    'grpc.service_config_disable_resolution': 1,
    'grpc.max_receive_message_length': MAX_ADMIN_REPLY_BYTES,
    // The authority of a Unix socket would be its path, which HTTP/2 does not allow.
    'grpc.default_authority': 'localhost',
  });
  const calls = operationsBy(async (name, args) => {
    const wire = wireOf(name);
    const reply = await callUnary({
      client,
      path: wire.path,
      request: wire.writeRequest(args),
      clock: options.clock,
      timeoutMs: isLocalStatus(name, args)
        ? (options.statusTimeoutMs ?? LOCAL_STATUS_TIMEOUT_MS)
        : (options.timeoutMs ?? DEFAULT_TIMEOUT_MS),
      explain: (error) => explain(error, options.socketPath),
    });
    return wire.readReply(reply);
  });
  return { ...calls, close: () => client.close() };
}

function isLocalStatus(name: keyof Operations, args: readonly unknown[]): boolean {
  const request = args[0] as StatusRequest;
  return name === 'status' && !request.linearizable && !('allServices' in request);
}

function explain(error: ServiceError, socketPath: string): OperatingError {
  if (error.code === status.UNAVAILABLE) return agentDown(socketPath, error);
  return new OperatingError({
    code: 'rpc-failed',
    message: `the agent did not answer as expected (${error.details})`,
    cause: error,
  });
}
