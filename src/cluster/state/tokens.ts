/**
 * Tokens, in kubeadm's form `abcdef.0123456789abcdef`: a public ID and a secret. Only a hash is
 * stored, so someone who reads the log, a snapshot or a backup cannot use it to join.
 *
 * A prefix limits what the token is good for. If the prefix is a role, such as `voter-`, a host can
 * join only in that role. With `local-`, the token can only list the API servers. The limit cannot
 * be evaded: the hash covers the prefix, so it cannot be cut off, and a version that does not know
 * a prefix rejects the token.
 */
import { defined } from '../../base/assert.ts';
import { OperatingError } from '../../base/errors.ts';
import type { Crypto } from '../ports.ts';
import { isoTime } from '../spec/duration.ts';
import type { ClusterState, JoinToken, Member } from './state.ts';

/** A token is valid either for joining or for `holdfast local`. */
export type TokenUse = 'join' | 'local';

export type JoinRole = Member['joinsAs'];

export const joinRoles: readonly JoinRole[] = ['voter', 'witness', 'speaker'];

const localPrefix = 'local-';
const tokenPattern = /^(?:local-|voter-|witness-|speaker-)?[a-z0-9]{6}\.[a-z0-9]{16}$/;
const alphabet = 'abcdefghijklmnopqrstuvwxyz0123456789';
const ID_LENGTH = 6;
const SECRET_LENGTH = 16;

export interface TokenProblem {
  readonly code: 'token-unknown' | 'token-expired' | 'token-used-up' | 'token-revoked';
  readonly message: string;
  readonly hint: string;
}

const HOUR_MS = 3_600_000;

/**
 * How long a token lives unless the operator says otherwise.
 *
 * Each voter gets the CA's key, so a token that admits voters expires soon after the planned hosts
 * have joined. A token without a role admits voters too. A worker uses its token for `holdfast
 * local` as long as it exists, which is a small risk, because that token can only read addresses.
 */
export const defaultTokenTtlMs: Readonly<Record<TokenUse | JoinRole, number>> = {
  join: 2 * HOUR_MS,
  voter: 2 * HOUR_MS,
  witness: 24 * HOUR_MS,
  speaker: 24 * HOUR_MS,
  local: 10 * 365 * 24 * HOUR_MS,
};

/** A new token: 83 bits of secret. */
export function generateToken(crypto: Crypto, use: TokenUse | JoinRole = 'join'): string {
  const letters = randomLetters(crypto, ID_LENGTH + SECRET_LENGTH);
  const prefix = use === 'join' ? '' : `${use}-`;
  return `${prefix}${letters.slice(0, ID_LENGTH)}.${letters.slice(ID_LENGTH)}`;
}

export function tokenUse(tokenOrId: string): TokenUse {
  return tokenOrId.startsWith(localPrefix) ? 'local' : 'join';
}

/** The role that a token, or its id, is bound to; null if the joiner may choose. */
export function tokenRole(tokenOrId: string): JoinRole | null {
  return joinRoles.find((role) => tokenOrId.startsWith(`${role}-`)) ?? null;
}

/** Whether a host can join with this token as a voter or a witness. */
export function admitsVotingMembers(tokenOrId: string): boolean {
  return tokenUse(tokenOrId) === 'join' && tokenRole(tokenOrId) !== 'speaker';
}

function randomLetters(crypto: Crypto, count: number): string {
  // Bytes from the largest multiple of 36 upwards are discarded. Taking them modulo 36 would make
  // the alphabet's first letters more likely than the rest.
  const usable = 256 - (256 % alphabet.length);
  let letters = '';
  while (letters.length < count) {
    const hex = crypto.randomHex(count);
    for (let at = 0; at < hex.length && letters.length < count; at += 2) {
      const byte = Number.parseInt(hex.slice(at, at + 2), 16);
      if (byte < usable) letters += alphabet.charAt(byte % alphabet.length);
    }
  }
  return letters;
}

const hints = {
  join: 'with `holdfast token create --print-join-command`',
  local: 'with `holdfast token create --local`',
} as const satisfies Record<TokenUse, string>;

/**
 * The public part of a token.
 * @throws OperatingError `token-malformed`
 */
export function tokenId(token: string, use: TokenUse = 'join'): string {
  const isToken = tokenPattern.test(token);
  if (isToken && tokenUse(token) === use) return token.slice(0, token.indexOf('.'));
  const form = use === 'join' ? 'abcdef.0123456789abcdef' : 'local-abcdef.0123456789abcdef';
  const other =
    use === 'join'
      ? 'this token is only valid for `holdfast local` and cannot be used to join'
      : 'this is a join token, which `holdfast local` does not accept';
  const name = use === 'join' ? 'join token' : 'token for `holdfast local`';
  throw new OperatingError({
    code: 'token-malformed',
    message: isToken ? other : `this is not a ${name}, which looks like ${form}`,
    hint: `create one on a member ${hints[use]}`,
  });
}

export interface TokenInit {
  readonly token: string;
  readonly expiresWallMs: number;
  readonly uses: number | null;
  readonly description: string;
}

export function storedToken(crypto: Crypto, init: TokenInit): JoinToken {
  return {
    id: tokenId(init.token, tokenUse(init.token)),
    secretHash: crypto.sha256Hex(init.token),
    expiresWallMs: init.expiresWallMs,
    usesLeft: init.uses,
    description: init.description,
    revoked: false,
  };
}

/** Why a stored token is invalid at this wall time; null if it is valid. */
export function checkToken(
  token: JoinToken | undefined,
  nowWallMs: number,
  use: TokenUse = 'join',
): TokenProblem | null {
  const hint = `create a new one on a member ${hints[use]}`;
  const kind = use === 'join' ? 'join token' : 'token';
  if (token === undefined) {
    return { code: 'token-unknown', message: `the cluster does not know this ${kind}`, hint };
  }
  if (token.revoked) {
    return { code: 'token-revoked', message: `the ${kind} ${token.id} was revoked`, hint };
  }
  if (token.expiresWallMs <= nowWallMs) {
    const when = isoTime(token.expiresWallMs);
    return { code: 'token-expired', message: `the ${kind} ${token.id} expired at ${when}`, hint };
  }
  if (token.usesLeft !== null && token.usesLeft <= 0) {
    const message = `the ${kind} ${token.id} has no uses left`;
    return { code: 'token-used-up', message, hint };
  }
  return null;
}

/**
 * The stored token that matches `presented`. A wrong secret and an unknown ID get the same error
 * after the same time, so that a caller cannot tell which IDs exist.
 *
 * @throws OperatingError token-malformed, token-unknown, token-revoked, token-expired,
 *   token-used-up
 */
export function authenticateToken(
  crypto: Crypto,
  state: ClusterState,
  presented: string,
  nowWallMs: number,
  use: TokenUse = 'join',
): JoinToken {
  const id = tokenId(presented, use);
  const known = state.tokens.find((token) => token.id === id);
  const hash = crypto.sha256Hex(presented);
  const expected = known?.secretHash ?? crypto.sha256Hex('');
  const genuine = crypto.timingSafeEqual(hash, expected) && known !== undefined;
  const problem = checkToken(genuine ? known : undefined, nowWallMs, use);
  if (problem !== null) throw new OperatingError(problem);
  return defined(known, 'the authenticated token');
}
