/**
 * Messages between the agent and its BGP process. Deadlines can be passed as they are, because both
 * processes read CLOCK_MONOTONIC_RAW.
 */
import type { Millis } from '../../base/clock.ts';
import type { BgpPeer, BgpSessionStatus, RouteAttributes } from './ports.ts';

export interface RouteBatch {
  readonly attributes: RouteAttributes;
  readonly addresses: readonly string[];
}

export type ToBgp =
  | { readonly kind: 'peers'; readonly peers: readonly BgpPeer[] }
  | { readonly kind: 'routes'; readonly group: string; readonly batches: readonly RouteBatch[] }
  | {
      readonly kind: 'renew';
      readonly group: string;
      readonly deadline: Millis;
      readonly isLasting?: boolean;
    }
  | { readonly kind: 'begin-restart' | 'end-restart' }
  | { readonly kind: 'graceful-shutdown'; readonly isOn: boolean }
  | { readonly kind: 'heartbeat' }
  | { readonly kind: 'stop' };

export type SessionReport = Pick<
  BgpSessionStatus,
  'peer' | 'reason' | 'detail' | 'families' | 'bfd' | 'gracefulRestart' | 'prefixes'
>;

export type FromBgp =
  /** Sent at the start, after each change, and every {@link REPORT_EVERY_MS}. */
  | { readonly kind: 'sessions'; readonly sessions: readonly SessionReport[] }
  /**
   * Tells the agent, once it is heard from again, that it was silent for `forMs`. Meanwhile the
   * routes of all groups were withdrawn, except for groups that were renewed with `isLasting`.
   */
  | { readonly kind: 'stalled'; readonly forMs: Millis };

export const REPORT_EVERY_MS: Millis = 500;
export const connecting = { reason: 'connecting', detail: 'connecting' } as const;

/**
 * How long the agent may be silent before its routes are withdrawn: the shortest BFD detection time
 * of the peers, or infinity without BFD.
 */
export function stallLimitMs(peers: readonly BgpPeer[]): Millis {
  const limiting = peers.filter(({ ignoresStalls }) => !ignoresStalls);
  return Math.min(...limiting.flatMap(({ bfd }) => (bfd ? [bfd.intervalMs * bfd.multiplier] : [])));
}
