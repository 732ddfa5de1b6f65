/** Compares the hosts of members' addresses, whatever their ports. Pure. */
import { OperatingError } from '../../base/errors.ts';
import { hostOf, mappedIp } from '../../base/ip.ts';
import type { Member } from '../state/state.ts';

export function isSameHost(left: string, right: string): boolean {
  return canonicalHost(left) === canonicalHost(right);
}

function canonicalHost(address: string): string {
  const host = hostOf(address);
  return mappedIp(host)?.join() ?? host.toLowerCase().replace(/\.$/, '');
}

/**
 * Refuses an address if it would put a speaker on the same IP address as another member. Holdfast
 * matches members to Kubernetes Nodes, and to neighbors on the link, by their IP address. A speaker
 * with another member's IP address could thus pass for that member, and speakers are not trusted.
 *
 * @param others the members without the one that wants this address
 * @throws OperatingError `address-taken` if a speaker would be on another member's host
 */
export function refuseForeignHost(
  role: Member['joinsAs'],
  address: string,
  others: readonly Pick<Member, 'name' | 'address'>[],
): void {
  if (role !== 'speaker') return;
  const other = others.find((member) => isSameHost(member.address, address));
  if (other === undefined) return;
  throw new OperatingError({
    code: 'address-taken',
    message: `the member ${other.name} has the address ${hostOf(address)} already`,
    hint: `a speaker needs a host of its own; if ${other.name} is gone, remove or replace it`,
    facts: { name: other.name, address: other.address },
  });
}
