/**
 * Selects a VIP's interface when its name differs between hosts: by name, MAC, subnet, or default
 * route. Linux interface names contain no colon, so a prefix before a colon is always a selector
 * keyword.
 */
import { canonicalIp, ipFamily } from './ip.ts';

export type InterfaceSelector =
  | { readonly by: 'name'; readonly name: string }
  | { readonly by: 'mac'; readonly mac: string }
  | { readonly by: 'subnet'; readonly network: string; readonly prefixLength: number }
  | { readonly by: 'default-route' | 'subnet-or-route' };

/**
 * The value that stands in place of an interface if no member may hold the VIP, because another
 * tool announces it.
 */
export const nowhere = 'none';

/**
 * How a host begins its reason for refusing an address that is in none of its subnets, if no
 * interface is named. The Service controller recognizes that refusal by this text.
 */
export const noSubnetText = 'no interface has a subnet with';

/** The interface whose subnet contains the VIP, or else that of the default route. */
export const autoInterface = 'route:auto';

/** The accepted forms, for messages and help. */
const selectorForms = 'a name, mac:ADDRESS, subnet:NETWORK/LENGTH, route:default or route:auto';

/** Linux allows 15 bytes without a slash, a colon or a space. */
export function isInterfaceName(text: string): boolean {
  return /^[^\s/:]{1,15}$/.test(text);
}

/** The interface of an unnumbered BGP peer, which is written `interface:eth1`; otherwise null. */
export function unnumberedInterface(peer: string): string | null {
  return /^interface:(.*)$/s.exec(peer)?.[1] ?? null;
}

export function parseInterfaceSelector(
  text: string,
): { readonly selector: InterfaceSelector } | { readonly problem: string } {
  const colon = text.indexOf(':');
  if (colon < 0) {
    if (!isInterfaceName(text)) return { problem: 'must be an interface name' };
    return { selector: { by: 'name', name: text } };
  }
  const word = text.slice(0, colon);
  const value = text.slice(colon + 1);
  if (word === 'mac') return macSelector(value);
  if (word === 'subnet') return subnetSelector(value);
  if (word === 'route' && value === 'default') return { selector: { by: 'default-route' } };
  if (text === autoInterface) return { selector: { by: 'subnet-or-route' } };
  return { problem: `must be ${selectorForms}` };
}

/** The canonical text of a selector. */
export function formatInterfaceSelector(selector: InterfaceSelector): string {
  switch (selector.by) {
    case 'name':
      return selector.name;
    case 'mac':
      return `mac:${selector.mac}`;
    case 'subnet':
      return `subnet:${selector.network}/${selector.prefixLength}`;
    case 'subnet-or-route':
      return autoInterface;
    default:
      return 'route:default';
  }
}

function macSelector(value: string): ReturnType<typeof parseInterfaceSelector> {
  const mac = value.toLowerCase().replaceAll('-', ':');
  if (!/^([0-9a-f]{2}:){5}[0-9a-f]{2}$/.test(mac)) {
    return { problem: 'must be a MAC address like mac:02:00:00:00:00:01' };
  }
  return { selector: { by: 'mac', mac } };
}

function subnetSelector(value: string): ReturnType<typeof parseInterfaceSelector> {
  const [address = '', length = '', ...rest] = value.split('/');
  const network = canonicalIp(address);
  const family = network === null ? null : ipFamily(network);
  const prefixLength = /^\d{1,3}$/.test(length) ? Number(length) : -1;
  const bits = family === 4 ? 32 : 128;
  if (network === null || rest.length > 0 || prefixLength < 0 || prefixLength > bits) {
    return { problem: 'must be a subnet like subnet:10.0.0.0/24' };
  }
  return { selector: { by: 'subnet', network, prefixLength } };
}
