/** What the agent does after another program has changed this host's firewall rules or routes. */
import { describeError } from '../../base/errors.ts';
import { removeUnusedTables } from '../../linux/nftables/unused-tables.ts';
import type { Components } from './components.ts';

export function checkRules(c: Components): void {
  c.lb.hostChanged();
  if (c.nft.fault !== null) return;
  // The change may have been a firewall reload, with a saved ruleset that contains our tables.
  const { fence } = c.guards;
  if (fence.hasSavedCopy?.() === true) {
    c.deps.log.warn('agent.saved-tables-loaded');
    fence.verify?.();
    c.vips.vip.check();
  }
  removeUnusedTables().catch((error: unknown) => {
    c.deps.log.warn('agent.cleanup-failed', { why: describeError(error) });
  });
}
