/**
 * The sizes above which a configuration counts as large. The agent splits up or defers the work for
 * a large configuration, so that it still renews its lease in time.
 */

/** Above this many control-plane VIPs, a pass over them gets its own turn of the event loop. */
export const MANY_VIPS = 32;

/**
 * Above this many Service VIPs, choosing their interfaces and claiming them waits in the queue for
 * long work (slices.ts).
 */
export const MANY_SERVICE_VIPS = 512;

/**
 * Above this many backends, the load balancer works in short slices (slices.ts) and in helper
 * processes.
 */
export const MANY_BACKENDS = 256;

/**
 * Once the configuration has this many items, each voter runs a *standby thread*, which keeps the
 * lease alive while the main thread is busy. Members, VIPs, pools, frontends, backends and allowed
 * sources all count as items. A smaller configuration needs no such thread, because it never keeps
 * the main thread busy for long enough to endanger the lease.
 */
export const STANDBY_FROM_ITEMS = 100;

export function hasManyBackends(frontends: readonly { backends: readonly unknown[] }[]): boolean {
  const total = frontends.reduce((sum, { backends }) => sum + Math.max(1, backends.length), 0);
  return total > MANY_BACKENDS;
}
