/** Parses member addresses, `host:port`. The host is a name, IPv4, or IPv6 in brackets. */

import { isHostName } from '../base/host-name.ts';
import { hostPort, plainAddress, portOf } from '../base/ip.ts';

export interface HostPort {
  readonly host: string;
  readonly port: number;
}

/** Splits an address and strips the host's brackets; null if it is invalid. */
export function parseHostPort(address: string): HostPort | null {
  const match = /^(?:\[([0-9A-Fa-f:.]+)\]|([^:[\]/\s]+)):(\d{1,5})$/.exec(address);
  const host = match?.[1] ?? match?.[2];
  const port = Number(match?.[3]);
  if (host === undefined || port < 1 || port > 65_535) return null;
  return { host, port };
}

export function hasDnsName(address: string): boolean {
  return isHostName(parseHostPort(address)?.host ?? '');
}

/** Replaces the DNS name in a peer's advertised address with the IP address it connected from. */
export function withoutDns(address: string, remoteIp: string | undefined): string {
  if (remoteIp === undefined || !hasDnsName(address)) return address;
  return hostPort(plainAddress(remoteIp), portOf(address));
}
