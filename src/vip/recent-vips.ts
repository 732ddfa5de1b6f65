/**
 * Remembers which VIPs the cluster has held recently, to tell a failover from a first claim.
 *
 * Suppose that a printer has been given the VIP's address, and that the holder n1 dies. n2 has seen
 * n1 answer for the VIP seconds ago, so clients rely on the VIP, and n2 claims it in spite of the
 * printer. If the cluster has been down for minutes instead, an operator may have given the address
 * to another host, and a claim would make two holders.
 *
 * The times are also kept in a file, because the only voter of a cluster has no other member to
 * observe after a restart.
 */
import type { Clock, Millis, Timer } from '../base/clock.ts';

/** How long a VIP counts as recently held. That covers an election, or the restart of an agent. */
export const RECENT_MS: Millis = 60_000;
/** The rate of ARP packets is limited, so a member learns less often that each of many is held. */
const RECENT_PER_VIP_MS: Millis = 400;
const MAX_RECENT_MS: Millis = 300_000;
const SAVE_EVERY_MS: Millis = 10_000;
/** A VIP that is not in the file yet is saved after this time, when its claim is over. */
const SAVE_NEW_MS: Millis = 100;

/** A time by both clocks. */
export interface Moment {
  readonly at: Millis;
  readonly wallMs: Millis;
}

/** The present, or the saved time `wallMs`. A time in the future counts as long ago. */
export function momentOf(clock: Clock, wallMs = clock.wallNow()): Moment {
  const ageMs = clock.wallNow() - wallMs;
  return { at: ageMs >= 0 ? clock.now() - ageMs : Number.NEGATIVE_INFINITY, wallMs };
}

/**
 * The monotonic clock stops while a machine is suspended, and the wall clock can be set back. So
 * the clock by which more time has passed decides.
 */
export function ageOf(clock: Clock, moment: Moment | undefined): Millis {
  if (moment === undefined) return Number.POSITIVE_INFINITY;
  return Math.max(clock.now() - moment.at, clock.wallNow() - moment.wallMs);
}

/** Whether one of `vipCount` VIPs counts as recently held, if it was last held at `moment`. */
export function isRecentlyHeld(
  clock: Clock,
  moment: Moment | undefined,
  vipCount: number,
): boolean {
  const recentMs = Math.max(RECENT_MS, vipCount * RECENT_PER_VIP_MS);
  return ageOf(clock, moment) < Math.min(recentMs, MAX_RECENT_MS);
}

export interface RecentVipsDeps {
  readonly clock: Clock;
  readonly holds: (address: string) => boolean;
  /** Has a line for each VIP, with its address and a wall-clock time. `write` must not block. */
  readonly recentFile?: { read(): string | null; write(text: string): void } | undefined;
}

/** Invariant: once a VIP was noted, a save is scheduled until none is recent, or until `stop`. */
export class RecentVips {
  readonly #deps: RecentVipsDeps;
  readonly #vipCount: () => number;
  /** By VIP, when it was last known to be the cluster's. */
  readonly #notedAt = new Map<string, Moment & { readonly isObserved?: boolean }>();
  #timer: Timer | null = null;
  /** When the file was last written, by the wall clock. */
  #savedWallMs: Millis = Number.POSITIVE_INFINITY;
  /** When {@link confirmed} found the wall clock far past that time. */
  #steppedAt: Millis | null = null;

  constructor(deps: RecentVipsDeps, vipCount: () => number) {
    this.#deps = deps;
    this.#vipCount = vipCount;
    for (const line of deps.recentFile?.read()?.split('\n') ?? []) {
      const [address = '', wallMs] = line.split(' ');
      this.#notedAt.set(address, momentOf(deps.clock, Number(wallMs)));
    }
  }

  has(address: string): boolean {
    const { clock, holds } = this.#deps;
    const noted = this.#notedAt.get(address);
    // A follower observes the holder only every few seconds. If NTP steps its wall clock forward in
    // between, that must not turn a failover into a first claim.
    const moment = noted?.isObserved === true ? { ...noted, wallMs: clock.wallNow() } : noted;
    return holds(address) || isRecentlyHeld(clock, moment, this.#vipCount());
  }

  note(address: string): void {
    if (this.#timer === null || !this.#notedAt.has(address)) this.#saveAfter(SAVE_NEW_MS);
    const { clock, holds } = this.#deps;
    this.#notedAt.set(address, { ...momentOf(clock), isObserved: !holds(address) });
  }

  /**
   * A quorum has acknowledged the heartbeat sent at `sentAt`. A forward step of the wall clock
   * looks like a suspension, and makes the times of the held VIPs seem old. If a later heartbeat is
   * acknowledged, this host is still the holder, so it renews those times at once.
   */
  confirmed(sentAt: Millis): void {
    const { clock } = this.#deps;
    if (this.#timer === null || clock.wallNow() - this.#savedWallMs < 2 * SAVE_EVERY_MS) return;
    this.#steppedAt ??= clock.now();
    if (sentAt > this.#steppedAt) this.#save(false);
  }

  stop(): void {
    this.#timer?.cancel();
  }

  #saveAfter(delayMs: Millis): void {
    const { clock } = this.#deps;
    const dueAt = clock.now() + delayMs;
    this.#timer?.cancel();
    this.#timer = clock.after(delayMs, () => {
      this.#save(clock.now() - dueAt > SAVE_EVERY_MS);
      this.#timer = null;
      if (this.#notedAt.size > 0) this.#saveAfter(SAVE_EVERY_MS);
    });
  }

  /** @param hasStalled the fence has then closed long ago, even if `holds` does not say so yet */
  #save(hasStalled: boolean): void {
    const { clock, holds, recentFile } = this.#deps;
    for (const address of this.#notedAt.keys()) {
      if (holds(address) && !hasStalled) this.#notedAt.set(address, momentOf(clock));
      else if (!this.has(address)) this.#notedAt.delete(address);
    }
    const lines = [...this.#notedAt].map(([vip, { wallMs }]) => `${vip} ${Math.floor(wallMs)}\n`);
    recentFile?.write(lines.join(''));
    this.#savedWallMs = clock.wallNow();
    this.#steppedAt = null;
  }
}
