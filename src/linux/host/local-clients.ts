/**
 * Keeps processes on the holder, such as the kubelet, from hanging when a VIP moves away. By
 * default their connections to the VIP also have the VIP as their source, and cannot continue
 * without it.
 *
 * For a VIP with the `relay` data path, a *source route* (source-routes.ts) gives them the host's
 * own address as their source instead, so that they survive the move. Connections that do have the
 * VIP as their source are aborted once this host has released the VIP.
 */
import type { Clock, Millis, Timer } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import { inSubnet } from '../../base/ip.ts';
import type { Logger } from '../../base/log.ts';
import { atOnce, inSlices, queueLater, type Work } from '../../base/slices.ts';
import type { AddressListener } from '../netlink/address-table.ts';
import { type AddressRow, listAddresses, NETLINK_ROUTE } from '../netlink/rtnetlink.ts';
import { NetlinkSocket } from '../netlink/socket.ts';
import { SocketDiag } from '../netlink/socket-diag.ts';
import { SourceRoutes } from './source-routes.ts';

/**
 * How long after this host has released a VIP its local connections to the VIP are aborted. Listing
 * the sockets takes milliseconds, so it is put off in order not to delay the VIP's move.
 */
const ABORT_AFTER_MS: Millis = 100;
/**
 * The flags that make an address unsuitable as a source (linux/if_addr.h): secondary or temporary,
 * failed duplicate address detection, deprecated, and tentative.
 */
const UNSUITABLE = 0x01 | 0x08 | 0x20 | 0x40;

/**
 * Maps each VIP that should have a source route to a function that says whether the VIP's frontends
 * accept clients with a given source address.
 */
export type RoutedVips = ReadonlyMap<string, (source: string) => boolean>;

export class LocalClients implements AddressListener {
  readonly #clock: Clock;
  readonly #log: Logger;
  #routes: SourceRoutes | null = null;
  #wanted: RoutedVips = new Map();
  #known: ReadonlySet<string> = new Set();
  /** For each held VIP, the host's addresses on its interface. */
  readonly #held = new Map<string, readonly AddressRow[]>();
  /** For each VIP whose source route is installed, the source address that the route sets. */
  readonly #sources = new Map<string, string>();
  readonly #released = new Set<string>();
  #timer: Timer | null = null;
  #hasWarned = false;

  constructor(clock: Clock, log: Logger) {
    this.#clock = clock;
    this.#log = log;
  }

  /**
   * @param vips all configured VIPs. A killed agent may have left hanging local connections to any
   *   of them, so each VIP is checked for those when it first appears in this set.
   */
  set(vips: ReadonlySet<string>, wanted: RoutedVips): void {
    this.#abortLater([...vips.difference(this.#known)]);
    this.#known = vips;
    this.#wanted = wanted;
    // Create the TUN device for the source routes now. Creating it only when a VIP arrives would
    // slow the failover down.
    if (wanted.size > 0) this.#attempt(() => this.#device());
    for (const vip of this.#held.keys()) this.#attempt(() => this.#update(vip));
  }

  onPut(vip: string, hostAddresses: readonly AddressRow[]): void {
    this.#held.set(vip, hostAddresses);
    this.#attempt(() => this.#update(vip));
  }

  /**
   * Deletes the source routes of VIPs that leave this host. Throws if a route cannot be deleted:
   * the host still answers for a VIP while that route exists, so the caller must not treat the VIP
   * as released.
   */
  onRemove(vips: readonly string[]): void {
    for (const vip of vips) {
      this.#held.delete(vip);
      this.#update(vip);
    }
    this.#abortLater(vips);
  }

  close(): void {
    this.#timer?.cancel();
    this.#wanted = new Map();
    this.#routes?.close();
    this.#routes = null;
    this.#attempt(() => atOnce(abortStranded([...this.#released])));
  }

  #update(vip: string): void {
    const source = this.#sourceFor(vip);
    if (this.#sources.has(vip) && this.#sources.get(vip) !== source) {
      this.#routes?.remove(vip);
      this.#sources.delete(vip);
    }
    if (source === null) return;
    this.#sources.set(vip, source);
    this.#device().add(vip, source);
  }

  #sourceFor(vip: string): string | null {
    const admits = this.#wanted.get(vip);
    if (admits === undefined) return null;
    const usable = (this.#held.get(vip) ?? []).filter(
      ({ address, flags }) =>
        address.includes(':') === vip.includes(':') &&
        (flags & UNSUITABLE) === 0 &&
        !this.#known.has(address),
    );
    const best = usable.find((row) => inSubnet(vip, row.address, row.prefixLength)) ?? usable[0];
    return best !== undefined && admits(best.address) ? best.address : null;
  }

  #device(): SourceRoutes {
    if (this.#routes?.exists() === false) {
      this.#routes.close();
      this.#routes = null;
    }
    this.#routes ??= new SourceRoutes();
    return this.#routes;
  }

  #abortLater(vips: readonly string[]): void {
    if (vips.length === 0) return;
    for (const vip of vips) this.#released.add(vip);
    this.#timer ??= queueLater(this.#clock, ABORT_AFTER_MS, () => {
      const work = abortStranded([...this.#released]);
      this.#timer = null;
      this.#released.clear();
      inSlices(this.#clock, work).catch((error: unknown) => this.#warn(error));
    });
  }

  #attempt(action: () => unknown): void {
    try {
      action();
    } catch (error) {
      this.#warn(error);
    }
  }

  #warn(error: unknown): void {
    if (this.#hasWarned) return;
    this.#hasWarned = true;
    const reason = `local clients may be disconnected when a VIP moves: ${describeError(error)}`;
    this.#log.warn('vip.local-clients', { reason });
  }
}

/**
 * For each of these VIPs that has left this host, aborts the TCP connections that have the VIP at
 * both ends. They can neither send nor receive, so they would hang until their own timeout.
 */
export function* abortStranded(vips: readonly string[]): Work {
  if (vips.length === 0) return;
  using route = new NetlinkSocket(NETLINK_ROUTE);
  const present = new Set(listAddresses(route).map(({ address }) => address));
  const gone = vips.filter((vip) => !present.has(vip));
  using sockets = new SocketDiag();
  yield* sockets.destroyLooped(gone);
}
