/**
 * What the agent does after another program has changed this host's firewall rules or routes. The
 * change may have loaded a saved ruleset, which contains outdated copies of our tables.
 */
import { describeError, OperatingError } from '../../base/errors.ts';
import { tableExists } from '../../linux/nftables/nft.ts';
import { currentRuleset } from '../../linux/nftables/nft-monitor.ts';
import { removeUnusedTables } from '../../linux/nftables/unused-tables.ts';
import type { Components } from './components.ts';

export function checkRules(c: Components): void {
  c.lb.hostChanged();
  replaceSavedTables(c);
}

/**
 * Returns a function that looks for outdated copies of our tables. Call it every few seconds,
 * because the agent gets no event for two ways of loading a saved ruleset. One is a load at boot,
 * before the agent started. The other is some loads without `flush ruleset`: the kernel reports
 * those in datagrams that begin with an addition to our tables, and our socket filter drops such
 * datagrams.
 */
export function pollSavedTables(c: Components): () => void {
  let cleanRuleset: number | null = null;
  return () => {
    const ruleset = currentRuleset();
    if (ruleset !== cleanRuleset && !replaceSavedTables(c)) cleanRuleset = ruleset;
  };
}

/**
 * Removes or replaces outdated copies of our tables. Returns true if the fence's tables were among
 * them, in which case the replacement may need another attempt.
 */
function replaceSavedTables(c: Components): boolean {
  // A witness writes no tables, and may lack the privilege to list them.
  if (c.deps.config.role === 'witness' || c.nft.fault !== null) return false;
  const warn = (error: unknown): void =>
    c.deps.log.warn('agent.cleanup-failed', { why: describeError(error) });
  removeUnusedTables().catch(warn);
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
  // A host without a control-plane VIP may never have installed its fence, and the fence then
  // cannot recognize a saved copy of itself. On such a host, any table of the fence counts as a
  // copy.
  const isUnarmed = vips.placed().length === 0;
  const isFound = isCopy || (isUnarmed && (tableExists('netdev') || tableExists('arp')));
  if (!isFound) return false;
  fence.verify?.();
  vips.vip.check();
  return true;
}
