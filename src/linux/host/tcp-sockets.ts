/** The listening and established TCP sockets of this network namespace, read from /proc. */
import { createReadStream, existsSync, readdirSync, readlinkSync } from 'node:fs';
import { formatIp } from '../../base/ip.ts';
import { optionalNames, optionalText } from '../../base/optional-files.ts';

export interface TcpSocket {
  /** The socket's local address, or null if it is bound to all addresses. */
  readonly address: string | null;
  readonly port: number;
  readonly isListening: boolean;
  readonly inode: string;
}

const TCP_ESTABLISHED = '01';
const TCP_LISTEN = '0A';

export function tcpSockets(): readonly TcpSocket[] {
  const tables = ['tcp', 'tcp6'].map((name) => optionalText(`/proc/net/${name}`) ?? '');
  return tables.flatMap((table) => table.split('\n')).flatMap(parseRow);
}

/**
 * Whether a socket listens at this local address. If /proc cannot be read, the answer is true. The
 * kernel lists listeners before connections, so reading stops before the connections, which may be
 * many.
 */
export async function hasListener(address: string, port: number): Promise<boolean> {
  try {
    for (const name of address.includes(':') ? ['tcp6'] : ['tcp6', 'tcp']) {
      for await (const socket of socketsIn(`/proc/net/${name}`)) {
        if (!socket.isListening) break;
        if (socket.port === port && (socket.address ?? address) === address) return true;
      }
    }
    return false;
  } catch {
    return true;
  }
}

async function* socketsIn(table: string): AsyncGenerator<TcpSocket> {
  if (!existsSync(table)) return;
  let rest = '';
  for await (const chunk of createReadStream(table, { encoding: 'latin1', highWaterMark: 4_096 })) {
    const rows = `${rest}${chunk}`.split('\n');
    rest = rows.pop() ?? '';
    yield* rows.flatMap(parseRow);
  }
}

function parseRow(row: string): TcpSocket[] {
  const [, local = '', , state, , , , , , inode = ''] = row.trim().split(/\s+/);
  if (state !== TCP_LISTEN && state !== TCP_ESTABLISHED) return [];
  const [hex = '', port = ''] = local.replace(/^0{16}FFFF0000/, '').split(':');
  // /proc prints an address as 32-bit words in the host's byte order, which is little-endian on all
  // supported CPUs.
  const address = /^0+$/.test(hex) ? null : formatIp(Buffer.from(hex, 'hex').swap32());
  const isListening = state === TCP_LISTEN;
  return [{ address, port: Number.parseInt(port, 16), isListening, inode }];
}

/** The socket inodes of all processes with this name. */
export function socketInodesOf(program: string): ReadonlySet<string> {
  return socketInodes((pid) => nameOf(pid) === program);
}

/** The socket inodes of the children of all processes with this name. */
export function socketInodesOfChildren(program: string): ReadonlySet<string> {
  return socketInodes((pid) => {
    const parent = /^PPid:\s+(\d+)/m.exec(optionalText(`/proc/${pid}/status`) ?? '')?.[1];
    return parent !== undefined && nameOf(parent) === program;
  });
}

function nameOf(pid: string): string | undefined {
  return optionalText(`/proc/${pid}/comm`)?.trim();
}

function socketInodes(isWanted: (pid: string) => boolean): ReadonlySet<string> {
  return new Set(processIds().filter(isWanted).flatMap(socketsOf));
}

export function processIds(): string[] {
  return readdirSync('/proc').filter((name) => /^\d+$/.test(name));
}

/** The inodes of a process's sockets; none if it has exited or belongs to another user. */
export function socketsOf(pid: string): string[] {
  return optionalNames(`/proc/${pid}/fd`).flatMap((fd) => {
    try {
      return /^socket:\[(\d+)\]$/.exec(readlinkSync(`/proc/${pid}/fd/${fd}`))?.[1] ?? [];
    } catch {
      // The descriptor has been closed since it was listed.
      return [];
    }
  });
}
