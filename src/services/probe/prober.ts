/**
 * Sends probes from this member as a client would, and matches the replies to them. Another
 * member's request cannot make it send packets just anywhere: probes go only to allocated VIPs,
 * only to their Services' ports, and only through members.
 */
import { type Clock, type Millis, sleep, type Timer } from '../../base/clock.ts';
import { hostOf, inSubnet, ipFamily } from '../../base/ip.ts';
import type { Prng } from '../../base/prng.ts';
import type { Probe, ProbeOutcome } from '../../cluster/service-probes.ts';
import { type ClusterState, type Member, memberById } from '../../cluster/state/state.ts';
import { allocationAt, controlPlanePool } from '../../cluster/state/vip-services.ts';
import { Ethertype } from '../../linux/packets/packet-socket.ts';
import { PROBE_MARK, PROBE_TTL, type ProbeSocket } from '../../linux/packets/probe-socket.ts';
import { decodePacket, encodeSegment, TcpFlag } from '../../linux/packets/self-test-packets.ts';
import { formatMac, parseMac } from '../../vip/arp.ts';
import { probeCodec } from '../../vip/frames.ts';
import { isNear } from '../../vip/interface-choice.ts';
import { BUDGET_RETRY_MS } from '../../vip/paced-link.ts';
import type { AnnounceLink, Link } from '../../vip/ports.ts';
import type { PoolInterfaces } from '../holder/pool-interfaces.ts';
import { tcpPortsOf } from './groups.ts';

/** The pauses before each read of the replies. Their sum is the timeout. */
const READ_AFTER_MS: readonly Millis[] = [3, 30, 120, 200];
const PROBES_PER_TURN = 16;
/**
 * The agent limits its rate of ARP and NDP packets, and a probe of those kinds may wait this long
 * for its turn. A probe that could not be sent by then has no result.
 */
const MAX_BUDGET_WAIT_MS: Millis = 1_100;
const CLOSE_AFTER_MS: Millis = 10_000;
/**
 * Probes use source ports above Linux's ephemeral range, which the host's own connections use. Each
 * probe has its own port, so that it matches no existing conntrack entry.
 */
const FIRST_PORT = 61_000;
const PORTS = 65_536 - FIRST_PORT;
const ETHERNET_BYTES = 14;

export interface ProberDeps {
  readonly clock: Clock;
  readonly rng: Prng;
  readonly selfId: string;
  readonly state: () => ClusterState;
  readonly places: () => Pick<PoolInterfaces, 'place' | 'links'>;
  readonly held: () => readonly string[];
  /** Resolves a member's DNS name from the cache. */
  readonly ipOf: (host: string) => string | null;
  readonly openSocket: () => ProbeSocket;
  readonly link?: Pick<AnnounceLink, 'admit'>;
}

interface Path {
  readonly link: Link;
  readonly mac: string;
}

interface Attempt {
  outcome: ProbeOutcome;
  readonly finish?: () => void;
  readonly exceedsBudget?: true;
}

export class Prober {
  readonly #deps: ProberDeps;
  /** The handler for the reply to each pending SYN, by VIP and source port. */
  readonly #syns = new Map<string, (fromMac: string, isReset: boolean) => void>();
  readonly #resolutions = new Set<(frame: Uint8Array, interfaceIndex: number) => void>();
  /** Which of a member's MACs answered last, by interface index. */
  readonly #macs = new WeakMap<Member, Map<number, string>>();
  #socket: ProbeSocket | null = null;
  #closeTimer: Timer | null = null;
  #nextPort: number;

  constructor(deps: ProberDeps) {
    this.#deps = deps;
    this.#nextPort = Math.floor(deps.rng() * PORTS);
  }

  async run(probes: readonly Probe[]): Promise<ProbeOutcome[]> {
    const { clock } = this.#deps;
    const places = this.#deps.places();
    const attempts: Attempt[] = [];
    this.#closeTimer?.cancel();
    this.#closeTimer = clock.after(CLOSE_AFTER_MS, () => this.close());
    try {
      for (const [at, probe] of probes.entries()) {
        if (at % PROBES_PER_TURN === 0) {
          if (at > 0) await sleep(clock, 1);
          this.#read();
        }
        attempts.push(this.#start(probe, places) ?? { outcome: 'unknown' });
      }
      for (let waitedMs = 0; waitedMs < MAX_BUDGET_WAIT_MS; waitedMs += BUDGET_RETRY_MS) {
        if (!attempts.some(({ exceedsBudget }) => exceedsBudget)) break;
        await sleep(clock, BUDGET_RETRY_MS);
        this.#read();
        for (const [at, probe] of probes.entries()) {
          if (attempts[at]?.exceedsBudget)
            attempts[at] = this.#start(probe, places) ?? { outcome: 'unknown' };
        }
      }
      for (const delayMs of READ_AFTER_MS) {
        if (!attempts.some(({ outcome }) => outcome === 'silent')) break;
        await sleep(clock, delayMs);
        this.#read();
      }
      return attempts.map(({ outcome }) => outcome);
    } finally {
      for (const [at, { finish }] of attempts.entries()) {
        if (at > 0 && at % PROBES_PER_TURN === 0) await sleep(clock, 1);
        finish?.();
      }
    }
  }

  close(): void {
    this.#closeTimer?.cancel();
    this.#socket?.close();
    this.#socket = null;
  }

  #start(probe: Probe, places: ReturnType<ProberDeps['places']>): Attempt | null {
    const { selfId, held } = this.#deps;
    const { kind, address } = probe;
    const state = this.#deps.state();
    const vip = allocationAt(state, address);
    const target = memberById(state, probe.target);
    if (kind === 'held') return held().includes(address) ? { outcome: 'answered' } : null;
    if (vip === undefined || target === undefined || target.id === selfId) return null;
    const targetIp = this.#ipOf(target);
    const place =
      vip.pool === controlPlanePool
        ? placeNear([address, targetIp ?? address], places.links)
        : places.place(address, vip.pool);
    const link = places.links.find(({ name }) => name === place.interface);
    if (link?.mac == null || !link.up) return null;
    const path = { link, mac: link.mac };
    // In a routed pool, the target member may be on another link. A frame cannot be sent to its MAC
    // then, so it is not probed.
    if (place.isRouted && !(targetIp !== null && isNear(targetIp, link))) return null;
    if (kind === 'neighbor') {
      return targetIp === null
        ? null
        : this.#resolve(path, targetIp, sourceOn(link, targetIp), target.macs);
    }
    const onLink = sourceOn(link, address);
    // If this host has no address on the probe's link, it uses its address on another link as the
    // source. The probe then looks like a packet from a client behind a router.
    const source = onLink ?? this.#otherSource(places.links, address);
    // An ARP request must not have an address of another link as its source, because receivers
    // could then send that address's traffic to this link. An NDP solicitation has no such side
    // effect, so it may use any source address. It needs one, because the answer to a solicitation
    // without a source is sent to all hosts.
    if (kind === 'arp')
      return this.#resolve(path, address, ipFamily(address) === 4 ? onLink : source);
    if (kind !== 'syn' || source === undefined || !tcpPortsOf(vip).includes(probe.port))
      return null;
    const holder = memberById(state, state.services?.assignments.get(address)?.owner ?? '');
    // For a spread VIP, a reply from the holder's MAC counts against the target. But if this host
    // shares no subnet with the target, the target's own reply comes through a router, and that
    // router may be the holder.
    const isAdjacent =
      isNear(address, link) || places.links.some((it) => isNear(targetIp ?? address, it));
    const viaHolder = isAdjacent || vip.spread === undefined ? 'relayed' : 'unknown';
    return this.#connect(path, { ...probe, source }, target, holder, viaHolder);
  }

  #ipOf(member: Member | undefined): string | null {
    return member === undefined ? null : this.#deps.ipOf(hostOf(member.address));
  }

  /**
   * A source address in the VIP's family, from the link by which the other members reach this one.
   */
  #otherSource(links: readonly Link[], vip: string): string | undefined {
    const own = this.#ipOf(memberById(this.#deps.state(), this.#deps.selfId));
    if (own !== null && ipFamily(own) === ipFamily(vip)) return own;
    const link = links.find(({ addresses }) => addresses.some(({ address }) => address === own));
    return link && sourceOn(link, vip);
  }

  #resolve(
    path: Path,
    address: string,
    source?: string,
    expectedMacs?: readonly string[],
  ): Attempt | null {
    if (this.#deps.link?.admit?.(path.link.name, address, 'check') === false)
      return { outcome: 'unknown', exceedsBudget: true };
    if (!this.#send(path, probeCodec.question(address, path.mac, source))) return null;
    const attempt: Attempt = { outcome: 'silent', finish: () => this.#resolutions.delete(onFrame) };
    // An NDP reply to `source` follows the replying host's routes, so it is accepted on any
    // interface. All other replies come back on the probe's own link, and are accepted only there.
    // On another link, the same address may belong to an unrelated host.
    const isRouted = source !== undefined && ipFamily(address) === 6;
    const onFrame = (frame: Uint8Array, interfaceIndex: number): void => {
      if (!isRouted && interfaceIndex !== path.link.index) return;
      const mac = probeCodec.claimant(address, frame, source);
      if (mac !== null && expectedMacs?.includes(mac) !== false) attempt.outcome = 'answered';
    };
    this.#resolutions.add(onFrame);
    return attempt;
  }

  /**
   * Sends a SYN to each of the target member's MACs. If one of them has answered on this link
   * before, the SYN goes only to that one.
   *
   * @param viaHolder the outcome if the reply comes from the holder's MAC
   */
  #connect(
    path: Path,
    { address, port, source }: Probe & { readonly source: string },
    target: Member,
    holder: Member | undefined,
    viaHolder: ProbeOutcome,
  ): Attempt {
    const learned = this.#macs.get(target) ?? new Map<number, string>();
    this.#macs.set(target, learned);
    const known = learned.get(path.link.index);
    const resets: (() => void)[] = [];
    const attempt: Attempt = {
      outcome: 'unknown',
      finish: () => {
        if (attempt.outcome === 'silent') learned.delete(path.link.index);
        for (const reset of resets) reset();
      },
    };
    for (const mac of known === undefined ? target.macs : [known]) {
      this.#nextPort = (this.#nextPort + 1) % PORTS;
      const flow = {
        from: source,
        to: address,
        fromPort: FIRST_PORT + this.#nextPort,
        toPort: port,
      };
      const first = PROBE_MARK * 0x1_0000 + Math.floor(this.#deps.rng() * 0xffff);
      const send = (flags: number, sequence: number): boolean => {
        const packet = encodeSegment({ ...flow, flags, sequence, acknowledges: 0 }, PROBE_TTL);
        return this.#send(path, Buffer.concat([ethernetHeader(mac, path.mac, address), packet]));
      };
      if (!send(TcpFlag.syn, first)) continue;
      attempt.outcome = 'silent';
      const key = `${address} ${flow.fromPort}`;
      this.#syns.set(key, (fromMac, isReset) => {
        learned.set(path.link.index, mac);
        if (holder !== target && holder?.macs.includes(fromMac)) attempt.outcome = viaHolder;
        else attempt.outcome = isReset ? 'refused' : 'answered';
      });
      // Send a reset even if there was no answer, so that the SYN leaves no conntrack entry behind
      // on the probed node.
      resets.push(() => {
        this.#syns.delete(key);
        send(TcpFlag.rst, first + 1);
      });
    }
    return attempt;
  }

  #send({ link }: Path, frame: Uint8Array): boolean {
    this.#socket ??= this.#deps.openSocket();
    return this.#socket.send(link.index, frame);
  }

  #read(): void {
    for (const { frame: bytes, interfaceIndex } of this.#socket?.receive() ?? []) {
      const frame = Buffer.from(bytes);
      const segment = decodePacket(frame.subarray(ETHERNET_BYTES));
      if (segment !== null && segment !== 'unreachable') {
        const onReply = this.#syns.get(`${segment.from} ${segment.toPort}`);
        onReply?.(formatMac(frame.subarray(6, 12)), (segment.flags & TcpFlag.rst) !== 0);
      } else for (const onFrame of this.#resolutions) onFrame(frame, interfaceIndex);
    }
  }
}

/**
 * Finds the first of these addresses that lies in the subnet of one of this host's links, and
 * returns that link.
 */
function placeNear(
  addresses: readonly string[],
  links: readonly Link[],
): { readonly interface: string | undefined; readonly isRouted: false } {
  const [link] = addresses.flatMap((it) => links.filter((each) => each.mac && isNear(it, each)));
  return { interface: link?.name, isRouted: false };
}

/**
 * Returns this host's address on the link in the same family as `peer`, preferring one in the
 * subnet of `peer`.
 */
function sourceOn({ addresses }: Link, peer: string): string | undefined {
  const usable = addresses.filter(({ address }) => ipFamily(address) === ipFamily(peer));
  return (usable.find((it) => inSubnet(peer, it.address, it.prefixLength)) ?? usable[0])?.address;
}

function ethernetHeader(to: string, from: string, address: string): Buffer {
  const header = Buffer.alloc(ETHERNET_BYTES);
  header.set(parseMac(to), 0);
  header.set(parseMac(from), 6);
  header.writeUInt16BE(ipFamily(address) === 4 ? Ethertype.ipv4 : Ethertype.ipv6, 12);
  return header;
}
