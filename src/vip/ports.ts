/**
 * The inputs and ports of the `vip` module. Its owner decides on leadership and sets the desired
 * state, and the module makes the kernel match it.
 *
 * Calls are synchronous: when a release returns, the kernel has acknowledged it.
 */
import type { Millis } from '../base/clock.ts';
import type { IpFamily } from '../base/ip.ts';

/** A VIP on the interface that carries it on this host. */
export interface VipPlacement {
  /** IPv4 dotted, or IPv6 in its canonical (RFC 5952) form, without a prefix length. */
  readonly address: string;
  readonly interface: string;
}

/** The right to hold, until `deadline` on the agent's clock unless renewed. */
export interface Hold {
  /** Increases with each tenure. */
  readonly epoch: number;
  readonly deadline: Millis;
}

export interface VipDesired {
  readonly vips: readonly VipPlacement[];
  /** Soon to be desired. They are fenced in advance, so that a claim does not wait. */
  readonly awaited?: readonly VipPlacement[];
  /** Null: hold nothing. */
  readonly hold: Hold | null;
  /** For the log and `status`. */
  readonly reason: string;
}

/** A VIP was claimed or withdrawn on this host. */
export interface VipTransition {
  readonly address: string;
  readonly held: boolean;
  readonly reason: string;
  /** The tenure's epoch; null for an address of a previous process. */
  readonly epoch: number | null;
}

export interface VipView {
  readonly address: string;
  readonly interface: string;
  readonly heldHere: boolean;
  /** Wall-clock ms since 1970 of the last change. */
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
  /** The number of carrier changes, which reveals a loss that has already ended. */
  readonly carrierChanges: number;
  /**
   * The lower links that currently carry its frames: the active slave of a bond, the ports of a
   * bridge, the parent of a VLAN.
   */
  readonly carriers: readonly string[];
  /** The ports' MACs of a `balance-alb` or `balance-tlb` bond, which answers from any of them. */
  readonly portMacs?: readonly string[];
  /** The families whose default route uses it. */
  readonly defaultRouteOf: readonly IpFamily[];
  /** Routed traffic can arrive on it. Set only while the cluster has routed VIPs. */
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
   * Adds the VIPs as /32 or /128 (no DAD, no prefix route) with Holdfast's mark and this lifetime,
   * or refreshes the lifetime of existing ones. Tries all, and returns the error of each that
   * failed.
   */
  put(vips: readonly VipPlacement[], lifetimeSeconds: number): ReadonlyMap<VipPlacement, unknown>;
  /** Removes the VIPs from all links; idempotent. Tries all, then throws the first error. */
  remove(addresses: readonly string[]): void;
  /** The addresses on this host that have Holdfast's mark. */
  ours(): VipPlacement[];
  /** The default route, optionally of one interface, or null. */
  defaultRoute(family: IpFamily, interfaceName?: string): DefaultRoute | null;
  /** Calls back after changes of addresses, links or the fence's rules, coalesced. */
  watch(onChange: (mayLackRules?: boolean) => void): { close(): void };
}

/**
 * Blocks all frames for or from a VIP after the deadline, in the kernel, even if the agent hangs.
 */
export interface Fence {
  /** `ebpf`, `nft`: named in status. */
  readonly kind: string;
  /**
   * Covers exactly these VIPs, closed until the first {@link open}; idempotent. `elsewhere` names
   * the other links on which this host could answer for them.
   */
  arm(vips: readonly VipPlacement[], elsewhere?: readonly VipPlacement[]): void;
  /**
   * Like {@link arm}, but names only the addresses that change. Every VIP is then guarded on all of
   * `interfaces`. With this, the controller reconciles many VIPs over several turns.
   */
  amend?(added: readonly string[], removed: readonly string[], interfaces: readonly string[]): void;
  /** Whether a part of the fence is still being armed for this VIP, which must wait for it. */
  lags?(address: string): boolean;
  /** Whether no part of it is certain to cover this VIP yet. */
  lacks?(address: string): boolean;
  /** Those of the places that would stay unfenced for a moment after {@link arm}. */
  uncovered?(elsewhere: readonly VipPlacement[]): readonly VipPlacement[];
  /**
   * Whether {@link arm} may wait for a program that installs the fence. It may at first and after
   * {@link disarm}, for one installation.
   */
  allowBlocking?(isAllowed: boolean): void;
  /** Lets frames pass until `deadline` on the agent's clock. About 2 microseconds. */
  open(deadline: Millis): void;
  /** Closes the fence. */
  shut(): void;
  /** Whether each interface still has the fence. If not, the VIPs must be released at once. */
  intact(): boolean;
  /** Looks for missing rules, for `intact` and `arm`. Too slow for a renewal. */
  verify?(): void;
  /** Removes the fence. The addresses must have been removed first. */
  disarm(): void;
}

/** Another thread that renews the lease, and an open fence, while the controller's is busy. */
export interface LeaseExtender {
  /** The end of this tenure's lease as known to that thread, or 0. */
  leaseUntil(epoch: number): Millis;
  /** After a call with false, that thread leaves the fence alone. */
  setFenceOpen(isOpen: boolean): void;
}

/** A VIP and the link on which it is held. */
export interface Place {
  readonly vip: VipPlacement;
  readonly link: Link & { readonly mac: string };
}

/** Announces the VIPs that this host holds. Runs on the lease's thread and must not block. */
export interface VipAnnouncer {
  /** The VIPs are held from now on. Repeated for a VIP that had to be restored. */
  begin(places: readonly Place[]): void;
  /** The current state of a held VIP's link. */
  see(vip: VipPlacement, link: Link): void;
  /** Another host has claimed the VIP. */
  defend(address: string): void;
  /** The VIP is about to be released. Also called for VIPs that were never announced. */
  end(address: string): void;
  /** Announcements that would outlive a hung agent must end at `deadline`. */
  renew?(deadline: Millis): void;
}

/**
 * Builds a controller's announcer, which may delegate VIPs to `neighbors` (ARP and NDP). Before a
 * delayed announcement it must call `mayAnnounce`, which releases the VIPs if the deadline is past.
 */
export type AnnouncerFactory = (
  neighbors: VipAnnouncer,
  mayAnnounce: (now: Millis) => boolean,
) => VipAnnouncer;

/** How long an ARP or NDP packet can wait, from least to most. See docs/design/link.md. */
export type Urgency = 'claim' | 'defense' | 'failover' | 'check' | 'repeat';

/** Announcement frames that were sent, and those that the kernel refused. */
export interface AnnouncementCounts {
  sent: number;
  failed: number;
}

/** Raw frames on the VIP's links. */
export interface AnnounceLink {
  /** Shared by all announcers that use this link, so that it outlasts each of them. */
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
  /** Takes one packet about `address` from the link's budget, if there is one, before `send`. */
  admit?(interfaceName: string, address: string, urgency: Urgency): boolean;
  /** Sends ICMP echo requests, and resolves with the MAC that replied for each address. */
  ping?(request: PingRequest): Promise<ReadonlyMap<string, string>>;
}

export interface PingTarget extends Claim {
  readonly source: string;
  /** Where the request goes, if not to `address`. */
  readonly destination?: string;
  /** `source` is on another link, on which the reply arrives, and from another MAC. */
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
  /** Ignores the kernel's replies: in IPVS mode, every node has the Service VIPs. */
  readonly needsResponder: boolean;
}

export interface ProbeRequest extends LateAnswers {
  readonly addresses: readonly string[];
  /** Default: `check`. */
  readonly urgency?: Urgency;
  /** Does not wait for the budget. The result omits the addresses that were not probed. */
  readonly skipsExcess?: boolean;
  /** How long replies count. */
  readonly waitMs: Millis;
  /**
   * Sends an ordinary request from this address of the interface. Waits only for the first reply,
   * and briefly for a conflicting one.
   */
  readonly source?: string;
  /** This host receives the request too, and its own reply counts. Waits for one reply only. */
  readonly includesOwnHost?: boolean;
  /** With `source`: uses the first reply, as a client does. */
  readonly firstOnly?: boolean;
  /** Called once the immediate replies have been read. */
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

/** Builds probes and parses replies, so that packet links need no codec of their own. */
export interface ProbeCodec {
  /** The request for `address` from `mac`. Without `source` it is a probe, and changes no cache. */
  question(address: string, mac: string, source?: string): Uint8Array;
  /**
   * The MAC that claims `address` in this frame, or null. With `source`, only a reply to that
   * address counts.
   */
  claimant(address: string, frame: Uint8Array, source?: string): string | null;
}
