/**
 * Self-test of the `relay` data path. The test needs a packet that arrives from the network like a
 * client's. A host cannot send a frame to its own NIC, so the member under test sends one back:
 *
 * 1. This host sends the member an ACK for the VIP that belongs to no connection: the *probe*.
 * 2. The member's relay program returns the probe, as it does any segment that it has no socket
 *   for.
 * 3. The probe arrives here from the wire, like a client's packet. This host's relay program
 *   recognises it, turns it into a SYN and forwards it to that member, and to no other.
 * 4. The member's backend replies directly, from the VIP.
 *
 * A SYN-ACK therefore shows that both programs ran, and that the member's DNAT and firewall work.
 * Whether the network between the two hosts carries all forwarded packets is checked by a separate
 * test (paths/). The member only does what it does for any relayed packet, so it may run any
 * version of Holdfast. The test also works while this host has no lease.
 */

import { type Clock, type Millis, sleep } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import { type AddressPort, inSubnet, ipFamily } from '../../base/ip.ts';
import type { Prng } from '../../base/prng.ts';
import { serial } from '../../base/serial.ts';
import type { Declined, Path, ReturnProbe, SelfTest } from '../../lb/ports.ts';
import { IPPROTO_TCP } from '../constants.ts';
import { BOND_REMEDY, bondWithPortMacs } from '../host/bonds.ts';
import { mtuMismatch } from '../host/mtu.ts';
import { interfaceIndex } from '../libc.ts';
import { neighborMac, neighborState, resolveNeighbor } from '../netlink/neighbors.ts';
import { listAddresses, listLinks, NETLINK_ROUTE } from '../netlink/rtnetlink.ts';
import { NetlinkSocket } from '../netlink/socket.ts';
import {
  closePacketSocket,
  ETH_P_ALL,
  Ethertype,
  type FilterStep,
  listenOn,
  openPacketSocket,
  received,
  sendFrame,
} from '../packets/packet-socket.ts';
import { decodePacket, encodeFrame, type Segment, TcpFlag } from '../packets/self-test-packets.ts';
import type { RelayForwarder } from './forwarder.ts';

export interface RelaySelfTestDeps {
  readonly clock: Clock;
  readonly random: Prng;
  /**
   * This host's relay program. If it is omitted, a SYN is sent straight to the member, which tests
   * only that the member's backend replies from the VIP (step 4 above).
   */
  readonly relay?: Pick<RelayForwarder, 'armProbe' | 'probeCounts'>;
  /**
   * Whether the agent of the member at `address` is down. That member may then have no relay
   * program, for example because it was reset or rebooted, which explains a failed test.
   */
  readonly isAgentDown?: (address: string) => boolean;
}

/** When the probe is sent. It is repeated, so that one lost packet does not fail the test. */
const SEND_AFTER_MS: readonly Millis[] = [0, 250, 500];
const PATIENCE_MS: Millis = 1_000;
/**
 * How long a host that has been removed from the cluster has to return a probe. If its relay
 * program does not return the probe in this time, the host counts as not answering, and a later
 * reply is ignored.
 */
const RETURN_PATIENCE_MS: Millis = 450;
const POLL_EVERY_MS: Millis = 5;
const FAST_POLL_WINDOW_MS: Millis = 50;
/**
 * The probes' source ports start here. They stay below the kernel's ephemeral ports (32768 and up),
 * so that they do not collide with real connections.
 */
const FIRST_PORT = 20_000;
const PORTS = 10_000;
const ETHERNET_BYTES = 14;
/**
 * The TTL that a relay program gives a packet when it first returns it. It must match relay.bpf.c.
 */
const TTL_FIRST_RETURN = 17;
export const RETURN_PROBE_SEQ = 0x48465250;

/** A received TCP segment, with the source MAC and the TTL of its frame. */
type Received = Segment & { readonly mac: string; readonly ttl: number };

type Outcome = string | null | Declined;

export function createRelaySelfTest(
  deps: RelaySelfTestDeps,
): SelfTest<Declined> & { readonly returnsPackets: ReturnProbe } {
  const route = new NetlinkSocket(NETLINK_ROUTE);
  const inTurn = serial();
  let isClosed = false;
  return {
    isRemote: (address) =>
      !isClosed && !listAddresses(route).some((row) => row.address === address),
    run(member, way) {
      return inTurn(() =>
        isClosed ? 'the agent is stopping' : probeMember(deps, route, member, way),
      ).catch((error: unknown) => `cannot run the relay self-test: ${describeError(error)}`);
    },
    returnsPackets: async (address, path) =>
      !isClosed && probeReturn(deps, route, address, path).catch(() => false),
    close() {
      isClosed = true;
      void inTurn(() => route.close());
    },
  };
}

async function probeMember(
  { clock, random, relay, isAgentDown }: RelaySelfTestDeps,
  route: NetlinkSocket,
  { address }: AddressPort,
  { vip = '', link = '', macs = [], port }: Path,
): Promise<Outcome> {
  const index = interfaceIndex(link);
  const links = listLinks(route);
  const bond = bondWithPortMacs(link, links);
  // The relay cannot work on such a bond. Members recognize each other's packets by the source MAC,
  // and this bond does not always send from the same one.
  if (bond !== null) return `${bond}, which sends from its ports' MAC addresses (${BOND_REMEDY})`;
  const from = links.find(({ name }) => name === link)?.mac;
  const own = ownAddress(route, link, address);
  if (from == null || own === null) return `${address} is not on the same link as ${vip}`;
  const to = await resolveMac(clock, route, index, address);
  if (to === null) return `${address} has no neighbor entry on ${link}`;
  if (!macs.includes(to)) return otherMac(address, to, vip);
  const probe: Segment = {
    from: own,
    to: vip,
    fromPort: FIRST_PORT + Math.floor(random() * PORTS),
    toPort: port,
    flags: relay === undefined ? TcpFlag.syn : TcpFlag.ack,
    sequence: Math.floor(random() * 2 ** 32),
    acknowledges: Math.floor(random() * 2 ** 32),
  };
  relay?.armProbe(address, probe.sequence, probe.acknowledges);
  const socket = openPacketSocket();
  const send = (segment: Segment): void =>
    void sendFrame(socket, index, encodeFrame(segment, { from, to }));
  try {
    listenOn(
      socket,
      index,
      ipFamily(vip) === 4 ? Ethertype.ipv4 : Ethertype.ipv6,
      portFilter(probe),
    );
    const last = await exchange(clock, socket, probe, send);
    if (last === null || !isSynAck(last, probe)) {
      const counts = relay?.probeCounts();
      if (!counts?.declined && isAgentDown?.(address))
        return `the agent on ${address} does not answer`;
      const isLost = last === null && counts?.forwarded === 0 && counts.declined === 0;
      const returned = isLost ? await returnedProbe(clock, index, probe, { from, to }) : last;
      if (returned && !macs.includes(returned.mac)) return otherMac(address, returned.mac, vip);
      return diagnose(address, probe, last, counts);
    }
    send({ ...probe, sequence: last.acknowledges, flags: TcpFlag.rst });
    return mtuMismatch(route, address, last.mss);
  } finally {
    closePacketSocket(socket);
  }
}

/**
 * Whether the relay program of a host that is no longer a member still returns the packets that it
 * does not serve. This sends the host a probe and waits for it to come back, which is steps 1 and 2
 * of the self-test.
 */
async function probeReturn(
  { clock, random }: RelaySelfTestDeps,
  route: NetlinkSocket,
  ...[address, { vip, port, link }]: Parameters<ReturnProbe>
): Promise<boolean> {
  const index = interfaceIndex(link);
  // Refresh the kernel's neighbor entry for the host, which both this probe and the relay need. For
  // members, health checks keep that entry fresh, but a removed host is no longer checked.
  if (neighborState(route, index, address) !== 'static') resolveNeighbor(route, index, address);
  const from = listLinks(route).find(({ name }) => name === link)?.mac;
  const to = neighborMac(route, index, address);
  const own = ownAddress(route, link, address);
  if (from == null || to === null || own === null) return false;
  const probe: Segment = {
    from: own,
    to: vip,
    fromPort: FIRST_PORT + Math.floor(random() * PORTS),
    toPort: port,
    flags: TcpFlag.ack,
    sequence: RETURN_PROBE_SEQ,
    acknowledges: RETURN_PROBE_SEQ,
  };
  const returned = await returnedProbe(clock, index, probe, { from, to }, RETURN_PATIENCE_MS);
  // A host without the relay program may also send the probe back, simply by routing it. So check
  // the TTL, which has this value only if the program has returned the probe.
  return returned?.ttl === TTL_FIRST_RETURN;
}

/**
 * Sends a probe once, and resolves with it if it comes back. The socket receives frames before our
 * tc programs do, because those would drop a frame from a host that is not a member.
 */
async function returnedProbe(
  clock: Clock,
  index: number,
  probe: Segment,
  macs: { readonly from: string; readonly to: string },
  waitMs: Millis = FAST_POLL_WINDOW_MS,
): Promise<Received | null> {
  const socket = openPacketSocket();
  try {
    listenOn(socket, index, ETH_P_ALL, portFilter(probe));
    sendFrame(socket, index, encodeFrame(probe, macs));
    await sleep(clock, waitMs);
    const [returned = null] = segmentsOf(socket, probe);
    return returned;
  } finally {
    closePacketSocket(socket);
  }
}

function otherMac(member: string, mac: string, vip: string): string {
  return (
    `${member} answers from ${mac}, not from its NIC for ${vip} (it has a second NIC in the ` +
    `subnet, or a balance-alb or balance-tlb bond: ${BOND_REMEDY})`
  );
}

/** Determines at which step a probe was lost. */
function diagnose(
  member: string,
  probe: Segment,
  last: Segment | null,
  { forwarded, declined }: ReturnType<RelayForwarder['probeCounts']> = {
    forwarded: 1,
    declined: 0,
  },
): Outcome {
  if (declined > 0) return { declined: `${member} accepts no new connections for ${probe.to}` };
  if (forwarded > 0) {
    const what = last === null ? 'got no reply' : 'was refused';
    return `a connection relayed to ${member} ${what} (check firewall and anti-spoofing rules)`;
  }
  const remedy = 'check for other tc, TCX or XDP programs';
  if (last === null) {
    return `the probe did not return from ${member} (${remedy}, and anti-spoofing filters)`;
  }
  // The last segment seen shows which program is missing. If it is the returned probe, this host's
  // program has not run, because it would have redirected the probe before the packet socket saw
  // it. Otherwise the member's program has not run.
  const host = last.from === probe.from ? 'this host' : member;
  return `the relay program does not run on ${host} (${remedy})`;
}

/**
 * Waits for the member's MAC in the neighbor table. Health checks keep that entry fresh, but the
 * first check may still be resolving it.
 */
async function resolveMac(
  clock: Clock,
  route: NetlinkSocket,
  index: number,
  address: string,
): Promise<string | null> {
  for (let waitedMs = 0; waitedMs < PATIENCE_MS; waitedMs += FAST_POLL_WINDOW_MS) {
    const mac = neighborMac(route, index, address);
    if (mac !== null) return mac;
    await sleep(clock, FAST_POLL_WINDOW_MS);
  }
  return null;
}

/** Sends the probe until a SYN-ACK arrives. Returns the last segment received, or null. */
async function exchange(
  clock: Clock,
  socket: number,
  probe: Segment,
  send: (segment: Segment) => void,
): Promise<Received | null> {
  const began = clock.now();
  const due = [...SEND_AFTER_MS];
  let last: Received | null = null;
  for (let elapsed = 0; elapsed < PATIENCE_MS; elapsed = clock.now() - began) {
    if (elapsed >= (due[0] ?? PATIENCE_MS)) {
      due.shift();
      send(probe);
    }
    await sleep(clock, POLL_EVERY_MS);
    for (last of segmentsOf(socket, probe)) if (isSynAck(last, probe)) return last;
  }
  return last;
}

/**
 * Yields the segments in the socket's queue that travel between the probe's two addresses, in
 * either direction.
 */
function* segmentsOf(socket: number, probe: Segment): Generator<Received> {
  const ends = [probe.from, probe.to];
  for (const frame of received(socket)) {
    const segment = decodePacket(Buffer.from(frame.subarray(ETHERNET_BYTES)));
    if (segment === null || segment === 'unreachable') continue;
    if (!ends.includes(segment.from) || !ends.includes(segment.to)) continue;
    const bytes = Array.from(frame.subarray(6, 12), (byte) => byte.toString(16).padStart(2, '0'));
    const ttl = frame[ETHERNET_BYTES + (ipFamily(probe.to) === 4 ? 8 : 7)] ?? 0;
    yield { ...segment, mac: bytes.join(':'), ttl };
  }
}

function isSynAck({ flags, acknowledges }: Segment, probe: Segment): boolean {
  return flags === (TcpFlag.syn | TcpFlag.ack) && acknowledges === (probe.sequence + 1) >>> 0;
}

/** This host's address on `link` that is in the same subnet as the address `other`, or null. */
function ownAddress(route: NetlinkSocket, link: string, other: string): string | null {
  const index = interfaceIndex(link);
  const rows = listAddresses(route).filter((row) => row.index === index);
  return rows.find((row) => inSubnet(other, row.address, row.prefixLength))?.address ?? null;
}

/** Accepts TCP segments from or to the probe's source port. */
function portFilter({ to, fromPort }: Segment): readonly FilterStep[] {
  const isV4 = ipFamily(to) === 4;
  return [
    [0x30, 0, 0, ETHERNET_BYTES + (isV4 ? 9 : 6)], // load the protocol
    [0x15, 0, 6, IPPROTO_TCP],
    isV4 ? [0xb1, 0, 0, ETHERNET_BYTES] : [0x01, 0, 0, 40], // X = length of the IP header
    [0x48, 0, 0, ETHERNET_BYTES], // load the source port
    [0x15, 2, 0, fromPort],
    [0x48, 0, 0, ETHERNET_BYTES + 2], // load the destination port
    [0x15, 0, 1, fromPort],
    [0x06, 0, 0, 256], // accept
    [0x06, 0, 0, 0], // ignore
  ];
}
