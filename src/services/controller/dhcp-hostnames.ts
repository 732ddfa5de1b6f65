/**
 * A Service can ask for a host name in its DHCP request. This file removes names that a Service
 * must not have, such as a Node's name. DHCP servers publish a client's name in DNS, so with such a
 * name the Service would get traffic that is meant for another host. Pure.
 */
import type { Problem } from './outcome.ts';
import type { Service } from './service.ts';

/**
 * Names with a special meaning: clients look up `wpad` to find a web proxy, `isatap` to find an
 * IPv6 tunnel router, and `localhost` to find themselves.
 */
const specialNames = ['wpad', 'isatap', 'localhost'];

export interface CheckedHostnames {
  readonly services: readonly Service[];
  /** A warning for each of `services` whose DHCP host name has been removed. */
  readonly warnings: ReadonlyMap<Service, Problem>;
}

/** @param hosts the names of Nodes and members */
export function withoutReservedHostnames(
  all: readonly Service[],
  hosts: readonly string[],
): CheckedHostnames {
  const warnings = new Map<Service, Problem>();
  if (!all.some(({ dhcpHostname }) => dhcpHostname)) return { services: all, warnings };
  const taken = new Set(hosts.map(firstLabel));
  const services = all.map((original) => {
    const { dhcpHostname, ...service } = original;
    if (dhcpHostname === undefined) return original;
    const label = firstLabel(dhcpHostname);
    if (!specialNames.includes(label) && !taken.has(label)) return original;
    const why = taken.has(label) ? 'a node has that name' : 'clients give it a special meaning';
    const message = `the DHCP host name ${dhcpHostname} is not sent: ${why}; choose another`;
    warnings.set(service, { reason: 'InvalidRequest', message });
    return service;
  });
  return { services, warnings };
}

/** Only the first label is compared, because DHCP servers replace or remove the domain. */
function firstLabel(name: string): string {
  return name.toLowerCase().replace(/\..*/, '');
}
