/** The credentials of a health check: a client certificate, a bearer token, or both. */
import type { CredentialsSpec } from './spec.ts';

export const credentialFields = ['certFile', 'keyFile', 'tokenFile'] as const;

type Draft = { readonly [Field in keyof CredentialsSpec]?: string | undefined };

/** The fields that are set. */
export function credentialsOf(check: Draft): CredentialsSpec {
  return Object.fromEntries(
    credentialFields.flatMap((key) => (check[key] ? [[key, check[key]]] : [])),
  );
}

export function credentialProblems(path: string, check: Draft, isVerified: boolean): string[] {
  const problems: string[] = [];
  if ((check.certFile === undefined) !== (check.keyFile === undefined)) {
    problems.push(`${path}: certFile and keyFile must be set together`);
  }
  const used = credentialFields.find((key) => check[key] !== undefined);
  if (used !== undefined && !isVerified) {
    problems.push(`${path}.${used}: is only sent to a verified server; set ${path}.caFile`);
  }
  return problems;
}
