/**
 * Finds the pool addresses that must not be given to a Service: those that another device uses, and
 * the network and broadcast addresses of subnets.
 */
import type { Millis } from '../../base/clock.ts';
import { subnetBounds } from '../../cluster/spec/pools.ts';
import type { AnnounceLink } from '../../vip/ports.ts';
import type { AddressInUse, PoolAddress } from '../controller/protocol.ts';
import type { PoolInterfaces } from '../holder/pool-interfaces.ts';

/**
 * Addresses are probed in three rounds, as in RFC 5227, and each round waits this long for replies.
 * A reply that misses its round still counts in a later one. The first round is short, so that many
 * consecutive addresses that are in use can be skipped quickly.
 */
const roundsMs: readonly Millis[] = [50, 250, 700];

/**
 * Returns the addresses that must not be given to a Service. An address that this host cannot probe
 * counts as free, because the member that gets the VIP probes the address again.
 */
export async function findAddressesInUse(
  wire: Pick<AnnounceLink, 'probe'>,
  places: Pick<PoolInterfaces, 'place' | 'memberMacs' | 'subnets'>,
  addresses: readonly PoolAddress[],
): Promise<readonly AddressInUse[]> {
  const found = new Map<string, string>();
  const bounds = new Map(
    places.subnets.flatMap((subnet) => subnetBounds(subnet).map((it) => [it, subnet] as const)),
  );
  const links = Map.groupBy(addresses, ({ address, pool }) => {
    const subnet = bounds.get(address);
    if (subnet !== undefined)
      found.set(address, `is the network or broadcast address of ${subnet}`);
    const { interface: name, problem, isRouted } = places.place(address, pool);
    // A routed address is not probed. A router with proxy ARP would answer for it, so it would
    // wrongly seem to be in use.
    return problem !== null || isRouted ? null : name;
  });
  const probeLink = async (link: string, all: readonly string[]): Promise<void> => {
    for (const waitMs of roundsMs) {
      const rest = all.filter((address) => !found.has(address));
      if (rest.length === 0) return;
      const answers = await wire.probe(link, { addresses: rest, waitMs }).catch(() => []);
      for (const [address, macs] of answers) {
        const mac = macs.find((each) => !places.memberMacs.has(each));
        if (mac !== undefined) found.set(address, `is in use by ${mac}, which is not a member`);
      }
    }
  };
  await Promise.all(
    [...links].map(
      ([link, group]) =>
        link &&
        probeLink(
          link,
          group.map(({ address }) => address),
        ),
    ),
  );
  return [...found].map(([address, reason]) => ({ address, reason }));
}
