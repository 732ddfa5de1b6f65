/**
 * Steering by sk_lookup (Linux 5.9): a connection to VIP:port gets a proxy's socket, even if an API
 * server listens on that port on all addresses. There is no NAT, so untracked packets work, and the
 * host firewall sees the original port (ufw and firewalld drop packets that are redirected to
 * another). The kernel detaches the program when this process exits.
 */
import { defined } from '../../base/assert.ts';
import { mappedIp } from '../../base/ip.ts';
import type { Redirect, Steering } from '../../lb/ports.ts';
import type { Fd } from '../../lb/tcp/sockets.ts';
import { closeFd, Errno, unless } from '../libc.ts';
import { u32 } from '../netlink/message.ts';
import {
  ENDPOINT_KEY_BYTES,
  LISTENER_KEY_BYTES,
  LISTENERS_PER_PORT,
  steeringProgram,
} from './steering-program.ts';
import {
  addToMap,
  attachSocketLookup,
  createMap,
  deleteFromMap,
  isAttached,
  loadSocketLookup,
  MapType,
  updateMap,
} from './syscall.ts';

/**
 * The map's capacity. Each frontend takes one entry for its VIP and port, and one for its proxy's
 * port.
 */
const ENDPOINTS_MAX = 8_192;
const LISTENERS_MAX = ENDPOINTS_MAX * 4;
const NOWHERE = 0;
const EVERY_ADDRESS = new Uint8Array(16);

export interface SocketSteering extends Steering {
  /** The map in which {@link offerListener} registers proxy sockets, shared with the proxies. */
  readonly listeners: Fd;
  /** Whether the program is attached, or not needed. `set` reattaches it. */
  stands(): boolean;
}

/**
 * Steers TCP in the current network namespace.
 *
 * @throws OperatingError `no-ebpf`, `kernel-refused`, `steering-refused`
 */
export function createSocketSteering(): SocketSteering {
  const listeners = createMap({
    type: MapType.sockets,
    keyBytes: LISTENER_KEY_BYTES,
    valueBytes: 4,
    maxEntries: LISTENERS_MAX,
    name: 'holdfast_doors',
  });
  const endpoints = createMap({
    type: MapType.hash,
    keyBytes: ENDPOINT_KEY_BYTES,
    valueBytes: 4,
    maxEntries: ENDPOINTS_MAX,
    name: 'holdfast_ends',
  });
  const program = loadSocketLookup(steeringProgram({ endpoints, listeners }), 'holdfast_steer');
  // A test attachment, to check that this host permits it.
  closeFd(attachSocketLookup(program));
  let link: Fd | null = null;
  /** A copy of the kernel's map of proxy ports. */
  let installed = new Map<string, number>();
  const set = (redirects: readonly Redirect[]): void => {
    const wanted = new Map<string, number>();
    for (const { address, port, toPort } of redirects) {
      wanted.set(keyOf(EVERY_ADDRESS, toPort), NOWHERE);
      wanted.set(keyOf(defined(mappedIp(address), `address ${address}`), port), toPort);
    }
    for (const [key, toPort] of wanted) {
      if (installed.get(key) !== toPort) updateMap(endpoints, Buffer.from(key, 'hex'), u32(toPort));
    }
    for (const key of installed.keys()) {
      if (!wanted.has(key)) deleteFromMap(endpoints, Buffer.from(key, 'hex'));
    }
    installed = wanted;
    if (link !== null && (redirects.length === 0 || !isAttached(link))) {
      closeFd(link);
      link = null;
    }
    if (redirects.length > 0) link ??= attachSocketLookup(program);
  };
  return {
    listeners,
    set: async (redirects) => set(redirects),
    clear: async () => set([]),
    stands: () => link === null || isAttached(link),
  };
}

/**
 * Registers a listener for connections that are steered to `port`. The kernel drops the
 * registration only when the socket is closed. So a socket that merely stops listening must be
 * unregistered, or it would hide the port's other listeners from the steering program.
 * @returns a function that unregisters the listener; null if no slot is free. In that case the
 *   listener still gets clients, because SO_REUSEPORT spreads them over all sockets of the port.
 * @throws KernelError
 */
export function offerListener(listeners: Fd, port: number, listener: Fd): (() => void) | null {
  for (let place = 0; place < LISTENERS_PER_PORT; place++) {
    const key = Buffer.concat([u32(port), u32(place)]);
    if (addToMap(listeners, key, u32(listener)))
      return () => void unless([Errno.ENOENT], () => deleteFromMap(listeners, key));
  }
  return null;
}

function keyOf(address: Uint8Array, port: number): string {
  return Buffer.concat([address, u32(port)]).toString('hex');
}
