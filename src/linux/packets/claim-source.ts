/**
 * Detects other hosts that claim a VIP by ARP or NDP (rule R12 in docs/design/lease.md). Packet
 * sockets on the VIPs' interfaces filter for those addresses, so ordinary traffic never reaches
 * this process.
 */

import type { Clock, Millis } from '../../base/clock.ts';
import { ipBytes, ipFamily } from '../../base/ip.ts';
import { sameMembers } from '../../base/sets.ts';
import type { Claim, ClaimSource, VipPlacement } from '../../vip/ports.ts';
import { Errno, interfaceIndex, unless } from '../libc.ts';
import { ReadinessWatch } from '../sockets/readiness.ts';
import {
  ARP_SENDER,
  attachFilter,
  claimedAddress,
  closePacketSocket,
  Ethertype,
  type FilterStep,
  FRAME_BYTES,
  fromOwnNetwork,
  listenOn,
  NA_TARGET,
  openPacketSocket,
  received,
} from './packet-socket.ts';

/**
 * How often the sockets are read while claims keep arriving. A claim may thus be noticed this much
 * later. That is acceptable, because a real conflict over a VIP lasts longer than this.
 */
const BUSY_EVERY_MS: Millis = 40;
/**
 * A socket filter's size is limited. With more addresses than this, the filter accepts the whole
 * range from the lowest to the highest.
 */
const MAX_COMPARISONS = 128;
const ACCEPT: FilterStep = [0x06, 0, 0, FRAME_BYTES];
const REJECT: FilterStep = [0x06, 0, 0, 0];

/** Decodes a frame. If it claims `address`, returns the claiming host's MAC, and otherwise null. */
export type ConflictCodec = (address: string, frame: Uint8Array) => string | null;

interface ClaimListener {
  readonly fd: number;
  readonly family: 4 | 6;
  readonly addresses: ReadonlySet<string>;
}

/**
 * Describes a socket that should be open. It listens on one interface for claims of these
 * addresses, which are all of one family.
 */
interface Wanted {
  readonly index: number;
  readonly family: 4 | 6;
  readonly addresses: readonly string[];
}

export class ConflictListeners implements ClaimSource {
  readonly #unsolicitedClaimant: ConflictCodec;
  readonly #listeners = new Map<string, ClaimListener>();
  readonly #readiness: ReadinessWatch;
  #onClaim: (claim: Claim) => void = () => undefined;

  constructor(clock: Clock, unsolicitedClaimant: ConflictCodec) {
    this.#unsolicitedClaimant = unsolicitedClaimant;
    this.#readiness = new ReadinessWatch({
      clock,
      everyMs: BUSY_EVERY_MS,
      poll: () => this.#poll(),
    });
  }

  listen(vips: readonly VipPlacement[], onClaim: (claim: Claim) => void): void {
    this.#onClaim = onClaim;
    const wanted = new Map(
      wantedListeners(vips).map((each) => [`${each.index} ${each.family}`, each]),
    );
    for (const [key, { fd }] of this.#listeners) {
      if (wanted.has(key)) continue;
      this.#close(fd);
      this.#listeners.delete(key);
    }
    for (const [key, each] of wanted) {
      const known = this.#listeners.get(key);
      const addresses = new Set(each.addresses);
      if (known === undefined) this.#open(key, each);
      else if (!sameMembers(known.addresses, addresses)) {
        attachFilter(known.fd, filterOf(each));
        this.#listeners.set(key, { ...known, addresses });
      }
    }
  }

  forget(): void {
    for (const listener of this.#listeners.values()) this.#heardBy(listener);
  }

  close(): void {
    for (const { fd } of this.#listeners.values()) this.#close(fd);
    this.#listeners.clear();
    this.#readiness.close();
  }

  #close(fd: number): void {
    this.#readiness.remove(fd);
    closePacketSocket(fd);
  }

  #open(key: string, wanted: Wanted): void {
    const { index, family, addresses } = wanted;
    const fd = openPacketSocket();
    const ethertype = family === 4 ? Ethertype.arp : Ethertype.ipv6;
    // ENODEV means that the interface has just been deleted. That can be ignored, because the
    // kernel's event for the deletion makes the agent call listen() again.
    const heard = unless([Errno.ENODEV], () => listenOn(fd, index, ethertype, filterOf(wanted)));
    if (!heard) {
      closePacketSocket(fd);
      return;
    }
    this.#listeners.set(key, { fd, family, addresses: new Set(addresses) });
    this.#readiness.add(fd);
  }

  #poll(): boolean {
    const heard = [...this.#listeners.values()].map((listener) => this.#heardBy(listener));
    // Report the claims only after all sockets have been read, because the callback may open or
    // close sockets.
    for (const claim of heard.flatMap(({ claims }) => claims)) this.#onClaim(claim);
    return heard.some(({ frames }) => frames > 0);
  }

  #heardBy({ fd, family, addresses }: ClaimListener): {
    readonly frames: number;
    readonly claims: readonly Claim[];
  } {
    const claims: Claim[] = [];
    let frames = 0;
    for (const frame of received(fd)) {
      frames += 1;
      const address = claimedAddress(family, frame);
      const mac = addresses.has(address) ? this.#unsolicitedClaimant(address, frame) : null;
      if (mac !== null) claims.push({ address, mac });
    }
    return { frames, claims };
  }
}

function wantedListeners(vips: readonly VipPlacement[]): Wanted[] {
  const wanted: Wanted[] = [];
  for (const name of new Set(vips.map((vip) => vip.interface))) {
    const index = interfaceIndex(name);
    if (index === 0) continue;
    for (const family of [4, 6] as const) {
      const addresses = vips
        .filter((vip) => vip.interface === name && ipFamily(vip.address) === family)
        .map((vip) => vip.address);
      if (addresses.length > 0) wanted.push({ index, family, addresses });
    }
  }
  return wanted;
}

function filterOf({ index, family, addresses }: Wanted): readonly FilterStep[] {
  const claims = family === 4 ? arpFilter(addresses) : advertisementFilter(addresses);
  return [...fromOwnNetwork(index), ...claims];
}

/** A socket filter that accepts the ARP frames whose sender is one of the addresses. */
function arpFilter(addresses: readonly string[]): readonly FilterStep[] {
  return [[0x20, 0, 0, ARP_SENDER], ...takeOneOf(addresses.map((address) => word(address, 0)))];
}

/**
 * Accepts neighbor advertisements whose target has the same last four bytes as one of the
 * addresses.
 */
function advertisementFilter(addresses: readonly string[]): readonly FilterStep[] {
  return [
    [0x30, 0, 0, 20], // load the byte "next header"
    [0x15, 0, 2, 58], // ICMPv6?
    [0x30, 0, 0, 54], // load the byte "type"
    [0x15, 1, 0, 136], // advertisement?
    REJECT,
    [0x20, 0, 0, NA_TARGET + 12], // load the last word of the target
    ...takeOneOf(addresses.map((address) => word(address, 12))),
  ];
}

/**
 * Accepts the frame if the loaded word is in `values`. Each comparison has its own accept step,
 * because a jump's offset has only 8 bits and might not reach a shared one.
 */
function takeOneOf(values: readonly number[]): FilterStep[] {
  if (values.length <= MAX_COMPARISONS) {
    return [...values.flatMap((value): FilterStep[] => [[0x15, 0, 1, value], ACCEPT]), REJECT];
  }
  return [
    [0x35, 0, 2, Math.min(...values)], // at least the lowest?
    [0x25, 1, 0, Math.max(...values)], // above the highest?
    ACCEPT,
    REJECT,
  ];
}

/** Four bytes of an address as a number in host order, as a filter compares them. */
function word(address: string, at: number): number {
  const bytes = Buffer.from(ipBytes(address));
  return bytes.readUInt32BE(at);
}
