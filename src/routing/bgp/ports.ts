/**
 * The agent's interface to the BGP process, which announces routes and installs none. The RFCs
 * call such a program a "BGP speaker". In Holdfast, "speaker" is a member role and is unrelated.
 */
import type { Millis } from '../../base/clock.ts';
import type { IpFamily } from '../../base/ip.ts';

export interface BfdSettings {
  /** Both the transmit and the receive interval. */
  readonly intervalMs: Millis;
  readonly multiplier: number;
}

/** One session of this host. A change to any field restarts that session only. */
export interface BgpPeer {
  /** An IP address, `fe80::1%eth1` or `interface:eth1`. Unique among this host's peers. */
  readonly address: string;
  readonly port: number;
  readonly localAsn: number;
  /** Equal to `localAsn` for iBGP. */
  readonly peerAsn: number;
  /** 0 (no keepalives) or 3 to 65535. */
  readonly holdTimeSeconds: number;
  /** The peer is not on a connected subnet. BFD then follows RFC 5883. */
  readonly multihop: boolean;
  /** Default: the kernel's choice. */
  readonly sourceAddress?: string;
  /** Default: an IPv4 address of the session's interface, or a hash of its IPv6 address. */
  readonly routerId?: string;
  /** Holds the TCP MD5 key (RFC 2385). Only the BGP process reads it, before each connection. */
  readonly passwordFile?: string;
  readonly bfd?: BfdSettings;
  /**
   * If the agent stalls, the routes to all peers are withdrawn after the shortest BFD detection
   * time of any peer (`stallLimitMs`). This flag leaves this peer out of that minimum, so that its
   * BFD settings cannot affect the routes to other peers.
   */
  readonly ignoresStalls?: true;
  /** Offers graceful restart (RFC 4724), in which the router keeps the routes for this long. */
  readonly restartMs?: Millis;
  /** The address families to announce. Default: both. */
  readonly families?: readonly IpFamily[];
}

export interface RouteAttributes {
  /** `65000:1` (RFC 1997), `65000:1:2` (RFC 8092) or a well-known name; at most 64. */
  readonly communities?: readonly string[];
  /** Sent to iBGP peers only. Default: 100. */
  readonly localPreference?: number;
  readonly med?: number;
  /**
   * Makes routers prefer another cluster's route to the same address. The route gets a longer AS
   * path in eBGP, and half the local preference in iBGP.
   */
  readonly isBackup?: true;
  /** The addresses of the only peers that get the route. Default: all. */
  readonly peers?: readonly string[];
}

/** A route with this host as its next hop. */
export interface BgpRoute {
  /** An address for its host route, or a prefix like `10.0.1.0/24`. */
  readonly address: string;
  readonly attributes: RouteAttributes;
}

export type BgpDownReason =
  | 'connecting'
  | 'no-reply'
  | 'refused'
  | 'unreachable'
  | 'as-mismatch'
  | 'hold-timer-expired'
  | 'bfd-down'
  | 'closed-by-peer'
  | 'protocol-error'
  | 'local-error';

export interface BgpSessionStatus {
  readonly peer: string;
  readonly peerAsn: number;
  readonly localAsn: number;
  readonly state: 'established' | 'down';
  /** Wall-clock ms since 1970 of the last change of `state`. */
  readonly sinceWallMs: number;
  /** Null while established. */
  readonly reason: BgpDownReason | null;
  /** Why the session is down; while established, why BFD could not be started. */
  readonly detail: string | null;
  /** Families that both sides support and this host has a next hop for. Empty while down. */
  readonly families: readonly IpFamily[];
  readonly bfd: 'off' | 'down' | 'up';
  /**
   * Whether the router supports graceful restart. Present only if the session is established and
   * this host has offered graceful restart.
   */
  readonly gracefulRestart?: boolean;
  /** The number of prefixes announced on this session. */
  readonly prefixes: number;
  /** How often the established session was lost. */
  readonly drops: number;
}

/**
 * The agent calls these methods on the thread that renews the lease, and must not be held up. So no
 * method blocks, and a call that changes nothing sends nothing to the BGP process.
 */
export interface BgpAnnouncer {
  /** Starts the process with the first peer and stops it with the last. */
  setPeers(peers: readonly BgpPeer[]): void;
  /**
   * Replaces the routes of a group. A group is the routes of one lease or grant, which share a
   * deadline. An existing group keeps its deadline. A new group has none, and so announces nothing
   * until {@link renew} is called.
   */
  setRoutes(group: string, routes: readonly BgpRoute[]): void;
  /**
   * Sets the time, on the agent's clock, at which the group's routes are withdrawn, even if the
   * agent hangs.
   *
   * @param isLasting if false, the routes are also withdrawn before the deadline, as soon as the
   *   agent has been silent for the BFD detection time. If true, they stay until the deadline.
   */
  renew(group: string, deadline: Millis, isLasting?: boolean): void;
  /**
   * The agent has set all its routes since it started. Routers may now drop any other route that
   * they kept through its graceful restart.
   */
  endRestart(): void;
  /**
   * Closes the sessions that use graceful restart in such a way that their routers keep the routes.
   * Call it before {@link stop}.
   */
  beginRestart(): void;
  /** RFC 8326: while on, all routes carry GRACEFUL_SHUTDOWN and local preference 0. */
  setGracefulShutdown(isOn: boolean): void;
  /** One entry per peer. */
  sessions(): readonly BgpSessionStatus[];
  /** Withdraws all routes, closes the sessions and waits briefly for the process to exit. */
  stop(): Promise<void>;
}
