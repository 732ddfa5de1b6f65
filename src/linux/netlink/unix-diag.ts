/** Lists the Unix sockets of this network namespace with their owners (sock_diag(7)). */

import { AF_UNIX, NETLINK_SOCK_DIAG, SOCK_DIAG_BY_FAMILY } from '../constants.ts';
import { decodeAttributes } from './message.ts';
import { NetlinkSocket } from './socket.ts';

const TCP_CLOSE = 7;
const TCP_LISTEN = 10;
/** linux/unix_diag.h */
const UDIAG_SHOW_NAME = 0x01;
const UDIAG_SHOW_UID = 0x40;
const UNIX_DIAG_NAME = 0;
const UNIX_DIAG_UID = 7;
const UNIX_DIAG_REQ_BYTES = 24;
const UNIX_DIAG_MSG_BYTES = 16;

export interface BoundSocket {
  /** An abstract name starts with NUL. */
  readonly name: string;
  /** Null before Linux 5.3. */
  readonly uid: number | null;
}

/**
 * The sockets that are bound to a name and not connected. Needs no privileges.
 *
 * @throws KernelError ENOENT if the kernel lacks CONFIG_UNIX_DIAG
 */
export function listBoundUnixSockets(): BoundSocket[] {
  const payload = Buffer.alloc(UNIX_DIAG_REQ_BYTES);
  payload.writeUInt8(AF_UNIX, 0);
  payload.writeUInt32LE((1 << TCP_LISTEN) | (1 << TCP_CLOSE), 4);
  payload.writeUInt32LE(UDIAG_SHOW_NAME | UDIAG_SHOW_UID, 12);
  using socket = new NetlinkSocket(NETLINK_SOCK_DIAG);
  const messages = socket.dump({ type: SOCK_DIAG_BY_FAMILY, payload, what: 'list Unix sockets' });
  return messages.flatMap((message) => {
    const attributes = decodeAttributes(message.payload.subarray(UNIX_DIAG_MSG_BYTES));
    const name = attributes.get(UNIX_DIAG_NAME)?.toString('latin1');
    const uid = attributes.get(UNIX_DIAG_UID)?.readUInt32LE(0) ?? null;
    return name === undefined ? [] : [{ name, uid }];
  });
}
