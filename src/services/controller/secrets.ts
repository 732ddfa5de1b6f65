/**
 * Reads BGP passwords from Secrets. Each Secret is polled by name instead of being watched, so the
 * only permission needed is `get` on those names. No error or log message contains a Secret's
 * content.
 */
import type { V1Secret } from '@kubernetes/client-node';
import type { SecretReference } from '../../cluster/spec/routing.ts';
import { type Api, ApiError } from './client.ts';

/**
 * A Secret must have this type. That keeps a BGPPeer from using other credentials, such as a token,
 * as its password.
 */
const secretType = 'kubernetes.io/basic-auth';
/** The kernel's limit for a TCP MD5 key, TCP_MD5SIG_MAXKEYLEN. */
const MAX_PASSWORD_BYTES = 80;

export type SecretResult = { readonly password: string } | { readonly problem: string };

export function secretKey({ namespace, name }: SecretReference): string {
  return `${namespace}/${name}`;
}

export async function readPassword(api: Api, reference: SecretReference): Promise<SecretResult> {
  const { namespace, name } = reference;
  const failure = (what: string): SecretResult => ({
    problem: `the Secret ${secretKey(reference)} ${what}`,
  });
  let secret: V1Secret;
  try {
    secret = await api.call('GET', `/api/v1/namespaces/${namespace}/secrets/${name}`);
  } catch (error) {
    if (!(error instanceof ApiError)) throw error;
    if (error.status === 404) return failure('does not exist');
    if (error.status !== 403) return failure(`cannot be read (HTTP ${error.status})`);
    return failure("cannot be read: grant the controller's ServiceAccount `get` on it");
  }
  if (secret.type !== secretType) return failure(`must have the type ${secretType}`);
  const password = Buffer.from(secret.data?.password ?? '', 'base64')
    .toString()
    .trim();
  return /^[^\n\ufffd]+$/.test(password) && Buffer.byteLength(password) <= MAX_PASSWORD_BYTES
    ? { password }
    : failure(`must have a key \`password\` with one line of 1 to ${MAX_PASSWORD_BYTES} bytes`);
}
