/**
 * Maintains the maps of spread.h, the eBPF code that spreads a Service's connections over the
 * nodes. When a packet belongs to a connection that this host does not know, that code *searches*
 * for it by asking one member after another. Members broadcast *beacon* frames, which the code
 * counts.
 */
import { mappedBytes } from '../../base/ip.ts';
import type { Work } from '../../base/slices.ts';
import type {
  ConnectionCounts,
  HandoverLink,
  SpreadPeer,
  SpreadPlan,
  SpreadTable,
} from '../../vip/responder.ts';
import { KEY_BYTES, macKey } from '../bpf/fence-program.ts';
import {
  addToMap,
  createMap,
  deleteFromMap,
  type MapShape,
  MapType,
  preparedLookup,
  updateMap,
} from '../bpf/syscall.ts';
import { Errno, unless } from '../libc.ts';
import { type EbpfHandovers, u64 } from './handover.ts';

const SLOTS = 2_048;
const MAX_NODES = 128;
const EPOCHS = 2 ** 15;
/**
 * The most members that one search for a connection can ask. The search counts its steps in the
 * packet's TTL field, which has no values left for more steps.
 */
const USABLE_STEPS = 54;
const HASHED_NODE = 1;
const PEER_STATES = { unheard: 0, gone: 0, passive: 1, active: 2 } as const;
/** The start of a beacon after its MACs: ETH_P_802_EX1, the EtherType for local use, and "HFS1". */
const BEACON = Buffer.from('88b548465331', 'hex');

function hash(name: string, keyBytes: number, valueBytes: number, maxEntries: number): MapShape {
  return { type: MapType.hash, name, keyBytes, valueBytes, maxEntries, growsOnDemand: true };
}

const SPREADS = hash('holdfast_spread', KEY_BYTES, 16 + 8 * MAX_NODES + SLOTS, 4_096);
const SEARCHES = hash('holdfast_search', 8, 24 + 8 * 64, 256);
const PEERS = hash('holdfast_peers', 16, 8, 8_192);

export class EbpfSpreads implements SpreadTable {
  readonly slotCount = SLOTS;
  readonly maps = {
    spreads: createMap(SPREADS),
    searches: createMap(SEARCHES),
    peers: createMap(PEERS),
    beacons: createMap({ ...PEERS, name: 'holdfast_beacon' }),
  };
  readonly attach: (index: number) => void;
  readonly #handovers: EbpfHandovers;
  /**
   * For each interface and member MAC, a function that reads the number of that member's beacons
   * into `#beaconCount`.
   */
  readonly #readers = new Map<number, ReadonlyMap<string, () => boolean>>();
  readonly #beaconCount = Buffer.alloc(PEERS.valueBytes);
  #outages = 0;

  constructor(handovers: EbpfHandovers, attach: (index: number) => void) {
    this.#handovers = handovers;
    this.attach = attach;
  }

  track(address: string, link: HandoverLink): void {
    this.#handovers.track(address, link, true);
  }

  addExisting(address: string): Promise<void> {
    return this.#handovers.addExisting(address);
  }

  setPlan(address: string, { epoch, hasAffinity, macs, slots }: SpreadPlan): void {
    const nodes = Buffer.concat(macs.map(macKey), 8 * MAX_NODES);
    const value = [u64(epoch % EPOCHS), u64(Number(hasAffinity)), nodes, slots];
    updateMap(this.maps.spreads, mappedBytes(address), Buffer.concat(value, SPREADS.valueBytes));
  }

  untrack(address: string): void {
    unless([Errno.ENOENT], () => deleteFromMap(this.maps.spreads, mappedBytes(address)));
    this.#handovers.untrack(address, true);
  }

  setPeers(index: number, peers: readonly SpreadPeer[]): void {
    const readerOf = (mac: string): (() => boolean) =>
      preparedLookup(this.maps.beacons, peerKey(index, mac), this.#beaconCount);
    const readers = new Map(peers.map(({ mac }) => [mac, readerOf(mac)]));
    for (const mac of new Set(this.#readers.get(index)?.keys()).difference(readers)) {
      for (const map of [this.maps.peers, this.maps.beacons])
        unless([Errno.ENOENT], () => deleteFromMap(map, peerKey(index, mac)));
    }
    this.#readers.set(index, readers);
    for (const { mac, state } of peers) {
      updateMap(this.maps.peers, peerKey(index, mac), u64(PEER_STATES[state]));
      addToMap(this.maps.beacons, peerKey(index, mac), u64(0));
    }
    if (peers.length === 0) {
      unless([Errno.ENOENT], () => deleteFromMap(this.maps.searches, u64(index)));
      return;
    }
    const inState = (wanted: SpreadPeer['state']): Uint8Array[] =>
      peers.filter(({ state }) => state === wanted).map(({ mac }) => macKey(mac));
    const order = [...inState('active'), u64(HASHED_NODE), ...inState('passive')];
    const outage = inState('gone').length > 0 ? 1 + (this.#outages++ % 0xffff) : 0;
    const value = [Buffer.alloc(16), u64(outage), ...order.slice(0, USABLE_STEPS)];
    updateMap(this.maps.searches, u64(index), Buffer.concat(value, SEARCHES.valueBytes));
  }

  beacon(mac: string): Uint8Array {
    return Buffer.concat([Buffer.alloc(6, 0xff), macKey(mac).subarray(0, 6), BEACON], 60);
  }

  beaconsFrom(index: number, mac: string): number {
    const read = this.#readers.get(index)?.get(mac);
    return read?.() ? this.#beaconCount.readUInt32LE(0) : 0;
  }

  counts(address: string): ConnectionCounts {
    return this.#handovers.counts(address);
  }

  findEnded(idleMs: number): Promise<Work> {
    return this.#handovers.findEnded(idleMs, true);
  }

  prune(): Work {
    return this.#handovers.prune();
  }
}

function peerKey(index: number, mac: string): Buffer {
  return Buffer.concat([u64(index), macKey(mac)]);
}
