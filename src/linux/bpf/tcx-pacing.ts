/**
 * Spaces out changes of TCX chains in a running agent. Most kernels wait for an RCU grace period in
 * each, tens of milliseconds, and hold the RTNL lock meanwhile. Another thread would not help,
 * because checking the fence at each renewal needs that lock too.
 */
import type { Clock, Millis, Timer } from '../../base/clock.ts';
import { queueLater } from '../../base/slices.ts';

/** Longer than a heartbeat interval on `lan`. */
const PAUSE_MS: Millis = 100;

const waiting = new Set<() => void>();
let pacing: Clock | null = null;
let timer: Timer | null = null;

/** With null, the changes that wait are made now, and later ones at once. */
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

/** Only while paced. `change` must not throw. */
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
