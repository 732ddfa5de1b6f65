/**
 * Tells the load balancer when this host has claimed or released a control-plane VIP.
 *
 * Suppose that a VIP moves from n1 to n2. n1 must reset the connections that it can no longer
 * serve, so that their clients reconnect. n2 must delete the conntrack entries that it has for the
 * VIP from before the move. Neither may slow down the move itself, so both happen after a delay,
 * and in batches if there are many VIPs.
 */
import type { Clock, Millis } from '../../base/clock.ts';
import type { LbController } from '../../lb/controller.ts';
import { BATCH_PAUSE_MS, BATCH_SIZE } from '../announcing.ts';
import type { VipController } from '../controller.ts';

export interface LbNotifierDeps {
  readonly clock: Clock;
  readonly vip: Pick<VipController, 'onChange' | 'holds'>;
  readonly lb: Pick<LbController, 'receiveClients' | 'releaseClients'>;
  /** How long after a claim the VIP's old conntrack entries are deleted. */
  readonly receiveAfterMs: Millis;
  /**
   * How long after a release the VIP's connections are reset. The next holder needs this host's
   * vote to be elected, and the resets must not delay that vote.
   */
  readonly releaseAfterMs: Millis;
  readonly afterBatch: () => void;
}

export function notifyLbOfMoves(deps: LbNotifierDeps): void {
  const { clock, vip, lb, afterBatch } = deps;
  const queue = (delayMs: Millis, act: (address: string) => void): ((address: string) => void) => {
    const pending: string[] = [];
    const step = (): void => {
      const batch = pending.splice(0, BATCH_SIZE);
      if (pending.length > 0) clock.after(BATCH_PAUSE_MS, step);
      for (const address of batch) act(address);
      afterBatch();
    };
    return (address) => {
      if (pending.push(address) === 1) clock.after(delayMs, step);
    };
  };
  const arrived = queue(deps.receiveAfterMs, (address) => {
    if (vip.holds(address)) lb.receiveClients(address);
  });
  const left = queue(deps.releaseAfterMs, (address) => {
    if (!vip.holds(address)) lb.releaseClients(address);
  });
  vip.onChange(({ address, held }) => (held ? arrived : left)(address));
}
