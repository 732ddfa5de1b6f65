/** The parts of findings about Services that `holdfast service check` uses too. */
import { ipFamily } from '../../base/ip.ts';
import type { Allocation } from '../state/services.ts';

export const tooManyPortsRemedy =
  'keep at most 1,024 ports in it, and move the others to another Service with its own address';

/** Completes a sentence that begins with the Service. */
export function closedPortsText(ranges: string): string {
  return (
    'has more ports than an address admits; unless its holder has `filterServicePorts: false`, ' +
    `these are closed: ${ranges}`
  );
}

/** One finding about kube-proxy's pod range covers the VIPs of one pool and address family. */
export function podRangeSubject({ address, pool }: Pick<Allocation, 'address' | 'pool'>): string {
  return `IPv${ipFamily(address)} of ${pool}`;
}
