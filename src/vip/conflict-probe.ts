/**
 * Asks by ARP or NDP whether another device uses a VIP (RFC 5227).
 *
 * Suppose that a printer has been given the VIP's address. n1 sends a probe when it starts an
 * election, so that the printer's reply is there by the time n1 could claim. The printer's MAC
 * address belongs to no present or former member, so n1 raises an alarm. n1 then probes that VIP
 * every second, until the printer no longer replies. agent/claimants.ts decides whether the
 * conflict also keeps n1 from claiming the VIP.
 *
 * A reply from a member is ignored. That member is the previous holder, and the lease already keeps
 * the two from overlapping.
 */
import type { Alarm } from '../base/alarm.ts';
import type { Clock, Millis, Timer } from '../base/clock.ts';
import { describeError } from '../base/errors.ts';
import type { Logger } from '../base/log.ts';
import type { AnnounceLink, ProbeRequest, VipPlacement } from './ports.ts';

/**
 * How long a probe listens for replies. A claim does not wait this long: most replies arrive within
 * 1 ms, and the election that runs meanwhile takes at least 3 ms.
 */
const WAIT_MS: Millis = 250;
/** The probe interval while a non-member replies. */
const RETRY_MS: Millis = 1_000;

export const PROBING = 'probing for address conflicts';

export interface ConflictProbeDeps {
  readonly clock: Clock;
  readonly link: AnnounceLink;
  readonly log: Logger;
  /** The VIPs that are found by ARP or NDP. A conflict ends when its VIP leaves this list. */
  readonly vips: () => readonly VipPlacement[];
  /** An interface's link-local IPv6 address. */
  readonly linkLocalOf: (interfaceName: string) => string | undefined;
  /** MACs of present and former members. */
  readonly known: () => ReadonlySet<string>;
  /** Whether a conflict would keep this host from claiming the VIP, for the log. */
  readonly blocks: (address: string) => boolean;
  /** The current Raft term, for the log. */
  readonly term: () => number;
  /** Called when a conflict begins or ends. */
  readonly onChange: () => void;
  /** Called when {@link ConflictProbe.doubt} no longer returns {@link PROBING} for some VIPs. */
  readonly onRepliesRead: () => void;
}

/**
 * Invariants:
 * - At most one {@link run} is in progress for each VIP.
 * - While `#nonMembers` has an entry, a run is in progress or scheduled, until {@link stop}.
 */
export class ConflictProbe {
  readonly #deps: ConflictProbeDeps;
  /** By VIP, the MAC of the non-member that uses it. Removed by a probe without such a reply. */
  readonly #nonMembers = new Map<string, string>();
  /** The VIPs that are being probed, and whether the replies that came at once have been read. */
  readonly #probing = new Map<string, 'unread' | 'read'>();
  /** The next run, while a non-member replies. */
  #timer: Timer | null = null;
  #conflicts = 0;
  #stopped = false;

  constructor(deps: ConflictProbeDeps) {
    this.#deps = deps;
  }

  /** Probes these VIPs at once. Resolves when the time for replies is over. */
  async run(vips: readonly VipPlacement[]): Promise<void> {
    if (this.#stopped) return;
    const due = vips.filter(({ address }) => !this.#probing.has(address));
    await Promise.all(groupsOf(due).map((group) => this.#probeGroup(group)));
    if (this.#nonMembers.size === 0 || this.#stopped) return;
    this.#timer ??= this.#deps.clock.after(RETRY_MS, () => {
      this.#timer = null;
      const again = this.#deps.vips().filter(({ address }) => this.#nonMembers.has(address));
      const kept = new Set(again.map(({ address }) => address));
      for (const address of this.#nonMembers.keys()) {
        if (!kept.has(address)) this.#nonMembers.delete(address);
      }
      void this.run(again);
    });
  }

  /**
   * Probes addresses that are no VIPs yet, and records nothing. Returns the non-members that reply
   * for each. An address is left out if it could not be probed at once.
   */
  async ask(vips: readonly VipPlacement[]): Promise<ReadonlyMap<string, readonly string[]>> {
    const groups = groupsOf(vips).map((group) => this.#send(group, { skipsExcess: true }));
    return new Map((await Promise.all(groups)).flat());
  }

  /** Whether replies for this VIP may still arrive. */
  isProbing(address: string): boolean {
    return this.#probing.has(address);
  }

  /** Why the address may belong to another device, or null. */
  doubt(address: string): string | null {
    const mac = this.#nonMembers.get(address);
    if (mac !== undefined) return `a non-member host, ${mac}, answers for ${address}`;
    return this.#probing.get(address) === 'unread' ? PROBING : null;
  }

  /** Warnings for `status`, including conflicts that do not block a claim. */
  alarms(): readonly Alarm<'vip-conflict'>[] {
    return [...this.#nonMembers].map(([address, mac]) => ({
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

  async #probeGroup(group: Group): Promise<void> {
    for (const address of group.addresses) this.#probing.set(address, 'unread');
    let isRead = false;
    const onRepliesRead = (): void => {
      if (isRead || this.#stopped) return;
      isRead = true;
      for (const address of group.addresses) this.#probing.set(address, 'read');
      this.#deps.onRepliesRead();
    };
    // If two non-members reply, keep the first, so that the alarm does not flip between them. The
    // second is reported once the first has stopped replying.
    const onAnswer = (address: string, mac: string): void => {
      if (!this.#nonMembers.has(address) && !this.#deps.known().has(mac))
        this.#record(address, mac);
    };
    for (const [address, macs] of await this.#send(group, { onAnswer, onRepliesRead })) {
      if (!macs.includes(this.#nonMembers.get(address) ?? '')) this.#record(address, macs[0]);
    }
    onRepliesRead();
    for (const address of group.addresses) this.#probing.delete(address);
  }

  /** Resolves with each probed address, and the non-members that have replied for it. */
  async #send(
    { name, isIpv6, addresses }: Group,
    options: Partial<ProbeRequest>,
  ): Promise<[string, string[]][]> {
    const { link, linkLocalOf, known, log } = this.#deps;
    // A device replies to an IPv6 probe without a sender by multicast, and that reply would turn
    // the VIP's clients to the device. With a sender, only this host gets the reply.
    const source = isIpv6 ? linkLocalOf(name) : undefined;
    const request = { addresses, waitMs: WAIT_MS, ...(source && { source }), ...options };
    try {
      const answers = await link.probe(name, { ...request, urgency: 'claim' });
      const members = known();
      return [...answers].map(([address, macs]) => [
        address,
        macs.filter((it) => !members.has(it)),
      ]);
    } catch (error) {
      // A failed probe blocks nothing. The usual cause is a missing interface, and the choice of
      // interfaces already reports that and prevents the claim.
      log.warn('vip.probe-failed', { addresses, why: describeError(error) });
      return [];
    }
  }

  /** @param mac the non-member that uses the VIP, or undefined if a whole probe has found none */
  #record(address: string, mac: string | undefined): void {
    const { log, term, onChange } = this.#deps;
    const before = this.#nonMembers.get(address);
    if (this.#stopped || mac === before) return;
    if (mac === undefined) {
      this.#nonMembers.delete(address);
      log.info('vip.stranger-gone', { address, mac: before });
    } else {
      this.#nonMembers.set(address, mac);
      this.#conflicts++;
      const blocks = this.#deps.blocks(address);
      const reason = blocks ? 'the address conflict blocks the claim' : 'the cluster keeps the VIP';
      log.error('vip.stranger', { address, mac, blocks, term: term(), reason });
    }
    onChange();
  }
}

/** The addresses of one IP family on the interface `name`. */
interface Group {
  readonly name: string;
  readonly isIpv6: boolean;
  readonly addresses: readonly string[];
}

function groupsOf(vips: readonly VipPlacement[]): readonly Group[] {
  return [...Map.groupBy(vips, (vip) => vip.interface)].flatMap(([name, onLink]) => {
    const all = onLink.map(({ address }) => address);
    const byFamily = Map.groupBy(all, (address) => address.includes(':'));
    return [...byFamily].map(([isIpv6, addresses]) => ({ name, isIpv6, addresses }));
  });
}
