/**
 * A client of another member's admin service over mutual TLS, used by followers to call the leader.
 * It establishes the connection before it sends a request. A failure then shows whether the request
 * was never sent, which is always safe to retry, or was sent and may have taken effect.
 */
import { Client, connectivityState, type ServiceError } from '@grpc/grpc-js';
import type { Clock, Millis } from '../../base/clock.ts';
import { errorCode, OperatingError } from '../../base/errors.ts';
import type { Operations } from '../../cluster/operations.ts';
import type { PeerAddress } from '../../cluster/ports.ts';
import type { TimeValidity } from '../../pki/inspect.ts';
import { MAX_ADMIN_REPLY_BYTES } from '../limits.ts';
import { channelOptions } from '../raft/dial.ts';
import { TlsChannelCredentials } from '../tls/channel-credentials.ts';
import { judgeMember } from '../tls/client.ts';
import type { NodeTls } from '../tls/material.ts';
import { callUnary } from '../unary.ts';
import { wireOf } from './codec.ts';
import { operations, operationsBy } from './operations.ts';

const CONNECT_TIMEOUT_MS: Millis = 1_000;
/** A host that accepted the connection is alive, but may need seconds for TLS if it is busy. */
const HANDSHAKE_TIMEOUT_MS: Millis = 5_000;
const CALL_TIMEOUT_MS: Millis = 9_000;
/**
 * For this long after a reply, a connection is used without a ping, because the other end cannot
 * have closed it for a timeout yet.
 */
const TRUSTED_FOR_MS: Millis = 2_000;
/**
 * The method that is called to test a connection. No version of the agent implements it, so every
 * version answers at once with an error and does nothing. That answer proves that the connection
 * works.
 */
const PING_PATH = '/holdfast.Connection/Ping';
const PING_ATTEMPTS = 3;
/**
 * An idle connection is closed after this time. A connection that carries periodic requests is
 * never idle for that long, and so stays open.
 */
const CLOSE_IDLE_MS: Millis = 60_000;

export interface MemberClientOptions {
  readonly tls: NodeTls;
  readonly clock: Clock;
  readonly peer: PeerAddress;
  readonly onTimeAlarm: (nodeId: string, time: TimeValidity) => void;
  /**
   * This host's addresses, if it has found that its data is a copy of another member's, as in a
   * cloned virtual machine. They are sent along, so that the cluster can report the copy.
   */
  readonly copy?: string | null;
}

export type MemberConnection = Operations & { close(): void };

/**
 * Operations of `peer`; a failed connection rejects with `peer-unreachable`, and nothing was done.
 */
export function memberClient(options: MemberClientOptions): MemberConnection {
  const { tls, clock, peer } = options;
  const credentials = new TlsChannelCredentials({
    context: () => tls.context,
    // `tune` sets the socket's timeouts, so that a connection that a partition has broken is not
    // reused for the next command.
    tune: tls.tune,
    preflight: null,
    judge: judgeMember(options),
  });
  const client = new Client(`dns:${peer.address}`, credentials, {
    ...channelOptions,
    'grpc.max_receive_message_length': MAX_ADMIN_REPLY_BYTES,
    'grpc.client_idle_timeout_ms': CLOSE_IDLE_MS,
  });
  let repliedAt: Millis = 0;
  const calls = operationsBy(async (name, args) => {
    const isIdle =
      clock.now() - repliedAt >= TRUSTED_FOR_MS &&
      client.getChannel().getConnectivityState(false) === connectivityState.READY;
    // An idle connection is tested with a ping first, so that the request is not lost on a dead
    // connection. The periodic `observe` operations skip the ping: a lost one is soon repeated
    // anyway, and a ping would double their cost.
    const needsPing = isIdle && operations[name].access !== 'observe';
    await (needsPing ? pinged : connected)(client, credentials, options);
    const wire = wireOf(name);
    const reply = await callUnary({
      client,
      path: wire.path,
      request: wire.writeRequest(args),
      clock,
      timeoutMs: CALL_TIMEOUT_MS,
      forwarded: true,
      copy: options.copy ?? null,
      explain: (error) => brokenOff(error, peer),
    });
    repliedAt = clock.now();
    return wire.readReply(reply);
  });
  return {
    ...calls,
    close() {
      client.close();
      credentials.abandon();
    },
  };
}

/**
 * Connects, and tests the connection. After a network partition, the other end may have closed a
 * connection that still looks open here. The next request would be lost, with an unknown outcome.
 * So a request without any effect goes first, and its failure makes gRPC reconnect.
 */
async function pinged(
  client: Client,
  credentials: TlsChannelCredentials,
  options: MemberClientOptions,
): Promise<void> {
  const { clock, peer } = options;
  for (let attempt = 0; attempt < PING_ATTEMPTS; attempt++) {
    await connected(client, credentials, options);
    const outcome = await callUnary({
      client,
      path: PING_PATH,
      request: Buffer.alloc(0),
      clock,
      timeoutMs: HANDSHAKE_TIMEOUT_MS,
      explain: () => unreachable(peer),
    }).catch(errorCode);
    if (outcome === 'timeout') break;
    if (outcome !== 'peer-unreachable') return;
  }
  throw unreachable(peer);
}

function connected(
  client: Client,
  credentials: TlsChannelCredentials,
  { peer, clock }: MemberClientOptions,
): Promise<void> {
  return new Promise((resolve, reject) => {
    const giveUp = (): void => reject(unreachable(peer));
    // gRPC's own deadline is on the wall clock, which can jump. This timer uses the monotonic
    // clock, and so ends the wait in any case.
    let timer = clock.after(CONNECT_TIMEOUT_MS, () => {
      if (!credentials.hasReached) return giveUp();
      timer = clock.after(HANDSHAKE_TIMEOUT_MS - CONNECT_TIMEOUT_MS, giveUp);
    });
    client.waitForReady(clock.wallNow() + HANDSHAKE_TIMEOUT_MS, (error) => {
      timer.cancel();
      if (error === undefined) resolve();
      else giveUp();
    });
  });
}

function unreachable(peer: PeerAddress): OperatingError {
  return new OperatingError({
    code: 'peer-unreachable',
    message: `member ${peer.address} cannot be reached from here`,
    hint: 'see `holdfast status` on that host, and the network between the two',
  });
}

function brokenOff(error: ServiceError, peer: PeerAddress): OperatingError {
  return new OperatingError({
    code: 'outcome-unknown',
    message: `the connection to member ${peer.address} broke; the outcome is unknown`,
    hint: 'see `holdfast status`, then try again',
    cause: error,
  });
}
