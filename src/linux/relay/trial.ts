/**
 * Whether a member takes what is passed on to it: this host knocks at the VIP as a client of its
 * own, and hands the frame to that member, as it would hand on anybody's. The answer comes from
 * whichever member serves, by the way of all answers. That shows each member's program, rules and
 * firewall, and that the network lets members speak for the VIP.
 */
import { type Clock, type Millis, sleep } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import { inSubnet, ipFamily } from '../../base/ip.ts';
import type { Prng } from '../../base/prng.ts';
import type { Trial, Way } from '../../lb/ports.ts';
import { interfaceIndex } from '../libc.ts';
import { neighbourMac } from '../netlink/neighbours.ts';
import { listAddresses, listLinks, NETLINK_ROUTE } from '../netlink/rtnetlink.ts';
import { NetlinkSocket } from '../netlink/socket.ts';
import {
  closePacketSocket,
  Ethertype,
  type FilterStep,
  listenOn,
  openPacketSocket,
  received,
  sendFrame,
} from '../packets/packet-socket.ts';
import { decodePacket, encodeSegment, type Segment, TcpFlag } from '../packets/trial-packets.ts';

export interface RelayTrialParts {
  readonly clock: Clock;
  readonly random: Prng;
}

interface Endpoint {
  readonly address: string;
  readonly port: number;
}

/** One packet may be lost. */
const SYN_AFTER_MS: readonly Millis[] = [0, 250, 500];
const PATIENCE_MS: Millis = 1_000;
const LOOK_EVERY_MS: Millis = 5;
const LOOK_OFTEN_MS: Millis = 50;
/** Below those that the kernel gives to clients (32768 and up), so that none is another's. */
const FIRST_PORT = 20_000;
const PORTS = 10_000;
const ETHERNET_BYTES = 14;
const IPPROTO_TCP = 6;

export function createRelayTrial({ clock, random }: RelayTrialParts): Trial {
  const route = new NetlinkSocket(NETLINK_ROUTE);
  let queue: Promise<unknown> = Promise.resolve();
  /** Whoever was probed a moment ago is known; else the kernel may be asking just now. */
  const macOf = async (address: string, link: string): Promise<string | null> => {
    for (let waitedMs = 0; waitedMs < PATIENCE_MS; waitedMs += LOOK_OFTEN_MS) {
      const mac = neighbourMac(route, interfaceIndex(link), address);
      if (mac !== null) return mac;
      await sleep(clock, LOOK_OFTEN_MS);
    }
    return null;
  };
  const knock = async (member: Endpoint, way: Way): Promise<string | null> => {
    const { vip = '', link = '', macs = [], port } = way;
    const mac = listLinks(route).find(({ name }) => name === link)?.mac;
    const own = ownAddress(route, link, member.address);
    if (mac == null || own === null) return `${member.address} is not on the link of ${vip}`;
    const to = await macOf(member.address, link);
    if (to === null) return `${member.address} is no neighbour on ${link}`;
    // There is no program, and an answer would be the holder's own.
    if (!macs.includes(to)) return `${member.address} answers by another card than that of ${vip}`;
    const syn: Segment = {
      from: own,
      to: vip,
      toPort: port,
      flags: TcpFlag.syn,
      acknowledges: 0,
      fromPort: FIRST_PORT + Math.floor(random() * PORTS),
      sequence: Math.floor(random() * 2 ** 32),
    };
    const send = (segment: Segment): void => {
      sendFrame(socket, interfaceIndex(link), frameOf(segment, { from: mac, to }));
    };
    const socket = openPacketSocket();
    try {
      const type = ipFamily(vip) === 4 ? Ethertype.ipv4 : Ethertype.ipv6;
      listenOn(socket, interfaceIndex(link), type, answersTo(syn));
      const answer = await listen(clock, socket, syn, () => send(syn));
      if (answer === null) return `${member.address} did not answer for ${vip}`;
      if ((answer.flags & TcpFlag.rst) !== 0) return `${member.address} refused for ${vip}`;
      send({ ...syn, sequence: answer.acknowledges, flags: TcpFlag.rst });
      return null;
    } finally {
      closePacketSocket(socket);
    }
  };
  return {
    isRemote: (address) => !listAddresses(route).some((row) => row.address === address),
    run(member, way) {
      const outcome = queue
        .then(() => knock(member, way))
        .catch((error: unknown) => `members cannot be tried: ${describeError(error)}`);
      queue = outcome;
      return outcome;
    },
    close: () => void queue.then(() => route.close()),
  };
}

/** Sends until somebody answers; null where nobody does. */
async function listen(
  clock: Clock,
  socket: number,
  syn: Segment,
  send: () => void,
): Promise<Segment | null> {
  const began = clock.now();
  const due = [...SYN_AFTER_MS];
  for (let elapsed = 0; elapsed < PATIENCE_MS; elapsed = clock.now() - began) {
    if (elapsed >= (due[0] ?? PATIENCE_MS)) {
      due.shift();
      send();
    }
    await sleep(clock, LOOK_EVERY_MS);
    for (const frame of received(socket)) {
      const segment = decodePacket(Buffer.from(frame.subarray(ETHERNET_BYTES)));
      if (segment === null || segment === 'unreachable') continue;
      if (segment.toPort === syn.fromPort && segment.from === syn.to) return segment;
    }
  }
  return null;
}

/** This host's address in the subnet of another one. */
function ownAddress(route: NetlinkSocket, link: string, other: string): string | null {
  const index = interfaceIndex(link);
  const rows = listAddresses(route).filter((row) => row.index === index);
  return rows.find((row) => inSubnet(other, row.address, row.prefixLength))?.address ?? null;
}

function frameOf(segment: Segment, macs: { readonly from: string; readonly to: string }): Buffer {
  const packet = encodeSegment(segment);
  const header = Buffer.alloc(ETHERNET_BYTES);
  header.write(macs.to.replaceAll(':', ''), 'hex');
  header.write(macs.from.replaceAll(':', ''), 6, 'hex');
  const isV4 = ipFamily(segment.to) === 4;
  header.writeUInt16BE(isV4 ? Ethertype.ipv4 : Ethertype.ipv6, 12);
  return Buffer.concat([header, packet]);
}

/** Lets segments through that come to the port from which `syn` went. */
function answersTo({ to, fromPort }: Segment): readonly FilterStep[] {
  const take: FilterStep = [0x06, 0, 0, 256];
  const leave: FilterStep = [0x06, 0, 0, 0];
  if (ipFamily(to) === 6) {
    return [
      [0x30, 0, 0, ETHERNET_BYTES + 6], // load the byte "next header"
      [0x15, 0, 3, IPPROTO_TCP],
      [0x28, 0, 0, ETHERNET_BYTES + 42], // load the port
      [0x15, 0, 1, fromPort],
      take,
      leave,
    ];
  }
  return [
    [0x30, 0, 0, ETHERNET_BYTES + 9], // load the byte "protocol"
    [0x15, 0, 4, IPPROTO_TCP],
    [0xb1, 0, 0, ETHERNET_BYTES], // index = length of the IP header
    [0x48, 0, 0, ETHERNET_BYTES + 2], // load the port behind it
    [0x15, 0, 1, fromPort],
    take,
    leave,
  ];
}
