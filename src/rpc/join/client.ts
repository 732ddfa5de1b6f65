/**
 * Asks a member to admit this host to the cluster. The joining host knows only the hash of the
 * cluster CA's public key. It sends its join token only after the member has presented a CA with
 * that hash and a node certificate signed by that CA, so an impostor never gets the token.
 */
import { createSecureContext } from 'node:tls';
import { Client, type ServiceError } from '@grpc/grpc-js';
import { JoinReply, JoinRequest, JoinService } from '../../../proto/gen/join.ts';
import { type Clock, type Millis, sleep } from '../../base/clock.ts';
import { OperatingError } from '../../base/errors.ts';
import type { AdmitRequest, AdmitResult } from '../../cluster/operations.ts';
import { loadCa } from '../../pki/ca.ts';
import {
  caHashOf,
  inspectNodeCertificate,
  isSignedBy,
  parseCertificates,
} from '../../pki/inspect.ts';
import { parseHostPort } from '../address.ts';
import { failureText } from '../failure-text.ts';
import { MAX_ADMIN_BYTES } from '../limits.ts';
import { channelOptions } from '../raft/dial.ts';
import { TlsChannelCredentials } from '../tls/channel-credentials.ts';
import { callUnary } from '../unary.ts';
import { fromJoinReply, toJoinRequest } from './codec.ts';
import { judgeByCaHash } from './judge.ts';

/** How long to wait for an answer from the member, which may have to ask its leader. */
const ANSWER_TIMEOUT_MS: Millis = 15_000;
const CONNECT_TIMEOUT_MS: Millis = 3_000;

/**
 * The request is tried several times, because a member that is rate-limiting non-members may accept
 * a later attempt.
 */
const ATTEMPTS = 3;
const PAUSE_MS: Millis = 700;

export interface AdmissionOptions {
  /** `host:port` of any member. */
  readonly address: string;
  /** `sha256:HEX`. */
  readonly caHash: string;
  readonly clock: Clock;
  readonly request: AdmitRequest;
}

/**
 * Joins through `address`. Repeating it with the same key is harmless.
 *
 * @throws OperatingError `bad-ca-hash`, `bad-address`, `peer-unreachable`, `not-holdfast`,
 *   `ca-hash-mismatch`, `certificate-time`, `timeout`, and the cluster's errors (`token-…`, …)
 */
export async function requestAdmission(options: AdmissionOptions): Promise<AdmitResult> {
  if (!/^sha256:[0-9a-f]{64}$/.test(options.caHash)) throw badCaHash(options.caHash);
  if (parseHostPort(options.address) === null) throw badAddress(options.address);
  for (let attempt = 1; ; attempt++) {
    try {
      return await requestOnce(options);
    } catch (error) {
      const again = error instanceof OperatingError && error.code === 'peer-unreachable';
      if (!again || attempt === ATTEMPTS) throw error;
      await sleep(options.clock, PAUSE_MS);
    }
  }
}

async function requestOnce(options: AdmissionOptions): Promise<AdmitResult> {
  const { address, caHash, clock } = options;
  const at = parseHostPort(address) ?? { host: '', port: 0 };
  const credentials = new TlsChannelCredentials({
    // `judge` verifies the member's chain by the CA hash alone, so the system trust store is not
    // needed and is not loaded.
    context: () => createSecureContext({ ca: [], minVersion: 'TLSv1.3' }),
    preflight: { at, timeoutMs: CONNECT_TIMEOUT_MS, clock },
    judge: (chain) => judgeByCaHash(chain, caHash, clock.wallNow()),
  });
  const client = new Client(`dns:${address}`, credentials, {
    ...channelOptions,
    'grpc.max_receive_message_length': MAX_ADMIN_BYTES,
  });
  try {
    const reply = await callUnary({
      client,
      path: JoinService.join.path,
      request: JoinRequest.encode(toJoinRequest(options.request)).finish(),
      clock,
      timeoutMs: ANSWER_TIMEOUT_MS,
      explain: (error) => explain(error, address),
    });
    return checkReply(fromJoinReply(JoinReply.decode(reply)), caHash);
  } catch (error) {
    const { refusal } = credentials;
    throw refusal ?? error;
  } finally {
    client.close();
    credentials.abandon();
  }
}

/**
 * Checks that the reply's certificates fit together. TLS has already proven that the reply comes
 * from the right cluster, so this guards against a broken cluster, not a hostile one.
 */
function checkReply(result: AdmitResult, caHash: string): AdmitResult {
  const ca = loadCa({ certificate: result.caCertificate, key: result.caKey, wallNowMs: null });
  const [leaf] = parseCertificates(result.certificate) ?? [];
  const node = leaf === undefined ? null : inspectNodeCertificate(leaf);
  const fits =
    ca.authorities.map(caHashOf).includes(caHash) &&
    leaf !== undefined &&
    ca.authorities.some((authority) => isSignedBy(leaf, authority)) &&
    node?.nodeId === result.nodeId &&
    node.clusterId === result.clusterId;
  if (fits) return result;
  throw new OperatingError({
    code: 'bad-answer',
    message:
      'the cluster returned a certificate that does not match its CA or the assigned node ID',
    hint: 'check the log of the leader',
  });
}

function explain(error: ServiceError, address: string): OperatingError {
  return new OperatingError({
    code: 'peer-unreachable',
    message: `cannot reach a member at ${address} (${failureText(error.details)})`,
    hint: 'check that the agent is running there and that its port is reachable',
    cause: error,
  });
}

function badCaHash(given: string): OperatingError {
  return new OperatingError({
    code: 'bad-ca-hash',
    message: `${JSON.stringify(given.slice(0, 100))} is not a CA hash (sha256: and 64 hex digits)`,
    hint: 'use the hash that `holdfast token create --print-join-command` prints on a member',
  });
}

function badAddress(given: string): OperatingError {
  return new OperatingError({
    code: 'bad-address',
    message: `${JSON.stringify(given.slice(0, 100))} is not a valid HOST:PORT`,
  });
}
