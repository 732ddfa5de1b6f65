/** Which client speaks to which VIP and port, as the relay's program reads it from a packet. */
import {
  addValue,
  andValue,
  jump,
  jumpIfAny,
  jumpIfEqual,
  jumpIfNot,
  type Line,
  loadByte,
  loadHalf,
  loadLong,
  loadWord,
  mapIpv4,
  move,
  moveValue,
  multiplyValue,
  shiftLeft,
  storeLong,
  storeLongValue,
  xor,
} from '../bpf/assembler.ts';
import {
  END,
  FRAGMENTATION_NEEDED,
  FROM_NETWORK_HEADER,
  HEADER,
  ICMP_BYTES,
  IPPROTO_ICMP,
  IPPROTO_ICMPV6,
  IPPROTO_TCP,
  Ipv4,
  Ipv6,
  IS_FRAGMENT,
  PACKET_TOO_BIG,
  readPacket,
  SEGMENT,
  SENDER,
  SPREAD,
  Tcp,
} from './frame.ts';

/** Leaves the client in r9, in r8 where TCP begins, and the VIP in the key. */
export function readIpv4(): Line[] {
  const ends = [
    loadWord(7, 10, HEADER + Ipv4.to),
    ...mapIpv4(7),
    storeLongValue(END, 0),
    storeLong(END + 8, 7),
    loadWord(9, 10, HEADER + Ipv4.from),
    shiftLeft(9, 32),
  ];
  return [
    'ipv4',
    loadHalf(7, 10, HEADER + Ipv4.fragment),
    jumpIfAny(7, IS_FRAGMENT, 'next'),
    loadByte(8, 10, HEADER),
    andValue(8, 15),
    shiftLeft(8, 2),
    loadByte(7, 10, HEADER + Ipv4.protocol),
    jumpIfEqual(7, IPPROTO_ICMP, 'quoted ipv4'),
    jumpIfNot(7, IPPROTO_TCP, 'next'),
    ...ends,
    jump('tcp'),
    'quoted ipv4',
    ...readTooBig({ kind: FRAGMENTATION_NEEDED, headerBytes: 20, from: Ipv4.from, bytes: 4 }),
    ...ends,
    jump('ports'),
  ];
}

export function readIpv6(): Line[] {
  const { from, to, next, bytes: headerBytes } = Ipv6;
  const ends = [
    loadLong(7, 10, HEADER + to),
    storeLong(END, 7),
    loadLong(7, 10, HEADER + to + 8),
    storeLong(END + 8, 7),
    loadLong(9, 10, HEADER + from),
    multiplyValue(9, SPREAD),
    loadLong(7, 10, HEADER + from + 8),
    xor(9, 7),
  ];
  return [
    'ipv6',
    moveValue(8, headerBytes),
    loadByte(7, 10, HEADER + next),
    jumpIfEqual(7, IPPROTO_ICMPV6, 'quoted ipv6'),
    jumpIfNot(7, IPPROTO_TCP, 'next'),
    ...ends,
    jump('tcp'),
    'quoted ipv6',
    ...readTooBig({ kind: PACKET_TOO_BIG, headerBytes, from, bytes: 16 }),
    ...ends,
    jump('ports'),
  ];
}

interface TooBig {
  /** Type and code of the message. */
  readonly kind: number;
  /** Of the packet that it quotes; those of servers have no options. */
  readonly headerBytes: number;
  /** Where the client's address is in {@link HEADER}, and how long it is. */
  readonly from: number;
  readonly bytes: number;
}

/**
 * A router tells the VIP that an answer was too big. Who has sent it must know, or the client waits
 * for the rest for ever: so the message takes the way of what the client itself would say.
 */
function readTooBig({ kind, headerBytes, from, bytes }: TooBig): Line[] {
  const read = (offset: number, to: number, length: number): Line[] =>
    readPacket({
      from: FROM_NETWORK_HEADER,
      at: [move(2, 8), addValue(2, offset)],
      to,
      bytes: length,
    });
  return [
    ...read(0, SENDER, 2),
    loadHalf(7, 10, SENDER),
    jumpIfNot(7, kind, 'next'),
    addValue(8, ICMP_BYTES + headerBytes),
    // Of the quoted TCP header only the ports are sure to be there.
    ...read(-Tcp.bytes, SEGMENT, Tcp.bytes),
    ...read(0, SEGMENT + Tcp.to, 2),
    ...read(2, SEGMENT + Tcp.from, 2),
    // Zero in every such message: it opens and ends nothing.
    ...read(4 - ICMP_BYTES - headerBytes, SEGMENT + Tcp.flags, 1),
    // The quoted packet went to the client, which was its last address.
    ...read(-bytes, HEADER + from, bytes),
  ];
}
