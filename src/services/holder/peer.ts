/** One other member on a link: the evidence, and the verdicts. */
import type { Millis } from '../../base/clock.ts';
import { LATE_REPLY_MS, SILENCE_GRACE_MS, Silence } from '../../base/silence.ts';
import type { Member } from '../../cluster/state/state.ts';
import type { SpreadPeer } from '../../vip/responder.ts';
import type { HangWatch } from './hang-watch.ts';

/** Unanswered probes in two rounds, after which a member gets no new connections. */
export const SILENT_MS: Millis = 100;
/** The grace of a host that has only ever been heard by its beacons: its agent may be down. */
const UNPROBED_GONE_MS: Millis = 300_000;
const FORGET_MS: Millis = 10_000;
/** A ring stops probing a lost host, which may be back by the time of the next ring. */
const FORGET_LOST_MS: Millis = 1_500;
export const NEVER: Millis = -1e15;

export class Peer {
  member: Member;
  /** Its MAC on this link: null if it has never been heard, undefined until it has been probed. */
  mac: string | null | undefined;
  readonly silence = new Silence();
  /** Whether an event has said that it is gone, since it was last heard. */
  isReported = false;
  answers: 'ping' | 'request' | null = null;
  /** Whether it has been gone since its last beacon. */
  mayBeBooting = false;
  /** Whether its beacons have ended in a silence in which it was lost, as in a reset. */
  hasFailed = false;
  hang: HangWatch | null = null;
  usedAt = NEVER;
  heardAt = NEVER;
  beaconAt = NEVER;
  probedAt = NEVER;
  nextRequestAt = NEVER;
  /** Counts by MAC. */
  readonly beacons = new Map<string, number>();

  constructor(member: Member) {
    this.member = member;
  }

  hear(mac: string, now: Millis): void {
    // With two NICs on the link, the other one may answer first.
    if (!this.member.macs.includes(this.mac ?? '') || this.isSilent(SILENCE_GRACE_MS))
      this.mac = mac;
    this.silence.hear();
    this.isReported = false;
    this.heardAt = now;
  }

  noteBeacon(mac: string, now: Millis): void {
    this.mac = mac;
    this.beaconAt = now;
    this.nextRequestAt = NEVER;
    this.mayBeBooting = false;
    this.hasFailed = false;
    this.hang = null;
  }

  miss(now: Millis, mayBeStalled: boolean, areAllSilent: () => boolean): void {
    this.mac ??= null;
    this.silence.miss(now, mayBeStalled);
    this.hasFailed ||=
      this.isLost() && this.beaconAt > Math.max(NEVER, this.heardAt - LATE_REPLY_MS);
    // Where the network drops beacons, nothing would clear the mark.
    if (this.beaconAt > NEVER && this.silence.isGone() && !areAllSilent()) this.mayBeBooting = true;
  }

  spreadState(mac: string, activeSince: Millis, isGone: () => boolean): SpreadPeer['state'] {
    if (this.mac !== mac) return 'unheard';
    if (this.beaconAt > activeSince) return 'active';
    if (this.answers === null && !this.isSilent(UNPROBED_GONE_MS)) return 'passive';
    return isGone() ? 'gone' : 'passive';
  }

  isSilent(forMs: Millis): boolean {
    return this.silence.hasLasted(forMs);
  }

  /** Gone while the network works, and for so long that no reply was merely late. */
  isLost(): boolean {
    return this.silence.hasLastedAlone(SILENCE_GRACE_MS + LATE_REPLY_MS);
  }

  isForgotten(now: Millis): boolean {
    const isOfRing = this.beacons.size === 0;
    return now - this.usedAt > (isOfRing && this.isLost() ? FORGET_LOST_MS : FORGET_MS);
  }
}
