/**
 * Messages between the agent's main thread and its standby thread, which renews the lease when the
 * main thread is late.
 */
import type { PeerAddress } from '../cluster/ports.ts';
import type { IssuedMandate } from '../cluster/standby/mandates.ts';
import type { FenceHandles } from '../linux/fence/fence-handles.ts';
import type { TlsMaterial } from '../rpc/tls/material.ts';

/** The first message. */
export interface StandbyStart {
  readonly memory: SharedArrayBuffer;
  readonly fence: FenceHandles;
  readonly material: TlsMaterial;
}

export type ToStandby =
  | { readonly kind: 'mandate'; readonly mandate: IssuedMandate | null }
  | { readonly kind: 'peers'; readonly peers: readonly PeerAddress[] }
  | { readonly kind: 'material'; readonly material: TlsMaterial }
  /**
   * A connection from another member's standby thread. The receiving thread owns the descriptor.
   */
  | { readonly kind: 'connection'; readonly fd: number };

/**
 * The number of voters to which the thread is connected. Sent once the thread has started, and
 * after each change.
 */
export interface StandbyReport {
  readonly connected: number;
}
