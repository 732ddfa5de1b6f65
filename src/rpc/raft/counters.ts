/** Transport counters, by which tests see what has happened. */
import type { MessageClass } from './codec.ts';

export interface TransportCounters {
  /** Connection attempts. */
  dials: number;
  readonly droppedMessages: Record<MessageClass, number>;
  receivedSnapshotBytes: number;
}

export function zeroCounters(): TransportCounters {
  const droppedMessages = { control: 0, log: 0, snapshot: 0 };
  return { dials: 0, droppedMessages, receivedSnapshotBytes: 0 };
}
