/**
 * An Ethernet switch in this process, which delivers each frame in a chosen shape. A veth delivers
 * frames whole, linear and unpadded, and real drivers and networks do not.
 */
import assert from 'node:assert/strict';
import koffi from 'koffi';
import {
  addressOf,
  bind,
  check,
  closeFd,
  interfaceIndex,
  ioctl,
  receiveFrom,
  sendTo,
  setSocketOption,
  socket,
} from '../../src/linux/libc.ts';
import { u32 } from '../../src/linux/netlink/message.ts';
import { addNamespace, inNamespace, run } from './netns.ts';

export interface Shape {
  /** What the network makes of each frame that the client sends. */
  readonly fromClient?: (frame: Buffer) => readonly Buffer[];
  /** What the network makes of each frame that a host receives, from whichever sender. */
  readonly toHost?: (frame: Buffer) => Buffer;
  /** Whether only the Ethernet header is in the packet's linear part, and the rest in pages. */
  readonly isPaged?: boolean;
  /** Whether consecutive TCP segments arrive as one large packet, as after GRO. */
  readonly isMerged?: boolean;
}

const AF_PACKET = 17;
/** SOCK_RAW | SOCK_CLOEXEC */
const SOCKET_TYPE = 3 | 0x80000;
const SOCK_NONBLOCK = 0x800;
const ETH_P_ALL = 3;
const [SOL_SOCKET, SO_RCVBUFFORCE] = [1, 33];
const [SOL_PACKET, PACKET_TX_RING, PACKET_VNET_HDR, PACKET_IGNORE_OUTGOING] = [263, 13, 15, 23];
const [SIOCETHTOOL, ETHTOOL_STXCSUM] = [0x8946, 0x17];
/** struct virtio_net_hdr, which says how a large packet is to be segmented. */
const VNET_HEADER_BYTES = 10;
const GSO_TYPE_OFFSET = 1;
const PAGE_BYTES = 4_096;
/** Offsets in a slot of a TPACKET_V1 ring. */
const Slot = { status: 0, length: 8, frame: 32 } as const;
const TP_STATUS_SEND_REQUEST = 1;

const mmap = koffi.load(null).func('void *mmap(void *, size_t, int, int, int, long)');

function packetSocket(link: string, protocol: number, flags = 0): number {
  const fd = check(socket(AF_PACKET, SOCKET_TYPE | flags, 0), 'open a packet socket');
  const address = Buffer.alloc(20);
  address.writeUInt16LE(AF_PACKET, 0);
  address.writeUInt16BE(protocol, 2);
  address.writeInt32LE(interfaceIndex(link), 4);
  check(bind(fd, address, address.length), `bind to ${link}`);
  return fd;
}

function setOption(fd: number, level: number, name: number, value: Uint8Array): void {
  check(setSocketOption(fd, level, name, value, value.length), `set the socket option ${name}`);
}

/** Without checksum offload, a veth also has no TSO, and sends frames as they are on a wire. */
function setOffloads(link: string, isOn: boolean): void {
  const fd = check(socket(AF_PACKET, SOCKET_TYPE, 0), 'open a packet socket');
  const command = Buffer.concat([u32(ETHTOOL_STXCSUM), u32(Number(isOn))]);
  const request = Buffer.alloc(40);
  request.write(link);
  request.writeBigUInt64LE(addressOf(command), 16);
  check(ioctl(fd, SIOCETHTOOL, request), `set the offloads of ${link}`);
  closeFd(fd);
}

/** One port of the switch. It must be created in the switch's namespace. */
class Port {
  readonly #fd: number;
  readonly #ringFd: number;
  /** A transmit ring of one slot. The kernel copies only the Ethernet header out of a slot. */
  readonly #ring: Buffer;
  readonly #buffer = Buffer.alloc(2 ** 17);

  constructor(link: string) {
    this.#fd = packetSocket(link, ETH_P_ALL, SOCK_NONBLOCK);
    setOption(this.#fd, SOL_SOCKET, SO_RCVBUFFORCE, u32(2 ** 24));
    setOption(this.#fd, SOL_PACKET, PACKET_IGNORE_OUTGOING, u32(1));
    setOption(this.#fd, SOL_PACKET, PACKET_VNET_HDR, u32(1));
    // The slot is in use until the host has received the frame, which the kernel may leave to
    // ksoftirqd. This socket blocks, so that a send returns only once the slot is free again.
    this.#ringFd = packetSocket(link, 0);
    const oneSlot = Buffer.concat([PAGE_BYTES, 1, PAGE_BYTES, 1].map((value) => u32(value)));
    setOption(this.#ringFd, SOL_PACKET, PACKET_TX_RING, oneSlot);
    const [readWrite, shared] = [3, 1];
    const memory = mmap(null, PAGE_BYTES, readWrite, shared, this.#ringFd, 0);
    this.#ring = Buffer.from(koffi.view(memory, PAGE_BYTES));
  }

  /** The next frame behind its struct virtio_net_hdr, or null. */
  receive(): Buffer | null {
    const [buffer, from] = [this.#buffer, Buffer.alloc(20)];
    const length = receiveFrom(this.#fd, buffer, buffer.length, 0, from, Uint32Array.of(20));
    return length < 0 ? null : Buffer.from(buffer.subarray(0, length));
  }

  send(vnetHeader: Buffer, frame: Buffer): void {
    const message = Buffer.concat([vnetHeader, frame]);
    check(sendTo(this.#fd, message, message.length, 0, Buffer.alloc(0), 0), 'send a frame');
  }

  sendPaged(frame: Buffer): void {
    assert.equal(this.#ring.readUInt32LE(Slot.status), 0, 'the slot is free');
    frame.copy(this.#ring, Slot.frame);
    this.#ring.writeUInt32LE(frame.length, Slot.length);
    this.#ring.writeUInt32LE(TP_STATUS_SEND_REQUEST, Slot.status);
    const nothing = Buffer.alloc(0);
    check(sendTo(this.#ringFd, nothing, 0, 0, nothing, 0), 'send a frame from the ring');
  }
}

interface Cable {
  readonly port: Port;
  /** Runs an action in the namespace of the cable's other end. */
  readonly atHost: (action: () => void) => void;
  readonly link: string;
  readonly isClient: boolean;
}

export class ShapingSwitch {
  /** How many packets of several TCP segments the client has sent. */
  mergedPackets = 0;
  readonly #namespace = addNamespace('switch');
  readonly #cables: Cable[] = [];
  readonly #learned = new Map<string, Cable>();
  readonly #timer = setInterval(() => this.#forward(), 1);
  #shape: Shape = {};

  constructor() {
    inNamespace(this.#namespace, () => run('sysctl -qw net.ipv6.conf.default.disable_ipv6=1'));
  }

  /** Creates the interface `link` in `namespace`, or with null in the client's, which is ours. */
  plug(namespace: string | null, link: string, mac: string): void {
    const name = `port${this.#cables.length}`;
    const atHost = (action: () => void): void =>
      namespace === null ? action() : inNamespace(namespace, action);
    atHost(() => {
      run(`ip link add ${link} address ${mac} type veth peer ${name} netns ${this.#namespace}`);
      setOffloads(link, false);
    });
    const port = inNamespace(this.#namespace, () => {
      run(`ip link set ${name} up`);
      return new Port(name);
    });
    this.#cables.push({ port, atHost, link, isClient: namespace === null });
  }

  setShape(shape: Shape): void {
    for (const { atHost, link } of this.#cables)
      atHost(() => setOffloads(link, shape.isMerged === true));
    this.#forward();
    this.#shape = shape;
  }

  stop(): void {
    clearInterval(this.#timer);
  }

  /** A host handles a frame while it is sent, so this also forwards what the hosts pass on. */
  #forward(): void {
    for (let isBusy = true; isBusy; ) {
      isBusy = false;
      for (const cable of this.#cables) {
        const message = cable.port.receive();
        if (message === null) continue;
        isBusy = true;
        const vnetHeader = message.subarray(0, VNET_HEADER_BYTES);
        this.#deliver(cable, vnetHeader, message.subarray(VNET_HEADER_BYTES));
      }
    }
  }

  #deliver(from: Cable, vnetHeader: Buffer, frame: Buffer): void {
    const { fromClient, toHost, isPaged = false } = this.#shape;
    this.#learned.set(frame.toString('hex', 6, 12), from);
    const known = this.#learned.get(frame.toString('hex', 0, 6));
    const targets = (known ? [known] : this.#cables).filter((cable) => cable !== from);
    if (from.isClient && vnetHeader[GSO_TYPE_OFFSET] !== 0) this.mergedPackets++;
    for (const sent of from.isClient && fromClient ? fromClient(frame) : [frame]) {
      for (const { port, isClient } of targets) {
        const received = isClient || !toHost ? sent : toHost(sent);
        if (isPaged && !isClient) port.sendPaged(received);
        else port.send(vnetHeader, received);
      }
    }
  }
}
