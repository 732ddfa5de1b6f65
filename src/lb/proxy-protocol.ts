/** Encodes the header of HAProxy's PROXY protocol, versions 1 and 2, for TCP. Pure. */
import { type AddressPort, formatIp, parseIp } from '../base/ip.ts';
import type { ProxyProtocol } from './ports.ts';

const SIGNATURE = Buffer.from('\r\n\r\n\0\r\nQUIT\n', 'latin1');
const Command = { local: 0x20, proxy: 0x21 } as const;
const Transport = { unspecified: 0, tcp4: 0x11, tcp6: 0x21 } as const;

/** The header for a client's connection; null unless both addresses are of one family. */
export function proxyHeader(
  version: ProxyProtocol,
  from: AddressPort,
  to: AddressPort,
): Buffer | null {
  const [source, destination] = [parseIp(from.address), parseIp(to.address)];
  if (source === null || destination?.length !== source.length) return null;
  const isIpv4 = source.length === 4;
  if (version === 'v1') {
    const ends = `${formatIp(source)} ${formatIp(destination)} ${from.port} ${to.port}`;
    return Buffer.from(`PROXY ${isIpv4 ? 'TCP4' : 'TCP6'} ${ends}\r\n`);
  }
  const ports = Uint8Array.of(from.port >> 8, from.port, to.port >> 8, to.port);
  const transport = isIpv4 ? Transport.tcp4 : Transport.tcp6;
  const fixed = Uint8Array.of(Command.proxy, transport, 0, 2 * source.length + ports.length);
  return Buffer.concat([SIGNATURE, fixed, source, destination, ports]);
}

/**
 * The header for a health check. As in HAProxy, version 1 gives the addresses of the check's own
 * connection, and version 2 uses the command LOCAL, which has no addresses.
 */
export function checkHeader(version: ProxyProtocol, from: AddressPort, to: AddressPort): Buffer {
  if (version === 'v1') return proxyHeader(version, from, to) ?? Buffer.from('PROXY UNKNOWN\r\n');
  return Buffer.concat([SIGNATURE, Uint8Array.of(Command.local, Transport.unspecified, 0, 0)]);
}
