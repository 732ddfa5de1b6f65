/**
 * Tells the hosts on a link where the VIPs are that this host holds. An *announcement* is a
 * gratuitous ARP for IPv4, or an unsolicited neighbor advertisement for IPv6.
 *
 * When n2 takes a VIP over from n1, clients still have n1's MAC address cached. n2 announces the
 * VIP at once, and repeats that on the VIP's schedule (announcement-schedule.ts). n2 also *defends*
 * the VIP with an extra announcement when another host has claimed it.
 *
 * Switches may limit the rate of ARP, so each frame must fit into the interface's *budget*
 * (paced-link.ts). Frames that do not fit wait here, and the most urgent are sent first.
 */
import type { Clock, Millis, Timer } from '../base/clock.ts';
import type { Logger } from '../base/log.ts';
import { AnnouncementSchedule } from './announcement-schedule.ts';
import { announcement, gatewayRequest } from './frames.ts';
import { BUDGET_RETRY_MS, urgencies } from './paced-link.ts';
import type {
  AddressTable,
  AnnounceLink,
  DefaultRoute,
  Link,
  Place,
  Urgency,
  VipAnnouncer,
  VipPlacement,
} from './ports.ts';

/**
 * How many VIPs are claimed or announced in one turn of the event loop. This thread also renews the
 * lease, so it must not work on many VIPs without a break.
 */
export const BATCH_SIZE = 32;
/** The break between two batches, in which the lease can be renewed. */
export const BATCH_PAUSE_MS: Millis = 2;

/**
 * If another host keeps claiming a VIP, this host's defenses must not use up the budget. So within
 * this time, only one defense of a VIP is sent with the high urgency `defense`. Further defenses
 * get the next lower urgency, which is called `failover`.
 */
const URGENT_DEFENSE_MS: Millis = 900;
/**
 * An announcement consists of up to three frames, its {@link forms}. Within this time, only one
 * defense of a VIP sends all of them. Further defenses send only the form `first`.
 */
const FULL_DEFENSE_MS: Millis = 10_000;

/**
 * The frames that make up one announcement:
 * - `first` is a gratuitous ARP request or an unsolicited advertisement, and enough for most hosts.
 * - `reply` is a gratuitous ARP reply, for hosts that ignore the request. IPv6 has none.
 * - `gateway` asks for the router's MAC address in the VIP's name. A router that ignores
 *   announcements still learns the VIP's MAC address from that request.
 */
const forms = ['first', 'reply', 'gateway'] as const;
/**
 * For each stage of a VIP's announcement schedule, two urgencies: one for the frame of the form
 * `first`, and one for the frames `reply` and `gateway`. The stage `first` is the announcement at
 * the claim, `burst` is its quick repetitions, and `refresh` is the periodic ones.
 */
const urgencyByStage = {
  first: ['claim', 'failover'],
  burst: ['failover', 'repeat'],
  refresh: ['repeat', 'repeat'],
} as const;

export interface NeighborAnnouncerDeps {
  readonly clock: Clock;
  readonly link: AnnounceLink;
  readonly table: Pick<AddressTable, 'defaultRoute'>;
  readonly log: Logger;
  /** Whether the lease is valid at `now`. Releases the VIPs if it is not. */
  readonly mayAnnounce: (now: Millis) => boolean;
}

/** A held VIP, with the state that its interface had when last seen, to detect a change. */
interface Announced {
  readonly vip: VipPlacement;
  readonly schedule: AnnouncementSchedule;
  mac: string;
  up: boolean;
  carrierChanges: number;
  carriers: readonly string[];
  /** The earliest time of the next urgent defense. Absent until the first defense. */
  urgentDefenseAt?: Millis;
  /**
   * The earliest time at which a defense of this VIP may again send all frames of an announcement,
   * and not only the first; see {@link FULL_DEFENSE_MS}. Absent until the first defense.
   */
  fullDefenseAt?: Millis;
}

interface Unsent {
  readonly entry: Announced;
  readonly form: (typeof forms)[number];
  readonly urgency: Urgency;
}

/**
 * Invariant: frames are sent only for VIPs between `begin` and `end`. Each timer checks the lease
 * before it sends, because the process may have been paused since the timer was set.
 */
export class NeighborAnnouncer implements VipAnnouncer {
  readonly #deps: NeighborAnnouncerDeps;
  /** By address. Added by {@link begin}, and removed by {@link end}. */
  readonly #announced = new Map<string, Announced>();
  /**
   * The frames that wait for the budget, by VIP and form. If the same frame becomes due again while
   * it waits, it is still sent only once.
   */
  readonly #unsent = new Map<string, Unsent>();
  /** Fires for the next scheduled or waiting frame. Cancelled when the last VIP ends. */
  #timer: Timer | null = null;

  constructor(deps: NeighborAnnouncerDeps) {
    this.#deps = deps;
  }

  /** Announces newly claimed VIPs at once, and schedules the repetitions. */
  begin(places: readonly Place[]): void {
    const now = this.#deps.clock.now();
    for (const { vip, link } of places) {
      const { mac, up, carrierChanges, carriers } = link;
      const schedule = new AnnouncementSchedule(now);
      this.end(vip.address);
      this.#announced.set(vip.address, { vip, schedule, mac, up, carrierChanges, carriers });
    }
    this.#sendDue(
      places.flatMap(({ vip }) => this.#announced.get(vip.address) ?? []),
      now,
    );
    this.#schedule();
  }

  /**
   * Takes in the current state of a held VIP's interface, and repeats the burst of announcements if
   * the switches may have lost track of the VIP. That is so if the interface was down, has a new
   * MAC address, or now sends through another port, as a bond does after its own failover.
   */
  see(vip: VipPlacement, link: Link): void {
    const entry = this.#announced.get(vip.address);
    if (entry === undefined) return;
    const moved = link.mac !== null && link.mac !== entry.mac;
    const bounced = link.carrierChanges !== entry.carrierChanges;
    const returned = link.up && (!entry.up || bounced);
    const rerouted = link.carriers.some((name) => !entry.carriers.includes(name));
    entry.mac = link.mac ?? entry.mac;
    entry.up = link.up;
    entry.carrierChanges = link.carrierChanges;
    entry.carriers = link.carriers;
    if (!moved && !returned && !rerouted) return;
    entry.schedule.restart(this.#deps.clock.now());
    this.#wakeIn(0);
  }

  /** Sends an extra announcement, because another host has claimed the VIP. */
  defend(address: string): void {
    const { clock, mayAnnounce } = this.#deps;
    const now = clock.now();
    const entry = mayAnnounce(now) ? this.#announced.get(address) : undefined;
    if (entry === undefined) return;
    const isUrgent = now >= (entry.urgentDefenseAt ?? now);
    const isFull = now >= (entry.fullDefenseAt ?? now);
    if (isUrgent) entry.urgentDefenseAt = now + URGENT_DEFENSE_MS;
    if (isFull) entry.fullDefenseAt = now + FULL_DEFENSE_MS;
    this.#enqueue(entry, isUrgent ? 'defense' : 'failover', isFull ? 'repeat' : null);
    this.#flush();
    if (this.#unsent.size > 0) this.#schedule();
  }

  end(address: string): void {
    this.#announced.delete(address);
    for (const form of forms) this.#unsent.delete(`${address} ${form}`);
    if (this.#announced.size === 0) this.#cancel();
  }

  #schedule(): void {
    if (this.#announced.size === 0) return;
    const now = this.#deps.clock.now();
    let next = this.#unsent.size > 0 ? now + BUDGET_RETRY_MS : Number.POSITIVE_INFINITY;
    for (const { schedule } of this.#announced.values()) {
      next = Math.min(next, schedule.nextDeadline());
    }
    this.#wakeIn(next > now ? next - now : BATCH_PAUSE_MS);
  }

  #wakeIn(delayMs: Millis): void {
    this.#cancel();
    const { clock, mayAnnounce } = this.#deps;
    this.#timer = clock.after(delayMs, () => {
      const now = clock.now();
      if (mayAnnounce(now)) this.#sendDue(this.#announced.values(), now);
      this.#schedule();
    });
  }

  /**
   * Announces up to one batch of the VIPs that are due. A host with several batches of VIPs
   * refreshes each VIP less often, so that its total rate of refreshes stays the same.
   */
  #sendDue(entries: Iterable<Announced>, now: Millis): void {
    const slowdown = Math.ceil(this.#announced.size / BATCH_SIZE);
    let count = 0;
    for (const entry of entries) {
      const [first, others] = urgencyByStage[entry.schedule.stage];
      if (!entry.schedule.due(now, slowdown)) continue;
      this.#enqueue(entry, first, others);
      if (++count === BATCH_SIZE) break;
    }
    this.#flush();
  }

  #enqueue(entry: Announced, first: Urgency, others: Urgency | null): void {
    for (const form of forms) {
      const [key, urgency] = [`${entry.vip.address} ${form}`, form === 'first' ? first : others];
      if (urgency === null) return;
      const [unsent, waiting] = [{ entry, form, urgency }, this.#unsent.get(key)];
      if (waiting === undefined || rankOf(unsent) < rankOf(waiting)) this.#unsent.set(key, unsent);
    }
  }

  /** Sends a batch of the frames that the budget admits, the most urgent first. */
  #flush(): void {
    const { link, table } = this.#deps;
    const routes = new Map<string, DefaultRoute | null>();
    const exhausted = new Set<string>();
    let left = forms.length * BATCH_SIZE;
    for (const [key, unsent] of [...this.#unsent].sort(([, a], [, b]) => rankOf(a) - rankOf(b))) {
      const { entry, form, urgency } = unsent;
      const { address, interface: name } = entry.vip;
      const family = address.includes(':') ? 6 : 4;
      const where = `${family} ${name}`;
      if (exhausted.has(`${where} ${urgency}`)) continue;
      if (form === 'gateway' && !routes.has(where))
        routes.set(where, table.defaultRoute(family, name));
      const frame = frameOf(unsent, routes.get(where)?.gateway ?? null);
      if (frame !== undefined && link.admit?.(name, address, urgency) === false) {
        exhausted.add(`${where} ${urgency}`);
        continue;
      }
      this.#unsent.delete(key);
      if (frame !== undefined) this.#sendFrame(entry.vip, frame);
      if (--left === 0) return;
    }
  }

  #sendFrame(vip: VipPlacement, frame: Uint8Array): void {
    const { link, log } = this.#deps;
    const { ok, error } = link.send(vip.interface, frame);
    if (link.announcements !== undefined) link.announcements[ok ? 'sent' : 'failed']++;
    if (!ok) log.debug('vip.announcement-failed', { ...vip, reason: error });
  }

  #cancel(): void {
    this.#timer?.cancel();
    this.#timer = null;
  }
}

/**
 * The order of sending; lower goes first. Among equally urgent frames, requests to the gateway go
 * last, because finding the gateway's address takes a query to the kernel.
 */
function rankOf({ urgency, form }: Unsent): number {
  return 2 * urgencies.indexOf(urgency) + Number(form === 'gateway');
}

function frameOf({ entry, form }: Unsent, gateway: string | null): Uint8Array | undefined {
  const { address } = entry.vip;
  if (form !== 'gateway') return announcement(address, entry.mac)[forms.indexOf(form)];
  return gateway === null ? undefined : gatewayRequest(address, entry.mac, gateway);
}

/**
 * The VIP with its interface, as a list of one. Empty if the interface is missing or has no MAC.
 */
export function placeOf(vip: VipPlacement, links: readonly Link[]): Place[] {
  const link = links.find(({ name }) => name === vip.interface);
  const mac = link?.mac ?? null;
  return link === undefined || mac === null ? [] : [{ vip, link: { ...link, mac } }];
}
