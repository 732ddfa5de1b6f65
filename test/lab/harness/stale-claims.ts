/**
 * The frames of a guest that resumes with its old lease or grant. The lab cannot stop a host's
 * clock, so its fence has closed by then, and the frames are made here.
 */
import assert from 'node:assert/strict';
import { isIPv6 } from 'node:net';
import { closeFd, interfaceIndex, sendTo, socket } from '../../../src/linux/libc.ts';
import { encodeArp, parseMac } from '../../../src/vip/arp.ts';
import { announcement } from '../../../src/vip/frames.ts';
import { inNamespace } from '../../conformance/netns.ts';
import type { Host } from './host.ts';
import { advertisement } from './wire.ts';

const AF_PACKET = 17;
const SOCK_RAW = 3;
/** The sender's fence goes by the socket's protocol, and every receiver by the frame's. */
const ETH_P_802_EX2 = 0x88b6;

type Asker = Pick<Host, 'mac' | 'address' | 'address6'>;

/**
 * Claims each VIP once on the link of `from`: in an announcement, or in a reply that only `asker`
 * receives. Linux ignores an ARP reply within `locktime` (1 s) of the entry's last update.
 */
export function sendStaleClaims(
  from: Pick<Host, 'namespace' | 'mac'> & { readonly link?: string },
  vips: readonly string[],
  asker?: Asker,
): void {
  const frames = vips.flatMap((vip) =>
    asker === undefined ? announcement(vip, from.mac).slice(0, 1) : [reply(vip, from.mac, asker)],
  );
  inNamespace(from.namespace, () => {
    const link = Buffer.alloc(20);
    link.writeUInt16LE(AF_PACKET, 0);
    link.writeUInt16BE(ETH_P_802_EX2, 2);
    link.writeInt32LE(interfaceIndex(from.link ?? 'eth0'), 4);
    const fd = socket(AF_PACKET, SOCK_RAW, 0);
    try {
      for (const frame of frames) {
        const sent = sendTo(fd, frame, frame.length, 0, link, link.length);
        assert.equal(sent, frame.length, 'the stale claim did not leave');
      }
    } finally {
      closeFd(fd);
    }
  });
}

/** Announces the VIPs five times a second, for longer than any resumed guest could. */
export function keepClaiming(from: Host, vips: readonly string[]): Disposable {
  return setInterval(() => sendStaleClaims(from, vips), 200);
}

function reply(vip: string, mac: string, asker: Asker): Uint8Array {
  if (isIPv6(vip)) return advertisement(vip, mac, { mac: asker.mac, ipv6: asker.address6 ?? '' });
  const frame = encodeArp({
    operation: 'reply',
    senderMac: mac,
    senderAddress: vip,
    targetMac: asker.mac,
    targetAddress: asker.address,
  });
  frame.set(parseMac(asker.mac), 0);
  return frame;
}
