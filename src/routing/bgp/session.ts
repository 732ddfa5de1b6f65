/**
 * The BGP state machine for one outgoing TCP connection, from OPEN to its end (RFC 4271, section
 * 8). Holdfast never listens, so connections cannot collide.
 */

import type { Clock, Millis, Timer } from '../../base/clock.ts';
import { type IpFamily, ipBytes, splitZone } from '../../base/ip.ts';
import type { Connection, NextHops } from '../../linux/sockets/bgp-connection.ts';
import {
  describeNotification,
  encodeNotification,
  encodeOpen,
  keepalive,
  type Message,
  MessageReader,
  type Notification,
  notifications,
  type Open,
  ProtocolError,
} from './messages.ts';
import type { BgpNetwork } from './network.ts';
import type { BgpDownReason, BgpPeer } from './ports.ts';
import { RibOut, type RouteTable } from './rib-out.ts';
import { encodeEndOfRib, type PathContext } from './updates.ts';

/**
 * How long to wait for the TCP connection. It is longer than ARP takes to give up, so that an
 * absent router is reported with the kernel's more precise error instead of as a timeout.
 */
const CONNECT_TIMEOUT_MS: Millis = 4_000;
const OPEN_TIMEOUT_MS: Millis = 30_000;
/** A peer's ROUTE-REFRESH requests are answered at most this often, which bounds the work. */
const REFRESH_DELAY_MS: Millis = 500;
const NEXT_HOP_CHECK_MS: Millis = 2_000;
/**
 * The delay between a NOTIFICATION and the close, if graceful restart is in use. A router that sees
 * the connection end before it reads the NOTIFICATION assumes a restart, and keeps the routes.
 */
export const CLOSE_DELAY_MS: Millis = 200;

export interface Failure {
  readonly reason: BgpDownReason;
  readonly detail: string;
}

export interface SessionDeps {
  readonly clock: Clock;
  readonly network: BgpNetwork;
  readonly routes: () => RouteTable;
  /** Whether the agent has just started, and has not yet given this process all its routes. */
  readonly isRestarting: () => boolean;
  readonly onEstablished: () => void;
  /** The session has closed itself. */
  readonly onFailure: (failure: Failure) => void;
}

type TimerName = 'hold' | 'keepalive' | 'refresh' | 'next-hop';

export class Session {
  readonly #peer: BgpPeer;
  readonly #deps: SessionDeps;
  readonly #connection: Connection;
  readonly #reader = new MessageReader();
  readonly #timers = new Map<TimerName, Timer>();
  readonly #routerId: number;
  #state: 'open-sent' | 'open-confirm' | 'established' | 'closed' = 'open-sent';
  #nextHops: NextHops;
  #holdMs: Millis = 0;
  #fourByteAsn = false;
  /**
   * Whether IPv4 routes may have an IPv6 next hop (RFC 8950). Until the peer's OPEN arrives, this
   * is what was offered, and afterwards what was agreed.
   */
  #extendedNextHop: boolean;
  #ribs: readonly RibOut[] = [];
  #keepsRoutes = false;
  #owesEndOfRib = true;

  /** @throws if the socket cannot be set up. */
  constructor(peer: BgpPeer, deps: SessionDeps) {
    this.#peer = peer;
    this.#deps = deps;
    this.#connection = deps.network.connect(peer, {
      onData: (bytes) => {
        if (this.#state !== 'closed') this.#receive(bytes);
      },
      onClose: (code) => {
        if (this.#state !== 'closed') this.#fail(this.#explainClose(code));
      },
    });
    this.#nextHops = this.#connection.nextHops();
    const { ip } = splitZone(this.localAddress);
    const { families = [4, 6], restartMs } = peer;
    this.#routerId = routerIdOf(peer.routerId ?? this.#nextHops[4] ?? ip);
    this.#extendedNextHop = ip.includes(':') && families.includes(4);
    this.#connection.send(
      encodeOpen({
        asn: peer.localAsn,
        holdTimeSeconds: peer.holdTimeSeconds,
        routerId: this.#routerId,
        families,
        fourByteAsn: true,
        ...(this.#extendedNextHop && { extendedNextHop: true }),
        ...(restartMs && {
          gracefulRestart: { seconds: restartMs / 1_000, isRestarting: deps.isRestarting() },
        }),
      }),
    );
    this.#setTimer('hold', CONNECT_TIMEOUT_MS, () => {
      if (this.#connection.isConnected()) this.#expectMessage(OPEN_TIMEOUT_MS);
      else this.#fail({ reason: 'no-reply', detail: `no reply from TCP port ${peer.port}` });
    });
  }

  get localAddress(): string {
    return this.#connection.localAddress;
  }

  get peerAddress(): string {
    return this.#connection.peerAddress;
  }

  get families(): readonly IpFamily[] {
    if (this.#state !== 'established') return [];
    return this.#ribs.map(({ family }) => family).filter((each) => this.#nextHop(each) !== null);
  }

  /** Whether both ends have offered graceful restart. */
  get keepsRoutes(): boolean {
    return this.#keepsRoutes;
  }

  get prefixes(): number {
    return this.#ribs.reduce((sum, { size }) => sum + size, 0);
  }

  /** Sends the difference between the route table and what the peer has. */
  sync(): void {
    if (this.#state !== 'established') return;
    const { localAsn, peerAsn } = this.#peer;
    const context = { localAsn, isInternal: localAsn === peerAsn, fourByteAsn: this.#fourByteAsn };
    const messages = this.#ribs.flatMap((rib) => {
      const nextHop = this.#nextHop(rib.family);
      return rib.update(this.#deps.routes(), nextHop === null ? null : { ...context, ...nextHop });
    });
    if (this.#owesEndOfRib && !(this.#keepsRoutes && this.#deps.isRestarting())) {
      this.#owesEndOfRib = false;
      messages.push(...this.#ribs.map(({ family }) => encodeEndOfRib(family)));
    }
    if (messages.length > 0) this.#connection.send(Buffer.concat(messages));
  }

  close(notification?: Notification): void {
    this.#state = 'closed';
    for (const timer of this.#timers.values()) timer.cancel();
    if (notification) this.#connection.send(encodeNotification(notification));
    const close = (): void => this.#connection.close();
    if (notification && this.#keepsRoutes) this.#deps.clock.after(CLOSE_DELAY_MS, close);
    else close();
  }

  /** The next hop for routes of this address family. Null if this host has no address for that. */
  #nextHop(family: IpFamily): Pick<PathContext, 'nextHop' | 'linkLocalNextHop'> | null {
    const { ip, zone } = splitZone(this.localAddress);
    const { 4: ipv4, 6: ipv6 } = this.#nextHops;
    // IPv4 routes get an IPv6 next hop in two cases, provided that the peer allows it. Either this
    // host has no IPv4 address, or the peer is reached at a link-local address and so may have no
    // route to this host's IPv4 address.
    const usesIpv6 = family === 6 || (this.#extendedNextHop && (zone !== null || ipv4 === null));
    if (usesIpv6 && zone !== null) return { nextHop: ipv6 ?? ip, linkLocalNextHop: ip };
    const nextHop = usesIpv6 ? ipv6 : ipv4;
    return nextHop === null ? null : { nextHop };
  }

  #receive(bytes: Buffer): void {
    let hasMessage = false;
    try {
      for (const message of this.#reader.read(bytes)) {
        this.#handle(message);
        if (this.#state === 'closed') return;
        hasMessage = true;
      }
    } catch (error) {
      if (!(error instanceof ProtocolError)) throw error;
      const detail = `invalid message from the peer: ${error.message}`;
      this.#fail({ reason: 'protocol-error', detail }, error.notification);
      return;
    }
    if (hasMessage && this.#holdMs > 0) this.#expectMessage(this.#holdMs);
  }

  #handle(message: Message): void {
    const { type } = message;
    if (type === 'notification') this.#fail(this.#explainNotification(message));
    else if (type === 'open' && this.#state === 'open-sent') this.#acceptOpen(message);
    else if (type === 'keepalive' && this.#state === 'open-confirm') this.#establish();
    else if (type === 'open' || this.#state !== 'established') {
      throw new ProtocolError(notifications.unexpectedMessage);
    } else if (type === 'refresh' && !this.#timers.has('refresh')) {
      this.#setTimer('refresh', REFRESH_DELAY_MS, () => {
        for (const rib of this.#ribs) rib.invalidate();
        this.sync();
      });
    }
  }

  #acceptOpen(open: Open): void {
    const { localAsn, peerAsn, holdTimeSeconds } = this.#peer;
    if (open.asn !== peerAsn) {
      const detail = `AS mismatch: the peer is in AS ${open.asn}, not ${peerAsn}`;
      this.#fail({ reason: 'as-mismatch', detail }, notifications.badPeerAs);
      return;
    }
    if (localAsn === peerAsn && open.routerId === this.#routerId) {
      throw new ProtocolError(notifications.badRouterId);
    }
    this.#state = 'open-confirm';
    this.#holdMs = 1_000 * Math.min(holdTimeSeconds, open.holdTimeSeconds);
    this.#fourByteAsn = open.fourByteAsn;
    this.#keepsRoutes = this.#peer.restartMs !== undefined && open.gracefulRestart !== undefined;
    this.#extendedNextHop &&= open.extendedNextHop === true;
    this.#ribs = open.families
      .filter((family) => this.#peer.families?.includes(family) !== false)
      .map((family) => new RibOut(family));
    this.#sendKeepalive();
  }

  #establish(): void {
    this.#state = 'established';
    this.#timers.get('hold')?.cancel();
    this.#followNextHops();
    this.#deps.onEstablished();
  }

  /**
   * Sends the routes, and keeps their next hops current. If the next hop is the session's own local
   * address, it cannot change during the session. Any other next hop, such as an IPv6 address on an
   * IPv4 session, can appear or change, and so is looked up again periodically.
   */
  #followNextHops(): void {
    this.sync();
    if (this.#ribs.every(({ family }) => this.#nextHops[family] === this.localAddress)) return;
    this.#setTimer('next-hop', NEXT_HOP_CHECK_MS, () => {
      this.#nextHops = this.#connection.nextHops();
      this.#followNextHops();
    });
  }

  #sendKeepalive(): void {
    this.#connection.send(keepalive);
    if (this.#holdMs > 0)
      this.#setTimer('keepalive', this.#holdMs / 3, () => this.#sendKeepalive());
  }

  #expectMessage(withinMs: Millis): void {
    this.#setTimer('hold', withinMs, () => {
      const detail = `hold timer expired: no message for ${withinMs / 1_000} s`;
      this.#fail({ reason: 'hold-timer-expired', detail }, notifications.holdTimerExpired);
    });
  }

  #explainClose(code: string): Failure {
    if (code === 'ECONNREFUSED') {
      return { reason: 'refused', detail: `connection refused on TCP port ${this.#peer.port}` };
    }
    if (!['EOF', 'ECONNRESET', 'EPIPE'].includes(code)) {
      return { reason: 'unreachable', detail: `the connection failed (${code})` };
    }
    return this.#state === 'established'
      ? { reason: 'closed-by-peer', detail: 'the peer closed the connection' }
      : { reason: 'refused', detail: `the peer refused a session from ${this.localAddress}` };
  }

  #explainNotification(notification: Notification): Failure {
    const { code, subcode } = notifications.badPeerAs;
    if (notification.code === code && notification.subcode === subcode) {
      const detail = `AS mismatch: the peer rejected the local AS ${this.#peer.localAsn}`;
      return { reason: 'as-mismatch', detail };
    }
    const detail = `the peer closed the session: ${describeNotification(notification)}`;
    return { reason: 'closed-by-peer', detail };
  }

  #fail(failure: Failure, notification?: Notification): void {
    this.close(notification);
    this.#deps.onFailure(failure);
  }

  #setTimer(name: TimerName, delayMs: Millis, action: () => void): void {
    this.#timers.get(name)?.cancel();
    const timer = this.#deps.clock.after(delayMs, () => {
      this.#timers.delete(name);
      action();
    });
    this.#timers.set(name, timer);
  }
}

/**
 * Derives a router ID from an address. An IPv4 address is used as it is. An IPv6 address is hashed
 * with FNV-1a, which is valid because RFC 6286 allows any ID except 0.
 */
function routerIdOf(address: string): number {
  const bytes = Buffer.from(ipBytes(address));
  if (bytes.length === 4) return bytes.readUInt32BE(0);
  const hash = bytes.reduce((sum, byte) => Math.imul(sum ^ byte, 0x01000193), 0x811c9dc5);
  // Some routers still require the ID to look like a unicast IPv4 address, so the hash is mapped
  // into 128.0.0.0/2.
  return 0x80000000 + (hash >>> 2);
}
