/**
 * Limits the rate of the ARP and NDP packets that the agent sends.
 *
 * A switch with ARP inspection typically disables a port that sends more than 15 ARP packets in a
 * second. If n2 took over 20 VIPs and announced them all at once, it would lose its network. So
 * each packet must be *admitted* by a *budget*, of which each interface has one for each IP family.
 * Every packet has an *urgency*, and routine packets get only a part of the budget, so that a
 * failover finds the rest unused. See "The ARP budget" in docs/design/probes.md.
 */
import { type Clock, type Millis, sleep } from '../base/clock.ts';
import type { AnnounceLink, ProbeRequest, Urgency } from './ports.ts';

/**
 * The *window*: a packet counts against the budget for this long after it was sent. This is a
 * little more than the second over which a switch counts, because packets can bunch up on the way
 * there.
 */
const WINDOW_MS: Millis = 1_050;
/** A sender that was not admitted tries again after this time. */
export const BUDGET_RETRY_MS: Millis = 50;
/** The usual limit of switches, in packets per second, and the default budget. */
const SWITCH_LIMIT = 15;
/**
 * Without `arpRateLimit`, the default budget applies up to this many VIPs of one IP family. Each
 * further VIP adds {@link PACKETS_PER_FURTHER_VIP} to the budget.
 */
const QUIET_VIPS = 10;
const PACKETS_PER_FURTHER_VIP = 5;
/**
 * In {@link shares} below, most urgencies have a *floor*: a few packets that they may send even
 * when their share of the budget is used up. Once this many packets have been sent within {@link
 * WINDOW_MS}, the floors no longer apply. Otherwise the floors together could use up the packets
 * that are reserved for announcing new claims.
 */
const FLOORS_UP_TO = 10;

/**
 * How much of the budget each urgency may use. A packet is admitted if the window has fewer than
 * `ceiling` packets of all urgencies together. So that routine packets are not starved, it is also
 * admitted if the window has fewer than `floor` packets of its own urgency.
 *
 * The numbers are for a budget of {@link SWITCH_LIMIT}, and scale with the budget. Even the highest
 * ceiling leaves some packets for the kernel, whose own requests and replies are not counted.
 */
const shares: Readonly<Record<Urgency, { readonly ceiling: number; readonly floor: number }>> = {
  claim: { ceiling: 12, floor: 0 },
  defense: { ceiling: 8, floor: 2 },
  failover: { ceiling: 8, floor: 4 },
  check: { ceiling: 5, floor: 2 },
  repeat: { ceiling: 4, floor: 1 },
};
export const urgencies = Object.keys(shares) as readonly Urgency[];

export interface PacedLinkDeps {
  readonly clock: Clock;
  /** Sends the packets, without any limit. */
  readonly wire: AnnounceLink;
  /**
   * The setting `arpRateLimit`, in packets per second. If it is unset, packets of the two highest
   * urgencies, `claim` and `defense`, are always admitted.
   */
  readonly limit?: number | undefined;
  readonly vipCount: (isIpv6: boolean) => number;
}

export function pacedLink({ clock, wire, limit, vipCount }: PacedLinkDeps): AnnounceLink {
  /**
   * By interface and IP family, the times of the recently sent packets: a list for each urgency.
   */
  const windows = new Map<string, Millis[][]>();

  function admit(name: string, address: string, urgency: Urgency, atLeastVips = 0): boolean {
    const [now, isIpv6] = [clock.now(), address.includes(':')];
    const key = `${name} ${isIpv6}`;
    const sent = windows.get(key) ?? urgencies.map((): Millis[] => []);
    windows.set(key, sent);
    for (const times of sent) while ((times[0] ?? now) <= now - WINDOW_MS) times.shift();
    const total = sent.reduce((sum, { length }) => sum + length, 0);
    const own = sent[urgencies.indexOf(urgency)] ?? [];
    const furtherVips = Math.max(vipCount(isIpv6), atLeastVips, QUIET_VIPS) - QUIET_VIPS;
    const budget = limit ?? SWITCH_LIMIT + furtherVips * PACKETS_PER_FURTHER_VIP;
    const scaled = (share: number): number => Math.round((share * budget) / SWITCH_LIMIT);
    const { ceiling, floor } = shares[urgency];
    const isAdmitted =
      (limit === undefined && (urgency === 'claim' || urgency === 'defense')) ||
      total < scaled(ceiling) ||
      (own.length < scaled(floor) && total < scaled(FLOORS_UP_TO));
    if (isAdmitted) own.push(now);
    return isAdmitted;
  }

  /** Probes as many addresses as the budget admits, and the rest in later attempts. */
  async function probe(name: string, request: ProbeRequest): ReturnType<AnnounceLink['probe']> {
    const { onRepliesRead, urgency = 'check', skipsExcess = false, ...common } = request;
    const answers = new Map<string, readonly string[]>();
    for (let waiting = request.addresses; ; await sleep(clock, BUDGET_RETRY_MS)) {
      const { addresses = [], excess = [] } = Object.groupBy(waiting, (it) =>
        admit(name, it, urgency, request.addresses.length) ? 'addresses' : 'excess',
      );
      const isLast = skipsExcess || excess.length === 0;
      const part = { ...common, addresses, ...(isLast && onRepliesRead && { onRepliesRead }) };
      if (addresses.length > 0) for (const it of await wire.probe(name, part)) answers.set(...it);
      if (isLast) return answers;
      waiting = excess;
    }
  }

  return { ...wire, admit, probe };
}
