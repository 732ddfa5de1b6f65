/**
 * Reads iptables-legacy tables, which nftables netlink does not list. This uses the same getsockopt
 * calls as iptables-legacy itself, so it needs CAP_NET_ADMIN and CAP_NET_RAW, but no binary and no
 * lock file. The kernel sends no notification when these tables change.
 */
import { readFileSync } from 'node:fs';
import { errorCode, OperatingError } from '../../base/errors.ts';
import type { IpFamily } from '../../base/ip.ts';
import { IPPROTO_RAW } from '../constants.ts';
import { check, closeFd, Errno, getSocketOption, lastErrno, socket } from '../libc.ts';
import { AF_INET, AF_INET6 } from '../netlink/rtnetlink.ts';

/** One built-in chain, as offsets into the rules of its table. */
export interface LegacyChain {
  readonly table: string;
  /** Consecutive `struct ipt_entry` or `struct ip6t_entry`. */
  readonly entries: Buffer;
  readonly firstRule: number;
  readonly policy: number;
}

const FAMILIES = {
  4: { domain: AF_INET, level: 0, names: 'ip_tables_names' },
  6: { domain: AF_INET6, level: 41, names: 'ip6_tables_names' },
} as const;
/** The tables that can drop packets in INPUT and FORWARD. */
const FILTERING_TABLES = ['mangle', 'filter', 'security'];
/** SOCK_RAW | SOCK_CLOEXEC */
const SOCKET_TYPE = 3 | 0x80000;
/** linux/netfilter_ipv4/ip_tables.h; IPv6 uses the same numbers. */
const IPT_SO_GET_INFO = 64;
const IPT_SO_GET_ENTRIES = 65;
const IPT_GETINFO = { hookEntry: 36, underflow: 56, size: 80, bytes: 84 } as const;
const IPT_GET_ENTRIES = { size: 32, entries: 40 } as const;
/**
 * Larger tables are not read, because copying them would stall the event loop. This size holds
 * about 20,000 rules.
 */
const MAX_TABLE_BYTES = 8 * 1024 * 1024;
const READ_ATTEMPTS = 3;

/**
 * The built-in chains at a netfilter hook. Only tables that are already loaded are read, because
 * asking for another would make the kernel load it.
 */
export function legacyChains(family: IpFamily, hook: number): readonly LegacyChain[] {
  const tables = loadedTables(family).filter((name) => FILTERING_TABLES.includes(name));
  if (tables.length === 0) return [];
  const { domain, level } = FAMILIES[family];
  const fd = check(socket(domain, SOCKET_TYPE, IPPROTO_RAW), 'open a raw socket');
  try {
    return tables.map((table) => readChain(fd, level, table, hook));
  } finally {
    closeFd(fd);
  }
}

/** Whether a program has used this table of iptables-legacy, in either family. */
export function hasLegacyTable(name: string): boolean {
  return loadedTables(4).includes(name) || loadedTables(6).includes(name);
}

function loadedTables(family: IpFamily): readonly string[] {
  try {
    return readFileSync(`/proc/thread-self/net/${FAMILIES[family].names}`, 'latin1').split('\n');
  } catch (error) {
    if (errorCode(error) === 'ENOENT') return [];
    throw error;
  }
}

function readChain(fd: number, level: number, table: string, hook: number): LegacyChain {
  const what = `read the iptables-legacy table ${table}`;
  const get = (option: number, into: Buffer): number => {
    into.write(table, 'latin1');
    return getSocketOption(fd, level, option, into, Uint32Array.of(into.length));
  };
  for (let attempt = 1; ; attempt++) {
    const info = Buffer.alloc(IPT_GETINFO.bytes);
    check(get(IPT_SO_GET_INFO, info), what);
    const size = info.readUInt32LE(IPT_GETINFO.size);
    if (size > MAX_TABLE_BYTES) {
      throw new OperatingError({
        code: 'firewall-too-large',
        message: `the iptables-legacy table ${table} is too large to inspect (${size} bytes)`,
        hint: 'use dataPath proxy, or switch the host to iptables-nft',
      });
    }
    const reply = Buffer.alloc(IPT_GET_ENTRIES.entries + size);
    reply.writeUInt32LE(size, IPT_GET_ENTRIES.size);
    const result = get(IPT_SO_GET_ENTRIES, reply);
    // EAGAIN means that another program replaced the table after its size was read and before its
    // rules were. Start again.
    if (result < 0 && lastErrno() === Errno.EAGAIN && attempt < READ_ATTEMPTS) continue;
    check(result, what);
    return {
      table,
      entries: reply.subarray(IPT_GET_ENTRIES.entries),
      firstRule: info.readUInt32LE(IPT_GETINFO.hookEntry + 4 * hook),
      policy: info.readUInt32LE(IPT_GETINFO.underflow + 4 * hook),
    };
  }
}
