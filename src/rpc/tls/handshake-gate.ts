/**
 * Rate-limits TLS handshakes. A handshake costs several hundred times as much as a rejection, so
 * floods and port scans are rejected at accept, before any cryptography.
 *
 * There are three kinds of token bucket: one per address, one for all non-members together, and a
 * larger one per member address, which non-members cannot drain. Clients that share a member's
 * address share its bucket. Established connections are never affected.
 */

import type { Millis } from '../../base/clock.ts';
import { plainAddress } from '../../base/ip.ts';

export interface Rate {
  readonly burst: number;
  readonly perSecond: number;
}

export interface GateLimits {
  readonly nonMember: Rate;
  readonly nonMembers: Rate;
  readonly member: Rate;
  /** How many handshakes may be in progress at once. */
  readonly pendingNonMembers: number;
  readonly pendingMembers: number;
  /** How many addresses are tracked. The least recently seen one is evicted. */
  readonly addresses: number;
}

export const defaultGateLimits: GateLimits = {
  nonMember: { burst: 20, perSecond: 5 },
  nonMembers: { burst: 60, perSecond: 30 },
  // The burst is large enough for a member that has lost all three of its streams, and for a short
  // time redials each of them every 50 ms.
  member: { burst: 120, perSecond: 40 },
  pendingNonMembers: 32,
  pendingMembers: 64,
  addresses: 1_024,
};

export type GateVerdict =
  | { readonly ok: true; readonly done: () => void }
  | { readonly ok: false; readonly reason: 'too-many-handshakes' | 'too-many-pending' };

export class HandshakeGate {
  readonly #limits: GateLimits;
  readonly #nonMemberBuckets: AddressBuckets;
  readonly #memberBuckets: AddressBuckets;
  readonly #nonMembers: Bucket;
  #members: ReadonlySet<string> = new Set();
  #pendingNonMembers = 0;
  #pendingMembers = 0;

  constructor(limits: GateLimits, now: Millis) {
    this.#limits = limits;
    this.#nonMemberBuckets = new AddressBuckets(limits.nonMember, limits.addresses);
    this.#memberBuckets = new AddressBuckets(limits.member, limits.addresses);
    this.#nonMembers = new Bucket(limits.nonMembers, now);
  }

  /** Replaces the set of the members' source addresses. */
  setMembers(addresses: Iterable<string>): void {
    this.#members = new Set([...addresses].map(plainAddress));
  }

  isMember(address: string): boolean {
    return this.#members.has(plainAddress(address));
  }

  /** Whether a connection from `address` may begin its handshake; if so, call `done` at its end. */
  enter(address: string, now: Millis): GateVerdict {
    const from = plainAddress(address);
    const member = this.#members.has(from);
    const full = member
      ? this.#pendingMembers >= this.#limits.pendingMembers
      : this.#pendingNonMembers >= this.#limits.pendingNonMembers;
    if (full) return { ok: false, reason: 'too-many-pending' };
    const own = member ? this.#memberBuckets : this.#nonMemberBuckets;
    if (!own.take(from, now) || (!member && !this.#nonMembers.take(now))) {
      return { ok: false, reason: 'too-many-handshakes' };
    }
    return { ok: true, done: this.#begin(member) };
  }

  #begin(member: boolean): () => void {
    const add = (change: 1 | -1) => {
      if (member) this.#pendingMembers += change;
      else this.#pendingNonMembers += change;
    };
    add(1);
    let open = true;
    return () => {
      if (open) add(-1);
      open = false;
    };
  }
}

/** One token bucket per address, for a bounded number of addresses. */
export class AddressBuckets {
  readonly #rate: Rate;
  readonly #maxAddresses: number;
  readonly #buckets = new Map<string, Bucket>();

  constructor(rate: Rate, maxAddresses: number) {
    this.#rate = rate;
    this.#maxAddresses = maxAddresses;
  }

  take(address: string, now: Millis): boolean {
    const bucket = this.#buckets.get(address) ?? new Bucket(this.#rate, now);
    // LRU order: the first key of the map is evicted first.
    this.#buckets.delete(address);
    this.#buckets.set(address, bucket);
    if (this.#buckets.size > this.#maxAddresses) {
      const [oldest] = this.#buckets.keys();
      if (oldest !== undefined) this.#buckets.delete(oldest);
    }
    return bucket.take(now);
  }

  /** Whether {@link take} would succeed. */
  available(address: string, now: Millis): boolean {
    return this.#buckets.get(address)?.available(now) ?? true;
  }
}

/** A token bucket: `burst` at once, `perSecond` after that. */
class Bucket {
  readonly #rate: Rate;
  #tokens: number;
  #at: Millis;

  constructor(rate: Rate, now: Millis) {
    this.#rate = rate;
    this.#tokens = rate.burst;
    this.#at = now;
  }

  /** Takes one token, if there is one. */
  take(now: Millis): boolean {
    if (!this.available(now)) return false;
    this.#tokens -= 1;
    return true;
  }

  available(now: Millis): boolean {
    const gained = ((now - this.#at) / 1_000) * this.#rate.perSecond;
    this.#tokens = Math.min(this.#rate.burst, this.#tokens + Math.max(0, gained));
    this.#at = now;
    return this.#tokens >= 1;
  }
}
