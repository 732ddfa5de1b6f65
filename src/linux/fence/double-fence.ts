/**
 * Runs the eBPF and nftables fences together, because other software can disable either one: `nft
 * flush ruleset` removes the rules, and an earlier tc program bypasses ours. A frame must pass both
 * fences, so one that works is enough to block the VIPs at the deadline.
 *
 * The eBPF fence is attached to two hooks, which makes three lines of defense: TCX, clsact and
 * nftables. If one is lost and two remain, it is restored while the VIPs stay up. If fewer than two
 * remain, the VIPs are released before the fence is restored.
 */
import { Backoff, type BackoffOptions } from '../../base/backoff.ts';
import type { Millis } from '../../base/clock.ts';
import { OperatingError } from '../../base/errors.ts';
import type { VipPlacement } from '../../vip/ports.ts';
import type { EbpfFence } from '../bpf/fence.ts';
import type { NftFence } from '../nftables/fence.ts';
import { unreachable } from '../nftables/fence-renewals.ts';
import { rawNow } from '../process/clock.ts';
import { type Gap, gapOf } from './guard-gap.ts';
import type { HostFence, Relayed } from './host-fence.ts';

/**
 * The fence counts as intact with this many lines of defense. Fewer suffice only if the host has
 * not provided more since the fence was last armed.
 */
const LINES_WANTED = 2;
/**
 * After a failure, the nftables fence is tried again with this backoff, because the cause may be
 * temporary, such as a firewall reload.
 */
const RETRY: BackoffOptions = { firstMs: 1_000, maxMs: 300_000 };
/**
 * The agent renews the nftables fence by sending a datagram, and then checks that the fence is
 * open. One check may fail just because the renewal has already expired. This many failures in a
 * row mean that something drops the datagrams.
 */
const RENEWALS_MISSED_MAX = 3;

export class DoubleFence implements HostFence {
  readonly kind = 'ebpf+nft';
  readonly #ebpf: EbpfFence;
  readonly #nft: NftFence;
  /** Why the nftables fence is inactive; null while it is active. */
  #nftError: OperatingError | null = null;
  /** The last such reason. It still applies while nftables is being tried again. */
  #lastError: OperatingError | null = null;
  #retryAt: Millis = 0;
  readonly #retry = new Backoff(RETRY);
  /**
   * The VIPs on their own interfaces, and on the other interfaces through which clients could reach
   * them.
   */
  #places: readonly [readonly VipPlacement[], readonly VipPlacement[]] = [[], []];
  /**
   * How many renewals have failed to open the nftables fence since its rules were set; null once
   * one has succeeded.
   */
  #renewalsMissed: number | null = 0;
  /** The current deadline; null while closed. */
  #deadline: Millis | null = null;
  /** The most lines of defense that have been active since the fence was last armed. */
  #lines = 0;

  constructor(ebpf: EbpfFence, nft: NftFence) {
    this.#ebpf = ebpf;
    this.#nft = nft;
    nft.onFailure = (error) =>
      this.#withNft(() => {
        throw error;
      });
  }

  arm(vips: readonly VipPlacement[], elsewhere: readonly VipPlacement[] = []): void {
    this.#places = [vips, elsewhere];
    this.#ebpf.arm(vips, elsewhere);
    if (this.#mayUseNft()) this.#withNft(() => this.#armNft());
    this.#lines = this.#count();
    if (this.#lines > 0 || vips.length === 0) return;
    const [gap] = this.gaps();
    throw new OperatingError({
      code: 'no-fence',
      message: `no fence is active: ${gap?.problem ?? 'another process keeps removing them'}`,
      ...(gap === undefined ? {} : { hint: gap.remedy }),
    });
  }

  /** Lets relayed packets for these VIPs through, whether or not this host holds them. */
  admit(relayed: Relayed): void {
    this.#ebpf.admit(relayed);
    this.#nft.admit(relayed);
    // If the fence is broken, its rules are not updated here. That is left to `arm`, which is
    // called after the VIPs have been released.
    if (this.#lines === 0 || this.#nftError !== null || !this.intact()) return;
    this.#withNft(() => this.#armNft());
  }

  lags(address: string): boolean {
    return this.#ebpf.lags(address) || this.#nft.lags(address);
  }

  open(deadline: Millis): void {
    this.#deadline = deadline;
    this.#ebpf.open(deadline);
    if (this.#nftError !== null) {
      if (!this.#mayUseNft()) return;
      this.#withNft(() => this.#armNft());
      this.#lines = Math.max(this.#lines, this.#count());
      return;
    }
    this.#withNft(() => {
      const opened = this.#nft.open(deadline);
      if (!opened || this.#nft.isBuilding) return;
      if (this.#renewalsMissed !== null) this.#expectRenewal(this.#renewalsMissed);
    });
  }

  shut(): void {
    this.#deadline = null;
    this.#ebpf.shut();
    // If the nftables fence is inactive, its table gets no renewals and closes by itself.
    if (this.#nftError === null) this.#withNft(() => this.#nft.shut());
  }

  verify(): void {
    this.#ebpf.verify();
    this.#nft.verify();
  }

  hasSavedCopy(): boolean {
    return this.#nft.hasSavedCopy();
  }

  intact(): boolean {
    const lines = this.#count();
    // A line that was restored in the background counts from then on.
    if (this.#lines > 0) this.#lines = Math.max(this.#lines, lines);
    return lines >= Math.min(LINES_WANTED, this.#lines);
  }

  allowBlocking(isAllowed: boolean): void {
    this.#ebpf.allowBlocking(isAllowed);
    this.#nft.allowBlocking(isAllowed);
  }

  disarm(): void {
    this.#deadline = null;
    this.#ebpf.disarm();
    this.#nft.disarm();
    this.#lines = 0;
  }

  installed(): readonly string[] {
    const nft = this.#nftError === null ? this.#nft.installed() : [];
    return [...this.#ebpf.installed(), ...nft];
  }

  drops(): number {
    return this.#ebpf.drops();
  }

  problem(): string | null {
    const cause = this.#whyNoNft();
    return cause === null ? null : `no nftables fence: ${cause.line}`;
  }

  gaps(): readonly Gap[] {
    const cause = this.#whyNoNft();
    if (cause === null) return [...this.#ebpf.gaps(), ...this.#nft.gaps()];
    const follows = 'eBPF alone guards the VIPs on this host';
    const remedy = 'use Linux 5.10 or newer, with nftables';
    return [...this.#ebpf.gaps(), gapOf('fence-nft', follows, cause, remedy)];
  }

  #whyNoNft(): OperatingError | null {
    return this.#nftError ?? (this.#nft.isSuspended ? this.#lastError : null);
  }

  /** Counts the active lines of defense. Checks the cheap ones first, and stops at two. */
  #count(): number {
    const nft = this.#nftError === null && this.#nft.intact() ? 1 : 0;
    const ebpf = this.#ebpf.lines(LINES_WANTED - nft);
    // If the nftables fence filters only incoming frames, it does not count without the eBPF fence,
    // because nothing would block outgoing frames.
    return ebpf === 0 && this.#nft.ingressOnly ? 0 : nft + ebpf;
  }

  #armNft(): void {
    const [vips, elsewhere] = this.#places;
    if (!this.#nft.arm(vips, elsewhere, () => this.#ebpf.suffices(vips))) return;
    this.#renewalsMissed = 0;
    // Restored rules start closed, and would block the VIPs until the next renewal, which may be a
    // heartbeat away. So open them now, until the current deadline.
    if (this.#deadline !== null) this.#nft.open(this.#deadline);
  }

  /**
   * Checks that a renewal has opened the nftables fence, and throws after too many misses. A host
   * firewall may drop the agent's renewal datagrams, and the nftables fence would then block the
   * VIP permanently.
   */
  #expectRenewal(missed: number): void {
    this.#renewalsMissed = this.#nft.isOpen() ? null : missed + 1;
    if (this.#renewalsMissed === null) this.#retry.reset();
    if ((this.#renewalsMissed ?? 0) < RENEWALS_MISSED_MAX) return;
    throw unreachable('do not arrive');
  }

  /** Whether nftables is active, or due for a retry. */
  #mayUseNft(): boolean {
    if (this.#nftError === null) return true;
    const now = rawNow();
    if (now < this.#retryAt) return false;
    this.#retry.next();
    this.#retryAt = now + this.#retry.delayMs;
    // While the agent cannot send renewal datagrams, the nftables fence would never open, so
    // installing it would only block the VIPs.
    if (!this.#nft.maySend()) return false;
    this.#nftError = null;
    return true;
  }

  /**
   * Runs an action on the nftables fence. If it fails, that fence is suspended until a retry, and
   * the eBPF fence guards the VIPs alone.
   */
  #withNft(act: () => void): void {
    try {
      act();
    } catch (error) {
      if (!(error instanceof OperatingError) || error.code === 'interface-missing') throw error;
      this.#nftError = error;
      this.#lastError = error;
      this.#retryAt = rawNow() + this.#retry.delayMs;
      this.#nft.suspend();
      this.#lines = Math.min(this.#lines, this.#count());
    }
  }
}
