/** Builds and parses the ARP or NDP frames of a VIP, according to its address family. */
import { ipFamily } from '../base/ip.ts';
import { arpClaimant, arpProbe, arpRequest, arpUnsolicitedClaimant, gratuitousArp } from './arp.ts';
import {
  ndpClaimant,
  ndpUnsolicitedClaimant,
  neighborProbe,
  neighborSolicitation,
  unsolicitedAdvertisement,
} from './ndp.ts';
import type { ProbeCodec } from './ports.ts';

/** The frames that announce `address` at `mac`, in sending order. */
export function announcement(address: string, mac: string): readonly Uint8Array[] {
  if (ipFamily(address) === 4) return gratuitousArp(address, mac);
  return [unsolicitedAdvertisement(address, mac)];
}

/**
 * A request for the gateway's MAC address, with the VIP `address` as its sender. A router that
 * ignores announcements still learns from this request that the VIP is at `mac`.
 */
export function gatewayRequest(address: string, mac: string, gateway: string): Uint8Array {
  if (ipFamily(address) === 4) return arpRequest(gateway, mac, address);
  return neighborSolicitation(gateway, mac, address);
}

export const probeCodec: ProbeCodec = {
  question(address, mac, source) {
    if (ipFamily(address) === 4) {
      return source === undefined ? arpProbe(address, mac) : arpRequest(address, mac, source);
    }
    return source === undefined
      ? neighborProbe(address, mac)
      : neighborSolicitation(address, mac, source);
  },
  claimant(address, frame, source) {
    if (ipFamily(address) !== 4) return ndpClaimant(address, frame, source !== undefined);
    return arpClaimant(address, frame, source);
  },
};

/**
 * The MAC that claims `address` in this frame, or null. Ignores ARP replies to a probe, and
 * solicited neighbor advertisements.
 */
export function unsolicitedClaimant(address: string, frame: Uint8Array): string | null {
  return ipFamily(address) === 4
    ? arpUnsolicitedClaimant(address, frame)
    : ndpUnsolicitedClaimant(address, frame);
}
