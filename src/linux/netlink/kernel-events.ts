/**
 * Listens to netlink multicast for changes of links, addresses and the fence. Callbacks get no
 * details and reread the state, so a lost event does no harm.
 */
import type { Clock, Millis } from '../../base/clock.ts';
import { AF_NETLINK } from '../constants.ts';
import { bind, check, closeFd, Errno, KernelError, lastErrno, receive, socket } from '../libc.ts';
import { NETLINK_NETFILTER, TABLE } from '../nftables/nft.ts';
import { attachFilter, type FilterStep } from '../packets/packet-socket.ts';
import { ReadinessWatch } from '../sockets/readiness.ts';
import { cString, decodeMessages, Header } from './message.ts';
import { IFA_CACHEINFO, IFADDRMSG_BYTES, NETLINK_ROUTE, RTM_NEWADDR } from './rtnetlink.ts';

/** SOCK_RAW | SOCK_NONBLOCK | SOCK_CLOEXEC */
const SOCKET_TYPE = 3 | 0x800 | 0x80000;
/** RTMGRP_LINK | RTMGRP_TC | RTMGRP_IPV4_IFADDR | RTMGRP_IPV6_IFADDR of linux/rtnetlink.h. */
const ROUTE_GROUPS = 0x1 | 0x8 | 0x10 | 0x100;
/**
 * The multicast groups that report changes of routing, as a bit mask. In order, they are these
 * RTNLGRP_… of linux/rtnetlink.h: IPV4_ROUTE, IPV6_ROUTE, IPV4_RULE, IPV6_RULE, IPV4_NETCONF and
 * IPV6_NETCONF. The last two report changes of forwarding and rp_filter.
 */
const WAY_GROUPS = [7, 11, 8, 19, 24, 25].reduce((bits, group) => bits | (1 << (group - 1)), 0);
/** NFNLGRP_NFTABLES (7) of linux/netfilter/nfnetlink.h, as a bit. */
const NFT_GROUPS = 1 << 6;
/** NFNL_SUBSYS_NFTABLES; NFT_MSG_DELTABLE, DELCHAIN and DELRULE of linux/netfilter/nf_tables.h. */
const NFT_SUBSYSTEM = 10;
const NFT_REMOVALS: readonly number[] = [2, 5, 8];
/**
 * The offset of the table's name in the payload of those messages. The name is the first attribute,
 * and follows struct nfgenmsg and the attribute's header.
 */
const NFT_TABLE_NAME_AT = 4 + 4;
/** NFT_MSG_NEWTABLE, DELTABLE, NEWCHAIN, DELCHAIN, NEWRULE and DELRULE. */
const NFT_CHANGES: readonly number[] = [0, 2, 3, 5, 6, 8];
const NFT_MSG_DELTABLE = 2;
/** NFT_MSG_NEWCHAIN, NEWRULE, NEWSET, NEWSETELEM and NEWOBJ. */
const NFT_ADDITIONS: readonly number[] = [3, 6, 9, 12, 18];
const NLMSG_HEADER_BYTES = 16;
const OUR_TABLE = cString(TABLE);
/** The name prefix of all our tables. */
const OURS = Buffer.from(TABLE, 'latin1');
/** The maximum size of the datagrams in which the kernel batches a transaction's events. */
const RECEIVE_BYTES = 32 * 1024;

/** Classic BPF: BPF_LD|BPF_B|BPF_ABS, BPF_LD|BPF_W|BPF_ABS, BPF_JMP|BPF_JEQ, BPF_RET. */
const [loadByte, loadWord, ifEqual, keepBytes] = [0x30, 0x20, 0x15, 0x06];
/** BPF_LD|BPF_IMM, BPF_LDX|BPF_IMM, BPF_LD|BPF_W|BPF_IND, BPF_MISC|BPF_TAX. */
const [setA, setX, loadWordAtX, copyToX] = [0x00, 0x01, 0x40, 0x07];
/** BPF_ST, BPF_LDX|BPF_MEM, BPF_JMP|BPF_JEQ|BPF_X. */
const [store, restoreToX, ifEqualToX] = [0x02, 0x61, 0x1d];
/** SKF_AD_OFF + SKF_AD_NLATTR: loads the offset of attribute X, searching from A; 0 if absent. */
const FIND_ATTRIBUTE = 0xffff_f000 + 12;

/** The minimum interval between calls of `onChange` during a burst. */
const BUSY_EVERY_MS: Millis = 20;
/** Events read per poll. The rest wait for the next one. */
const EVENTS_PER_POLL = 256;

/**
 * Calls `onChange` from the event loop, once for all events that have arrived by then. Its argument
 * says whether the fence may have lost rules. That is the case if something was removed from the
 * fence's nftables tables, and also if nftables events were lost, since one of them may have
 * reported a removal.
 */
export function watchKernel(
  clock: Clock,
  onChange: (mayLackRules: boolean) => void,
): { close(): void } {
  // A host firewall may change constantly, so react only to removals from our tables.
  const rules = { fd: listenToNftables(), matters: removesOurs };
  const sources = [
    { fd: listenToLinks(), matters: () => true },
    { fd: listenToPrefixes(), matters: () => true },
    rules,
  ];
  return watch(clock, sources, (changed) => onChange(changed.includes(rules)));
}

interface Source {
  readonly fd: number;
  readonly matters: (datagram: Buffer) => boolean;
}

function watch(
  clock: Clock,
  sources: readonly Source[],
  onChange: (changed: readonly Source[]) => void,
): { close(): void } {
  const buffer = Buffer.alloc(RECEIVE_BYTES);
  const poll = (): boolean => {
    const news = sources.map(({ fd, matters }) => drain(fd, buffer, matters));
    const changed = sources.filter((_, at) => news[at]?.matters);
    if (changed.length > 0) onChange(changed);
    return news.some(({ found }) => found);
  };
  const readiness = new ReadinessWatch({ clock, everyMs: BUSY_EVERY_MS, poll });
  for (const { fd } of sources) readiness.add(fd);
  return {
    close: () => {
      readiness.close();
      for (const { fd } of sources) closeFd(fd);
    },
  };
}

/**
 * Calls `onChange` after anything that may affect forwarding: a change of another program's rules,
 * chains or routes, the removal of any table, or a change of the forwarding setting.
 */
export function watchRules(clock: Clock, onChange: () => void): { close(): void } {
  const sources = [
    { fd: listen(NETLINK_ROUTE, WAY_GROUPS), matters: () => true },
    { fd: listenToNftables(), matters: concernsOthers },
  ];
  return watch(clock, sources, () => onChange());
}

/**
 * Listens for changes of links and addresses. The kernel also sends an event whenever an address's
 * lifetime is refreshed, which happens each second for a VIP, and at times by DHCP for other
 * addresses. A socket filter drops those events in the kernel. Otherwise a thousand of them would
 * overflow the socket, and after an overflow we must assume a change and reread the state.
 */
function listenToLinks(): number {
  const fd = listen(NETLINK_ROUTE, ROUTE_GROUPS);
  // The offsets of an address's creation time and update time in the attribute that holds struct
  // ifa_cacheinfo. If the two times differ, the event reports a refresh and not a new address.
  const [createdAt, updatedAt] = [12, 16];
  attachFilter(fd, [
    [loadByte, 0, 0, Header.type],
    [ifEqual, 0, 11, RTM_NEWADDR],
    [setA, 0, 0, NLMSG_HEADER_BYTES + IFADDRMSG_BYTES],
    [setX, 0, 0, IFA_CACHEINFO],
    [loadWord, 0, 0, FIND_ATTRIBUTE],
    [ifEqual, 7, 0, 0],
    [copyToX, 0, 0, 0],
    [loadWordAtX, 0, 0, createdAt],
    [store, 0, 0, 0],
    [loadWordAtX, 0, 0, updatedAt],
    [restoreToX, 0, 0, 0],
    [ifEqualToX, 1, 0, 0],
    [keepBytes, 0, 0, 0],
    [keepBytes, 0, 0, RECEIVE_BYTES],
  ]);
  return fd;
}

/**
 * Listens for changes of nftables. When the agent loads a large table for a data path, the events
 * of each transaction would overflow the socket, and after an overflow we must assume that the
 * fence has lost rules. So a socket filter drops the datagrams that begin with an addition to such
 * a table.
 */
function listenToNftables(): number {
  const fd = listen(NETLINK_NETFILTER, NFT_GROUPS);
  const nameAt = NLMSG_HEADER_BYTES + NFT_TABLE_NAME_AT;
  const last = NFT_ADDITIONS.length - 1;
  attachFilter(fd, [
    [loadByte, 0, 0, Header.type],
    ...NFT_ADDITIONS.map((type, at): FilterStep => [ifEqual, last - at, at === last ? 7 : 0, type]),
    [loadWord, 0, 0, nameAt],
    [ifEqual, 0, 5, OURS.readUInt32BE(0)],
    [loadWord, 0, 0, nameAt + 4],
    [ifEqual, 0, 3, OURS.readUInt32BE(4)],
    [loadByte, 0, 0, nameAt + OURS.length],
    [ifEqual, 0, 1, '_'.charCodeAt(0)],
    [keepBytes, 0, 0, 0],
    [keepBytes, 0, 0, RECEIVE_BYTES],
  ]);
  return fd;
}

/**
 * Listens for changes of IPv6 routes that may give a link's prefix (on-link.ts). A socket filter
 * drops the events for host routes and for the routes of routing daemons.
 */
function listenToPrefixes(): number {
  const [RTMGRP_IPV6_ROUTE, RTPROT_RA, ifGreater] = [0x400, 9, 0x25];
  // In struct rtmsg.
  const [prefixLengthAt, protocolAt] = [1, 5];
  const fd = listen(NETLINK_ROUTE, RTMGRP_IPV6_ROUTE);
  attachFilter(fd, [
    [loadByte, 0, 0, NLMSG_HEADER_BYTES + prefixLengthAt],
    [ifEqual, 2, 0, 128],
    [loadByte, 0, 0, NLMSG_HEADER_BYTES + protocolAt],
    [ifGreater, 0, 1, RTPROT_RA],
    [keepBytes, 0, 0, 0],
    [keepBytes, 0, 0, RECEIVE_BYTES],
  ]);
  return fd;
}

function listen(protocol: number, groups: number): number {
  const fd = check(socket(AF_NETLINK, SOCKET_TYPE, protocol), 'open a netlink socket');
  const address = Buffer.alloc(12);
  address.writeUInt16LE(AF_NETLINK, 0);
  address.writeUInt32LE(groups, 8);
  check(bind(fd, address, address.length), 'listen to events of the kernel');
  return fd;
}

interface News {
  readonly found: boolean;
  readonly matters: boolean;
}

/** Reads the socket's pending events. */
function drain(fd: number, buffer: Buffer, isNews: Source['matters']): News {
  let matters = false;
  for (let events = 0; events < EVENTS_PER_POLL; events++) {
    const length = receive(fd, buffer, buffer.length, 0);
    if (length >= 0) {
      matters ||= isNews(buffer.subarray(0, length));
      continue;
    }
    const errno = lastErrno();
    if (errno === Errno.EAGAIN) return { found: events > 0, matters };
    // ENOBUFS means that the socket's queue overflowed and events were lost, so a change must be
    // assumed. The socket remains usable.
    if (errno !== Errno.ENOBUFS && errno !== Errno.EINTR) {
      throw new KernelError('read events of the kernel', errno);
    }
    matters = true;
  }
  return { found: true, matters: true };
}

/** Whether anything was removed from our tables. */
function removesOurs(datagram: Buffer): boolean {
  for (const { type, payload } of decodeMessages(datagram)) {
    if (type >> 8 !== NFT_SUBSYSTEM || !NFT_REMOVALS.includes(type & 0xff)) continue;
    const name = payload.subarray(NFT_TABLE_NAME_AT, NFT_TABLE_NAME_AT + OUR_TABLE.length);
    if (name.equals(OUR_TABLE)) return true;
  }
  return false;
}

/**
 * Whether the datagram reports a change to another program's table, or the removal of any table.
 * The agent's own transactions rarely count: they change only our tables, and seldom remove one.
 */
function concernsOthers(datagram: Buffer): boolean {
  for (const { type, payload } of decodeMessages(datagram)) {
    if (type >> 8 !== NFT_SUBSYSTEM || !NFT_CHANGES.includes(type & 0xff)) continue;
    if ((type & 0xff) === NFT_MSG_DELTABLE) return true;
    const name = payload.subarray(NFT_TABLE_NAME_AT, NFT_TABLE_NAME_AT + OURS.length);
    if (!name.equals(OURS)) return true;
  }
  return false;
}
