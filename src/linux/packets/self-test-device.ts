/**
 * The self-test's TUN device. Packets that this process writes to it reach the kernel as if a
 * neighbor had sent them. The kernel removes the device and its routes when the process exits.
 *
 * The test's addresses are set up as routes, and are not assigned to the device. Programs such as
 * nss-myhostname, `hostname -I` and a CNI's autodetection would mistake an assigned address for one
 * of the host's own.
 */
import { closeSync, openSync, readSync, writeSync } from 'node:fs';
import { defined } from '../../base/assert.ts';
import { errorCode, OperatingError } from '../../base/errors.ts';
import { ipBytes } from '../../base/ip.ts';
import { RT_SCOPE_LINK, RTA_DST, RTA_OIF, RTN_LOCAL, RTN_UNICAST } from '../constants.ts';
import { check, Errno, interfaceIndex, ioctl, unless } from '../libc.ts';
import { attribute, u32 } from '../netlink/message.ts';
import { AF_INET, AF_INET6, NETLINK_ROUTE } from '../netlink/rtnetlink.ts';
import { NetlinkSocket, NLM_F_CREATE } from '../netlink/socket.ts';

export const SELF_TEST_DEVICE = 'holdfast-try';

const PATH = '/dev/net/tun';
/** fcntl.h: O_RDWR | O_NONBLOCK | O_CLOEXEC */
const OPEN_FLAGS = 2 | 0x800 | 0x80000;
/** linux/if_tun.h */
const TUNSETIFF = 0x400454ca;
const IFF_TUN = 0x1;
const IFF_NO_PI = 0x1000;
/** linux/rtnetlink.h, linux/if.h */
const RTM_NEWLINK = 16;
const RTM_NEWROUTE = 24;
const RT_TABLE_LOCAL = 255;
const RTPROT_KERNEL = 2;
const RT_SCOPE_HOST = 254;
const IFF_UP = 1;
const [IFLA_MTU, IFLA_AF_SPEC, IFLA_INET6_ADDR_GEN_MODE, IN6_ADDR_GEN_MODE_NONE] = [4, 26, 8, 1];
const MAX_MTU_BYTES = 65_535;
/** The error that a kernel without IPv6 returns. */
const EAFNOSUPPORT = 97;
const MAX_PACKET_BYTES = 2_048;

export class SelfTestDevice {
  /**
   * The device's descriptor. It is set to null on closing, because the kernel may give the same
   * number to another file at once.
   */
  #fd: number | null = createTunDevice(SELF_TEST_DEVICE);
  readonly #buffer = Buffer.alloc(MAX_PACKET_BYTES);

  /**
   * Adds routes so that the kernel treats `own` as an address of this host, and reaches `peer`
   * through the device. Idempotent.
   */
  connect(socket: NetlinkSocket, own: string, peer: string): void {
    addRoute(socket, own, RTN_LOCAL, RT_SCOPE_HOST);
    addRoute(socket, peer, RTN_UNICAST, RT_SCOPE_LINK);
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
 * Creates a TUN device that is up and has no address. It lasts until the returned descriptor is
 * closed. It gets the largest possible MTU, so that it does not lower the pods' MTU: a CNI may
 * derive that from the smallest MTU of the host's devices.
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
  using socket = new NetlinkSocket(NETLINK_ROUTE);
  // struct ifinfomsg: family, type, index, flags, change.
  const header = Buffer.alloc(16);
  header.writeInt32LE(interfaceIndex(name), 4);
  const mode = attribute(IFLA_INET6_ADDR_GEN_MODE, Uint8Array.of(IN6_ADDR_GEN_MODE_NONE));
  // Turn off the automatic IPv6 link-local address first, in a request of its own. In a combined
  // request, the kernel would bring the device up before it applied this setting, and the device
  // would get the address.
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
}

/**
 * Adds a host route on the device. It goes into the `local` table, which routing daemons do not
 * export.
 */
function addRoute(socket: NetlinkSocket, address: string, type: number, scope: number): void {
  const bytes = ipBytes(address);
  const payload = Buffer.concat([
    // struct rtmsg
    Uint8Array.of(bytes.length === 4 ? AF_INET : AF_INET6, bytes.length * 8, 0, 0),
    Uint8Array.of(RT_TABLE_LOCAL, RTPROT_KERNEL, scope, type),
    u32(0),
    attribute(RTA_DST, bytes),
    attribute(RTA_OIF, u32(interfaceIndex(SELF_TEST_DEVICE))),
  ]);
  const what = `add a route to ${address} on ${SELF_TEST_DEVICE}`;
  unless([Errno.EEXIST], () =>
    socket.acknowledge({ type: RTM_NEWROUTE, flags: NLM_F_CREATE, payload, what }),
  );
}
