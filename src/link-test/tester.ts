/**
 * A member's side of the link self-test. It has a socket only during an exchange, and sends only to
 * members on the links of its VIPs, whatever a request names.
 */
import { type Clock, type Millis, sleep, type Timer } from '../base/clock.ts';
import { OperatingError } from '../base/errors.ts';
import { type IpFamily, ipFamily } from '../base/ip.ts';
import {
  type LinkTestOperations,
  type LinkTestReply,
  type LinkTestRequest,
  MAX_LINK_HOSTS,
  MAX_TESTED_LINKS,
  MAX_TESTED_VIPS,
  type TestedInterface,
  type TestedLink,
  type TestedVip,
} from '../cluster/link-test.ts';
import type { Member } from '../cluster/state/state.ts';
import type { LinkTestHost, LinkTestSocket } from '../linux/packets/link-test-socket.ts';
import type { Link } from '../vip/ports.ts';
import { arrivalOf, frameOf, judge, packetKinds } from './packets.ts';

/** After this time, a member closes its socket even if the leader has not finished the exchange. */
const SESSION_MS: Millis = 20_000;
/**
 * After this long without an exchange, evidently no feature needs the test, and what was set up on
 * the host for it is released.
 */
const IDLE_MS: Millis = 120_000;
/**
 * The leader may ask which test packets have arrived while some are still on their way, for example
 * in a queue on their link. So while packets are missing, the member waits for each of these pauses
 * in turn before it answers.
 */
const LATE_PAUSES_MS: readonly Millis[] = [30, 120, 350];
/**
 * Each test packet is sent this many times. It is then so rare for all copies to be lost by chance
 * that a few exchanges which agree on a fault can be believed.
 */
const COPIES = 2;
/** Bounds the work that a flood of packets can cause. */
const MAX_READS = 64;

export interface TesterDeps {
  readonly clock: Clock;
  readonly selfId: string;
  readonly members: () => readonly Member[];
  /** The interface of each VIP on this host, without the VIPs among its addresses. */
  readonly linksOf: (vips: readonly TestedVip[]) => readonly (Link | undefined)[];
  readonly host: LinkTestHost;
}

interface Place extends TestedInterface {
  readonly family: IpFamily;
  readonly ownAddress: string | undefined;
}

interface Session {
  readonly token: number;
  readonly socket: LinkTestSocket;
  /** By the position of the VIP. */
  readonly places: readonly (Place | null)[];
}

export class Tester implements LinkTestOperations {
  readonly #deps: TesterDeps;
  #session: Session | null = null;
  #timer: Timer | null = null;
  #isStopped = false;

  constructor(deps: TesterDeps) {
    this.#deps = deps;
  }

  async testLink(request: LinkTestRequest): Promise<LinkTestReply> {
    const { token, step, vips, links, packets } = request;
    if (this.#isStopped) throw refusal('the agent is stopping');
    if (token > 0xffff || vips.length > MAX_TESTED_VIPS || links.length > MAX_TESTED_LINKS)
      throw refusal('the request is too large');
    if (step === 'listen') return { interfaces: this.#listen(token, vips), received: [] };
    const session = this.#session;
    if (session?.token !== token) throw refusal('the exchange has ended');
    this.#checkHosts(links);
    if (step === 'report') return { interfaces: [], received: await this.#report(session, links) };
    if (step !== 'send') throw refusal('the step is unknown');
    await this.#send(session, links, packets);
    return { interfaces: [], received: [] };
  }

  stop(): void {
    this.#isStopped = true;
    this.#close();
    this.#timer?.cancel();
    this.#deps.host.release();
  }

  #listen(token: number, vips: readonly TestedVip[]): readonly TestedInterface[] {
    const { clock, host, linksOf } = this.#deps;
    this.#close();
    const links = linksOf(vips);
    const socket = host.open();
    const places = vips.map(({ address }, at): Place | null => {
      const [link, family] = [links[at], ipFamily(address)];
      if (link?.mac == null || !link.up || family === null) return null;
      const mtu = socket.mtuOf(link.name);
      const ownAddress = link.addresses.find((it) => ipFamily(it.address) === family)?.address;
      return mtu === null ? null : { index: link.index, mac: link.mac, mtu, family, ownAddress };
    });
    this.#session = { token, socket, places };
    this.#timer?.cancel();
    this.#timer = clock.after(SESSION_MS, () => this.#close());
    return places.map((place) => {
      const { index = 0, mac = '', mtu = 0 } = place ?? {};
      return { index, mac, mtu };
    });
  }

  /**
   * Refuses a request that names a host which this member does not know, as when its state lags
   * behind the leader's. The refusal takes this member out of the exchange. If it took part and
   * sent nothing to the unknown host, the missing packets would look like a fault of the network.
   */
  #checkHosts(links: readonly TestedLink[]): void {
    const macs = new Map(this.#deps.members().map(({ id, macs }) => [id, macs]));
    for (const { hosts, port } of links) {
      if (hosts.length > MAX_LINK_HOSTS || port > 0xffff) throw refusal('the request is too large');
      if (!hosts.every(({ id, mac }) => macs.get(id)?.includes(mac)))
        throw refusal('it names a host that is not a member');
    }
  }

  async #send(
    session: Session,
    links: readonly TestedLink[],
    packets: readonly string[],
  ): Promise<void> {
    const { selfId } = this.#deps;
    const { token, socket, places } = session;
    const kinds = packetKinds.filter((kind) => packets.includes(kind));
    for (const [linkAt, requested] of links.entries()) {
      const place = places[requested.vip];
      const selfAt = requested.hosts.findIndex(({ id }) => id === selfId);
      if (place == null || selfAt < 0) continue;
      const hosts = requested.hosts.with(selfAt, { id: selfId, mac: place.mac, mtu: place.mtu });
      const link = { ...requested, hosts };
      // Each host begins with another peer, so that no port gets all packets at once.
      for (let turn = 1; turn < hosts.length; turn++) {
        const peerAt = (selfAt + turn) % hosts.length;
        const pair = { token, family: place.family, link, linkAt, selfAt, peerAt };
        for (const kind of kinds) {
          const frame = frameOf(kind, pair, place.ownAddress);
          for (let copy = 0; frame !== null && copy < COPIES; copy++)
            socket.send(place.index, frame);
        }
        await this.#pause(session, 1);
      }
    }
  }

  async #report(session: Session, links: readonly TestedLink[]): Promise<readonly number[]> {
    const { selfId } = this.#deps;
    const { token, socket, places } = session;
    const received = links.map(({ hosts }) => hosts.map(() => 0));
    const read = async (): Promise<void> => {
      for (let reads = 0; reads < MAX_READS; reads++) {
        const frames = socket.receive();
        if (frames.length === 0) return;
        for (const frame of frames) {
          const { linkAt = -1, fromAt = 0, toMac, bit = 0 } = arrivalOf(frame, token) ?? {};
          const [link, bits] = [links[linkAt], received[linkAt]];
          // Ignore frames for other hosts. They arrive here because a switch floods the frames for
          // a MAC that it has not learned.
          if (link === undefined || toMac !== places[link.vip]?.mac) continue;
          if (bits?.[fromAt] !== undefined) bits[fromAt] |= bit;
        }
        await this.#pause(session, 0);
      }
    };
    await read();
    const isComplete = (): boolean =>
      links.every(
        ({ hosts }, linkAt) =>
          !hosts.some(({ id }) => id === selfId) ||
          hosts.every(
            ({ id }, at) => id === selfId || judge(received[linkAt]?.[at] ?? 0, 0, 0) === 'passed',
          ),
      );
    for (const pauseMs of LATE_PAUSES_MS) {
      if (isComplete()) break;
      await this.#pause(session, pauseMs);
      await read();
    }
    this.#close();
    return received.flat();
  }

  /**
   * Waits, and throws if the session has ended meanwhile, because its socket is then closed and the
   * descriptor may have been reused.
   */
  async #pause(session: Session, delayMs: Millis): Promise<void> {
    await sleep(this.#deps.clock, delayMs);
    if (this.#session !== session) throw refusal('the exchange has ended');
  }

  #close(): void {
    if (this.#session === null) return;
    const { clock, host } = this.#deps;
    this.#session.socket.close();
    this.#session = null;
    this.#timer?.cancel();
    this.#timer = clock.after(IDLE_MS, () => host.release());
  }
}

function refusal(reason: string): OperatingError {
  return new OperatingError({
    code: 'bad-request',
    message: `cannot run this step of the link self-test: ${reason}`,
  });
}
