/**
 * The join token that `holdfast kubernetes add-speakers` creates for the speaker pods. The pods
 * read the token from a Kubernetes Secret. The token's description names that Secret, so that any
 * leader knows where to write the token's replacement. Pure.
 */
import { tokenTtlMs } from '../requests.ts';
import type { ClusterState, JoinToken } from './state.ts';

/**
 * The start of the token's description. Tokens from before 0.7.0 have only this text, without a
 * Secret's name, and were not renewed.
 */
const prefix = 'made by add-speakers';
const withSecret = new RegExp(`^${prefix} for ([a-z0-9-]+)/([a-z0-9.-]+)$`);
/**
 * The age at which the token is replaced. It stays valid for much longer, so that workers can still
 * join if renewals fail for a while.
 */
const RENEW_AFTER_MS = 15 * 24 * 3_600_000;

export interface SecretName {
  readonly namespace: string;
  readonly name: string;
}

export function invitationDescription({ namespace, name }: SecretName): string {
  return `${prefix} for ${namespace}/${name}`;
}

export function isInvitation({ description }: Pick<JoinToken, 'description'>): boolean {
  return description.startsWith(prefix);
}

/** The Secret that a token's description names. */
export function secretOf({ description }: Pick<JoinToken, 'description'>): SecretName | undefined {
  const [, namespace, name] = withSecret.exec(description) ?? [];
  return namespace === undefined || name === undefined ? undefined : { namespace, name };
}

/**
 * The Secret that holds the newest token, and when to replace that token. A revoked token is
 * replaced at once.
 */
export function invitationOf({
  tokens,
}: Pick<ClusterState, 'tokens'>): (SecretName & { readonly renewAtWallMs: number }) | undefined {
  const newest = tokens.findLast(isInvitation);
  const secret = newest && secretOf(newest);
  if (newest === undefined || secret === undefined) return undefined;
  const createdWallMs = newest.expiresWallMs - tokenTtlMs.high;
  return { ...secret, renewAtWallMs: newest.revoked ? 0 : createdWallMs + RENEW_AFTER_MS };
}
