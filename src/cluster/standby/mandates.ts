/**
 * While the main thread is busy, a standby thread keeps the lease alive (rule R15 of
 * docs/design/lease.md). The standby thread needs a mandate for that, which is the permission to
 * extend one leader's lease in one term. The code in this file runs on the main thread, and issues
 * and revokes mandates as the Raft core's state changes.
 */
import type { Millis } from '../../base/clock.ts';
import { type Extension, type Mandate, sameMandate } from '../../raft/mandate.ts';
import type { RawNode } from '../../raft/rawnode.ts';
import type { Term } from '../../raft/types.ts';
import type { SharedLease } from './shared-lease.ts';

export interface IssuedMandate extends Mandate {
  /** From 1, and never reused by this process. */
  readonly id: number;
  /**
   * Whether the leader's grants for Service VIPs have the shorter of their two lengths. A hung
   * leader must then be replaced sooner, before the grants run out, so the standby thread keeps its
   * lease alive for less time (`standbyLimitMs`).
   */
  readonly hasShortGrants: boolean;
}

/** A running standby thread. */
export interface Standby {
  readonly shared: Pick<SharedLease, 'read' | 'publish' | 'revoke' | 'setFenceOpen'>;
  /**
   * Sends a mandate to the thread. The message takes time to arrive, and the mandate may be revoked
   * meanwhile, so the thread checks in the shared memory whether it still applies.
   */
  send(mandate: IssuedMandate | null): void;
}

type Issuer = Pick<RawNode, 'extensible' | 'collectExtension'>;

export class Mandates {
  #standby: Standby | null = null;
  #current: IssuedMandate | null = null;
  #lastId = 0;

  /**
   * Replaces the standby thread. Once this has returned, the previous thread can no longer extend
   * the lease or the fence.
   */
  setStandby(standby: Standby | null, issuer: Issuer): void {
    this.#revoke(issuer);
    this.#standby = standby;
  }

  /** Issues, renews or revokes the mandate. */
  follow(issuer: Issuer, hasShortGrants = false): void {
    const standby = this.#standby;
    if (standby === null) return;
    const own = issuer.extensible();
    const isSame =
      own !== null &&
      this.#current?.hasShortGrants === hasShortGrants &&
      sameMandate(own.mandate, this.#current);
    if (!isSame) this.#revoke(issuer);
    if (own === null) return;
    this.#current ??= { ...own.mandate, id: ++this.#lastId, hasShortGrants };
    standby.shared.publish(this.#current.id, own.until, own.provenAt);
    if (!isSame) standby.send(this.#current);
  }

  extension(): Extension | null {
    if (this.#standby === null || this.#current === null) return null;
    const { until, provenAt } = this.#standby.shared.read();
    return { mandate: this.#current, until, provenAt };
  }

  /** The end of this node's lease in `term`, as far as the standby thread knows it; else 0. */
  leaseUntil(term: Term): Millis {
    if (this.#current?.term !== term || this.#current.quorum === null) return 0;
    return this.extension()?.until ?? 0;
  }

  setFenceOpen(isOpen: boolean): void {
    this.#standby?.shared.setFenceOpen(isOpen);
  }

  #revoke(issuer: Issuer): void {
    if (this.#standby === null || this.#current === null) return;
    this.#standby.shared.revoke();
    issuer.collectExtension();
    this.#current = null;
    this.#standby.send(null);
  }
}
