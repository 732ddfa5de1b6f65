/**
 * Announces the VIPs that this host holds under one lease or grant, in the way that the spec says:
 * by BGP, kernel route, or ARP and NDP.
 *
 * A route is normally withdrawn at the deadline of that lease or grant. The routes of `keep` pools
 * in ECMP mode are *lasting*: they stay a little longer, to outlast a short stall of the agent.
 * That is safe, because other hosts announce the same VIP anyway, and the kernel still forwards its
 * traffic after the deadline.
 */
import type { Clock, Millis, Timer } from '../../base/clock.ts';
import { SILENCE_GRACE_MS } from '../../base/silence.ts';
import { aggregateOf } from '../../cluster/spec/aggregation.ts';
import { type Announcement, announcementOf } from '../../cluster/spec/routing.ts';
import type { PoolSpec } from '../../cluster/spec/spec.ts';
import type { Link, Place, VipAnnouncer, VipPlacement } from '../../vip/ports.ts';
import type { BgpAnnouncer, BgpRoute } from '../bgp/ports.ts';

type Method = NonNullable<Announcement['announce']>;

/** Routes that go to the same process (BGP or kernel routes) and share a deadline. */
interface Channel {
  readonly method: Method;
  readonly isLasting: boolean;
}

const channels: readonly Channel[] = (['bgp', 'route'] as const).flatMap((method) => [
  { method, isLasting: false },
  { method, isLasting: true },
]);

export interface RouteAnnouncerDeps {
  readonly clock: Clock;
  readonly group: string;
  readonly neighbors: VipAnnouncer;
  readonly sinks: Readonly<Record<Method, Pick<BgpAnnouncer, 'setRoutes' | 'renew'>>>;
  readonly announcementOf: (address: string) => Announcement;
  /** The addresses of this host's sessions with these peers of the spec. */
  readonly sessionsWith: (peers: readonly string[]) => readonly string[];
  /** Whether the cluster state lists this host among those that announce the address by ECMP. */
  readonly isNextHop: (address: string) => boolean;
  /** Whether this host can serve all VIPs in a prefix, and so may announce them as one route. */
  readonly mayAggregate: (prefix: string) => boolean;
  /** Whether the address is in a subnet of this host, where clients bypass the router. */
  readonly isOnLink: (address: string) => boolean;
}

interface Held {
  readonly place: Place;
  announcement: Announcement & Pick<PoolSpec, 'shared' | 'onQuorumLoss'>;
  usesArp: boolean;
}

export class RouteAnnouncer implements VipAnnouncer {
  readonly #deps: RouteAnnouncerDeps;
  readonly #held = new Map<string, Held>();
  /**
   * The lasting routes of VIPs that this host has released, but that the cluster state still
   * assigns to it. The host is about to claim such a VIP again, so the route stays for a grace
   * period instead of being withdrawn and announced again.
   */
  readonly #lapsed = new Map<string, Held & { readonly timer: Timer }>();
  /** The channels that have routes. */
  readonly #active = new Set<Channel>();
  #deadline: Millis = 0;
  #lapsedAt: Millis = 0;
  #isDirty = false;

  constructor(deps: RouteAnnouncerDeps) {
    this.#deps = deps;
  }

  /** Whether any VIP is announced by BGP in ECMP mode. */
  get hasEcmp(): boolean {
    return [...this.#held.values()].some(
      ({ announcement: it }) => it.ecmp && it.announce === 'bgp',
    );
  }

  holds(address: string): boolean {
    return this.#held.has(address);
  }

  begin(places: readonly Place[]): void {
    const entries = places.map((place): Held => {
      const announcement = this.#held.get(place.vip.address)?.announcement ?? {};
      return { place, announcement, usesArp: false };
    });
    for (const held of entries) this.#held.set(held.place.vip.address, held);
    for (const { vip } of places) this.#dropLapsed(vip.address);
    this.#followSpec(entries);
  }

  see(vip: VipPlacement, link: Link): void {
    this.#deps.neighbors.see(vip, link);
  }

  defend(address: string): void {
    this.#deps.neighbors.defend(address);
  }

  end(address: string): void {
    const { clock, isNextHop } = this.#deps;
    const held = this.#held.get(address);
    const isRouted = clock.now() < this.#deadline + SILENCE_GRACE_MS;
    if (held && lasts(held.announcement) && isRouted && isNextHop(address)) {
      const timer = clock.after(SILENCE_GRACE_MS, () => this.#dropLapsed(address));
      this.#lapsed.set(address, { ...held, timer });
      this.#lapsedAt = clock.now();
    }
    if (held?.announcement.announce !== undefined) this.#publishSoon();
    this.#held.delete(address);
    this.#deps.neighbors.end(address);
  }

  renew(deadline: Millis): void {
    this.#deadline = deadline;
    // A change of the routes is waiting to be sent. Sending the new deadline first would extend a
    // route that is being withdrawn, so `#publish` sends the deadline after the change.
    if (this.#isDirty) return;
    for (const channel of this.#active) {
      const { method, isLasting } = channel;
      const until = isLasting ? Math.max(deadline, this.#lapsedAt) + SILENCE_GRACE_MS : deadline;
      this.#deps.sinks[method].renew(this.#groupOf(channel), until, isLasting);
    }
  }

  /** Applies a changed spec or gateway to the VIPs that are held. */
  refresh(): void {
    for (const address of this.#lapsed.keys()) {
      if (!this.#deps.isNextHop(address)) this.#dropLapsed(address);
    }
    this.#followSpec([...this.#held.values()]);
    if (this.#active.size > 0) this.#publishSoon();
  }

  clear(): void {
    for (const address of this.#held.keys()) this.end(address);
    for (const address of this.#lapsed.keys()) this.#dropLapsed(address);
  }

  #dropLapsed(address: string): void {
    this.#lapsed.get(address)?.timer.cancel();
    if (this.#lapsed.delete(address)) this.#publishSoon();
  }

  #groupOf({ isLasting }: Channel): string {
    return isLasting ? `${this.#deps.group} lasting` : this.#deps.group;
  }

  #followSpec(entries: readonly Held[]): void {
    const { neighbors, isOnLink } = this.#deps;
    const starting: Place[] = [];
    for (const held of entries) {
      const { address } = held.place.vip;
      const next = this.#deps.announcementOf(address);
      const isRouted = (next.announce ?? held.announcement.announce) !== undefined;
      if (isRouted && next !== held.announcement) this.#publishSoon();
      const usesArp =
        next.announce === undefined || next.arp === true || (!next.ecmp && isOnLink(address));
      if (usesArp && !held.usesArp) starting.push(held.place);
      if (!usesArp && held.usesArp) neighbors.end(address);
      held.announcement = next;
      held.usesArp = usesArp;
    }
    if (starting.length > 0) neighbors.begin(starting);
  }

  /**
   * Sends all route changes of this turn of the event loop together. A withdrawal is thus slightly
   * delayed. That is safe, because it is the fence that keeps two hosts from serving a VIP,
   * whatever the order in which their routes change.
   */
  #publishSoon(): void {
    if (this.#isDirty) return;
    this.#isDirty = true;
    queueMicrotask(() => this.#publish());
  }

  #publish(): void {
    const routes = new Map(channels.map((channel): [Channel, BgpRoute[]] => [channel, []]));
    const all = [...this.#held, ...this.#lapsed];
    for (const [spec, entries] of Map.groupBy(all, ([, held]) => held.announcement)) {
      const { announce, ecmp, arp, peers, aggregationLength, aggregationLengthV6, ...rest } =
        announcementOf(spec);
      const channel = channels.find((it) => it.method === announce && it.isLasting === lasts(spec));
      if (channel === undefined) continue;
      const attributes = {
        ...rest,
        ...(spec.shared === 'standby' && { isBackup: true as const }),
        ...(peers && { peers: this.#deps.sessionsWith(peers) }),
      };
      const prefixes = entries.map(([address]) => {
        const aggregate = aggregateOf(spec, address);
        return aggregate !== null && this.#deps.mayAggregate(aggregate) ? aggregate : address;
      });
      for (const address of new Set(prefixes)) routes.get(channel)?.push({ address, attributes });
    }
    for (const [channel, own] of routes) {
      if (own.length > 0) this.#active.add(channel);
      else if (!this.#active.delete(channel)) continue;
      this.#deps.sinks[channel.method].setRoutes(this.#groupOf(channel), own);
    }
    this.#isDirty = false;
    this.renew(this.#deadline);
  }
}

function lasts({ ecmp, onQuorumLoss }: Held['announcement']): boolean {
  return ecmp === true && onQuorumLoss === 'keep';
}
