/** Tells a backend on this host from one that is reached over a link. */
import { networkInterfaces } from 'node:os';
import { canonicalIp, isLoopback } from '../../base/ip.ts';

/** Lists the host's addresses on each call, so it is meant for rare events. */
export function isOwnAddress(address: string): boolean {
  if (isLoopback(address)) return true;
  const wanted = canonicalIp(address);
  try {
    const all = Object.values(networkInterfaces()).flatMap((each = []) => each);
    return all.some((it) => canonicalIp(it.address) === wanted);
  } catch {
    // Listing the addresses needs a socket, and fails if a busy proxy has no file descriptor left.
    // The address then counts as another host's.
    return false;
  }
}
