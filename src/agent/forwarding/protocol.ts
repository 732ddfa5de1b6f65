/** Messages between the agent and its nftables helper process, which runs the same version. */
import type { Forwarder, ForwardPlan } from '../../lb/ports.ts';

export type TableName = 'forward' | 'relay';

export type Call =
  /** The plans have been sent before, and are named by {@link planKey}. */
  | { readonly method: 'set'; readonly keys: readonly string[] }
  | { readonly method: 'sever'; readonly args: Parameters<Forwarder['sever']> }
  | { readonly method: 'endIdle'; readonly args: Parameters<Forwarder['endIdle']> }
  | { readonly method: 'release'; readonly address: string; readonly relayed: readonly number[] }
  | { readonly method: 'receive'; readonly address: string }
  | { readonly method: 'counts'; readonly mayLagMs: number };

export type ToHelper =
  | { readonly plan: ForwardPlan }
  | { readonly id: number; readonly table: TableName; readonly call: Call };

export interface Reply {
  readonly id: number;
  readonly result?: unknown;
  readonly error?: string;
}

/** The helper has completed a transaction, so it does not hang. */
export const PROGRESS = 'progress';

export function planKey({ address, protocol, port }: ForwardPlan): string {
  return `${address} ${protocol} ${port}`;
}
