/**
 * Loads the *responder* (responder.bpf.c) and fills its maps. The responder is the eBPF program
 * that answers ARP and NDP for Service VIPs, and fences them. It shares no program and no map with
 * the fence of the control-plane VIP. So a failure of the responder does not affect that VIP, and a
 * cluster without pools never has to load the responder.
 */

import { defined } from '../../base/assert.ts';
import type { Millis } from '../../base/clock.ts';
import { OperatingError } from '../../base/errors.ts';
import { formatIp, mappedBytes } from '../../base/ip.ts';
import type { Logger } from '../../base/log.ts';
import type { Claim, Link, VipPlacement } from '../../vip/ports.ts';
import type {
  HoldMode,
  OpenPort,
  OtherReply,
  Responder,
  ResponderHost,
} from '../../vip/responder.ts';
import { Attachment, OUTRANKED_REMEDY, removeFromLinks } from '../bpf/attachment.ts';
import { KernelDeadline } from '../bpf/deadline.ts';
import { CELL_COUNT, Cell, KEY_BYTES, MEMBER_KEY_BYTES, macKey } from '../bpf/fence-program.ts';
import { relocate } from '../bpf/loader.ts';
import {
  createMap,
  deleteFromMap,
  loadClassifier,
  lookUpMap,
  type MapShape,
  MapType,
  preparedHasEntries,
  readMap,
  updateMap,
} from '../bpf/syscall.ts';
import { Errno, interfaceIndex, interfaceName, unless } from '../libc.ts';
import { u32 } from '../netlink/message.ts';
import { NETLINK_ROUTE } from '../netlink/rtnetlink.ts';
import { NetlinkSocket } from '../netlink/socket.ts';
import { DIRECTIONS, RESPONDER_FILTER } from '../netlink/traffic-control.ts';
import { BridgeUplinks } from './bridge-uplinks.ts';
import { NftEgress, removeEgress } from './egress.ts';
import { responderEgressProgram, responderIngressProgram } from './gen/responder.ts';
import { EbpfHandovers } from './handover.ts';
import { OpenPorts } from './open-ports.ts';
import { OtherReplies } from './other-replies.ts';
import { SolicitedGroups } from './solicited-groups.ts';
import { EbpfSpreads } from './spread.ts';

function hash(name: string, keyBytes: number, valueBytes: number, maxEntries: number): MapShape {
  return { type: MapType.hash, name, keyBytes, valueBytes, maxEntries };
}

/**
 * The map with one struct service_vip for each VIP. It has room for the maximum number of Service
 * VIPs, and for some more, so that new VIPs can be added before those that they replace are
 * removed.
 */
const VIPS = hash('holdfast_svc', KEY_BYTES, 92, 4_352);
const CLAIMS = hash('holdfast_claims', KEY_BYTES, 8, 256);
const HOLD_MODES: MapShape = { ...VIPS, name: 'holdfast_kept', valueBytes: 4, growsOnDemand: true };
const OWN_MACS: MapShape = {
  ...hash('holdfast_own', MEMBER_KEY_BYTES, 4, 4_096),
  growsOnDemand: true,
};
const CELLS: MapShape = { ...hash('holdfast_grant', 4, 8, CELL_COUNT), type: MapType.array };
const NOT_HELD = Buffer.alloc(VIPS.valueBytes);
/**
 * A special interface index for a VIP that this host holds, but answers for on no interface. The
 * value 0 cannot be used, because it means "not held". This value never equals a real index,
 * because real ones are below 2^31.
 */
const NO_INTERFACE = 0xffff_ffff;
const HOLD_MODE_VALUES = { kept: 1, adopted: 2 } as const;
const HOLD_MODE_SOLE = 4;

export const ebpfResponders: ResponderHost = {
  create: (log, isStaged, filtersPorts) => new EbpfResponder(log, isStaged, filtersPorts),
  sweep: () => void removeResponder(),
};

/** Detaches any agent's responder. Returns descriptions of what was removed. */
export function removeResponder(): string[] {
  // Remove the egress rules before the responder. They give pods' packets a VIP as their source,
  // and only the responder stops such packets from leaving a host that does not hold the VIP.
  return [...removeEgress(), ...detachResponders()];
}

function detachResponders(keeps?: (index: number) => boolean): string[] {
  using socket = new NetlinkSocket(NETLINK_ROUTE);
  const links = removeFromLinks(socket, RESPONDER_FILTER, keeps);
  return links.map((link) => `Service VIP responder on ${link}`);
}

class EbpfResponder implements Responder {
  readonly kind = 'ebpf';
  readonly handovers = new EbpfHandovers(
    (index) => {
      this.#attach(index);
      this.#uplinks.follow(index);
    },
    () => this.egress.sources(),
  );
  readonly spreads = new EbpfSpreads(this.handovers, (index) => {
    if (interfaceName(index) === null) return;
    this.#restore(index);
    this.#uplinks.follow(index);
  });
  readonly egress: NftEgress;
  readonly #ports = new OpenPorts(VIPS.maxEntries);
  readonly #groups = new SolicitedGroups();
  readonly #others = new OtherReplies(this.#groups);
  readonly #uplinks: BridgeUplinks;
  readonly #maps = {
    ...this.spreads.maps,
    ...this.handovers.maps,
    hold_modes: createMap(HOLD_MODES),
    own_macs: createMap(OWN_MACS),
    vips: createMap(VIPS),
    ports: this.#ports.map,
    replies: this.#others.map,
    claims: createMap(CLAIMS),
    cells: createMap(CELLS),
  };
  readonly #hasClaims = preparedHasEntries(this.#maps.claims, CLAIMS);
  readonly #deadline = new KernelDeadline(this.#maps.cells, Cell.holdDeadline);
  readonly #grant = new KernelDeadline(this.#maps.cells, Cell.grantDeadline);
  readonly #sole = new KernelDeadline(this.#maps.cells, Cell.soleDeadline);
  readonly #agent = new KernelDeadline(this.#maps.cells, Cell.agentDeadline);
  readonly #attachments = DIRECTIONS.map((direction) => {
    const code =
      direction === 'ingress'
        ? relocate(responderIngressProgram, this.#maps)
        : relocate(responderEgressProgram, this.#maps);
    const load = (): number => loadClassifier(code, RESPONDER_FILTER.programName);
    return new Attachment({ filter: RESPONDER_FILTER, direction, load });
  });
  /**
   * The interfaces that have the program. Attaching and detaching are slow, so an interface keeps
   * the program until `disarm` is called, even if no VIP uses it any more.
   */
  readonly #attached = new Set<number>();
  #inUse: readonly number[] = [];
  /**
   * The interface on which another program's filter was last found to run before the responder, or
   * null.
   */
  #blocked: number | null = null;
  /** The map key of each VIP that the responder fences, whether or not this host holds it. */
  readonly #armed = new Map<string, Uint8Array>();
  #ownMacs: ReadonlySet<string> = new Set();
  /**
   * Whether this responder is only being prepared, while that of the previous agent still handles
   * the traffic. `activate` ends that state. Until then, `#attached` lists the interfaces to which
   * this responder will be attached.
   */
  #isStaged: boolean;

  constructor(log?: Logger, isStaged = false, filtersPorts = true) {
    this.#isStaged = isStaged;
    if (!filtersPorts) this.#ports.disableFilter();
    this.#uplinks = new BridgeUplinks(this.#maps.handovers, this.#attached, log);
    this.egress = new NftEgress(this.#ports, log);
    if (isStaged) this.egress.inherit();
  }

  activate(): void {
    this.#isStaged = false;
    for (const index of this.#attached) for (const each of this.#attachments) each.attach(index);
    detachResponders((index) => this.#attached.has(index) || this.#uplinks.has(index));
  }

  arm(vips: readonly VipPlacement[], elsewhere: readonly VipPlacement[] = []): void {
    const wanted = new Set(vips.map(({ address }) => address));
    const removed = [...this.#armed.keys()].filter((address) => !wanted.has(address));
    const interfaces = new Set([...vips, ...elsewhere].map((vip) => vip.interface));
    this.amend([...wanted], removed, [...interfaces]);
  }

  amend(added: readonly string[], removed: readonly string[], interfaces: readonly string[]): void {
    for (const address of removed) {
      const key = this.#armed.get(address);
      if (key === undefined) continue;
      deleteFromMap(this.#maps.vips, key);
      this.#armed.delete(address);
      this.#groups.leave(address);
      this.#others.set(address, []);
    }
    for (const address of added) {
      if (this.#armed.has(address)) continue;
      const key = mappedBytes(address);
      updateMap(this.#maps.vips, key, NOT_HELD);
      this.#armed.set(address, key);
    }
    this.#inUse = interfaces.map((name) => interfaceIndex(name)).filter((index) => index !== 0);
    for (const index of this.#inUse) this.#restore(index);
    for (const index of this.#inUse) this.#requireFirst(index);
  }

  retryBlocked(): void {
    const index = this.#blocked;
    this.#blocked = null;
    if (index === null || interfaceName(index) === null) return;
    this.#restore(index);
    this.#requireFirst(index);
  }

  /**
   * Throws if another program's tc filter runs before the responder, because that filter could let
   * a VIP's packets bypass the responder's fence. This can happen on kernels without TCX, the
   * successor to tc filters. There, the responder cannot be placed ahead of some kinds of filter.
   */
  #requireFirst(index: number): void {
    const isBlocked = (each: Attachment): boolean => !each.hasTcx && each.isOutranked(index);
    if (this.#isStaged || !this.#attachments.some(isBlocked)) return;
    this.#blocked = index;
    throw new OperatingError({
      code: 'responder-blocked',
      message: `a tc filter of another kind runs before the responder on ${interfaceName(index)}`,
      hint: OUTRANKED_REMEDY,
    });
  }

  #restore(index: number): void {
    if (!this.#attached.has(index)) this.#attach(index);
    else if (!this.#isStaged) {
      for (const each of this.#attachments) {
        if (!each.runsFirst(index) || !each.isFirstInClsact(index)) each.attach(index);
      }
    }
  }

  /**
   * Attaches the program to an interface, unless `#attached` lists it. An unlisted interface may
   * still have the program in the kernel, because `disarm` has not yet finished detaching it. The
   * program is attached again in that case too.
   */
  #attach(index: number): void {
    if (this.#attached.has(index)) return;
    this.#attached.add(index);
    if (!this.#isStaged) for (const each of this.#attachments) each.attach(index);
  }

  answer(
    address: string,
    link: Pick<Link, 'index'> | null,
    reply: Uint8Array,
    others: readonly OtherReply[] = [],
  ): void {
    const key = defined(this.#armed.get(address), `the fence of ${address}`);
    for (const { index } of others) this.#attach(index);
    this.#others.set(address, others);
    if (link !== null && address.includes(':')) this.#groups.join(address, link.index);
    const index = link?.index ?? NO_INTERFACE;
    updateMap(this.#maps.vips, key, Buffer.concat([u32(index), reply], VIPS.valueBytes));
  }

  silence(address: string): void {
    const key = this.#armed.get(address);
    if (key !== undefined) updateMap(this.#maps.vips, key, NOT_HELD);
  }

  isAnswering(address: string): boolean {
    const key = this.#armed.get(address);
    if (key === undefined) return false;
    const value = Buffer.alloc(VIPS.valueBytes);
    lookUpMap(this.#maps.vips, key, value);
    return value.readUInt32LE(0) !== 0;
  }

  setHoldMode(address: string, holdMode: HoldMode, isSole = false): void {
    const [holdModes, key] = [this.#maps.hold_modes, mappedBytes(address)];
    if (holdMode === 'exclusive') unless([Errno.ENOENT], () => deleteFromMap(holdModes, key));
    else updateMap(holdModes, key, u32(HOLD_MODE_VALUES[holdMode] | (isSole ? HOLD_MODE_SOLE : 0)));
  }

  setOwnMacs(macs: ReadonlySet<string>): void {
    const map = this.#maps.own_macs;
    for (const mac of this.#ownMacs.difference(macs)) deleteFromMap(map, macKey(mac));
    for (const mac of macs.difference(this.#ownMacs)) updateMap(map, macKey(mac), u32(1));
    this.#ownMacs = macs;
  }

  grant(deadline: Millis): void {
    this.#grant.set(deadline);
  }

  extendSole(deadline: Millis): void {
    this.#sole.set(deadline);
  }

  expireAt(deadline: Millis): void {
    this.#agent.set(deadline);
  }

  allow(address: string, ports: readonly OpenPort[]): void {
    this.#ports.set(address, ports);
  }

  claims(): readonly Claim[] {
    if (!this.#hasClaims()) return [];
    return readMap(this.#maps.claims, CLAIMS).map(([key, value]) => {
      deleteFromMap(this.#maps.claims, key);
      return {
        address: formatIp(key).replace(/^::ffff:/, ''),
        mac: value.toString('hex', 0, 6).replace(/..(?!$)/g, '$&:'),
      };
    });
  }

  open(deadline: Millis): void {
    this.#deadline.set(deadline);
  }

  shut(): void {
    this.#deadline.clear();
  }

  intact(): boolean {
    if (this.#isStaged) return true;
    return this.#inUse.every(
      (index) =>
        this.#attachments.every((each) => each.runsFirst(index)) || interfaceName(index) === null,
    );
  }

  leave(vips: readonly VipPlacement[]): void {
    this.shut();
    // Clear the grant, so that the responder gives a VIP up if another host claims it. While it has
    // a grant, the responder does not yield to such claims.
    this.#grant.clear();
    this.egress.leave(new Set(vips.map(({ address }) => address)));
    this.arm(vips);
    this.#uplinks.detachAll();
  }

  disarm(): void {
    this.shut();
    this.egress.close();
    this.#groups.leaveAll();
    this.arm([]);
    this.#uplinks.detachAll();
    for (const index of this.#attached) for (const each of this.#attachments) each.detach(index);
    this.#attached.clear();
  }
}
