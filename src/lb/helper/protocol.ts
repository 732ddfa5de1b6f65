/** Messages between the agent and a forwarding helper process, which runs the same version. */

import type { Marks } from '../../linux/ipvs/forwarder.ts';
import type { Forwarder, ForwardPlan } from '../ports.ts';

export type TableName = 'forward' | 'relay' | 'ipvs';

export type Call =
  /** Installs the plans with these keys ({@link planKey}). Earlier messages carried the plans. */
  | { readonly method: 'set'; readonly keys: readonly string[] }
  | { readonly method: 'installSelfTest'; readonly selfTestPlan: ForwardPlan }
  | { readonly method: 'resetBackend'; readonly args: Parameters<Forwarder['resetBackend']> }
  | { readonly method: 'endIdle'; readonly args: Parameters<Forwarder['endIdle']> }
  | { readonly method: 'release'; readonly address: string; readonly relayed: readonly number[] }
  | { readonly method: 'receive'; readonly address: string }
  | { readonly method: 'retried' }
  | { readonly method: 'counts'; readonly mayLagMs: number };

export type ToHelper =
  /** The first message. */
  | { readonly table: TableName; readonly marks: Marks | undefined }
  | { readonly plan: ForwardPlan }
  | { readonly id: number; readonly call: Call };

export interface Reply {
  readonly id: number;
  readonly result?: unknown;
  readonly error?: string;
}

/** The helper sends this during long work, so that the agent does not take it for hung. */
export const PROGRESS = 'progress';

export type FromHelper = Reply | typeof PROGRESS;

export function planKey({ address, protocol, port }: ForwardPlan): string {
  return `${address} ${protocol} ${port}`;
}
