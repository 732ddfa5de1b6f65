/**
 * Tells the leader which of another load balancer's addresses are on this host's interfaces.
 * kube-vip adds them there, and can leave them behind when it stops.
 */
import type { Alarm } from '../../base/alarm.ts';
import type { Clock, Millis } from '../../base/clock.ts';
import { isOnlyAddress, ONLY_ADDRESS } from '../../base/only-address.ts';
import type { Link } from '../../vip/ports.ts';

/**
 * A Service counts as waiting for an address for this long after the leader last asked about the
 * address. While a Service does wait, the leader asks more often than that.
 */
const AWAITED_MS: Millis = 60_000;

export interface ConfiguredDeps {
  readonly clock: Clock;
  readonly links: () => readonly Link[];
}

export class ConfiguredAddresses {
  readonly #deps: ConfiguredDeps;
  /**
   * When the leader last asked about each address. Only those addresses are recorded that this host
   * has on an interface, and that Holdfast would take over for a Service if the host did not have
   * them.
   */
  readonly #askedAt = new Map<string, Millis>();

  constructor(deps: ConfiguredDeps) {
    this.#deps = deps;
  }

  /**
   * Returns, for each address, its prefix length and interface on this host, such as `32 dev eth0`.
   * The string is empty if this host does not have the address.
   */
  find(addresses: readonly string[], isAdoptable: (address: string) => boolean): string[] {
    const own = this.#read();
    for (const address of addresses) {
      if (own.has(address) && isAdoptable(address))
        this.#askedAt.set(address, this.#deps.clock.now());
    }
    return addresses.map((it) => own.get(it) ?? '');
  }

  /** Reports at most one address on this host that a Service is waiting for. */
  alarms(): readonly Alarm<'service-address-on-host'>[] {
    if (this.#askedAt.size === 0) return [];
    const own = this.#read();
    for (const [address, at] of this.#askedAt) {
      const configured = own.get(address);
      if (configured === undefined || this.#deps.clock.now() - at > AWAITED_MS) {
        this.#askedAt.delete(address);
        continue;
      }
      const message = `a Service waits for ${address}, which another program has added here`;
      const remedy =
        configured === ONLY_ADDRESS
          ? "it is its interface's only address, so give the Service or the interface another"
          : `once that has stopped, run \`ip address del ${address}/${configured}\``;
      return [{ code: 'service-address-on-host', subject: address, message, remedy }];
    }
    return [];
  }

  #read(): Map<string, string> {
    // Ignore `kube-ipvs0`. In IPVS mode, kube-proxy puts the addresses of all Services on that
    // interface, so they are no leftovers of another load balancer. Telling the operator to remove
    // one would not help, because kube-proxy would add it again.
    const links = this.#deps.links().filter(({ name }) => name !== 'kube-ipvs0');
    return new Map(
      links.flatMap((link) =>
        link.addresses.map(({ address, prefixLength }) => [
          address,
          isOnlyAddress(address, link) ? ONLY_ADDRESS : `${prefixLength} dev ${link.name}`,
        ]),
      ),
    );
  }
}
