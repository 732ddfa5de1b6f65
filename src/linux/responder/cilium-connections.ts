/**
 * Lists the TCP connections that Cilium serves on this host. Where Cilium replaces kube-proxy, they
 * are not in netfilter's conntrack table, but in one of two other places:
 *
 * - A connection to a pod has an entry in Cilium's own connection table, an eBPF map that Cilium
 *   pins in the BPF file system. There is one map for each IP family.
 * - A connection to a Gateway or an Ingress has no such entry. Envoy accepts it on this host, with
 *   a socket whose local address is the VIP.
 *
 * The maps' layout is private to Cilium (struct ipv4_ct_tuple, ipv6_ct_tuple and ct_entry in its
 * bpf/lib). It is the same from 1.17 to 1.20. A map of another type, or whose keys or values have
 * another size, is not read.
 */
import { describeError } from '../../base/errors.ts';
import { formatIp, type IpFamily, ipFamily } from '../../base/ip.ts';
import { serial } from '../../base/serial.ts';
import { inOwnTurn, nextTurn } from '../../base/slices.ts';
import { MapType, mapBatches, openPinnedMap, type PinnedMap } from '../bpf/syscall.ts';
import { Errno, interfaceIndex, resultUnless } from '../libc.ts';
import { type Endpoint, rawAddress } from '../netlink/conntrack.ts';
import { SocketDiag } from '../netlink/socket-diag.ts';

const DIRECTORY = '/sys/fs/bpf/tc/globals';
const FAMILIES: readonly IpFamily[] = [4, 6];
const ADDRESS_BYTES = { 4: 4, 6: 16 } as const;

/**
 * The key of a connection to a Service begins with the VIP and the client's address. These are the
 * offsets and the size of what follows them.
 */
const [CLIENT_PORT, SERVICE_PORT, PROTOCOL, KIND, KEY_REST_BYTES] = [0, 2, 4, 5, 6];
const IPPROTO_TCP = 6;
const TUPLE_F_SERVICE = 4;

const VALUE_BYTES = 56;
/** Offsets in a value. */
const [LIFETIME, FLAGS] = [32, 36];
/** The flags rx_closing and tx_closing. Cilium sets them at the client's FIN or reset. */
const CLOSING = 0b11;
const SEEN_NON_SYN = 1 << 4;
const ENTRIES_PER_TURN = 4_096;
/**
 * Cilium can keep the entry of a lone SYN for hours after it has expired. Port scans and SYN floods
 * leave so many of them that copying them all would delay a handover. So for each VIP, a listing
 * reports only this many connections whose handshake is not complete.
 */
export const MAX_HALF_OPEN = 4_096;

export interface CiliumConnection {
  readonly client: Endpoint;
  readonly to: Endpoint;
  /** Whether the client has sent more than its SYN. */
  readonly isAnswered: boolean;
  /** When the entry expires, on Cilium's own clock. Each packet of the client postpones that. */
  readonly lifetime: number;
}

interface Request {
  readonly address: string;
  readonly visit: (connection: CiliumConnection) => void;
}

/** Why this agent cannot list Cilium's connections, or null if it can. */
export function whyCiliumIsUnreadable(): string | null {
  try {
    const found = FAMILIES.filter((family) => {
      using map = openTable(family);
      return map !== null;
    });
    if (found.length === 0) return `${pathOf(4)} does not exist`;
    using sockets = new SocketDiag();
    sockets.requireTcp();
    return null;
  } catch (error) {
    return describeError(error);
  }
}

export class CiliumConnections {
  readonly #inTurn = serial();
  /**
   * The listing that has not started yet. A listing reads all of Cilium's connections, so the
   * requests for many VIPs share it.
   */
  #next: { readonly requests: Request[]; readonly done: Promise<void> } | null = null;

  /**
   * Calls `visit` for each open connection to `address`. Finds none on a host without Cilium, or
   * if {@link whyCiliumIsUnreadable} has a reason.
   */
  to(address: string, visit: Request['visit']): Promise<void> {
    if (this.#next === null) {
      if (interfaceIndex('cilium_host') === 0) return Promise.resolve();
      const requests: Request[] = [];
      const start = (): Promise<void> => {
        this.#next = null;
        return list(requests);
      };
      this.#next = { requests, done: this.#inTurn(() => inOwnTurn(start)) };
    }
    this.#next.requests.push({ address, visit });
    return this.#next.done;
  }
}

async function list(requests: readonly Request[]): Promise<void> {
  if (whyCiliumIsUnreadable() !== null) return;
  const byAddress = Map.groupBy(requests, ({ address }) => address);
  const visit: Request['visit'] = (connection) => {
    for (const request of byAddress.get(connection.to.address) ?? []) request.visit(connection);
  };
  for (const family of FAMILIES) {
    const addresses = [...byAddress.keys()].filter((address) => ipFamily(address) === family);
    if (addresses.length > 0) await listTable(family, addresses, visit);
  }
  using sockets = new SocketDiag();
  await sockets.connected((to, client) =>
    visit({ client, to, isAnswered: true, lifetime: Infinity }),
  );
}

async function listTable(
  family: IpFamily,
  addresses: readonly string[],
  visit: Request['visit'],
): Promise<void> {
  using map = openTable(family);
  if (map === null) return;
  const size = ADDRESS_BYTES[family];
  const vips = new Map(addresses.map((it) => [rawAddress(it), { address: it, halfOpen: 0 }]));
  for (const { keys, values, count } of mapBatches(map, ENTRIES_PER_TURN)) {
    for (let index = 0; index < count; index++) {
      const key = index * map.keyBytes;
      const rest = key + 2 * size;
      if (keys[rest + PROTOCOL] !== IPPROTO_TCP || keys[rest + KIND] !== TUPLE_F_SERVICE) continue;
      const flags = values.readUInt16LE(index * VALUE_BYTES + FLAGS);
      if ((flags & CLOSING) !== 0) continue;
      const vip = vips.get(keys.toString('latin1', key, key + size));
      if (vip === undefined) continue;
      const isAnswered = (flags & SEEN_NON_SYN) !== 0;
      if (!isAnswered && ++vip.halfOpen > MAX_HALF_OPEN) continue;
      const client = formatIp(keys.subarray(key + size, rest));
      visit({
        client: { address: client, port: keys.readUInt16BE(rest + CLIENT_PORT) },
        to: { address: vip.address, port: keys.readUInt16BE(rest + SERVICE_PORT) },
        isAnswered,
        lifetime: values.readUInt32LE(index * VALUE_BYTES + LIFETIME),
      });
    }
    await nextTurn();
  }
}

function pathOf(family: IpFamily): string {
  return `${DIRECTORY}/cilium_ct${family}_global`;
}

/**
 * Null if Cilium does not use the family. The map is opened for each use, because Cilium replaces
 * it when its size is changed.
 */
function openTable(family: IpFamily): PinnedMap | null {
  const map = resultUnless([Errno.ENOENT], () => openPinnedMap(pathOf(family)));
  if (map === null) return null;
  const keyBytes = 2 * ADDRESS_BYTES[family] + KEY_REST_BYTES;
  const hasKnownSizes = map.keyBytes === keyBytes && map.valueBytes === VALUE_BYTES;
  if (map.type === MapType.recentlyUsed && hasKnownSizes) return map;
  map[Symbol.dispose]();
  throw new Error(`${pathOf(family)} has a layout that this version of Holdfast does not know`);
}
