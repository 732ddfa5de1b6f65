/**
 * Inspects the host for `doctor`: what it supports, and what other software has installed. It
 * changes nothing. Anything loaded as a test is released when the process exits.
 */
import { readFileSync, readlinkSync } from 'node:fs';
import { basename } from 'node:path';
import { describeError, errorCode } from '../../base/errors.ts';
import { formatIp } from '../../base/ip.ts';
import { optionalText } from '../../base/optional-files.ts';
import type { VipPlacement } from '../../vip/ports.ts';
import { isOurProgram } from '../bpf/attachment.ts';
import { queryTcx, Tcx } from '../bpf/syscall.ts';
import { adjustTime, interfaceIndex } from '../libc.ts';
import { NETLINK_ROUTE } from '../netlink/rtnetlink.ts';
import { NetlinkSocket } from '../netlink/socket.ts';
import { DIRECTIONS } from '../netlink/traffic-control.ts';
import { TABLE } from '../nftables/nft.ts';
import { runTool, type ToolFailure } from '../process/tool.ts';
import { processIds, socketsOf } from './tcp-sockets.ts';

/** A value, or why it is unknown. */
export type Inspected<T> =
  | { readonly value: T }
  | { readonly unknown: string; readonly cause?: ToolFailure };

const FAILURES: readonly ToolFailure[] = ['missing', 'refused', 'crashed', 'slow'];
/** adjtimex(2): the clock is not synchronised. */
const TIME_ERROR = 5;
const TIMEX_BYTES = 208;
/** include/net/tcp_states.h */
const TCP_LISTEN = '0A';

function inspect<T>(action: () => T): Inspected<T> {
  try {
    return { value: action() };
  } catch (error) {
    return { unknown: describeError(error) };
  }
}

export async function inspectAsync<T>(action: () => Promise<T>): Promise<Inspected<T>> {
  try {
    return { value: await action() };
  } catch (error) {
    const cause = FAILURES.find((failure) => failure === errorCode(error));
    return { unknown: describeError(error), ...(cause === undefined ? {} : { cause }) };
  }
}

/** How many bytes this process may lock in memory (RLIMIT_MEMLOCK), or null if it has no limit. */
export function lockableBytes(): Inspected<number | null> {
  return inspect(() => {
    const limits = readFileSync('/proc/self/limits', 'utf8');
    const soft = /^Max locked memory\s+(\S+)/m.exec(limits)?.[1] ?? '0';
    return soft === 'unlimited' ? null : Number(soft);
  });
}

/** The present and the maximum number of conntrack entries. Null while conntrack is not loaded. */
export function conntrackUsage(): { readonly count: number; readonly max: number } | null {
  const [count, max] = ['count', 'max'].map((it) => sysctl([`net/netfilter/nf_conntrack_${it}`]));
  return count == null || max == null ? null : { count, max };
}

/** Whether the kernel counts its clock as synchronised by a time daemon (adjtimex(2)). */
export function clockSynchronized(): Inspected<boolean> {
  return inspect(() => {
    const state = adjustTime(Buffer.alloc(TIMEX_BYTES));
    if (state < 0) throw new Error('the kernel does not report its clock status');
    return state !== TIME_ERROR;
  });
}

/**
 * Reads a numeric sysctl, given the parts of its path below /proc/sys. Null if this kernel lacks
 * it.
 */
export function sysctl(name: readonly string[]): number | null {
  const text = optionalText(`/proc/sys/${name.join('/')}`);
  return text === null ? null : Number(text.trim());
}

/**
 * The value of a sysctl that applies to an interface. For IPv4, the kernel takes the higher of the
 * interface's own value and that of `conf/all`.
 */
export function linkSysctl(family: 'ipv4' | 'ipv6', link: string, name: string): number {
  const own = sysctl(['net', family, 'conf', link, name]) ?? 0;
  // For IPv6, writing `all` only sets each interface's value; it is not an override.
  if (family === 'ipv6') return own;
  return Math.max(own, sysctl(['net', family, 'conf', 'all', name]) ?? 0);
}

export interface Listener {
  readonly port: number;
  /** The address that it listens on. `0.0.0.0` and `::` stand for all of the host's addresses. */
  readonly address: string;
  /** The program's name; null if it is hidden from this user. */
  readonly program: string | null;
}

/** The TCP listeners on any of `ports` in this network namespace. */
export function listenersOn(ports: readonly number[]): readonly Listener[] {
  const found = ['tcp', 'tcp6'].flatMap((table) => listeningSockets(table, ports));
  if (found.length === 0) return [];
  const programs = programsOf(new Set(found.map(({ inode }) => inode)));
  return found.map(({ port, address, inode }) => ({
    port,
    address,
    program: programs.get(inode) ?? null,
  }));
}

interface ListeningSocket {
  readonly port: number;
  readonly address: string;
  readonly inode: string;
}

function listeningSockets(table: string, ports: readonly number[]): ListeningSocket[] {
  const text = optionalText(`/proc/self/net/${table}`);
  if (text === null) return [];
  return text.split('\n').flatMap((line) => {
    const [, local = '', , state, , , , , , inode = ''] = line.trim().split(/\s+/);
    const [hex = '', portHex = ''] = local.split(':');
    const port = Number.parseInt(portHex, 16);
    if (state !== TCP_LISTEN || !ports.includes(port)) return [];
    return [{ port, address: formatIp(Buffer.from(hex, 'hex').swap32()), inode }];
  });
}

/** For each of these socket inodes, the name of the program that has the socket open. */
function programsOf(inodes: ReadonlySet<string>): ReadonlyMap<string, string> {
  const programs = new Map<string, string>();
  for (const pid of processIds()) {
    if (programs.size === inodes.size) break;
    for (const inode of socketsOf(pid))
      if (inodes.has(inode)) programs.set(inode, programName(pid));
  }
  return programs;
}

/**
 * Names a process after its executable, because threads can rename themselves. The executable of
 * all our processes is `node`, so those are recognized by their command line.
 */
function programName(pid: string): string {
  try {
    const name = basename(readlinkSync(`/proc/${pid}/exe`).replace(/ \(deleted\)$/, ''));
    const title = name === 'node' ? readFileSync(`/proc/${pid}/cmdline`, 'latin1') : '';
    return title.startsWith('holdfast ') ? 'holdfast' : name;
  } catch {
    return 'a process that has exited';
  }
}

/** Which of the programs `names` run in this network namespace. */
export function running(names: readonly string[]): readonly string[] {
  return [...commandLines(names).keys()];
}

/** The command lines of those programs in `names` that run in this network namespace. */
export function commandLines(names: readonly string[]): ReadonlyMap<string, readonly string[]> {
  const here = readlinkSync('/proc/self/ns/net');
  const found = new Map<string, readonly string[]>();
  for (const pid of processIds()) {
    const name = names.find((each) => each === programName(pid));
    if (name === undefined) continue;
    try {
      if (readlinkSync(`/proc/${pid}/ns/net`) !== here) continue;
      found.set(name, readFileSync(`/proc/${pid}/cmdline`, 'utf8').split('\0'));
    } catch {
      // The process has exited since it was listed.
    }
  }
  return found;
}

export interface BaseChain {
  readonly family: string;
  readonly table: string;
  readonly name: string;
  readonly hook: string;
  readonly policy: string;
}

/** The base chains of nftables that are not ours. */
export function foreignChains(): Promise<Inspected<readonly BaseChain[]>> {
  return inspectAsync(async () => {
    const { nftables } = JSON.parse(await runNft(['-j', 'list', 'chains'])) as {
      nftables: readonly { chain?: Partial<BaseChain> & { policy?: string } }[];
    };
    return nftables.flatMap(({ chain }) => {
      if (chain?.hook === undefined || isOurs(chain.table ?? '')) return [];
      const { family = '', table = '', name = '', hook, policy = 'accept' } = chain;
      return [{ family, table, name, hook, policy }];
    });
  });
}

/**
 * How many eBPF programs other software has attached to each VIP's interface with TCX, the kernel's
 * successor to tc filters.
 */
export function foreignPrograms(
  vips: readonly VipPlacement[],
): Inspected<readonly { readonly interface: string; readonly count: number }[]> {
  return inspect(() => {
    using socket = new NetlinkSocket(NETLINK_ROUTE);
    return [...new Set(vips.map((vip) => vip.interface))].map((name) => ({
      interface: name,
      count: foreignOn(socket, interfaceIndex(name)),
    }));
  });
}

function foreignOn(socket: NetlinkSocket, index: number): number {
  return DIRECTIONS.reduce((count, direction) => {
    const ids = queryTcx(index, Tcx[direction])?.ids ?? [];
    return count + ids.filter((id) => !isOurProgram(socket, { index, direction }, id)).length;
  }, 0);
}

/**
 * Whether an nftables table is Holdfast's, judging by the prefix that all our table names share.
 */
export function isOurs(table: string): boolean {
  return table === TABLE || table.startsWith(`${TABLE}_`);
}

export function runNft(args: readonly string[], input = ''): Promise<string> {
  return runTool('nft', args, { input });
}
