/**
 * The self-test's TUN device: packets that this process writes arrive as if from a neighbor. The
 * kernel removes the device when the process exits.
 */
import { closeSync, openSync, readSync, writeSync } from 'node:fs';
import { defined } from '../../base/assert.ts';
import { errorCode, OperatingError } from '../../base/errors.ts';
import { parseIp } from '../../base/ip.ts';
import { IFA_ADDRESS, IFA_LOCAL, RT_SCOPE_LINK } from '../constants.ts';
import { check, interfaceIndex, ioctl, unless } from '../libc.ts';
import { attribute, u32 } from '../netlink/message.ts';
import { AF_INET, AF_INET6, NETLINK_ROUTE } from '../netlink/rtnetlink.ts';
import { NetlinkSocket, NLM_F_CREATE, NLM_F_REPLACE } from '../netlink/socket.ts';

export const SELF_TEST_DEVICE = 'holdfast-try';

const PATH = '/dev/net/tun';
/** fcntl.h: O_RDWR | O_NONBLOCK | O_CLOEXEC */
const OPEN_FLAGS = 2 | 0x800 | 0x80000;
/** linux/if_tun.h */
const TUNSETIFF = 0x400454ca;
const IFF_TUN = 0x1;
const IFF_NO_PI = 0x1000;
/** linux/rtnetlink.h, linux/if_addr.h, linux/if.h */
const RTM_NEWLINK = 16;
const RTM_NEWADDR = 20;
const IFF_UP = 1;
const [IFLA_MTU, IFLA_AF_SPEC, IFLA_INET6_ADDR_GEN_MODE, IN6_ADDR_GEN_MODE_NONE] = [4, 26, 8, 1];
const MAX_MTU_BYTES = 65_535;
const IFA_CACHEINFO = 6;
const IFA_F_NODAD = 2;
/** The kernel has no IPv6. */
const EAFNOSUPPORT = 97;
const FOREVER = 0xffffffff;
const MAX_PACKET_BYTES = 2_048;

export interface DeviceAddress {
  readonly address: string;
  readonly prefixLength: number;
}

export class SelfTestDevice {
  /** Null once closed, because the number may be reused at once. */
  #fd: number | null = createTunDevice(SELF_TEST_DEVICE);
  readonly #buffer = Buffer.alloc(MAX_PACKET_BYTES);

  /** One family at a time, because a host may have disabled the other. */
  addAddress(address: DeviceAddress): void {
    const socket = new NetlinkSocket(NETLINK_ROUTE);
    try {
      addAddress(socket, interfaceIndex(SELF_TEST_DEVICE), address);
    } finally {
      socket.close();
    }
  }

  /** Injects a packet into this host's network stack. */
  send(packet: Buffer): void {
    writeSync(defined(this.#fd, 'an open device'), packet);
  }

  /** The next packet that this host sent to the device; null for none. */
  receive(): Buffer | null {
    try {
      const length = readSync(defined(this.#fd, 'an open device'), this.#buffer);
      return Buffer.from(this.#buffer.subarray(0, length));
    } catch (error) {
      if (errorCode(error) === 'EAGAIN') return null;
      throw error;
    }
  }

  close(): void {
    if (this.#fd !== null) closeSync(this.#fd);
    this.#fd = null;
  }
}

/**
 * Creates a TUN device that is up and has no address. It lasts until the descriptor is closed. It
 * has the largest MTU, because a CNI may give its pods the smallest MTU of the host's devices.
 */
export function createTunDevice(name: string): number {
  const fd = openTun();
  try {
    const request = Buffer.alloc(40);
    request.write(name, 'latin1');
    request.writeUInt16LE(IFF_TUN | IFF_NO_PI, 16);
    check(ioctl(fd, TUNSETIFF, request), `create the device ${name}`);
    start(name);
    return fd;
  } catch (error) {
    closeSync(fd);
    throw error;
  }
}

function openTun(): number {
  try {
    return openSync(PATH, OPEN_FLAGS);
  } catch (cause) {
    throw new OperatingError({
      code: 'no-tun',
      message: `${PATH} cannot be opened`,
      hint: 'load the tun module and give the agent access (DeviceAllow=/dev/net/tun rw)',
      cause,
    });
  }
}

function start(name: string): void {
  const socket = new NetlinkSocket(NETLINK_ROUTE);
  try {
    // struct ifinfomsg: family, type, index, flags, change.
    const header = Buffer.alloc(16);
    header.writeInt32LE(interfaceIndex(name), 4);
    const mode = attribute(IFLA_INET6_ADDR_GEN_MODE, Uint8Array.of(IN6_ADDR_GEN_MODE_NONE));
    // In a request of its own, because the kernel applies it after the flags.
    unless([EAFNOSUPPORT], () =>
      socket.acknowledge({
        type: RTM_NEWLINK,
        payload: Buffer.concat([header, attribute(IFLA_AF_SPEC, attribute(AF_INET6, mode))]),
        what: `turn off the link-local address of ${name}`,
      }),
    );
    header.writeUInt32LE(IFF_UP, 8);
    header.writeUInt32LE(IFF_UP, 12);
    const payload = Buffer.concat([header, attribute(IFLA_MTU, u32(MAX_MTU_BYTES))]);
    socket.acknowledge({ type: RTM_NEWLINK, payload, what: `bring up ${name}` });
  } finally {
    socket.close();
  }
}

/** Link-scoped or deprecated, so that other connections never use it as their source. */
function addAddress(socket: NetlinkSocket, index: number, device: DeviceAddress): void {
  const bytes = parseIp(device.address) ?? new Uint8Array(4);
  const isV4 = bytes.length === 4;
  const header = Buffer.alloc(8);
  header.writeUInt8(isV4 ? AF_INET : AF_INET6, 0);
  header.writeUInt8(device.prefixLength, 1);
  header.writeUInt8(isV4 ? 0 : IFA_F_NODAD, 2);
  header.writeUInt8(isV4 ? RT_SCOPE_LINK : 0, 3);
  header.writeUInt32LE(index, 4);
  // struct ifa_cacheinfo: preferred, valid, created, updated.
  const lifetime = Buffer.alloc(16);
  lifetime.writeUInt32LE(isV4 ? FOREVER : 0, 0);
  lifetime.writeUInt32LE(FOREVER, 4);
  const payload = Buffer.concat([
    header,
    attribute(IFA_LOCAL, bytes),
    attribute(IFA_ADDRESS, bytes),
    attribute(IFA_CACHEINFO, lifetime),
  ]);
  socket.acknowledge({
    type: RTM_NEWADDR,
    flags: NLM_F_CREATE | NLM_F_REPLACE,
    payload,
    what: `add ${device.address} to ${SELF_TEST_DEVICE}`,
  });
}
