/**
 * Sends and receives raw Ethernet frames over AF_PACKET (packet(7)), to announce VIPs and to
 * *probe* who answers for an address. These frames do not bypass the fence. They pass the
 * interface's egress hooks like all other frames, so the fence drops them once the lease has ended.
 */
import type { Clock, Millis } from '../../base/clock.ts';
import { sleep } from '../../base/clock.ts';
import { OperatingError } from '../../base/errors.ts';
import { LATE_REPLY_MS } from '../../base/silence.ts';
import type { AnnounceLink, PingRequest, ProbeCodec, ProbeRequest } from '../../vip/ports.ts';
import { interfaceIndex } from '../libc.ts';
import { listLinks, NETLINK_ROUTE } from '../netlink/rtnetlink.ts';
import { NetlinkSocket } from '../netlink/socket.ts';
import { echoedTarget, echoFilter, echoRequest } from './echo-frames.ts';
import {
  attachFilter,
  claimedAddress,
  closePacketSocket,
  ETH_P_ALL,
  Ethertype,
  type FilterStep,
  FRAME_BYTES,
  forget,
  fromOwnNetwork,
  listenOn,
  openConfigured,
  openPacketSocket,
  received,
  sendFrame,
} from './packet-socket.ts';

/** A probe polls quickly at first, when most replies arrive, and then more slowly. */
const POLL_EVERY_MS: Millis = 2;
const FAST_POLL_WINDOW_MS: Millis = 6;
const SLOW_POLL_MS: Millis = 10;
const LATE_POLL_MS: Millis = 125;
/**
 * After the first reply to an ordinary ARP or NDP request, how long a probe waits for a second host
 * to reply.
 */
const SECOND_ANSWER_MS: Millis = 20;
/** Idle sockets kept per interface and family, for reuse by concurrent probes. */
const IDLE_LISTENERS_MAX = 32;
/** Requests per turn of the event loop. Their replies must fit in the socket's buffer. */
const REQUESTS_PER_TURN = 32;
/** The maximum number of replies to report. */
const ANSWERS_MAX = 16;

/**
 * @param codec encodes a probe's requests and decodes the replies, so that this module need not
 *   know ARP or NDP
 */
export function createPacketLink(clock: Clock, codec: ProbeCodec): AnnounceLink {
  const sender = openPacketSocket();
  const listeners = new Listeners();
  let pings = 0;
  return {
    send: (interfaceName, frame) => send(sender, interfaceName, frame),
    probe: (name, question) => probe({ clock, codec, listeners }, name, question),
    ping: (request) => ping({ clock, listeners }, ++pings & 0xffff, request),
  };
}

/**
 * A pool of receiving sockets. While a socket is idle, its filter drops all frames. Sockets are
 * reused because closing one occupies a thread of libuv's pool for a while. Raft needs those
 * threads to write votes to disk, so closing many sockets could delay an election.
 */
class Listeners {
  readonly #idle = new Map<string, number[]>();

  /** Borrows a socket with an empty queue. */
  take(index: number, ethertype: number, filter: readonly FilterStep[]): number {
    const kept = this.#idle.get(`${index} ${ethertype}`)?.pop();
    if (kept === undefined) return openListener(index, ethertype, filter);
    // Discard frames from the socket's previous use.
    forget(kept);
    attachFilter(kept, filter);
    return kept;
  }

  giveBack(index: number, ethertype: number, listener: number): void {
    const key = `${index} ${ethertype}`;
    const idle = this.#idle.get(key) ?? [];
    this.#idle.set(key, idle);
    if (idle.length >= IDLE_LISTENERS_MAX) {
      closePacketSocket(listener);
      return;
    }
    attachFilter(listener, NOTHING);
    idle.push(listener);
  }
}

function openListener(index: number, ethertype: number, filter: readonly FilterStep[]): number {
  return openConfigured((fd) => listenOn(fd, index, ethertype, filter));
}

/**
 * Opens a socket that also receives what this host sends. It listens on all interfaces, because a
 * reply to this host's own address goes through `lo`. The kernel clones every outgoing packet for
 * such a socket, so it is closed after use instead of being pooled.
 */
function openTap(ethertype: number, filter: readonly FilterStep[]): number {
  return openListener(0, ETH_P_ALL, [
    [0x28, 0, 0, 12], // load the EtherType
    [0x15, 1, 0, ethertype],
    ...NOTHING,
    ...filter,
  ]);
}

function send(
  fd: number,
  interfaceName: string,
  frame: Uint8Array,
): { readonly ok: boolean; readonly error?: string } {
  const index = interfaceIndex(interfaceName);
  if (index === 0) return { ok: false, error: `interface ${interfaceName} does not exist` };
  const error = sendFrame(fd, index, frame);
  return error === null ? { ok: true } : { ok: false, error };
}

interface Probing {
  readonly clock: Clock;
  readonly codec: ProbeCodec;
  readonly listeners: Listeners;
}

async function probe(
  { clock, codec, listeners }: Probing,
  name: string,
  {
    addresses,
    waitMs,
    source,
    firstOnly,
    includesOwnHost,
    onAnswer,
    onLateAnswer,
    onRepliesRead,
  }: ProbeRequest,
): Promise<ReadonlyMap<string, readonly string[]>> {
  const loopback = includesOwnHost ? await import('./loopback.ts') : null;
  const { index, mac, own } = ethernetLink(name);
  const ownNetwork = fromOwnNetwork(index);
  /** The receiving sockets, by EtherType. */
  const sockets = new Map<number, number>();
  const answers = new Map(addresses.map((address) => [address, new Set<string>()]));
  const unanswered = new Set(addresses);
  const moreMs = firstOnly === true ? 0 : SECOND_ANSWER_MS;
  let end = Number.POSITIVE_INFINITY;
  let isLate = false;
  const receive = (address: string, frame: Uint8Array): void => {
    const macs = answers.get(address);
    if (macs === undefined || macs.size >= ANSWERS_MAX) return;
    const claimant = codec.claimant(address, frame, source);
    if (claimant === null || macs.has(claimant)) return;
    if (own.has(claimant) && !includesOwnHost) return;
    macs.add(claimant);
    const isFirst = unanswered.delete(address);
    if (!isLate) onAnswer?.(address, claimant);
    else if (isFirst) onLateAnswer?.(address, claimant);
    // If this kind of probe may end early, then once every address has had a reply, wait only
    // briefly for a second host's reply. Clients use the first reply that they get.
    const endsEarly = source !== undefined || includesOwnHost;
    if (endsEarly && unanswered.size === 0) end = Math.min(end, clock.now() + moreMs);
  };
  const readAfter = async (delayMs: Millis): Promise<void> => {
    await sleep(clock, delayMs);
    for (const [type, fd] of sockets) {
      const family = type === Ethertype.arp ? 4 : 6;
      for (const frame of received(fd, includesOwnHost))
        receive(claimedAddress(family, frame), frame);
    }
  };
  const request = (address: string): void => {
    const [type, replies] = address.includes(':')
      ? [Ethertype.ipv6, ADVERTISEMENTS_ONLY]
      : [Ethertype.arp, EVERYTHING];
    const filter = [...ownNetwork, ...replies];
    const fd =
      sockets.get(type) ??
      (includesOwnHost ? openTap(type, filter) : listeners.take(index, type, filter));
    sockets.set(type, fd);
    const question = codec.question(address, mac, source);
    const message = sendFrame(fd, index, question);
    if (message !== null) throw new OperatingError({ code: 'probe-failed', message });
    loopback?.loopBack(index, question);
  };
  try {
    for (const [at, address] of addresses.entries()) {
      if (at > 0 && at % REQUESTS_PER_TURN === 0) await readAfter(POLL_EVERY_MS);
      request(address);
    }
    const sentAt = clock.now();
    end = sentAt + waitMs;
    // Read at least once: on a busy host, the deadline may already have passed.
    for (let reads = 0; reads === 0 || clock.now() < end; reads++) {
      const everyMs = clock.now() - sentAt < FAST_POLL_WINDOW_MS ? POLL_EVERY_MS : SLOW_POLL_MS;
      await readAfter(Math.min(everyMs, end - clock.now()));
      if (reads === 0) onRepliesRead?.();
    }
    isLate = onLateAnswer !== undefined;
    return new Map([...answers].map(([address, macs]) => [address, [...macs]]));
  } finally {
    const release = (): void => {
      for (const [type, fd] of sockets) {
        if (includesOwnHost) closePacketSocket(fd);
        else listeners.giveBack(index, type, fd);
      }
    };
    void readLate(waitMs, readAfter, () => isLate && unanswered.size > 0, release);
  }
}

async function ping(
  { clock, listeners }: Omit<Probing, 'codec'>,
  id: number,
  { from, targets, waitMs, needsResponder, onLateAnswer }: PingRequest,
): Promise<ReadonlyMap<string, string>> {
  /** The receiving sockets, by EtherType. */
  const sockets = new Map<number, number>();
  const answers = new Map<string, string>();
  // Index 0 receives from all interfaces.
  const listenAt = targets.some(({ repliesElsewhere }) => repliesElsewhere) ? 0 : from.index;
  const { size: expected } = new Set(targets.map(({ address }) => address));
  let isLate = false;
  const readAfter = async (delayMs: Millis): Promise<void> => {
    await sleep(clock, delayMs);
    for (const [type, fd] of sockets) {
      for (const frame of received(fd)) {
        const target = echoedTarget(type === Ethertype.ipv6, frame, targets);
        if (target === undefined) continue;
        if (isLate && !answers.has(target.address)) onLateAnswer?.(target.address, target.mac);
        answers.set(target.address, target.mac);
      }
    }
  };
  try {
    for (const [at, target] of targets.entries()) {
      if (at > 0 && at % REQUESTS_PER_TURN === 0) await readAfter(POLL_EVERY_MS);
      const ipv6 = target.source.includes(':');
      const type = ipv6 ? Ethertype.ipv6 : Ethertype.ipv4;
      const fd =
        sockets.get(type) ?? listeners.take(listenAt, type, echoFilter(ipv6, id, needsResponder));
      sockets.set(type, fd);
      sendFrame(fd, from.index, echoRequest(from.mac, target, id, at));
    }
    for (const delayMs of [POLL_EVERY_MS, waitMs - POLL_EVERY_MS]) {
      if (answers.size < expected) await readAfter(delayMs);
    }
    isLate = onLateAnswer !== undefined;
    return new Map(answers);
  } finally {
    void readLate(
      waitMs,
      readAfter,
      () => isLate && answers.size < expected,
      () => {
        for (const [type, fd] of sockets) listeners.giveBack(listenAt, type, fd);
      },
    );
  }
}

/** Goes on reading while replies are awaited, and then releases the sockets. */
async function readLate(
  waitedMs: Millis,
  readAfter: (delayMs: Millis) => Promise<void>,
  isAwaited: () => boolean,
  release: () => void,
): Promise<void> {
  for (let atMs = waitedMs; atMs < LATE_REPLY_MS && isAwaited(); atMs += LATE_POLL_MS) {
    await readAfter(LATE_POLL_MS);
  }
  release();
}

interface EthernetLink {
  readonly index: number;
  readonly mac: string;
  /**
   * The MACs of all of this host's interfaces. A reply from one of them, such as a second NIC on
   * the same switch, is not a conflict.
   */
  readonly own: ReadonlySet<string>;
}

function ethernetLink(name: string): EthernetLink {
  using socket = new NetlinkSocket(NETLINK_ROUTE);
  const links = listLinks(socket);
  const link = links.find((row) => row.name === name);
  if (link !== undefined && link.mac !== null) {
    const own = new Set(links.flatMap(({ mac }) => mac ?? []));
    return { index: link.index, mac: link.mac, own };
  }
  throw new OperatingError({
    code: link === undefined ? 'interface-missing' : 'interface-not-ethernet',
    message: `interface ${name} ${link === undefined ? 'does not exist' : 'has no MAC address'}`,
  });
}

/** A host may have heavy IPv6 traffic, so accept only neighbor advertisements. */
const ADVERTISEMENTS_ONLY: readonly FilterStep[] = [
  [0x30, 0, 0, 20], // load the byte "next header"
  [0x15, 0, 3, 58], // ICMPv6?
  [0x30, 0, 0, 54], // load the byte "type"
  [0x15, 0, 1, 136], // advertisement?
  [0x06, 0, 0, FRAME_BYTES], // accept
  [0x06, 0, 0, 0], // ignore
];

const EVERYTHING: readonly FilterStep[] = [[0x06, 0, 0, FRAME_BYTES]];
const NOTHING: readonly FilterStep[] = [[0x06, 0, 0, 0]];
