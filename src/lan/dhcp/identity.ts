/** How a client ID appears to a DHCP server. Pure. */
import { createHash } from 'node:crypto';
import { formatMac, parseMac } from '../../vip/arp.ts';

export interface Identity {
  /**
   * The hardware address in DHCP messages. Each client ID has its own, because many servers ignore
   * the client identifier and tell clients apart by MAC.
   */
  readonly mac: Buffer;
  /** The value of option 61: a type, then the MAC or the name (RFC 2132, 9.14). */
  readonly identifier: Buffer;
}

export function identityOf(clientId: string): Identity {
  if (/^([0-9a-f]{2}:){5}[0-9a-f]{2}$/i.test(clientId)) {
    const mac = Buffer.from(parseMac(clientId.toLowerCase()));
    return { mac, identifier: Buffer.of(1, ...mac) };
  }
  const hash = createHash('sha256').update(clientId).digest();
  return { mac: Buffer.of(2, ...hash.subarray(0, 5)), identifier: Buffer.from(`\0${clientId}`) };
}

export function clientMac(clientId: string): string {
  return formatMac(identityOf(clientId).mac);
}

/**
 * Describes a client for messages, with the identifier and the MAC that an administrator needs to
 * reserve an address for it on the DHCP server.
 */
export function clientText(clientId: string): string {
  const { mac, identifier } = identityOf(clientId);
  return `${clientId} (client identifier ${formatMac(identifier)}, MAC ${formatMac(mac)})`;
}
