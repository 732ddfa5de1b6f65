/**
 * On a trunk port, a host on another VLAN may use the same address as a VIP. These tests send its
 * frames with a VLAN tag, and check that claims and probes count only those of the VIP's network.
 */
import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { systemClock } from '../../src/base/clock.ts';
import { ConflictListeners } from '../../src/linux/packets/claim-source.ts';
import { createPacketLink } from '../../src/linux/packets/packet-link.ts';
import { rawNow } from '../../src/linux/process/clock.ts';
import { announcement, probeCodec, unsolicitedClaimant } from '../../src/vip/frames.ts';
import { until } from '../lab/harness/clock.ts';
import { inNamespace } from './netns.ts';
import { Wire } from './wire.ts';

/** The tag's 16 bits (priority and VLAN ID) by the sender's MAC; null for a frame without a tag. */
export type Senders = Readonly<Record<string, number | null>>;

export interface Trunk {
  /** The namespace at the other end of `eth0`. */
  readonly peer: string;
  /** The VIP's interface: `eth0`, or a VLAN interface on it. */
  readonly link: string;
  readonly elsewhere: Senders;
  readonly onNetwork: Senders;
}

export function tagged(frame: Uint8Array, tag: number | null): Uint8Array {
  if (tag === null) return frame;
  const header = Uint8Array.of(0x81, 0x00, tag >> 8, tag & 0xff);
  return Buffer.concat([frame.subarray(0, 12), header, frame.subarray(12)]);
}

export function testOtherVlans({ peer, link, elsewhere, onNetwork }: Trunk): void {
  const clock = systemClock(rawNow);
  const wire = inNamespace(peer, () => new Wire('eth0'));
  after(() => wire.close());
  const expected = Object.keys(onNetwork);
  /** The other VLANs' frames go first, so they have arrived when the last expected one has. */
  const announce = (address: string): void => {
    for (const [mac, tag] of Object.entries({ ...elsewhere, ...onNetwork }))
      for (const frame of announcement(address, mac)) assert.ok(wire.send(tagged(frame, tag)));
  };

  for (const address of ['10.77.0.100', 'fd77::100']) {
    test(`claims of ${address} on ${link} ignore other VLANs`, async (t) => {
      const source = new ConflictListeners(clock, unsolicitedClaimant);
      t.after(() => source.close());
      const heard = new Set<string>();
      source.listen([{ address, interface: link }], ({ mac }) => heard.add(mac));
      announce(address);
      await until(() => expected.every((mac) => heard.has(mac)), { what: 'the claims' });
      assert.deepEqual([...heard], expected);
    });

    for (const includesOwnHost of [false, true]) {
      const kind = includesOwnHost ? 'probes that include this host' : 'probes';
      test(`${kind} for ${address} on ${link} ignore other VLANs`, async () => {
        const answers = await createPacketLink(clock, probeCodec).probe(link, {
          addresses: [address],
          waitMs: 2_000,
          includesOwnHost,
          onRepliesRead: () => announce(address),
        });
        assert.deepEqual(answers.get(address), expected);
      });
    }
  }
}
