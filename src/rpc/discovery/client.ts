/**
 * Asks the members in turn for the list of API servers, for a host that is not a member. The token
 * is sent only to a member whose certificate chain matches the CA hash that this host was given.
 */
import { connect, type Socket } from 'node:net';
import { createSecureContext } from 'node:tls';
import type { Clock, Millis } from '../../base/clock.ts';
import { errorCode, OperatingError } from '../../base/errors.ts';
import type { ApiServers } from '../../cluster/api-servers.ts';
import { caHashOf } from '../../pki/inspect.ts';
import { parseHostPort } from '../address.ts';
import { issuerIn, judgeByCaHash } from '../join/judge.ts';
import { beginTls, chainOf } from '../tls/client.ts';
import { MAX_ANSWER_BYTES, MAX_QUESTION_PORTS, parseAnswer, serversProtocol } from './protocol.ts';

/** How long to wait for one member before trying the next. A live one needs milliseconds. */
const ANSWER_TIMEOUT_MS: Millis = 4_000;

export interface AskOptions {
  /** `host:port` of each member that is known. */
  readonly members: readonly string[];
  readonly token: string;
  /** `sha256:HEX`. */
  readonly caHash: string;
  readonly clock: Clock;
  readonly watch?: Watch;
  /** The frontend ports of interest. The member may leave all others out of its answer. */
  readonly onlyPorts?: readonly number[];
}

/** Keeps the connection open after the first answer, if the member supports that. */
export interface Watch {
  readonly signal: AbortSignal;
  readonly onUpdate: (servers: ApiServers) => void;
  /** Called when the connection has ended, unless the caller has ended it through `signal`. */
  readonly onEnd: () => void;
}

/**
 * Returns the first reply. If all members fail, throws the most informative error: an invalid token
 * takes precedence over an unreachable member.
 *
 * @throws OperatingError `peer-unreachable`, `not-holdfast`, `ca-hash-mismatch`,
 *   `certificate-time`, `bad-answer`, and the member's errors (`token-…`, …)
 */
export async function askApiServers(options: AskOptions): Promise<ApiServers> {
  const failures: OperatingError[] = [];
  for (const address of options.members) {
    try {
      return await askMember(address, options);
    } catch (error) {
      if (!(error instanceof OperatingError)) throw error;
      failures.push(error);
    }
  }
  const reported = failures.find(({ code }) => code.startsWith('token-'));
  throw (
    reported ??
    failures.find(({ code }) => code !== 'peer-unreachable') ??
    noMemberAnswered(failures)
  );
}

function askMember(address: string, options: AskOptions): Promise<ApiServers> {
  const { clock, caHash, token, watch, onlyPorts } = options;
  const ports = onlyPorts && onlyPorts.length <= MAX_QUESTION_PORTS ? onlyPorts : undefined;
  const at = parseHostPort(address);
  if (at === null) return Promise.reject(unreachable(address, 'not a valid host:port'));
  return new Promise((resolve, reject) => {
    const socket = connect({ ...at, keepAlive: true, keepAliveInitialDelay: 5_000 });
    let presentedHash = caHash;
    const end = (outcome: ApiServers | OperatingError, staysOpen = false): void => {
      timer.cancel();
      if (!staysOpen) socket.destroy();
      if (outcome instanceof OperatingError) reject(outcome);
      else resolve(withPin(outcome, presentedHash === caHash ? null : presentedHash));
    };
    const timer = clock.after(ANSWER_TIMEOUT_MS, () => end(unreachable(address, 'no answer')));
    socket.once('error', (error) => end(unreachable(address, describeSocketError(error))));
    socket.once('connect', () => {
      requestServers(socket, {
        address,
        end,
        token,
        ports,
        watch,
        judge: (chain) => {
          const issuer = issuerIn(chain);
          if (issuer !== undefined) presentedHash = caHashOf(issuer);
          return judgeByCaHash(chain, caHash, clock.wallNow(), true);
        },
      });
    });
  });
}

/**
 * Sets `caHash` in the answer to the hash of the cluster's new CA, or leaves it out if the CA was
 * not rotated. The caller derives that hash from the certificate chain that it has verified. A hash
 * that the member has put into its reply is not trusted, and is dropped.
 */
function withPin({ caHash: _, ...servers }: ApiServers, caHash: string | null): ApiServers {
  return caHash === null ? servers : { ...servers, caHash };
}

interface Conversation {
  readonly address: string;
  readonly token: string;
  readonly judge: (chain: ReturnType<typeof chainOf>) => OperatingError | null;
  readonly watch: Watch | undefined;
  readonly ports: readonly number[] | undefined;
  readonly end: (outcome: ApiServers | OperatingError, staysOpen?: boolean) => void;
}

function requestServers(
  socket: Socket,
  { address, token, ports, judge, end, watch }: Conversation,
): void {
  // `judge` compares the member's chain with the CA hash, so the system trust store is not loaded.
  const context = createSecureContext({ ca: [], minVersion: 'TLSv1.3' });
  const secure = beginTls(socket, context, [serversProtocol]);
  secure.on('error', (error) => {
    const isRefused = errorCode(error)?.includes('NO_APPLICATION_PROTOCOL') === true;
    end(isRefused ? badAnswer(address) : unreachable(address, describeSocketError(error)));
  });
  secure.once('secureConnect', () => {
    const refusal = judge(chainOf(secure));
    if (refusal !== null) end(refusal);
    else if (secure.alpnProtocol !== serversProtocol) end(badAnswer(address));
    else secure.write(`${JSON.stringify({ token, ports, ...(watch && { watch: true }) })}\n`);
  });
  let isWatching = false;
  const onLine = (line: string): void => {
    const answer = parseAnswer(line);
    if (answer === null) end(badAnswer(address));
    else if ('refusal' in answer) end(new OperatingError(answer.refusal));
    else if (isWatching) watch?.onUpdate(withPin(answer.servers, null));
    else {
      isWatching = answer.watching === true && watch?.signal.aborted === false;
      if (isWatching) watch?.signal.addEventListener('abort', () => secure.destroy());
      end(answer.servers, isWatching);
    }
  };
  let partial = '';
  secure.setEncoding('utf8').on('data', (text: string) => {
    const lines = `${partial}${text}`.split('\n');
    partial = lines.pop() ?? '';
    // Each answer is complete, so only the newest matters.
    const newest = lines.at(-1);
    if (partial.length > MAX_ANSWER_BYTES) end(badAnswer(address));
    else if (newest !== undefined) onLine(newest);
  });
  secure.once('end', () => end(badAnswer(address)));
  secure.once('close', () => {
    if (isWatching && watch?.signal.aborted === false) watch.onEnd();
  });
}

const reasons: Readonly<Record<string, string>> = {
  ECONNREFUSED: 'connection refused',
  ECONNRESET: 'connection closed',
  EHOSTUNREACH: 'host unreachable',
  ENETUNREACH: 'host unreachable',
  ETIMEDOUT: 'no answer',
  ENOTFOUND: 'the name does not resolve',
};

function describeSocketError(error: Error): string {
  const code = errorCode(error);
  return reasons[code ?? ''] ?? code ?? error.message;
}

function unreachable(address: string, why: string): OperatingError {
  return new OperatingError({
    code: 'peer-unreachable',
    message: `no member answers at ${address} (${why})`,
    hint: 'check that the agent is running there and that its port is reachable',
    facts: { address, why },
  });
}

function noMemberAnswered(failures: readonly OperatingError[]): OperatingError {
  const [first] = failures;
  if (first !== undefined && failures.length === 1) return first;
  const each = failures.map(({ facts }) => `${facts.address} (${facts.why})`).join(', ');
  return new OperatingError({
    code: 'peer-unreachable',
    message: `no member answers: ${each || 'none is known'}`,
    hint: 'check that the agents are running and that their port is reachable',
  });
}

function badAnswer(address: string): OperatingError {
  return new OperatingError({
    code: 'bad-answer',
    message: `the member at ${address} gave an answer that this version does not understand`,
    hint: 'install the same version on both hosts',
  });
}
