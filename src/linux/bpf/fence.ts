/**
 * The eBPF fence: fence.bpf.c on both directions of every interface that carries a VIP, with an
 * absolute deadline. It closes without the agent's help and stays attached if the agent is killed.
 * The next agent attaches its own, closed fence before it removes the old one.
 */

import { assert } from '../../base/assert.ts';
import type { Millis } from '../../base/clock.ts';
import { mappedBytes } from '../../base/ip.ts';
import type { Fd } from '../../lb/tcp/sockets.ts';
import type { VipPlacement } from '../../vip/ports.ts';
import { removeNftFence } from '../fence/fence-removal.ts';
import { type Gap, gapOf } from '../fence/guard-gap.ts';
import type { HostFence, Relayed } from '../fence/host-fence.ts';
import { interfaceName, missingInterface } from '../libc.ts';
import { u32 } from '../netlink/message.ts';
import { hasAnyAddress, listLinks, NETLINK_ROUTE } from '../netlink/rtnetlink.ts';
import { NetlinkSocket } from '../netlink/socket.ts';
import { DIRECTIONS, FENCE_FILTER } from '../netlink/traffic-control.ts';
import { WeakHostRule } from '../nftables/arp-rule.ts';
import { Attachment, OUTRANKED_REMEDY, removeFromLinks } from './attachment.ts';
import { KernelDeadline } from './deadline.ts';
import {
  CELL_COUNT,
  Cell,
  type FenceMaps,
  fenceProgram,
  KEY_BYTES,
  MEMBER_KEY_BYTES,
  macKey,
  Vip,
} from './fence-program.ts';
import {
  createMap,
  deleteFromMap,
  loadClassifier,
  lookUpMap,
  MapType,
  updateMap,
} from './syscall.ts';

/**
 * The most VIPs that the fence can know. That is several times the VIPs of the largest spec,
 * because after a change of the spec, the old VIPs stay fenced until they have been removed.
 */
const VIPS_MAX = 4_096;
/** The most MACs that the fence can know, for all members on all links that carry VIPs. */
const MACS_MAX = 256;

export class EbpfFence implements HostFence {
  readonly kind = 'ebpf';
  readonly #socket = new NetlinkSocket(NETLINK_ROUTE);
  readonly #weakHost = new WeakHostRule();
  readonly #maps: FenceMaps;
  readonly #deadline: KernelDeadline;
  readonly #hasTcx: boolean;
  /** One per direction. */
  readonly #attachments: readonly Attachment[];
  /** Whether a former agent's programs have been looked for. */
  #swept = false;
  readonly #guardedLinks = new Set<number>();
  /** Why the clsact filter could not be added, or null. */
  #clsactRefusal: unknown = null;
  readonly #guardedVips = new Set<string>();
  #relayed: Relayed = { vips: new Set(), macs: new Set() };

  /**
   * Loads programs and maps; throws where the kernel or the capabilities do not allow it.
   * @param beside whether the agent also has the nftables fence, which then guards the VIPs alone
   *   if the kernel refuses the clsact filter
   */
  constructor({ beside = false }: { readonly beside?: boolean } = {}) {
    this.#maps = {
      vips: createMap({
        type: MapType.hash,
        keyBytes: KEY_BYTES,
        valueBytes: 4,
        maxEntries: VIPS_MAX,
        growsOnDemand: true,
        name: 'holdfast_vips',
      }),
      members: createMap({
        type: MapType.hash,
        keyBytes: MEMBER_KEY_BYTES,
        valueBytes: 4,
        maxEntries: MACS_MAX,
        name: 'holdfast_macs',
      }),
      cells: createMap({
        type: MapType.array,
        keyBytes: 4,
        valueBytes: 8,
        maxEntries: CELL_COUNT,
        name: 'holdfast_cells',
      }),
    };
    this.#deadline = new KernelDeadline(this.#maps.cells, Cell.deadline);
    this.#attachments = DIRECTIONS.map(
      (direction) =>
        new Attachment({
          filter: FENCE_FILTER,
          direction,
          load: () => loadClassifier(fenceProgram(direction, this.#maps), FENCE_FILTER.programName),
          onFilterError: (error) => {
            if (!this.#hasTcx && !beside) throw error;
            this.#clsactRefusal = error;
          },
        }),
    );
    this.#hasTcx = this.#attachments.every(({ hasTcx }) => hasTcx);
  }

  arm(vips: readonly VipPlacement[], elsewhere: readonly VipPlacement[] = []): void {
    const addresses = new Set(vips.map((vip) => vip.address));
    assert(addresses.size <= VIPS_MAX, `more than ${VIPS_MAX} VIPs`);
    const wanted = this.#linksOf([...vips, ...elsewhere]);
    this.#clsactRefusal = null;
    for (const address of addresses) {
      if (!this.#guardedVips.has(address)) this.#note(address);
      this.#guardedVips.add(address);
    }
    for (const index of wanted) {
      for (const attachment of this.#attachments) attachment.attach(index);
      this.#guardedLinks.add(index);
    }
    for (const index of [...this.#guardedLinks]) if (!wanted.has(index)) this.#detach(index);
    if (!this.#swept) this.#takeOver(wanted);
    for (const address of [...this.#guardedVips]) {
      if (addresses.has(address)) continue;
      deleteFromMap(this.#maps.vips, mappedBytes(address));
      this.#guardedVips.delete(address);
    }
    this.#weakHost.set(vips, () => this.suffices(vips));
  }

  /** The deadline's map, which the relay reads as well. */
  get cells(): Fd {
    return this.#maps.cells;
  }

  admit(relayed: Relayed): void {
    const { macs, vips } = this.#relayed;
    this.#relayed = relayed;
    for (const mac of relayed.macs) {
      if (!macs.has(mac)) updateMap(this.#maps.members, macKey(mac), u32(1));
    }
    for (const mac of macs) {
      if (!relayed.macs.has(mac)) deleteFromMap(this.#maps.members, macKey(mac));
    }
    for (const address of this.#guardedVips) {
      if (vips.has(address) !== relayed.vips.has(address)) this.#note(address);
    }
  }

  #note(address: string): void {
    const kind = this.#relayed.vips.has(address) ? Vip.relayed : Vip.held;
    updateMap(this.#maps.vips, mappedBytes(address), u32(kind));
  }

  lags(address: string): boolean {
    return this.#weakHost.lags(address);
  }

  open(deadline: Millis): void {
    this.#deadline.set(deadline);
  }

  shut(): void {
    this.#deadline.clear();
  }

  verify(): void {
    this.#weakHost.verify();
  }

  intact(): boolean {
    return this.#everywhere((attachment, index) => attachment.runsFirst(index));
  }

  /**
   * Returns in how many of the two hooks, TCX and clsact, the fence runs before all foreign
   * programs. Stops counting at `enough`.
   */
  lines(enough: number): number {
    const tcx = this.#hasTcx && this.#everywhere((each, index) => each.isFirstInTcx(index)) ? 1 : 0;
    if (tcx >= enough) return tcx;
    return tcx + (this.#everywhere((each, index) => each.isFirstInClsact(index)) ? 1 : 0);
  }

  /**
   * Whether this fence protects the VIPs well enough on its own, so that they need not wait for an
   * nftables table to be installed.
   */
  suffices(vips: readonly VipPlacement[]): boolean {
    const lines = this.lines(2);
    return lines === 2 || (lines === 1 && !hasAnyAddress(this.#socket, vips));
  }

  installed(): readonly string[] {
    return this.#guardedLinks.size > 0 && this.lines(1) > 0 ? [this.kind] : [];
  }

  allowBlocking(isAllowed: boolean): void {
    this.#weakHost.allowBlocking(isAllowed);
  }

  disarm(): void {
    this.shut();
    for (const index of [...this.#guardedLinks]) this.#detach(index);
    for (const address of this.#guardedVips) deleteFromMap(this.#maps.vips, mappedBytes(address));
    this.#guardedVips.clear();
    this.allowBlocking(true);
    this.#weakHost.set([]);
  }

  problem(): null {
    return null;
  }

  gaps(): readonly Gap[] {
    const places = this.#hasTcx ? 2 : 1;
    const installed = this.#guardedLinks.size === 0 ? places : this.lines(places);
    const rule = this.#weakHost.gaps();
    if (installed === places) return rule;
    const follows =
      installed === 0 ? 'the eBPF fence is not attached' : 'half of the eBPF fence is missing';
    if (!this.#everywhere((each, index) => !each.isOutranked(index))) {
      const why = 'a tc filter of another kind runs before it';
      return [gapOf('fence-ebpf', follows, why, OUTRANKED_REMEDY), ...rule];
    }
    const why =
      this.#clsactRefusal ?? 'another process removed it, or attached a program before it';
    const remedy =
      'it is restored automatically; if this persists, check `tc qdisc` and `bpftool net`';
    return [gapOf('fence-ebpf', follows, why, remedy), ...rule];
  }

  /** Frames dropped since this process loaded the fence. */
  drops(): number {
    const value = Buffer.alloc(8);
    lookUpMap(this.#maps.cells, u32(Cell.drops), value);
    return Number(value.readBigUInt64LE(0));
  }

  #linksOf(vips: readonly VipPlacement[]): Set<number> {
    const links = listLinks(this.#socket);
    return new Set(
      vips.map((vip) => {
        const link = links.find(({ name }) => name === vip.interface);
        if (link !== undefined) return link.index;
        throw missingInterface(vip.interface);
      }),
    );
  }

  /** Whether `holds` is true in both directions of every fenced interface that still exists. */
  #everywhere(holds: (attachment: Attachment, index: number) => boolean): boolean {
    for (const index of this.#guardedLinks) {
      if (this.#attachments.every((attachment) => holds(attachment, index))) continue;
      if (interfaceName(index) !== null) return false;
    }
    return true;
  }

  #detach(index: number): void {
    for (const attachment of this.#attachments) attachment.detach(index);
    this.#guardedLinks.delete(index);
  }

  /**
   * Removes a previous agent's eBPF fences on other interfaces, and its nftables fence. Nothing
   * renews those, so they would block the VIPs permanently.
   */
  #takeOver(wanted: ReadonlySet<number>): void {
    removeFromLinks(this.#socket, FENCE_FILTER, (index) => wanted.has(index));
    removeNftFence();
    this.#swept = true;
  }
}
