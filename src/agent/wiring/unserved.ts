/** Gives the Service controller what `status` finds about Service VIPs. */
import type { Millis } from '../../base/clock.ts';
import type { ClusterState } from '../../cluster/state/state.ts';
import { type UnservedVips, unservedVips } from '../../cluster/status/unserved.ts';
import type { Components } from './components.ts';

/** The reasons for a missing holder also depend on reports, which do not change the state. */
const REFRESH_MS: Millis = 1_000;

/** The result is cached, because the controller's configuration is compared after every round. */
export function wireUnserved(c: Components): () => readonly UnservedVips[] {
  const { clock } = c.deps;
  let last: { state: ClusterState; at: Millis; vips: readonly UnservedVips[] } | null = null;
  return () => {
    const view = c.node.view();
    if (last?.state === view.state && (last.vips.length === 0 || view.atMs < last.at + REFRESH_MS))
      return last.vips;
    const problems = c.member.serviceVips.problems();
    // Without its lease for a moment, this leader still knows the assignments.
    const facts = { view: { ...view, quorum: true }, local: c.sources, problems };
    const vips = unservedVips({ ...facts, reports: c.hostReports });
    last = { state: view.state, at: clock.now(), vips };
    return vips;
  };
}
