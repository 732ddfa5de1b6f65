/** Messages between the leader's agent and its LAN client process. */
import type { PoolSpec } from '../cluster/spec/spec.ts';
import type { LanRequests, LanState, SetLan } from '../cluster/state/lan.ts';

export interface LanConfig {
  readonly wanted: LanRequests;
  readonly committed: LanState;
  /**
   * Leased addresses that a member may still hold for a Service, or that a UPnP gateway still
   * forwards to. Their leases are not released yet.
   */
  readonly inUse: readonly string[];
  /** The addresses of members and VIPs, which must not be leased for a Service. */
  readonly reserved: readonly string[];
  readonly memberMacs: readonly string[];
  readonly pools: readonly PoolSpec[];
  /** This field and the next are the host's settings of the same names in `agent.yaml`. */
  readonly interface: string | null;
  readonly interfaces: Readonly<Record<string, string>>;
}

/**
 * The agent answers each `change` with `done`, whether or not it could commit the change. If the
 * change results in a new `config`, that message comes before `done`.
 */
export type ToLanClient =
  | { readonly kind: 'config'; readonly config: LanConfig }
  | { readonly kind: 'done' };

export type FromLanClient =
  | { readonly kind: 'change'; readonly change: SetLan }
  | { readonly kind: 'heartbeat'; readonly isIdle: boolean };
