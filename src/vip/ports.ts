/**
 * The types through which the `vip` module talks to its caller and to the kernel. The caller
 * decides which VIPs this host should hold, and the module makes the kernel match that. The
 * interfaces to the kernel are the module's *ports*: `src/linux` implements them, and tests use
 * fakes.
 *
 * Changes to addresses and to the fence are synchronous. When a release returns, the kernel has
 * carried it out, so the caller can safely let another host claim the VIP.
 *
 * A `Link` is a network interface of this host. The *controller* is the class in controller.ts. To
 * *arm* the fence is to tell it which VIPs to cover. An armed fence blocks those VIPs, except while
 * it is *open*. The *budget* limits an interface's rate of ARP and NDP packets (paced-link.ts).
 */
import type { Millis } from '../base/clock.ts';
import type { IpFamily } from '../base/ip.ts';

/** A VIP on the interface that carries it on this host. */
export interface VipPlacement {
  /** IPv4 dotted, or IPv6 in its canonical (RFC 5952) form, without a prefix length. */
  readonly address: string;
  readonly interface: string;
}

/** The permission to hold VIPs, from the lease or a grant. It ends at `deadline` unless renewed. */
export interface Hold {
  /** Identifies one uninterrupted hold. For the lease, this is the Raft term. */
  readonly epoch: number;
  readonly deadline: Millis;
}

export interface VipDesired {
  readonly vips: readonly VipPlacement[];
  /**
   * VIPs that this host may soon hold. They are fenced in advance, so that a claim need not wait.
   */
  readonly awaited?: readonly VipPlacement[];
  /** Null if this host must hold nothing. The VIPs are then only fenced. */
  readonly hold: Hold | null;
  /** Why this host holds the VIPs or does not, for the log and `status`. */
  readonly reason: string;
}

/** A VIP was claimed or withdrawn on this host. */
export interface VipTransition {
  readonly address: string;
  readonly held: boolean;
  readonly reason: string;
  /** The epoch of the hold under which the VIP was claimed, if there is one. */
  readonly epoch: number | null;
}

export interface VipView {
  readonly address: string;
  readonly interface: string;
  readonly heldHere: boolean;
  /** When the VIP was last claimed or withdrawn here, in milliseconds since 1970. */
  readonly sinceWallMs: number;
  readonly reason: string;
  /** The number of claims and withdrawals. */
  readonly transitions: number;
}

export interface LinkAddress {
  readonly address: string;
  readonly prefixLength: number;
}

export interface Link {
  readonly index: number;
  readonly name: string;
  /** `aa:bb:cc:dd:ee:ff`; null for links without an Ethernet address. */
  readonly mac: string | null;
  /** Administratively up and with carrier. */
  readonly up: boolean;
  readonly loopback: boolean;
  readonly addresses: readonly LinkAddress[];
  /** How often the carrier has come or gone. A higher count reveals an outage that is over. */
  readonly carrierChanges: number;
  /**
   * The lower links that currently carry its frames: the active slave of a bond, the ports of a
   * bridge, the parent of a VLAN.
   */
  readonly carriers: readonly string[];
  /**
   * For a bond in the mode `balance-alb` or `balance-tlb`, the MAC addresses of its ports. Such a
   * bond can send a frame with any of them as the source.
   */
  readonly portMacs?: readonly string[];
  /** The IP families whose default route uses this interface. */
  readonly defaultRouteOf: readonly IpFamily[];
  /** Whether traffic from routers can arrive here. Set only while the cluster has routed VIPs. */
  readonly isUplink?: boolean;
}

export interface DefaultRoute {
  readonly interface: string;
  /** Null if the route has no gateway of the same family. */
  readonly gateway: string | null;
}

/** The kernel's address table. */
export interface AddressTable {
  links(): Link[];
  /**
   * Adds the VIPs with this lifetime, or renews the lifetime of those that exist. A VIP is added as
   * /32 or /128, without duplicate address detection or a prefix route, and with a mark by which
   * {@link ours} recognizes it. Tries all VIPs, and returns the error of each that failed.
   */
  put(vips: readonly VipPlacement[], lifetimeSeconds: number): ReadonlyMap<VipPlacement, unknown>;
  /** Removes the VIPs from all links; idempotent. Tries all, then throws the first error. */
  remove(addresses: readonly string[]): void;
  /** The addresses on this host that have Holdfast's mark. */
  ours(): VipPlacement[];
  /** The default route, optionally of one interface, or null. */
  defaultRoute(family: IpFamily, interfaceName?: string): DefaultRoute | null;
  /**
   * Calls `onChange` after addresses, interfaces or the fence have changed, once for a burst of
   * changes. `mayLackRules` is true if some of the fence's nftables rules may have been deleted.
   */
  watch(onChange: (mayLackRules?: boolean) => void): { close(): void };
}

/**
 * Blocks all frames for or from a VIP after the deadline, in the kernel, even if the agent hangs.
 */
export interface Fence {
  /** The mechanism, such as `ebpf` or `nft`, as `status` shows it. */
  readonly kind: string;
  /**
   * Makes the fence cover exactly these VIPs. A new fence is closed until the first {@link open}.
   * Repeating a call changes nothing.
   *
   * @param elsewhere the other interfaces through which clients could reach the VIPs
   */
  arm(vips: readonly VipPlacement[], elsewhere?: readonly VipPlacement[]): void;
  /**
   * Like {@link arm}, but takes only the addresses that change, and covers every VIP on all of
   * `interfaces`. The fence of the Service VIPs offers this, so that the controller can work
   * through thousands of VIPs a few at a time.
   */
  amend?(added: readonly string[], removed: readonly string[], interfaces: readonly string[]): void;
  /**
   * Whether a part of the fence, eBPF or nftables, is still being armed for this VIP in the
   * background. The VIP's claim normally waits for that.
   */
  lags?(address: string): boolean;
  /** Whether it is possible that no part of the fence covers this VIP yet. A claim must wait. */
  lacks?(address: string): boolean;
  /**
   * Of these pairs of a VIP and an additional interface, returns those that {@link arm} could not
   * fence before it returns, but only later, in the background.
   */
  uncovered?(elsewhere: readonly VipPlacement[]): readonly VipPlacement[];
  /**
   * Sets whether {@link arm} may block the thread until `nft` has installed the fence. Blocking
   * could cost a leader its lease. So by default, `arm` blocks only when it installs the fence for
   * the first time, or for the first time since {@link disarm}.
   */
  allowBlocking?(isAllowed: boolean): void;
  /**
   * Lets the VIPs' frames pass until `deadline` on the agent's clock. Takes about 2 microseconds.
   */
  open(deadline: Millis): void;
  /** Closes the fence. */
  shut(): void;
  /** Whether each interface still has the fence. If not, the VIPs must be released at once. */
  intact(): boolean;
  /**
   * Checks whether another program has deleted rules of the fence, so that {@link intact} reports
   * the loss and {@link arm} repairs it. This is too slow to run at each renewal.
   */
  verify?(): void;
  /** Removes the fence. The addresses must have been removed first. */
  disarm(): void;
}

/**
 * The standby thread, which renews the lease and the fence while the main thread is busy (rule R15
 * in docs/design/lease.md).
 */
export interface LeaseExtender {
  /** Until when the standby thread has extended the lease of the term `epoch`, or 0. */
  leaseUntil(epoch: number): Millis;
  /**
   * Allows or forbids the standby thread to renew the fence. Forbid it before closing the fence.
   */
  setFenceOpen(isOpen: boolean): void;
}

/** A VIP and the link on which it is held. */
export interface Place {
  readonly vip: VipPlacement;
  readonly link: Link & { readonly mac: string };
}

/**
 * Tells the network about the VIPs that this host holds, by ARP, NDP or routes. Its methods run on
 * the thread that renews the lease, and must not block.
 */
export interface VipAnnouncer {
  /** Starts to announce newly claimed VIPs. Called again if a VIP's address had to be restored. */
  begin(places: readonly Place[]): void;
  /** Reports the current state of a held VIP's interface, whose change may need an announcement. */
  see(vip: VipPlacement, link: Link): void;
  /** Announces a held VIP again, because another host has claimed it. */
  defend(address: string): void;
  /** The VIP is about to be released. Also called for VIPs that were never announced. */
  end(address: string): void;
  /**
   * The hold now lasts until `deadline`. A route stays announced while the agent hangs, so an
   * announcer of routes must arrange for them to be withdrawn at that time.
   */
  renew?(deadline: Millis): void;
}

/**
 * Builds a controller's announcer, for example one that announces some VIPs by BGP and passes the
 * others to `neighbors`, which uses ARP and NDP.
 *
 * An announcer that sends from a timer must call `mayAnnounce` first, because the process may have
 * been paused. If the hold has ended, that call releases the VIPs and returns false.
 */
export type AnnouncerFactory = (
  neighbors: VipAnnouncer,
  mayAnnounce: (now: Millis) => boolean,
) => VipAnnouncer;

/**
 * How urgent an ARP or NDP packet is, from most to least. See "The ARP budget" in
 * docs/design/probes.md.
 */
export type Urgency = 'claim' | 'defense' | 'failover' | 'check' | 'repeat';

/** Announcement frames that were sent, and those that the kernel refused. */
export interface AnnouncementCounts {
  sent: number;
  failed: number;
}

/** Sends ARP, NDP and ping frames on this host's interfaces, and receives the replies. */
export interface AnnounceLink {
  /**
   * For the metrics. The counts are kept here, so that they go on when an announcer is replaced.
   */
  readonly announcements?: AnnouncementCounts;
  /** Sends one frame. Errors of a disappearing link are returned, not thrown. */
  send(interfaceName: string, frame: Uint8Array): { readonly ok: boolean; readonly error?: string };
  /**
   * Probes several addresses at once (ARP probe, RFC 5227, or NS from `::`). Resolves with the MACs
   * of the other hosts that replied for each. Rejects if the link is missing or not Ethernet.
   */
  probe(
    interfaceName: string,
    question: ProbeRequest,
  ): Promise<ReadonlyMap<string, readonly string[]>>;
  /**
   * Call before {@link send}. Returns whether the budget allows one more packet for `address` now,
   * and if so counts the packet. Absent if there is no budget.
   */
  admit?(interfaceName: string, address: string, urgency: Urgency): boolean;
  /** Sends ICMP echo requests, and resolves with the MAC that replied for each address. */
  ping?(request: PingRequest): Promise<ReadonlyMap<string, string>>;
}

/** A host to ping. The frame goes straight to `mac`, so no ARP request is needed. */
export interface PingTarget extends Claim {
  readonly source: string;
  /** The ping's destination IP address, if that differs from `address`. */
  readonly destination?: string;
  /**
   * Set if the IP address `source` belongs to another interface of this host than the one that
   * sends the ping. The reply then arrives on that other interface, and its sender's MAC address
   * differs from `mac`.
   */
  readonly repliesElsewhere?: true;
}

interface LateAnswers {
  /** Called for a first reply that arrives after `waitMs`, but within `LATE_REPLY_MS`. */
  readonly onLateAnswer?: ((address: string, mac: string) => void) | undefined;
}

export interface PingRequest extends LateAnswers {
  readonly from: { readonly index: number; readonly mac: string };
  readonly targets: readonly PingTarget[];
  readonly waitMs: Millis;
  /**
   * Counts only replies from Holdfast's responder (responder.ts). With kube-proxy in IPVS mode,
   * every node's kernel answers a ping to a Service VIP, so its reply does not show who holds the
   * VIP.
   */
  readonly needsResponder: boolean;
}

export interface ProbeRequest extends LateAnswers {
  readonly addresses: readonly string[];
  /** Default: `check`. */
  readonly urgency?: Urgency;
  /** Skips the addresses that do not fit into the budget now. The result then omits them. */
  readonly skipsExcess?: boolean;
  /** How long replies count. */
  readonly waitMs: Millis;
  /**
   * If set, an ordinary ARP or NDP request is sent, with this IP address of the interface as its
   * sender. By default, a probe without a sender address is sent. With `source`, the wait for
   * replies ends shortly after the first reply. It does not end at once, so that a second host that
   * also answers is noticed.
   */
  readonly source?: string;
  /**
   * Also delivers the request to this host, whose own reply counts. The first reply ends the wait.
   */
  readonly includesOwnHost?: boolean;
  /** With `source`: the first reply ends the wait at once, as it would for a client. */
  readonly firstOnly?: boolean;
  /**
   * Called soon after sending, when the replies that came at once have been passed to `onAnswer`.
   */
  readonly onRepliesRead?: () => void;
  /** Called for each reply as it arrives. */
  readonly onAnswer?: (address: string, mac: string) => void;
}

/** A received frame states that `address` is at `mac`. */
export interface Claim {
  readonly address: string;
  readonly mac: string;
}

/** Receives the ARP and NDP frames that claim a VIP, and no other traffic. */
export interface ClaimSource {
  /** Listens for exactly these VIPs; idempotent. */
  listen(vips: readonly VipPlacement[], onClaim: (claim: Claim) => void): void;
  /** Discards the frames that have been received but not yet reported. */
  forget(): void;
  close(): void;
}

/** Builds ARP and NDP requests and parses the replies, for the socket code in `src/linux`. */
export interface ProbeCodec {
  /** The request for `address` from `mac`. Without `source` it is a probe, and changes no cache. */
  question(address: string, mac: string, source?: string): Uint8Array;
  /**
   * The MAC that claims `address` in this frame, or null. With `source`, only a reply to that
   * address counts.
   */
  claimant(address: string, frame: Uint8Array, source?: string): string | null;
}
