/**
 * Tells the Service controller which Service VIPs are not served, and why, as `status` finds it.
 */
import type { Millis } from '../../base/clock.ts';
import type { ClusterState } from '../../cluster/state/state.ts';
import { type UnservedVips, unservedVips } from '../../cluster/status/unserved.ts';
import type { Components } from './components.ts';

/**
 * While a VIP is unserved, the cached list is computed again at this interval, even if the
 * replicated state has not changed. The reason why a VIP has no holder also depends on the members'
 * reports, and those are not part of that state.
 */
const REFRESH_MS: Millis = 1_000;

/**
 * Returns a function that lists the unserved VIPs. It caches its result, because the list is part
 * of the controller's configuration, which is checked for changes after every heartbeat round.
 */
export function wireUnserved(c: Components): () => readonly UnservedVips[] {
  const { clock } = c.deps;
  let last: { state: ClusterState; at: Millis; vips: readonly UnservedVips[] } | null = null;
  return () => {
    const view = c.node.view();
    if (last?.state === view.state && (last.vips.length === 0 || view.atMs < last.at + REFRESH_MS))
      return last.vips;
    const problems = c.member.serviceVips.problems();
    // The list is computed as if there were a quorum. A leader whose lease has lapsed for a moment
    // still knows which member each VIP is assigned to, and should not report those VIPs as
    // unserved.
    const facts = { view: { ...view, quorum: true }, local: c.sources, problems };
    const vips = unservedVips({ ...facts, reports: c.hostReports });
    last = { state: view.state, at: clock.now(), vips };
    return vips;
  };
}
