/** Connection tables with Cilium's layout, at Cilium's paths. */
import { execFileSync } from 'node:child_process';
import { mkdirSync } from 'node:fs';
import { defined } from '../../../src/base/assert.ts';
import { parseIp } from '../../../src/base/ip.ts';
import { createMap, MapType, updateMap } from '../../../src/linux/bpf/syscall.ts';
import { addressOf, check, syscallBpf } from '../../../src/linux/libc.ts';
import { monotonicNow } from '../../../src/linux/process/clock.ts';

const SYS_BPF = process.arch === 'arm64' ? 280 : 321;
const BPF_OBJ_PIN = 6;
const [IPPROTO_TCP, TUPLE_F_SERVICE, SEEN_NON_SYN] = [6, 4, 16];
const directory = '/sys/fs/bpf/tc/globals';

export type Tables = Readonly<Record<'table4' | 'table6', number>>;

/** Connections to port 80 of an IPv4 VIP, from the clients that {@link clientOf} numbers. */
export interface Entries {
  readonly vip: string;
  readonly first: number;
  readonly count: number;
  readonly idleSeconds: number;
  readonly isHalfOpen?: boolean;
}

/** Each client has an address of its own in 198.18.0.0/15 or just above, and the port 1000. */
export function clientOf(number: number): Buffer {
  const address = Buffer.alloc(4);
  address.writeUInt32BE(0xc612_0000 + number);
  return address;
}

/** Mounts a BPF file system, so the caller needs a mount namespace of its own. */
export function pinTables(): Tables {
  execFileSync('mount', ['-t', 'bpf', '-o', 'mode=700', 'bpf', '/sys/fs/bpf']);
  mkdirSync(directory, { recursive: true });
  return { table4: pinnedTable(4, 14, 200_000), table6: pinnedTable(6, 38, 65_536) };
}

function pinnedTable(family: number, keyBytes: number, maxEntries: number): number {
  const shape = { type: MapType.recentlyUsed, keyBytes, valueBytes: 56, maxEntries };
  const map = createMap({ ...shape, name: `cilium_ct${family}` });
  const path = Buffer.from(`${directory}/cilium_ct${family}_global\0`);
  const attributes = Buffer.alloc(16);
  attributes.writeBigUInt64LE(addressOf(path), 0);
  attributes.writeUInt32LE(map, 8);
  check(syscallBpf(SYS_BPF, BPF_OBJ_PIN, attributes, attributes.length), `pin ${path}`);
  return map;
}

/**
 * Adds the entries of open connections. One that its server has reset looks the same, because only
 * the client's packets change a Service's entry.
 */
export function addEntries({ table4 }: Tables, entries: Entries): void {
  const { vip, first, count, idleSeconds, isHalfOpen = false } = entries;
  const key = Buffer.alloc(14);
  key.set(defined(parseIp(vip), vip));
  key.writeUInt16BE(1_000, 8);
  key.writeUInt16BE(80, 10);
  key.set([IPPROTO_TCP, TUPLE_F_SERVICE], 12);
  const value = Buffer.alloc(56);
  const lastPacket = Math.floor(monotonicNow() / 1_000) - idleSeconds;
  value.writeUInt32LE(lastPacket + (isHalfOpen ? 60 : 8_000), 32);
  value.writeUInt16LE(isHalfOpen ? 0 : SEEN_NON_SYN, 36);
  for (let number = first; number < first + count; number++) {
    key.set(clientOf(number), 4);
    updateMap(table4, key, value);
  }
}
