/** The addresses of the host on which a command runs, on any platform. */
import { networkInterfaces } from 'node:os';
import type { Clock } from '../base/clock.ts';

/**
 * Lists each address as `ADDRESS/PREFIX-LENGTH`. On Linux, an IPv6 address that is configured as
 * /128 gets the prefix length of its on-link route instead.
 */
export async function hostAddresses(clock: Clock): Promise<readonly string[]> {
  const all = Object.values(networkInterfaces()).flatMap((each = []) => each);
  const lacksPrefix = all.some(({ cidr, internal }) => !internal && cidr?.endsWith('/128'));
  if (!lacksPrefix || process.platform !== 'linux') return all.flatMap(({ cidr }) => cidr ?? []);
  const { hostLinks } = await import('../prepare/host.ts');
  return hostLinks(clock)
    .flatMap(({ up, addresses }) => (up ? addresses : []))
    .map(({ address, prefixLength }) => `${address}/${prefixLength}`);
}
