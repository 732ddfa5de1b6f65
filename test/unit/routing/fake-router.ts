/** An in-memory BGP peer that applies UPDATEs to a table. */

import { formatIp } from '../../../src/base/ip.ts';
import type {
  Connection,
  ConnectionEvents,
  NextHops,
} from '../../../src/linux/sockets/bgp-connection.ts';
import { encodeOpen, keepalive } from '../../../src/routing/bgp/messages.ts';

interface Update {
  readonly announced: readonly string[];
  readonly withdrawn: readonly string[];
  readonly med: number | undefined;
}

export function parseUpdate(message: Buffer): Update {
  const start = 23 + message.readUInt16BE(19);
  const end = start + message.readUInt16BE(start - 2);
  const attributes = new Map<number, Buffer>();
  for (let at = start; at < end; ) {
    const width = message.readUInt8(at) & 0x10 ? 2 : 1;
    const next = at + 2 + width + message.readUIntBE(at + 2, width);
    attributes.set(message.readUInt8(at + 1), message.subarray(at + 2 + width, next));
    at = next;
  }
  return {
    announced: prefixes(attributes.get(14)?.subarray(21) ?? message.subarray(end)),
    withdrawn: prefixes(attributes.get(15)?.subarray(3) ?? message.subarray(21, start - 2)),
    med: attributes.get(4)?.readUInt32BE(0),
  };
}

function prefixes(nlri: Buffer): string[] {
  const addresses: string[] = [];
  for (let at = 0; at < nlri.length; at += 1 + nlri.readUInt8(at) / 8) {
    addresses.push(formatIp(nlri.subarray(at + 1, at + 1 + nlri.readUInt8(at) / 8)));
  }
  return addresses;
}

export class FakeRouter implements Connection {
  readonly peerAddress = '10.0.0.1';
  readonly localAddress = '10.0.0.2';
  readonly events: ConnectionEvents;
  /** The MED of each route. */
  readonly table = new Map<string, number | undefined>();
  nextHop6: string | null = 'fd00::2';
  notification: string | null = null;
  isOpen = false;
  /** The host's OPEN after its header, in hexadecimal. */
  open = '';
  endsOfRib = 0;
  #keepsRoutes = false;

  constructor(events: ConnectionEvents) {
    this.events = events;
  }

  accept(asn: number, holdTimeSeconds = 0, keepsRoutes = false): void {
    this.#keepsRoutes = keepsRoutes;
    this.isOpen = true;
    const open = encodeOpen({
      asn,
      holdTimeSeconds,
      routerId: 1,
      families: [4, 6],
      fourByteAsn: true,
      ...(keepsRoutes && { gracefulRestart: { seconds: 120, isRestarting: false } }),
    });
    this.events.onData(Buffer.concat([open, keepalive]));
  }

  isConnected(): boolean {
    return this.isOpen;
  }

  nextHops(): NextHops {
    return { 4: this.localAddress, 6: this.nextHop6 };
  }

  send(bytes: Buffer): void {
    for (let rest = bytes; rest.length > 0; rest = rest.subarray(rest.readUInt16BE(16))) {
      if (rest[18] === 1) this.open = rest.toString('hex', 19);
      if (rest[18] === 3) this.notification = `${rest[19]}/${rest[20]}`;
      if (rest[18] !== 2) continue;
      const { announced, withdrawn, med } = parseUpdate(rest.subarray(0, rest.readUInt16BE(16)));
      if (announced.length + withdrawn.length === 0) this.endsOfRib++;
      for (const address of withdrawn) this.table.delete(address);
      for (const address of announced) this.table.set(address, med);
    }
  }

  close(): void {
    this.isOpen = false;
    if (!this.#keepsRoutes || this.notification !== null) this.table.clear();
  }
}
