/**
 * Asks by ARP or NDP whether another device uses a VIP (RFC 5227).
 *
 * Suppose that a printer has been given the VIP's address. n1 sends a probe when it starts an
 * election, so that the printer's reply is there by the time n1 could claim. The printer's MAC
 * address belongs to no present or former member, so n1 raises an alarm. n1 then probes that VIP
 * every second, until the printer has been silent for a few seconds. agent/claimants.ts decides
 * whether the conflict also keeps n1 from claiming the VIP.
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
/**
 * A conflict ends after this long without a reply. The non-member may be another cluster's holder,
 * which is silent during its failover. After a claim in that gap, both clusters would keep the VIP.
 */
const GONE_AFTER_MS: Millis = 5_000;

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
  /** Whether a conflict would keep this host from claiming the VIP. */
  readonly blocks: (address: string) => boolean;
  /** The current Raft term, for the log. */
  readonly term: () => number;
  /** Called when a conflict begins or ends. */
  readonly onChange: () => void;
  /** Called when {@link ConflictProbe.doubt} no longer returns {@link PROBING} for some VIPs. */
  readonly onRepliesRead: () => void;
}

interface Conflict {
  /** The non-member that the alarm names. */
  readonly mac: string;
  /** By MAC, the time of the last reply of each non-member that has replied recently. */
  readonly repliedAt: ReadonlyMap<string, Millis>;
}

/**
 * Invariants:
 * - At most one {@link run} is in progress for each VIP.
 * - While `#nonMembers` has an entry, a run is in progress or scheduled, until {@link stop}.
 */
export class ConflictProbe {
  readonly #deps: ConflictProbeDeps;
  /** By VIP, the non-member that uses it. */
  readonly #nonMembers = new Map<string, Conflict>();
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
    await Promise.all(this.#groupsOf(due).map((group) => this.#probeGroup(group)));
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
   * Probes addresses that are no VIPs yet, and records nothing. Returns the MACs that reply for
   * each. An address is left out if it could not be probed at once.
   */
  async ask(vips: readonly VipPlacement[]): Promise<ReadonlyMap<string, readonly string[]>> {
    const groups = this.#groupsOf(vips).map(({ name, addresses }) =>
      this.#send({ name, addresses }, { skipsExcess: true }),
    );
    return new Map((await Promise.all(groups)).flat());
  }

  /** Whether replies for this VIP may still arrive. */
  isProbing(address: string): boolean {
    return this.#probing.has(address);
  }

  /** Why the address may belong to another device, or null. */
  doubt(address: string): string | null {
    const mac = this.#nonMembers.get(address)?.mac;
    if (mac !== undefined) return `a non-member host, ${mac}, answers for ${address}`;
    return this.#probing.get(address) === 'unread' ? PROBING : null;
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
    const answers = await this.#send(group, { onAnswer, onRepliesRead });
    const known = this.#deps.known();
    for (const [address, macs] of answers) {
      const unknown = macs.filter((mac) => !known.has(mac));
      const mac = unknown.find((it) => it === this.#nonMembers.get(address)?.mac) ?? unknown[0];
      if (mac === undefined) this.#noteSilence(address);
      else this.#record(address, mac, unknown);
    }
    onRepliesRead();
    for (const address of group.addresses) this.#probing.delete(address);
  }

  /** Resolves with each probed address, and the MACs that have replied for it. */
  async #send(
    { name, ...question }: Group,
    options: Partial<ProbeRequest>,
  ): Promise<[string, readonly string[]][]> {
    const { link, log } = this.#deps;
    try {
      const request = { ...question, ...options, waitMs: WAIT_MS, urgency: 'claim' } as const;
      return [...(await link.probe(name, request))];
    } catch (error) {
      // A failed probe blocks nothing. The usual cause is a missing interface, and the choice of
      // interfaces already reports that and prevents the claim.
      log.warn('vip.probe-failed', { addresses: question.addresses, why: describeError(error) });
      return [];
    }
  }

  /**
   * A device replies to an IPv6 probe without a sender by multicast, which would turn a defended
   * VIP's clients to the device. So that probe gets a sender. A probe that can block a claim has
   * none, because a router that proxies NDP would take it for an ordinary request, and reply.
   */
  #groupsOf(vips: readonly VipPlacement[]): readonly Group[] {
    const { blocks, linkLocalOf } = this.#deps;
    return [...Map.groupBy(vips, (vip) => vip.interface)].flatMap(([name, onLink]) => {
      const bySource = Map.groupBy(
        onLink.map(({ address }) => address),
        (address) => (address.includes(':') && !blocks(address) ? linkLocalOf(name) : undefined),
      );
      return [...bySource].map(([source, addresses]) => ({
        name,
        addresses,
        ...(source && { source }),
      }));
    });
  }

  #record(address: string, mac: string, repliers: readonly string[] = [mac]): void {
    const { clock, log, term, onChange } = this.#deps;
    const before = this.#nonMembers.get(address);
    const repliedAt = new Map(this.#recentReplies(address));
    for (const replier of repliers) repliedAt.set(replier, clock.now());
    this.#nonMembers.set(address, { mac, repliedAt });
    if (this.#stopped || mac === before?.mac) return;
    this.#conflicts++;
    const blocks = this.#deps.blocks(address);
    const reason = blocks ? 'the address conflict blocks the claim' : 'the cluster keeps the VIP';
    log.error('vip.stranger', { address, mac, blocks, term: term(), reason });
    onChange();
  }

  #recentReplies(address: string): readonly (readonly [string, Millis])[] {
    const now = this.#deps.clock.now();
    const replies = [...(this.#nonMembers.get(address)?.repliedAt ?? [])];
    return replies.filter(([, at]) => now - at < GONE_AFTER_MS);
  }

  #noteSilence(address: string): void {
    const { log, known, onChange } = this.#deps;
    const before = this.#nonMembers.get(address);
    if (this.#stopped || before === undefined) return;
    // If this host's log was behind, it may have taken a new member for a non-member.
    if (this.#recentReplies(address).some(([mac]) => !known().has(mac))) return;
    this.#nonMembers.delete(address);
    log.info('vip.stranger-gone', { address, mac: before.mac });
    onChange();
  }
}

/** The addresses that one probe asks for on the interface `name`. */
type Group = { readonly name: string } & Pick<ProbeRequest, 'addresses' | 'source'>;
