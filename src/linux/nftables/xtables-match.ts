/**
 * Evaluates an iptables match extension (`-m NAME`) for a SYN from an unknown client. iptables-nft
 * and iptables-legacy store the same structures. Pure.
 */

/**
 * Whether a packet matches. `source` means that this depends on the client, and null means that it
 * is unknown.
 */
export type Match = boolean | 'source' | null;

const BY_SOURCE = ['set', 'iprange', 'geoip', 'recent', 'hashlimit', 'connlimit', 'mac'];
const TCP_SYN = 2;
/** linux/netfilter/xt_tcpudp.h, xt_multiport.h, xt_conntrack.h */
const XT_TCP_INV_DSTPT = 2;
const XT_TCP_INV_FLAGS = 4;
const XT_UDP_INV_DSTPT = 2;
const XT_MULTIPORT_DESTINATION = 1;
const XT_CONNTRACK_STATE = 1;
const XT_CONNTRACK_ORIGSRC = 4;
const XT_CONNTRACK_STATE_ALIAS = 1 << 13;
const STATE_NEW = 8;
const STATE_SNAT_OR_DNAT = 0xc0;

/** @param port the packet's destination port */
export function evaluateMatch(name: string, info: Buffer, port: number): Match {
  if (BY_SOURCE.includes(name)) return 'source';
  if (name === 'comment') return true;
  if (name === 'tcp') return tcp(info, port);
  if (name === 'udp') return udp(info, port);
  if (name === 'multiport') return multiport(info, port);
  return name === 'conntrack' ? conntrack(info) : null;
}

/** struct xt_tcp: source ports, destination ports, option, flag mask, flag value, inversions. */
function tcp(info: Buffer, port: number): Match {
  if (info.length < 12) return null;
  const isInverted = (flag: number): boolean => (info.readUInt8(11) & flag) !== 0;
  const hasFlags = (TCP_SYN & info.readUInt8(9)) === info.readUInt8(10);
  if (hasFlags === isInverted(XT_TCP_INV_FLAGS)) return false;
  const hasPorts = ports(info, port, isInverted(XT_TCP_INV_DSTPT));
  return hasPorts === true && info.readUInt8(8) !== 0 ? null : hasPorts;
}

/** struct xt_udp: source ports, destination ports, inversions. */
function udp(info: Buffer, port: number): Match {
  return info.length < 9 ? null : ports(info, port, (info.readUInt8(8) & XT_UDP_INV_DSTPT) !== 0);
}

function ports(info: Buffer, port: number, isInverted: boolean): Match {
  if ((port >= info.readUInt16LE(4) && port <= info.readUInt16LE(6)) === isInverted) return false;
  const isAnySourcePort = info.readUInt16LE(0) === 0 && info.readUInt16LE(2) === 0xffff;
  return isAnySourcePort ? true : null;
}

/** struct xt_multiport_v1: flags, count, ports, which of them begin a range, inversion. */
function multiport(info: Buffer, port: number): Match {
  if (info.length < 48 || info[0] !== XT_MULTIPORT_DESTINATION) return null;
  let isListed = false;
  for (let at = 0; at < info.readUInt8(1); at++) {
    const first = info.readUInt16LE(2 + at * 2);
    const isRange = info[32 + at] === 1;
    const last = isRange ? info.readUInt16LE(4 + at * 2) : first;
    if (port >= first && port <= last) isListed = true;
    if (isRange) at++;
  }
  return isListed !== (info[47] === 1);
}

/** struct xt_conntrack_mtinfo1 to 3: match_flags, invert_flags and state_mask follow the tuples. */
function conntrack(info: Buffer): Match {
  if (info.length < 152) return null;
  const criteria = info.readUInt16LE(146) & ~XT_CONNTRACK_STATE_ALIAS;
  if ((criteria & XT_CONNTRACK_ORIGSRC) !== 0) return 'source';
  const states = info.readUInt8(150);
  if (criteria !== XT_CONNTRACK_STATE || (states & STATE_SNAT_OR_DNAT) !== 0) return null;
  const isInverted = (info.readUInt16LE(148) & XT_CONNTRACK_STATE) !== 0;
  return ((states & STATE_NEW) !== 0) !== isInverted;
}
