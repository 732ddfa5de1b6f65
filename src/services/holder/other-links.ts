/**
 * Announces a VIP on more than one link. If a pool lists the interfaces eth0 and eth1, the holder
 * places each VIP on one of them, say eth0, which is the VIP's *own* link. Clients on eth1 must
 * reach the VIP too, so this file repeats every ARP or NDP announcement on the *other* links.
 */
import { placeOf } from '../../vip/announcing.ts';
import type { Link, VipAnnouncer } from '../../vip/ports.ts';

export class OtherLinks {
  /** By address, the VIP's other links. Has no entry for a VIP without any. */
  readonly #links = new Map<string, readonly Link[]>();
  /** The VIPs that are being announced on their own link, from their `begin` to their `end`. */
  readonly #announced = new Set<string>();
  /**
   * By interface name, the object that sends the announcements on that link. Each link needs its
   * own, because one announcer can announce a given VIP on only one link.
   */
  readonly #announcers = new Map<string, VipAnnouncer>();
  #create: (() => VipAnnouncer) | null = null;

  of(address: string): readonly Link[] {
    return this.#links.get(address) ?? [];
  }

  /**
   * Replaces a VIP's other links, and starts or ends the announcements on them.
   *
   * @param updateKernel makes the kernel answer on the new links. It runs before the VIP is
   *   announced there, and not at all for a VIP that neither has nor had other links.
   */
  set(address: string, links: readonly Link[], updateKernel: () => void): void {
    const before = this.of(address);
    if (before.length + links.length === 0) return;
    if (links.length > 0) this.#links.set(address, links);
    else this.#links.delete(address);
    const isIn = (list: readonly Link[], link: Link): boolean =>
      list.some(({ name }) => name === link.name);
    for (const link of before)
      if (!isIn(links, link)) this.#announcers.get(link.name)?.end(address);
    updateKernel();
    if (!this.#announced.has(address)) return;
    for (const link of links) {
      if (isIn(before, link)) this.#on(link)?.see({ address, interface: link.name }, link);
      else this.#begin(link, [address]);
    }
  }

  /**
   * Wraps `own`, the announcer for the VIPs' own links, so that each call also reaches the other
   * links.
   *
   * @param create makes the announcer for one other link
   */
  extend(own: VipAnnouncer, create: () => VipAnnouncer): VipAnnouncer {
    this.#create = create;
    return {
      begin: (places) => {
        own.begin(places);
        const addresses = places.map(({ vip }) => vip.address);
        for (const address of addresses) this.#announced.add(address);
        const pairs = addresses.flatMap((it) => this.of(it).map((link) => [link, it] as const));
        for (const [link, group] of Map.groupBy(pairs, ([link]) => link)) {
          this.#begin(
            link,
            group.map(([, address]) => address),
          );
        }
      },
      see: (vip, link) => own.see(vip, link),
      defend: (address) => {
        own.defend(address);
        for (const link of this.of(address)) this.#on(link)?.defend(address);
      },
      end: (address) => {
        own.end(address);
        this.#announced.delete(address);
        for (const link of this.of(address)) this.#on(link)?.end(address);
      },
    };
  }

  #begin(link: Link, addresses: readonly string[]): void {
    const vips = addresses.map((address) => ({ address, interface: link.name }));
    this.#on(link)?.begin(vips.flatMap((vip) => placeOf(vip, [link])));
  }

  #on({ name }: Link): VipAnnouncer | undefined {
    if (!this.#announcers.has(name) && this.#create) this.#announcers.set(name, this.#create());
    return this.#announcers.get(name);
  }
}
