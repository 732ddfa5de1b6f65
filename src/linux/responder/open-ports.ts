/**
 * Maintains the eBPF map of the ports that the responder, the program for Service VIPs, lets
 * through. The port range is divided into *blocks*, and each VIP has its own bitmap for each block.
 * The map therefore has room for every port of every VIP, and a Service with many ports cannot
 * crowd out another.
 */
import { mappedBytes } from '../../base/ip.ts';
import { sameData } from '../../base/same-data.ts';
import type { OpenPort } from '../../vip/responder.ts';
import { KEY_BYTES } from '../bpf/fence-program.ts';
import { createMap, deleteFromMap, MapType, updateMap } from '../bpf/syscall.ts';
import { Errno, unless } from '../libc.ts';
import { u32 } from '../netlink/message.ts';

/** Mirrored in port-filter.h. */
const PORTS_PER_BLOCK = 16_384;
const BLOCK_BYTES = PORTS_PER_BLOCK / 8;
/**
 * Stands in for the protocol of a TCP port that its Service no longer lists. The responder lets the
 * open connections of such a port through, but no new ones.
 */
const formerTcp = 'former-tcp';
const PROTOCOLS: Readonly<Record<string, number>> = {
  tcp: 6,
  udp: 17,
  sctp: 132,
  [formerTcp]: 256,
};
const BLOCKS_PER_VIP = (Object.keys(PROTOCOLS).length * 65_536) / PORTS_PER_BLOCK;

/**
 * The first *reply port*. When pods use a VIP as the source of their outgoing connections (egress),
 * those connections get this source port or a higher one, and their replies arrive there. The range
 * lies above Kubernetes's default range of node ports.
 */
export const FIRST_REPLY_PORT = 2 * PORTS_PER_BLOCK;
export const REPLY_PROTOCOLS = ['tcp', 'udp'] as const;
const REPLY_BLOCKS = REPLY_PROTOCOLS.flatMap((protocol) =>
  [FIRST_REPLY_PORT, FIRST_REPLY_PORT + PORTS_PER_BLOCK].map((port) => blockOf({ protocol, port })),
);

/** The open ports of each block, by `protocol << 8 | block`. */
type Blocks = ReadonlyMap<number, readonly OpenPort[]>;

export class OpenPorts {
  readonly map: number;
  readonly #blocks = new Map<string, Blocks>();
  /**
   * The VIPs whose reply ports are all open. For these VIPs, the blocks of reply ports are fully
   * open in the kernel, even if `#blocks` lists only some of their ports.
   */
  readonly #replying = new Set<string>();

  constructor(maxVips: number) {
    this.map = createMap({
      type: MapType.hash,
      name: 'holdfast_ports',
      keyBytes: KEY_BYTES + 8,
      valueBytes: BLOCK_BYTES,
      maxEntries: maxVips * BLOCKS_PER_VIP,
      growsOnDemand: true,
    });
  }

  /** Lets all ports and protocols of all VIPs through, for as long as the map exists. */
  disableFilter(): void {
    updateMap(this.map, Buffer.alloc(KEY_BYTES + 8), Buffer.alloc(BLOCK_BYTES));
  }

  /**
   * Opens exactly these ports of a VIP to new connections. The VIP's former TCP ports are
   * remembered until `ports` is empty, which means that this host has given up the VIP.
   */
  set(address: string, ports: readonly OpenPort[]): void {
    const former = formerPorts(this.#blocks.get(address), ports);
    const wanted = Map.groupBy([...former, ...ports], blockOf);
    const isFullyOpen = (id: number): boolean =>
      this.#replying.has(address) && REPLY_BLOCKS.includes(id);
    // `known` is our copy of the kernel's entries. It is changed after each single map update, so
    // that it still matches the kernel if a later update fails.
    const known = new Map(this.#blocks.get(address));
    this.#blocks.set(address, known);
    for (const id of known.keys()) {
      if (wanted.has(id)) continue;
      if (!isFullyOpen(id)) deleteFromMap(this.map, blockKey(address, id));
      known.delete(id);
    }
    for (const [id, open] of wanted) {
      if (sameData(open, known.get(id))) continue;
      if (!isFullyOpen(id)) updateMap(this.map, blockKey(address, id), bitmapOf(open));
      known.set(id, open);
    }
    if (known.size === 0) this.#blocks.delete(address);
  }

  /** Opens the reply ports of exactly these VIPs, in addition to their other ports. */
  setReplies(addresses: ReadonlySet<string>): void {
    for (const address of this.#replying.difference(addresses)) {
      for (const id of REPLY_BLOCKS) {
        const [key, open] = [blockKey(address, id), this.#blocks.get(address)?.get(id)];
        if (open !== undefined) updateMap(this.map, key, bitmapOf(open));
        else unless([Errno.ENOENT], () => deleteFromMap(this.map, key));
      }
      this.#replying.delete(address);
    }
    for (const address of addresses.difference(this.#replying)) {
      this.#replying.add(address);
      for (const id of REPLY_BLOCKS)
        updateMap(this.map, blockKey(address, id), Buffer.alloc(BLOCK_BYTES, 0xff));
    }
  }
}

function formerPorts(before: Blocks | undefined, ports: readonly OpenPort[]): OpenPort[] {
  if (before === undefined || ports.length === 0) return [];
  const tcpPortsOf = (all: readonly OpenPort[]): Set<number> =>
    new Set(all.filter((it) => ['tcp', formerTcp].includes(it.protocol)).map(({ port }) => port));
  const former = tcpPortsOf([...before.values()].flat()).difference(tcpPortsOf(ports));
  return [...former].map((port) => ({ protocol: formerTcp, port }));
}

function blockOf({ protocol, port }: OpenPort): number {
  return ((PROTOCOLS[protocol] ?? 0) << 8) | (port / PORTS_PER_BLOCK);
}

/** struct port_key */
function blockKey(address: string, id: number): Buffer {
  return Buffer.concat([mappedBytes(address), u32(id >> 8), u32(id & 0xff)]);
}

function bitmapOf(ports: readonly OpenPort[]): Buffer {
  const bitmap = Buffer.alloc(BLOCK_BYTES);
  for (const { port } of ports) {
    const at = (port % PORTS_PER_BLOCK) >> 3;
    bitmap.writeUInt8(bitmap.readUInt8(at) | (1 << (port % 8)), at);
  }
  return bitmap;
}
