/**
 * Attaches the eBPF program responder_uplink (responder.bpf.c) to a bridge's *uplinks*, the ports
 * that lead to the network. This is done for each bridge on which this host passes a Service VIP's
 * packets on to other members.
 *
 * The passing on is done by the *responder*, our main eBPF program for Service VIPs, which must see
 * the VIP as a packet's destination. With br_netfilter, the bridge would apply kube-proxy's DNAT
 * first. So the uplink program lets those packets skip the bridge. It is attached even without
 * br_netfilter, which may be enabled at any time.
 */
import type { Millis } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import { Attachment } from '../bpf/attachment.ts';
import { relocate } from '../bpf/loader.ts';
import { createMap, deleteFromMap, loadClassifier, MapType, updateMap } from '../bpf/syscall.ts';
import { Errno, interfaceName, unless } from '../libc.ts';
import { type LinkRow, listLinks, NETLINK_ROUTE } from '../netlink/rtnetlink.ts';
import { NetlinkSocket } from '../netlink/socket.ts';
import { RESPONDER_FILTER } from '../netlink/traffic-control.ts';
import { monotonicNow } from '../process/clock.ts';
import { responderUplinkProgram } from './gen/responder.ts';
import { u64 } from './handover.ts';

/**
 * How often a bridge's ports are listed again. It is rare, because listing the links is slow on a
 * node with many pods.
 */
const LIST_EVERY_MS: Millis = 10_000;
const MAX_UPLINKS = 8;
const MAX_BRIDGES = 256;

interface Program {
  readonly bridges: number;
  readonly attachment: Attachment;
}

export class BridgeUplinks {
  readonly #handovers: number;
  readonly #served: ReadonlySet<number>;
  readonly #log: Logger | undefined;
  /**
   * For each interface, when its ports are next listed. The time is infinite if it is not a bridge.
   */
  readonly #listAt = new Map<number, Millis>();
  /** The bridge of each uplink. */
  readonly #uplinks = new Map<number, number>();
  readonly #failed = new Set<number>();
  #program: Program | null = null;

  /**
   * @param handovers the responder's map of the VIPs whose packets may be passed on (handover.ts)
   * @param served the interfaces that have the responder's main program. They are skipped, because
   *   both programs use the same tc filter.
   */
  constructor(handovers: number, served: ReadonlySet<number>, log?: Logger) {
    this.#handovers = handovers;
    this.#served = served;
    this.#log = log;
  }

  /**
   * If this interface is a bridge, keeps the program attached to its current uplinks. It may be
   * called often, because it lists the ports only at intervals.
   */
  follow(index: number): void {
    const now = monotonicNow();
    if (now < (this.#listAt.get(index) ?? 0)) return;
    const links = readLinks();
    const isBridge = links.some((link) => link.index === index && link.bridge !== null);
    this.#listAt.set(index, isBridge ? now + LIST_EVERY_MS : Number.POSITIVE_INFINITY);
    if (!isBridge) return;
    const uplinks = uplinksOf(index, links).filter((link) => !this.#served.has(link.index));
    for (const [port, bridge] of this.#uplinks) {
      if (bridge === index && !uplinks.some((link) => link.index === port)) this.#detach(port);
    }
    for (const uplink of uplinks) this.#attach(uplink, index);
  }

  has(index: number): boolean {
    return this.#uplinks.has(index);
  }

  detachAll(): void {
    for (const port of this.#uplinks.keys()) this.#detach(port);
    this.#listAt.clear();
  }

  /**
   * Attaches the program to one uplink. A failure is only logged, and this host keeps its VIPs.
   * Without the program it cannot pass packets on to other members, but it still serves every
   * connection itself.
   */
  #attach({ index, name }: LinkRow, bridge: number): void {
    try {
      this.#program ??= this.#load();
      this.#uplinks.set(index, bridge);
      updateMap(this.#program.bridges, u64(index), u64(bridge));
      this.#program.attachment.attach(index);
      this.#failed.delete(index);
    } catch (error) {
      if (this.#failed.has(index)) return;
      this.#failed.add(index);
      this.#log?.warn('services.uplink-failed', { interface: name, reason: describeError(error) });
    }
  }

  #detach(port: number): void {
    this.#uplinks.delete(port);
    if (this.#program === null) return;
    const { bridges, attachment } = this.#program;
    unless([Errno.ENOENT], () => deleteFromMap(bridges, u64(port)));
    if (!this.#served.has(port) && interfaceName(port) !== null) attachment.detach(port);
  }

  #load(): Program {
    const bridges = createMap({
      type: MapType.hash,
      name: 'holdfast_bridge',
      keyBytes: 8,
      valueBytes: 8,
      maxEntries: MAX_BRIDGES * MAX_UPLINKS,
      growsOnDemand: true,
    });
    const code = relocate(responderUplinkProgram, { bridges, handovers: this.#handovers });
    const load = (): number => loadClassifier(code, RESPONDER_FILTER.programName);
    const attachment = new Attachment({ filter: RESPONDER_FILTER, direction: 'ingress', load });
    return { bridges, attachment };
  }
}

/**
 * A bridge's uplinks: the ports that lead to neither a virtual machine (TAP) nor a container
 * (veth). A node that is itself a container has only veths, and the first of them then counts as
 * its uplink.
 */
export function uplinksOf(bridge: number, links: readonly LinkRow[]): readonly LinkRow[] {
  const ports = links
    .filter(({ master, isTap }) => master === bridge && !isTap)
    .sort((a, b) => a.index - b.index);
  const nics = ports.filter(({ isPair }) => !isPair);
  return nics.length > 0 ? nics.slice(0, MAX_UPLINKS) : ports.slice(0, 1);
}

function readLinks(): readonly LinkRow[] {
  using socket = new NetlinkSocket(NETLINK_ROUTE);
  return listLinks(socket);
}
