/**
 * Asks the links whether somebody else answers for a VIP (RFC 5227), when this host is about to be
 * a holder. A *stranger*, whose MAC no member has or had, keeps the VIP from being claimed until it
 * is silent; a member's MAC that still answers is a switch's or a neighbour's stale cache, and the
 * lease has settled that matter already.
 *
 * The question goes out when a campaign begins, so it costs no waiting. An answer that comes after
 * the claim raises the alarm and changes nothing: a single spoofed frame must not take the VIP
 * down.
 */
import type { Clock, Millis, Timer } from '../base/clock.ts';
import { describeError } from '../base/errors.ts';
import type { Logger } from '../base/log.ts';
import type { AnnounceLink, VipPlacement } from './ports.ts';

/**
 * A neighbour answers within a millisecond, and a campaign takes three or more. This is for slow
 * ones, whose answer then is an alarm if the VIP was claimed meanwhile.
 */
const WAIT_MS: Millis = 250;
/** While a stranger answers it is asked again this often. */
const AGAIN_MS: Millis = 1_000;

export interface RivalParts {
  readonly clock: Clock;
  readonly link: AnnounceLink;
  readonly log: Logger;
  /** MACs of present and former members. */
  readonly known: () => ReadonlySet<string>;
  readonly holds: (address: string) => boolean;
  /** For the log. */
  readonly term: () => number;
  /** Called when {@link Rivals.problem} changed. */
  readonly onChange: () => void;
  /** Called when {@link Rivals.isUnheard} has ended. */
  readonly onHeard: () => void;
}

interface Stranger {
  readonly mac: string;
  readonly blocks: boolean;
}

export class Rivals {
  readonly #parts: RivalParts;
  readonly #strangers = new Map<string, Stranger>();
  #again: Timer | null = null;
  #looking = false;
  /** Links that were asked, and from which nobody can have been heard yet. */
  #unheard = 0;
  #conflicts = 0;
  #stopped = false;

  constructor(parts: RivalParts) {
    this.#parts = parts;
  }

  /**
   * A campaign begins: asks for every VIP, at once. Resolves when everybody has had time to answer.
   */
  async look(vips: readonly VipPlacement[]): Promise<void> {
    if (this.#looking || this.#stopped) return;
    this.#again?.cancel();
    this.#looking = true;
    const links = new Set(vips.map((vip) => vip.interface));
    await Promise.all([...links].map((link) => this.#ask(link, addressesOn(link, vips))));
    this.#looking = false;
    if (this.#strangers.size === 0 || this.#stopped) return;
    this.#again = this.#parts.clock.after(AGAIN_MS, () => void this.look(vips));
  }

  /** Whether answers may still come. */
  get asking(): boolean {
    return this.#looking;
  }

  /** Whether those who answer at once have not been heard yet: a claim has this time. */
  get isUnheard(): boolean {
    return this.#unheard > 0;
  }

  /** Why this host must not claim, or null. */
  problem(): string | null {
    for (const [address, { mac, blocks }] of this.#strangers) {
      if (blocks) return `a non-member host, ${mac}, answers for ${address}`;
    }
    return null;
  }

  /** Sentences for status, whether or not they keep this host from claiming. */
  alarms(): readonly string[] {
    return [...this.#strangers].map(
      ([address, { mac }]) =>
        `${address} is also in use by ${mac}, which is not a member: find that host and ` +
        'remove the address from it',
    );
  }

  /** How often a stranger was found to answer for a VIP. */
  conflicts(): number {
    return this.#conflicts;
  }

  stop(): void {
    this.#stopped = true;
    this.#again?.cancel();
  }

  async #ask(link: string, addresses: readonly string[]): Promise<void> {
    let answers: ReadonlyMap<string, readonly string[]>;
    this.#unheard++;
    let isHeard = false;
    const onLooked = (): void => {
      if (isHeard) return;
      isHeard = true;
      this.#unheard--;
      if (this.#unheard === 0 && !this.#stopped) this.#parts.onHeard();
    };
    try {
      answers = await this.#parts.link.probe(link, {
        addresses,
        waitMs: WAIT_MS,
        onAnswer: (address, mac) => this.#heard(address, mac),
        onLooked,
      });
      onLooked();
    } catch (error) {
      onLooked();
      // The link is not there: that is another reason not to claim, and said elsewhere.
      this.#parts.log.warn('vip.probe-failed', { addresses, why: describeError(error) });
      return;
    }
    if (this.#stopped) return;
    for (const address of addresses) {
      const strange = (answers.get(address) ?? []).filter((mac) => this.#isStrange(mac));
      const known = this.#strangers.get(address)?.mac ?? '';
      if (strange[0] === undefined) this.#silent(address);
      else if (!strange.includes(known)) this.#noted(address, strange[0]);
    }
  }

  #isStrange(mac: string): boolean {
    return !this.#parts.known().has(mac);
  }

  #heard(address: string, mac: string): void {
    if (this.#stopped || !this.#isStrange(mac)) return;
    // One is enough; another beside it is told of when that one is silent.
    const before = this.#strangers.get(address);
    if (before === undefined || before.mac === mac) this.#noted(address, mac);
  }

  #noted(address: string, mac: string): void {
    const { log, holds, term, onChange } = this.#parts;
    const before = this.#strangers.get(address);
    // Seen beside a VIP that was held, it is in the way once that has gone elsewhere.
    const blocks = !holds(address);
    if (before?.mac === mac && before.blocks === blocks) return;
    this.#strangers.set(address, { mac, blocks });
    if (before?.mac !== mac) this.#conflicts++;
    const reason = blocks
      ? 'the address conflict blocks the claim'
      : 'it answers for a VIP that is held';
    log.error('vip.stranger', { address, mac, blocks, term: term(), reason });
    onChange();
  }

  /** Everybody had time to answer, and no stranger did. */
  #silent(address: string): void {
    const before = this.#strangers.get(address);
    if (before === undefined) return;
    this.#strangers.delete(address);
    this.#parts.log.info('vip.stranger-gone', { address, mac: before.mac });
    this.#parts.onChange();
  }
}

function addressesOn(link: string, vips: readonly VipPlacement[]): readonly string[] {
  return vips.filter((vip) => vip.interface === link).map(({ address }) => address);
}
