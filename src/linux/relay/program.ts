/**
 * The relay as the kernel runs it, on every frame that arrives by a VIP's link: which member
 * answers a client of the VIP. Nothing is remembered of a connection and nothing is shared: every
 * host works out the same order of members for it, and its own kernel's sockets say the rest.
 *
 * Who holds the VIP leads a packet to the first member of the order. A member takes a connection
 * that its kernel knows, and a new one where its server listens and may have it; else it gives the
 * packet back, to be led to the next one. Where nobody is left, the kernel of who leads refuses.
 * What is taken goes on as it is, and a rule (rules.ts) gives it to the server, which answers the
 * client itself.
 *
 * So one host alone decides whom to ask, and members need not agree about the order, as they do not
 * for a moment when one joins or leaves. Only the MACs of a frame change on its way, and from the
 * second member on its hops, which say how many have been asked: see {@link FIRST_BACK}.
 */
import {
  add,
  addValue,
  andValue,
  assemble,
  type Buffers,
  call,
  exit,
  jump,
  jumpIfAny,
  jumpIfEqual,
  jumpIfLess,
  jumpIfNot,
  jumpIfSame,
  type Line,
  loadByte,
  loadHalf,
  loadLong,
  loadMap,
  loadWord,
  mapIpv4,
  move,
  moveValue,
  multiplyValue,
  or,
  shiftLeft,
  shiftRight,
  shiftRightBy,
  storeLong,
  storeLongValue,
  storeWord,
  subtract,
  swapTwoBytes,
} from '../bpf/assembler.ts';
import { readIpv4, readIpv6 } from './client.ts';
import {
  ANOTHER_HOST,
  copyLong,
  DROP,
  END,
  ETHERNET_BYTES,
  FIRST_BACK,
  FLOW,
  FROM_MAC_HEADER,
  FROM_NETWORK_HEADER,
  HEADER,
  Helper,
  HOPS,
  INDEX,
  Ipv4,
  Ipv6,
  IS_ASKED,
  IS_BACK,
  IS_COPY,
  IS_COUNTED,
  IS_OVER,
  IS_PASSED_ON,
  LISTENS,
  lookUp,
  MAC_BYTES,
  MEMBER,
  NEXT,
  OPENS,
  PROTOCOL_IPV4,
  PROTOCOL_IPV6,
  pointTo,
  RECEIVER,
  readPacket,
  SCRATCH,
  SEGMENT,
  SENDER,
  SENDER_MAC,
  SKB_INTERFACE,
  SKB_MARK,
  SKB_PROTOCOL,
  SKB_RECEIVER,
  SPREAD,
  SYN,
  SYN_OR_ACK,
  Tcp,
  TO_SKIP,
} from './frame.ts';
import {
  End,
  EndFlag,
  HOP_BYTES,
  NOBODY,
  ORDER_LENGTH,
  type RelayMaps,
  SLOT_BITS,
} from './layout.ts';
import { askSelf, findSocket, PROXY } from './server.ts';

/**
 * The bytes of the program, bound to the maps' descriptors. r6 is the packet, r7 what is known of
 * its VIP and port, r8 who may be asked, r9 the order from here on.
 */
export function relayProgram(maps: RelayMaps, buffers?: Buffers): Buffer {
  const lines = [
    move(6, 1),
    // Where a switch does not know the receiver, it sends to everybody.
    loadWord(7, 6, SKB_RECEIVER),
    jumpIfEqual(7, ANOTHER_HOST, 'next'),
    loadWord(7, 6, SKB_MARK),
    jumpIfEqual(7, IS_COPY, 'copy'),
    // Both headers of a segment in IPv4 are as long as the one of IPv6 alone.
    ...readPacket({
      from: FROM_NETWORK_HEADER,
      at: [moveValue(2, 0)],
      to: HEADER,
      bytes: Ipv6.bytes,
    }),
    loadWord(7, 6, SKB_PROTOCOL),
    jumpIfEqual(7, PROTOCOL_IPV4, 'ipv4'),
    jumpIfEqual(7, PROTOCOL_IPV6, 'ipv6'),
    jump('next'),
    ...readIpv4(),
    ...readIpv6(),
    'tcp',
    ...readPacket({ from: FROM_NETWORK_HEADER, at: [move(2, 8)], to: SEGMENT, bytes: Tcp.bytes }),
    'ports',
    loadHalf(7, 10, SEGMENT + Tcp.to),
    storeLong(END + 16, 7),
    ...lookUp(maps.ends, END),
    jumpIfEqual(0, 0, 'next'),
    move(7, 0),
    ...findOrder(maps),
    ...whetherItOpens(),
    ...whetherPassedOn(maps),
    ...howManyWereAsked(),
    ...whetherHeld(maps),
    ...leaveOthers(maps),
    'ours',
    loadLong(1, 10, IS_PASSED_ON),
    jumpIfNot(1, 0, 'asked'),
    loadWord(1, 7, End.flags),
    jumpIfAny(1, EndFlag.ownFirst, 'self'),
    'lead on',
    ...walk('first', 'self'),
    'asked',
    storeLongValue(IS_ASKED, 1),
    ...askSelf(),
    'not here',
    loadLong(1, 10, IS_ASKED),
    jumpIfNot(1, 0, 'give back'),
    'others',
    ...walk('others', null),
    ...lead(maps),
    ...giveBack(),
    'drop',
    moveValue(0, DROP),
    exit(),
    'copy',
    moveValue(1, 0),
    storeWord(6, SKB_MARK, 1),
    'next',
    moveValue(0, NEXT),
    exit(),
  ];
  return assemble(lines, buffers);
}

/** Neighbouring ports get neighbouring slots: a client that opens many is spread evenly. */
function findOrder(maps: RelayMaps): Line[] {
  return [
    multiplyValue(9, SPREAD),
    shiftRight(9, 64 - SLOT_BITS),
    loadWord(1, 7, End.flags),
    jumpIfAny(1, EndFlag.byAddress, 'slot'),
    loadHalf(1, 10, SEGMENT + Tcp.from),
    swapTwoBytes(1),
    // Linux gives clients every other port.
    shiftRight(1, 1),
    add(9, 1),
    andValue(9, 2 ** SLOT_BITS - 1),
    'slot',
    loadWord(1, 7, End.slots),
    add(9, 1),
    storeLong(INDEX, 9),
    ...lookUp(maps.orders, INDEX),
    jumpIfEqual(0, 0, 'next'),
    loadLong(9, 0, 0),
  ];
}

function whetherItOpens(): Line[] {
  return [
    loadByte(1, 10, SEGMENT + Tcp.flags),
    andValue(1, SYN_OR_ACK),
    jumpIfEqual(1, SYN, 'opens'),
    storeLongValue(OPENS, 0),
    loadWord(8, 7, End.alive),
    jump('whose'),
    'opens',
    storeLongValue(OPENS, 1),
    loadWord(8, 7, End.fresh),
    'whose',
  ];
}

function whetherPassedOn(maps: RelayMaps): Line[] {
  return [
    ...readPacket({ from: FROM_MAC_HEADER, at: [moveValue(2, SENDER_MAC)], to: SENDER, bytes: 8 }),
    loadLong(1, 10, SENDER),
    // What comes after the MAC is the frame's type.
    shiftLeft(1, 16),
    shiftRight(1, 16),
    storeLong(MEMBER, 1),
    ...lookUp(maps.members, MEMBER),
    jumpIfNot(0, 0, 'passed on'),
    storeLongValue(IS_PASSED_ON, 0),
    jump('how many'),
    'passed on',
    storeLongValue(IS_PASSED_ON, 1),
    'how many',
  ];
}

/** What comes back to this host is led on from where it was. */
function howManyWereAsked(): Line[] {
  return [
    storeLongValue(TO_SKIP, 0),
    storeLongValue(IS_ASKED, 0),
    storeLongValue(IS_COUNTED, 0),
    loadByte(1, 10, HEADER + Ipv4.hops),
    loadWord(2, 6, SKB_PROTOCOL),
    jumpIfEqual(2, PROTOCOL_IPV4, 'hops'),
    loadByte(1, 10, HEADER + Ipv6.hops),
    'hops',
    storeLong(HOPS, 1),
    loadLong(2, 10, IS_PASSED_ON),
    jumpIfEqual(2, 0, 'whether held'),
    moveValue(2, FIRST_BACK + 1),
    jumpIfLess(1, 2, 'counted'),
    jump('whether held'),
    'counted',
    storeLongValue(IS_COUNTED, 1),
    move(3, 1),
    andValue(3, IS_BACK),
    jumpIfEqual(3, 0, 'asked'),
    // A neighbour may well send a packet that is to make a single hop.
    jumpIfEqual(1, 1, 'asked'),
    // Half of what is missing to two above the first one.
    moveValue(2, FIRST_BACK + 2),
    subtract(2, 1),
    shiftRight(2, 1),
    storeLong(TO_SKIP, 2),
    loadWord(1, 7, End.flags),
    jumpIfAny(1, EndFlag.ownFirst, 'others'),
    jump('lead on'),
    'whether held',
  ];
}

/**
 * Clients whose neighbour entry is stale send to a host that does not hold the VIP: it is silent,
 * because a refusal would end a connection that lives elsewhere. The fence has dropped that already
 * where it stands. When an agent stops, its fence goes and this stays, for this host's server.
 */
function whetherHeld(maps: RelayMaps): Line[] {
  return [
    storeLongValue(INDEX, 0),
    ...lookUp(maps.cells, INDEX),
    jumpIfEqual(0, 0, 'not held'),
    loadLong(1, 0, 0),
    storeLong(SCRATCH, 1),
    call(Helper.now),
    loadLong(1, 10, SCRATCH),
    jumpIfLess(0, 1, 'held'),
    'not held',
    loadLong(1, 10, IS_PASSED_ON),
    jumpIfNot(1, 0, 'asked'),
    jump('drop'),
    'held',
  ];
}

/**
 * Leaves to the other paths of the holder what has come by them, and what opens while they are in
 * force; that is remembered, because it looks like a member's connection later.
 */
function leaveOthers(maps: RelayMaps): Line[] {
  return [
    loadWord(1, 7, End.flags),
    andValue(1, EndFlag.leads | EndFlag.mixed),
    jumpIfEqual(1, EndFlag.leads, 'ours'),
    ...flowKey(),
    loadLong(1, 10, OPENS),
    jumpIfEqual(1, 0, 'goes on'),
    loadWord(1, 7, End.flags),
    jumpIfAny(1, EndFlag.leads, 'begins anew'),
    storeLongValue(SCRATCH, 1),
    loadMap(1, maps.others),
    ...pointTo(2, FLOW),
    ...pointTo(3, SCRATCH),
    moveValue(4, 0),
    call(Helper.put),
    jump('next'),
    'begins anew',
    loadMap(1, maps.others),
    ...pointTo(2, FLOW),
    call(Helper.remove),
    jump('ours'),
    'goes on',
    ...lookUp(maps.others, FLOW),
    jumpIfNot(0, 0, 'next'),
    ...findSocket('proxy', PROXY, 'ours'),
    // Clients use their ports again long before a closed connection is forgotten.
    jumpIfEqual(1, IS_OVER, 'ours'),
    jumpIfNot(1, LISTENS, 'next'),
  ];
}

function flowKey(): Line[] {
  return [
    loadWord(1, 6, SKB_PROTOCOL),
    jumpIfEqual(1, PROTOCOL_IPV6, 'flow of ipv6'),
    loadWord(1, 10, HEADER + Ipv4.from),
    ...mapIpv4(1),
    storeLongValue(FLOW, 0),
    storeLong(FLOW + 8, 1),
    jump('flow'),
    'flow of ipv6',
    ...copyLong(10, HEADER + Ipv6.from, FLOW),
    ...copyLong(10, HEADER + Ipv6.from + 8, FLOW + 8),
    'flow',
    loadWord(1, 10, SEGMENT + Tcp.from),
    loadWord(2, 7, End.number),
    shiftLeft(2, 32),
    or(1, 2),
    storeLong(FLOW + 16, 1),
  ];
}

/**
 * Leads to the next of the order that may be asked; where nobody is left, this host's kernel
 * refuses.
 *
 * @param self where to go for this host itself; null: it has been asked
 */
function walk(name: string, self: string | null): Line[] {
  return Array.from({ length: ORDER_LENGTH }, (_, step): Line[] => [
    // r1 = the next member.
    move(1, 9),
    andValue(1, NOBODY),
    shiftRight(9, 8),
    jumpIfEqual(1, NOBODY, 'next'),
    move(2, 8),
    shiftRightBy(2, 1),
    andValue(2, 1),
    jumpIfEqual(2, 0, `${name} ${step}`),
    loadLong(3, 10, TO_SKIP),
    loadWord(2, 7, End.self),
    jumpIfSame(1, 2, `${name} itself ${step}`),
    jumpIfEqual(3, 0, 'lead'),
    addValue(3, -1),
    storeLong(TO_SKIP, 3),
    jump(`${name} ${step}`),
    `${name} itself ${step}`,
    ...(self === null ? [] : [jumpIfEqual(3, 0, self)]),
    `${name} ${step}`,
  ])
    .flat()
    .concat(jump('next'));
}

/** Sends the frame to the member in r1, by the link on which it came. */
function lead(maps: RelayMaps): Line[] {
  return [
    'lead',
    storeLong(INDEX, 1),
    loadLong(1, 10, IS_COUNTED),
    // Nearly all find their server at the first member, untouched.
    jumpIfEqual(1, 0, 'to the member'),
    loadLong(1, 10, HOPS),
    addValue(1, -1),
    storeLong(SCRATCH, 1),
    ...noteHops('to the member'),
    'to the member',
    ...lookUp(maps.hops, INDEX),
    jumpIfEqual(0, 0, 'drop'),
    loadWord(1, 6, SKB_INTERFACE),
    move(2, 0),
    moveValue(3, HOP_BYTES),
    moveValue(4, 0),
    call(Helper.redirectTo),
    exit(),
  ];
}

/** Sends the frame back to where it came from. */
function giveBack(): Line[] {
  return [
    'give back',
    loadLong(1, 10, HOPS),
    addValue(1, -1),
    jumpIfEqual(1, 0, 'next'),
    loadLong(2, 10, IS_COUNTED),
    jumpIfNot(2, 0, 'one hop less'),
    moveValue(1, FIRST_BACK),
    'one hop less',
    storeLong(SCRATCH, 1),
    ...noteHops('to the sender'),
    'to the sender',
    ...readPacket({ from: FROM_MAC_HEADER, at: [moveValue(2, 0)], to: RECEIVER, bytes: 8 }),
    ...storeBytes(0, SENDER, MAC_BYTES),
    ...storeBytes(SENDER_MAC, RECEIVER, MAC_BYTES),
    loadWord(1, 6, SKB_INTERFACE),
    moveValue(2, 0),
    call(Helper.redirect),
    exit(),
  ];
}

/** The hops in {@link SCRATCH} are the packet's from here on; then it goes to `target`. */
function noteHops(target: string): Line[] {
  return [
    loadWord(1, 6, SKB_PROTOCOL),
    jumpIfEqual(1, PROTOCOL_IPV6, `ipv6 ${target}`),
    // The header's sum is of two bytes each: with the hops goes the protocol.
    loadHalf(3, 10, HEADER + Ipv4.hops),
    move(4, 3),
    andValue(4, 0xff00),
    loadLong(1, 10, SCRATCH),
    or(4, 1),
    move(1, 6),
    moveValue(2, ETHERNET_BYTES + Ipv4.sum),
    moveValue(5, 2),
    call(Helper.changeSum),
    ...storeBytes(ETHERNET_BYTES + Ipv4.hops, SCRATCH, 1),
    jump(target),
    `ipv6 ${target}`,
    ...storeBytes(ETHERNET_BYTES + Ipv6.hops, SCRATCH, 1),
  ];
}

/** From this place of the frame into the packet. */
function storeBytes(offset: number, from: number, bytes: number): Line[] {
  return [
    move(1, 6),
    moveValue(2, offset),
    ...pointTo(3, from),
    moveValue(4, bytes),
    moveValue(5, 0),
    call(Helper.storeBytes),
  ];
}
