/**
 * Hides the brief loss of a host's address from the choice of interfaces.
 *
 * `netplan apply` and `nmcli con up` remove an interface's addresses for a moment. Most pools find
 * their interface by the subnet of such an address. Without this file, the host would drop the
 * pool's VIPs in that moment, and forget the connections that it forwards for them. So an address
 * that has vanished is treated as present for another 5 s. Addresses can also vanish while their
 * link is down. They then count for longer, so that no Service is renumbered for lack of a subnet.
 */
import type { Clock, Millis, Timer } from '../../base/clock.ts';
import { isNear } from '../../vip/interface-choice.ts';
import type { Link, LinkAddress } from '../../vip/ports.ts';

const KEEP_MS: Millis = 5_000;
const KEEP_WHILE_DOWN_MS: Millis = 5 * 60_000;

export class RecentSubnets {
  readonly #clock: Clock;
  readonly #onExpiry: () => void;
  /** What {@link addTo} returned last, by interface index. */
  #before: ReadonlyMap<number, Link> = new Map();
  /** For each address that has vanished, until when it is treated as present. */
  #deadlines: ReadonlyMap<string, Millis> = new Map();
  #timer: Timer | null = null;

  /**
   * @param onExpiry called when a vanished address stops counting, so that the caller asks again
   */
  constructor(clock: Clock, onExpiry: () => void) {
    this.#clock = clock;
    this.#onExpiry = onExpiry;
  }

  /**
   * Returns the links with their recently vanished addresses put back. A link that is up also
   * keeps its default routes, which the kernel removes along with the address.
   */
  addTo(links: readonly Link[]): readonly Link[] {
    const now = this.#clock.now();
    const deadlines = new Map<string, Millis>();
    const result = links.map((link): Link => {
      const before = this.#before.get(link.index);
      if (before === undefined) return link;
      const latest = now + (link.up ? KEEP_MS : KEEP_WHILE_DOWN_MS);
      const deadlineOf = ({ address }: LinkAddress): Millis =>
        Math.min(this.#deadlines.get(address) ?? latest, latest);
      const kept = before.addresses.filter((it) => isLost(it, links) && now < deadlineOf(it));
      if (kept.length === 0) return link;
      for (const each of kept) deadlines.set(each.address, deadlineOf(each));
      const routes = link.up ? [...before.defaultRouteOf, ...link.defaultRouteOf] : [];
      const defaultRouteOf = [...new Set(routes)];
      return { ...link, addresses: [...link.addresses, ...kept], defaultRouteOf };
    });
    this.#before = new Map(result.map((link) => [link.index, link]));
    this.#deadlines = deadlines;
    this.#timer?.cancel();
    if (deadlines.size > 0)
      this.#timer = this.#clock.after(Math.min(...deadlines.values()) - now, this.#onExpiry);
    return result;
  }

  clear(): void {
    this.addTo([]);
  }
}

/**
 * Whether no link is in this address's subnet any more. A /32 or /128 does not count: it has no
 * subnet, and may be a VIP that another program has just released for Holdfast to take.
 */
function isLost({ address, prefixLength }: LinkAddress, links: readonly Link[]): boolean {
  const isSubnet = prefixLength < (address.includes(':') ? 128 : 32);
  const covers = (link: Link): boolean =>
    isNear(address, link) || link.addresses.some((it) => it.address === address);
  return isSubnet && !address.startsWith('fe80:') && !links.some(covers);
}
