/**
 * What the agent does after another program has changed this host's firewall rules or routes. The
 * change may have loaded a saved ruleset, which contains outdated copies of our tables.
 */
import { describeError, OperatingError } from '../../base/errors.ts';
import { tableExists } from '../../linux/nftables/nft.ts';
import { currentRuleset } from '../../linux/nftables/nft-monitor.ts';
import { restoreWatchedTables } from '../../linux/nftables/watched-tables.ts';
import type { Components } from './components.ts';

export function checkRules(c: Components): void {
  c.lb.hostChanged();
  replaceSavedTables(c);
}

/**
 * Returns a function that looks for outdated copies of our nftables tables. Call it every few
 * seconds, because the agent gets no event if a saved ruleset is loaded in one of these ways:
 * - It is loaded at boot, before the agent has started.
 * - It is loaded without `flush ruleset`, and the kernel's notification begins with an addition to
 *   our tables. The filter on our netlink socket drops such notifications.
 */
export function pollSavedTables(c: Components): () => void {
  let cleanRuleset: number | null = null;
  return () => {
    const ruleset = currentRuleset();
    if (ruleset !== cleanRuleset && !replaceSavedTables(c)) cleanRuleset = ruleset;
  };
}

/**
 * Removes or replaces outdated copies of our tables. Returns true if it found a copy of the fence's
 * tables. The caller then checks again at its next poll, in case the replacement has failed.
 */
function replaceSavedTables(c: Components): boolean {
  const warn = (error: unknown): void =>
    c.deps.log.warn('agent.cleanup-failed', { why: describeError(error) });
  // A witness writes no tables, and may lack the privilege to list them.
  if (c.deps.config.role === 'witness') return false;
  if (c.nft.fault !== null) return false;
  restoreWatchedTables().catch(warn);
  try {
    return replaceSavedFence(c);
  } catch (error) {
    if (!(error instanceof OperatingError)) throw error;
    warn(error);
    return false;
  }
}

function replaceSavedFence({ guards: { fence }, vips }: Components): boolean {
  const isCopy = fence.hasSavedCopy?.() === true;
  // The fence recognizes a saved copy of its tables only after it has installed its own. On a host
  // without a control-plane VIP, it may never have done so. There, any table with the fence's name
  // counts as a copy.
  const isUnarmed = vips.placed().length === 0;
  const isFound = isCopy || (isUnarmed && (tableExists('netdev') || tableExists('arp')));
  if (!isFound) return false;
  fence.verify?.();
  vips.vip.check();
  return true;
}
