/**
 * Spaces out the changes of TCX chains, the lists of eBPF programs on an interface, so that a
 * series of changes cannot delay the renewal of the lease. In each change, most kernels wait tens
 * of milliseconds for an RCU grace period, and hold the RTNL lock meanwhile. Making the changes on
 * another thread would not help, because the main thread needs that lock too, to check the fence at
 * each renewal.
 */
import type { Clock, Millis, Timer } from '../../base/clock.ts';
import { queueLater } from '../../base/slices.ts';

/**
 * The pause between two changes. It is longer than a heartbeat interval of the timing profile
 * `lan`, so that a heartbeat fits in between.
 */
const PAUSE_MS: Millis = 100;

const waiting = new Set<() => void>();
let pacing: Clock | null = null;
let timer: Timer | null = null;

/**
 * Starts spacing out changes by this clock. With null, pacing ends: the changes that wait are made
 * now, and later ones at once.
 */
export function paceTcxChanges(clock: Clock | null): void {
  pacing = clock;
  if (clock !== null) return;
  timer?.cancel();
  timer = null;
  while (waiting.size > 0) runNext();
}

export function isTcxPaced(): boolean {
  return pacing !== null;
}

/** Queues a change. Call it only while {@link isTcxPaced}. `change` must not throw. */
export function deferTcxChange(change: () => void): Timer {
  waiting.add(change);
  schedule();
  return { cancel: () => void waiting.delete(change) };
}

function schedule(): void {
  if (pacing === null || waiting.size === 0) return;
  timer ??= queueLater(pacing, PAUSE_MS, () => {
    runNext();
    timer = null;
    schedule();
  });
}

function runNext(): void {
  const [next] = waiting;
  if (next === undefined) return;
  waiting.delete(next);
  next();
}
