/**
 * Asks by ARP or NDP whether another device uses a VIP, before this host claims it (RFC 5227).
 *
 * Suppose that a printer has been given the VIP's address. n1 sends a probe when it starts an
 * election, so that the printer's reply is there by the time n1 could claim. The printer's MAC
 * address belongs to no present or former member, so n1 does not claim. n1 then probes every
 * second, until the printer no longer replies.
 *
 * A reply from a member is ignored. That member is the previous holder, and the lease already keeps
 * the two from overlapping. A reply that arrives after the claim only raises an alarm, because a
 * single forged frame must not take the VIP down.
 */
import type { Alarm } from '../base/alarm.ts';
import type { Clock, Millis, Timer } from '../base/clock.ts';
import { describeError } from '../base/errors.ts';
import type { Logger } from '../base/log.ts';
import type { AnnounceLink, VipPlacement } from './ports.ts';

/**
 * How long a probe listens for replies. A claim does not wait this long: most replies arrive within
 * 1 ms, and the election that runs meanwhile takes at least 3 ms.
 */
const WAIT_MS: Millis = 250;
/** The probe interval while a non-member replies. */
const RETRY_MS: Millis = 1_000;

export interface ConflictProbeDeps {
  readonly clock: Clock;
  readonly link: AnnounceLink;
  readonly log: Logger;
  /** MACs of present and former members. */
  readonly known: () => ReadonlySet<string>;
  readonly holds: (address: string) => boolean;
  /** The current Raft term, for the log. */
  readonly term: () => number;
  /** Called when {@link ConflictProbe.problem} changed. */
  readonly onChange: () => void;
  /** Called when {@link ConflictProbe.awaitsReplies} becomes false. */
  readonly onRepliesRead: () => void;
}

interface NonMember {
  readonly mac: string;
  /**
   * Whether the non-member's reply forbids this host to claim the VIP. False if this host already
   * held the VIP when the reply came.
   */
  readonly blocks: boolean;
}

/**
 * Invariants:
 * - At most one {@link run} is in progress.
 * - While `#nonMembers` has an entry, a run is in progress or scheduled, until {@link stop}.
 */
export class ConflictProbe {
  readonly #deps: ConflictProbeDeps;
  /** By VIP, the non-member that uses it. Set by a reply, and removed by a probe without one. */
  readonly #nonMembers = new Map<string, NonMember>();
  /** The next run, while a non-member replies. */
  #timer: Timer | null = null;
  #isProbing = false;
  /** How many interfaces have sent a probe, but have not yet read the replies that came at once. */
  #unreadLinks = 0;
  #conflicts = 0;
  #stopped = false;

  constructor(deps: ConflictProbeDeps) {
    this.#deps = deps;
  }

  /** Probes all VIPs at once. Resolves when the time for replies is over. */
  async run(vips: readonly VipPlacement[]): Promise<void> {
    if (this.#isProbing || this.#stopped) return;
    this.#timer?.cancel();
    this.#isProbing = true;
    const links = new Set(vips.map((vip) => vip.interface));
    await Promise.all([...links].map((link) => this.#probeLink(link, addressesOn(link, vips))));
    this.#isProbing = false;
    if (this.#nonMembers.size === 0 || this.#stopped) return;
    this.#timer = this.#deps.clock.after(RETRY_MS, () => void this.run(vips));
  }

  /** Whether replies may still arrive. */
  get isProbing(): boolean {
    return this.#isProbing;
  }

  /**
   * Whether this host has sent a probe, and has not yet read the replies that came back at once. It
   * must not claim a VIP until it has read them.
   */
  get awaitsReplies(): boolean {
    return this.#unreadLinks > 0;
  }

  /** Why this host must not claim, or null. */
  problem(): string | null {
    for (const [address, { mac, blocks }] of this.#nonMembers) {
      if (blocks) return `a non-member host, ${mac}, answers for ${address}`;
    }
    return null;
  }

  /** Warnings for `status`, including conflicts that do not block a claim. */
  alarms(): readonly Alarm<'vip-conflict'>[] {
    return [...this.#nonMembers].map(([address, { mac }]) => ({
      code: 'vip-conflict',
      subject: address,
      message: `${address} is also in use by ${mac}, which is not a member`,
    }));
  }

  /** How often a non-member was found to use a VIP. */
  conflicts(): number {
    return this.#conflicts;
  }

  stop(): void {
    this.#stopped = true;
    this.#timer?.cancel();
  }

  async #probeLink(link: string, addresses: readonly string[]): Promise<void> {
    let answers: ReadonlyMap<string, readonly string[]>;
    this.#unreadLinks++;
    let isRead = false;
    const onRepliesRead = (): void => {
      if (isRead) return;
      isRead = true;
      this.#unreadLinks--;
      if (this.#unreadLinks === 0 && !this.#stopped) this.#deps.onRepliesRead();
    };
    try {
      answers = await this.#deps.link.probe(link, {
        addresses,
        waitMs: WAIT_MS,
        urgency: 'claim',
        onAnswer: (address, mac) => this.#replied(address, mac),
        onRepliesRead,
      });
      onRepliesRead();
    } catch (error) {
      onRepliesRead();
      // A failed probe blocks nothing. The usual cause is a missing interface, and the choice of
      // interfaces already reports that and prevents the claim.
      this.#deps.log.warn('vip.probe-failed', { addresses, why: describeError(error) });
      return;
    }
    if (this.#stopped) return;
    for (const address of addresses) {
      const foreign = (answers.get(address) ?? []).filter((mac) => this.#isNonMember(mac));
      const known = this.#nonMembers.get(address)?.mac ?? '';
      if (foreign[0] === undefined) this.#clear(address);
      else if (!foreign.includes(known)) this.#record(address, foreign[0]);
    }
  }

  #isNonMember(mac: string): boolean {
    return !this.#deps.known().has(mac);
  }

  #replied(address: string, mac: string): void {
    if (this.#stopped || !this.#isNonMember(mac)) return;
    // If two non-members reply, keep the first, so that the alarm does not flip between them. The
    // second is reported once the first has stopped replying.
    const before = this.#nonMembers.get(address);
    if (before === undefined || before.mac === mac) this.#record(address, mac);
  }

  #record(address: string, mac: string): void {
    const { log, holds, term, onChange } = this.#deps;
    const before = this.#nonMembers.get(address);
    // A reply does not take a held VIP down. But if the non-member still replies after this host
    // has released the VIP, it blocks the next claim.
    const blocks = !holds(address);
    if (before?.mac === mac && before.blocks === blocks) return;
    this.#nonMembers.set(address, { mac, blocks });
    if (before?.mac !== mac) this.#conflicts++;
    const reason = blocks
      ? 'the address conflict blocks the claim'
      : 'it answers for a VIP that is held';
    log.error('vip.stranger', { address, mac, blocks, term: term(), reason });
    onChange();
  }

  /** Ends the VIP's conflict, because a whole probe has passed without a non-member's reply. */
  #clear(address: string): void {
    const before = this.#nonMembers.get(address);
    if (before === undefined) return;
    this.#nonMembers.delete(address);
    this.#deps.log.info('vip.stranger-gone', { address, mac: before.mac });
    this.#deps.onChange();
  }
}

function addressesOn(link: string, vips: readonly VipPlacement[]): readonly string[] {
  return vips.filter((vip) => vip.interface === link).map(({ address }) => address);
}
