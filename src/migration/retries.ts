/**
 * An old load balancer may retry a failed connection on another server. These findings say whether
 * Holdfast does so too.
 */
import type { OldFrontend } from './balancer.ts';
import { note, type Remark } from './source.ts';

const WITH_PROXY = '`dataPath: proxy` tries another backend at once';

/** One note for each directive that enables retries. */
export function retryNotes(old: OldFrontend): readonly Remark[] {
  const why = fateOfRetries(old);
  if (why === null) return [];
  return (old.retries ?? []).map((directive) => note(directive, directive.what, why));
}

/**
 * Describes how retries will differ after the migration. Returns null if they will not, as for a
 * frontend with the PROXY protocol. Such a frontend gets the `proxy` data path, which retries as
 * the old tool does.
 */
function fateOfRetries({ scheduler, servers, proxyProtocol }: OldFrontend): string | null {
  if (servers.filter(({ backup, disabled }) => !backup && !disabled).length < 2) {
    return 'with one backend in service, a refused connection is not retried';
  }
  if (proxyProtocol !== undefined) return null;
  if (scheduler === 'least-connections') {
    return `least-connections uses ipvs, which cannot retry a refused connection; ${WITH_PROXY}`;
  }
  if (scheduler === 'source-hash') {
    return `with source-hash, nftables cannot retry a refused connection; ${WITH_PROXY}`;
  }
  return `nftables retries only refused connections, after a second or more; ${WITH_PROXY}`;
}
