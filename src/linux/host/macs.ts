/**
 * Lists this machine's MAC addresses: those of its interfaces, and the permanent ones of bond
 * slaves. The MACs that are not random are also listed separately, because a random MAC changes at
 * each boot and so cannot identify the machine.
 */
import { optionalNames, optionalText } from '../../base/optional-files.ts';
import type { Link } from '../../vip/ports.ts';

/** `addr_assign_type` of a MAC that the kernel generated (linux/netdevice.h). */
const NET_ADDR_RANDOM = '1';
const NET_CLASS = '/sys/class/net';

export interface HostMacs {
  readonly all: ReadonlySet<string>;
  /** The MACs that are not random, and so can identify the machine. */
  readonly stable: ReadonlySet<string>;
}

export function hostMacs(links: readonly Link[]): HostMacs {
  const own = links.filter(({ loopback, mac }) => !loopback && mac !== null);
  const macs = own.flatMap(({ mac }) => (mac === null ? [] : [mac]));
  const stable = own.filter(({ name }) => read(name, 'addr_assign_type') !== NET_ADDR_RANDOM);
  const permanent = optionalNames(NET_CLASS).flatMap(
    (name) => read(name, 'bonding_slave/perm_hwaddr') ?? [],
  );
  return {
    all: new Set([...macs, ...permanent]),
    stable: new Set(stable.flatMap(({ mac }) => (mac === null ? [] : [mac]))),
  };
}

/** Null if the attribute does not exist, or /sys belongs to another namespace. */
function read(link: string, what: string): string | null {
  return optionalText(`${NET_CLASS}/${link}/${what}`)?.trim() ?? null;
}
