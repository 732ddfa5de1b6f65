/**
 * The health endpoints of a Kubernetes API server. A failing or verbose response has one line per
 * check: `[+]ping ok`, `[-]etcd failed: reason withheld`.
 */

/** Check names come from the backend and end up in logs and metric labels, so they are bounded. */
const FAILED_CHECK = /^\[-\]([\w./-]{1,80}) failed/gm;
const MAX_CHECKS = 8;

/**
 * The name of the API server's check that fails from SIGTERM until the server closes its listener.
 */
export const SHUTDOWN_CHECK = 'shutdown';

/**
 * The checks that a response body reports as failed. `shutdown` comes first, so that the limit of
 * `MAX_CHECKS` never cuts it off.
 */
export function failingChecksIn(body: string): readonly string[] {
  const names = new Set([...body.matchAll(FAILED_CHECK)].map(([, name = '']) => name));
  const first = names.delete(SHUTDOWN_CHECK) ? [SHUTDOWN_CHECK] : [];
  return [...first, ...names].slice(0, MAX_CHECKS);
}

export function failsOnlyEtcd(checks: readonly string[]): boolean {
  return checks.length > 0 && checks.every((name) => /^etcd(-|$)/.test(name));
}

/** The same endpoint without its etcd checks; null if `path` does not run any. */
export function pathWithoutEtcd(path: string): string | null {
  if (!/^\/(readyz|livez|healthz)(\?|$)/.test(path) || path.includes('exclude=etcd')) return null;
  return `${path}${path.includes('?') ? '&' : '?'}verbose&exclude=etcd&exclude=etcd-readiness`;
}

/**
 * Whether the response confirms that the etcd check was skipped. That distinguishes an API server
 * from a server that ignores the query of {@link pathWithoutEtcd}.
 */
export function excludedEtcd(body: string): boolean {
  return body.includes('[+]etcd excluded');
}
