/**
 * The interface to the *responder*, the eBPF program that holds Service VIPs in the kernel.
 *
 * A Service VIP is not an address of its holder. If n1 holds the VIP, the responder on n1 answers
 * ARP and NDP for it, and lets packets for the Service's ports through to kube-proxy's rules. The
 * responder is also the VIP's fence: it stops at a deadline, even if the agent hangs. A VIP is
 * *armed* once the responder knows it, whether or not this host answers for it.
 *
 * The responder can also pass TCP packets on to other members (docs/design/connections.md). In a
 * *handover*, the new holder n2 passes on the connections that began on n1. With *spreading*, the
 * holder also divides new connections among the members.
 *
 * A VIP is *sole* if no other member can hold it, as when a `Local` Service has its only pod on n1.
 * Releasing such a VIP would help no client, so the responder serves it for a while even without an
 * agent (rule K8 in docs/design/without-quorum.md).
 */
import type { Millis } from '../base/clock.ts';
import type { Logger } from '../base/log.ts';
import type { Work } from '../base/slices.ts';
import type { Claim, Fence, Link, VipPlacement } from './ports.ts';

export interface OpenPort {
  /** `tcp`, `udp` or `sctp`. */
  readonly protocol: string;
  readonly port: number;
}

/**
 * On which terms this host holds a VIP:
 * - `exclusive`: the VIP ends with this host's grant.
 * - `kept`: the VIP outlasts the grant. Without a grant, the responder gives it up, or *yields*, as
 *   soon as another host claims it.
 * - `adopted`: the leader has not assigned the VIP to this host, so the responder always yields.
 */
export type HoldMode = 'exclusive' | 'kept' | 'adopted';

/** The ARP or NDP reply for a VIP on an additional interface, with that interface's MAC address. */
export interface OtherReply {
  readonly index: number;
  readonly reply: Uint8Array;
}

export interface HandoverLink {
  readonly index: number;
  readonly mac: string;
}

/** The MACs to which a host passes the packets of connections that it does not serve. */
export interface NextHops {
  readonly next: string;
  /** A packet that comes from `next` goes here instead. */
  readonly second?: string;
  /** Takes precedence over both. */
  readonly exception?: HopException<string>;
}

/**
 * Another way for the packets that members have passed on at most `maxHops` times. `Host` is a MAC,
 * or a member's ID.
 */
export interface HopException<Host> {
  /** The limit for the packets that come from this host. */
  readonly from?: { readonly host: Host; readonly maxHops: number };
  /** The limit for all other packets. Without it, they are no exception. */
  readonly maxHops?: number;
  /** Null drops the packets. */
  readonly to: Host | null;
  /** On the agent's clock. The kernel ends the exception then, even if the agent does not run. */
  readonly until: Millis;
}

/**
 * Tells this host's own TCP connections to a VIP from those that began on another host, so that the
 * responder can pass the latter on. A VIP is *tracked* while its connections are recorded.
 */
export interface HandoverTable {
  /**
   * From now on, records the connections that this host accepts for the VIP. Until the first call
   * of {@link forward} or {@link SpreadTable.setPlan}, clients' packets of all other connections
   * are dropped, so that TCP repeats them.
   */
  track(address: string, link: HandoverLink): void;
  /** Also records the connections that this host accepted before {@link track} was called. */
  addExisting(address: string): Promise<void>;
  /** Whether this host has an open TCP connection to the VIP. Also works for an untracked VIP. */
  hasConnections(address: string): Promise<boolean>;
  /**
   * Sends the packets of connections that are not recorded here to another member. With null, this
   * host handles those packets itself. Returns false if the table of connections has overflowed,
   * which has ended the handover.
   */
  forward(address: string, hops: NextHops | null): boolean;
  untrack(address: string): void;
  /** Frees the connections of VIPs that are no longer tracked. */
  prune(): Work;
  /**
   * Finds recorded connections that are idle and have ended without a FIN or RST, as when a client
   * has vanished. Running the returned work deletes their records.
   */
  findEnded(idleMs: Millis): Promise<Work>;
}

/** How the new connections to a VIP are divided among the members. */
export interface SpreadPlan {
  /** Changes whenever the VIP may have moved. */
  readonly epoch: number;
  /** Whether all connections of one client go to the same node (`sessionAffinity: ClientIP`). */
  readonly hasAffinity: boolean;
  readonly macs: readonly string[];
  /** A connection is hashed to a slot. The slot's value is the index in `macs` of its node. */
  readonly slots: Uint8Array;
}

export interface SpreadPeer {
  readonly mac: string;
  /**
   * What this host knows of the member. This decides whether the member can be sent the packet of a
   * connection that this host does not know, in case the member has that connection.
   * - `active`: its agent runs, and it sends back any packet that is not its own.
   * - `passive`: its host is up, but might not send the packet back.
   * - `gone`: its host has stopped answering.
   * - `unheard`: its MAC address is not known to be on this link, or forwarding to it is blocked.
   */
  readonly state: 'active' | 'passive' | 'gone' | 'unheard';
}

/** TCP connections that this host serves, and has served since its agent started. */
export interface ConnectionCounts {
  readonly connections: number;
  readonly totalConnections: number;
}

/** A handover that also sends new connections to other members. */
export interface SpreadTable extends Omit<HandoverTable, 'forward' | 'hasConnections'> {
  readonly slotCount: number;
  /** Starts or changes the spreading of a tracked VIP. */
  setPlan(address: string, plan: SpreadPlan): void;
  /**
   * Sets the MAC addresses of the other members on the interface `index`. The packet of an unknown
   * connection goes from member to member until one has the connection. Among members in the same
   * state, it follows the order of `peers`.
   */
  setPeers(index: number, peers: readonly SpreadPeer[]): void;
  /**
   * Builds a *beacon*, the broadcast frame that tells the other members that this one is active.
   */
  beacon(mac: string): Uint8Array;
  /** How many beacons the responder has received from `mac` on the interface `index`. */
  beaconsFrom(index: number, mac: string): number;
  /** Restores the program on an interface if other software has displaced it. */
  attach(index: number): void;
  counts(address: string): ConnectionCounts;
}

/**
 * Whether this host spreads connections. It is `fencing` if it also holds an unspread VIP of a
 * `release` pool. Without an agent, the responder would drop all traffic of that VIP.
 */
export type SpreadState = 'none' | 'spreading' | 'fencing';

/** Records whether this host spreads connections, so that the next agent on the host can tell. */
export interface SpreadMarker {
  set(state: SpreadState): void;
  /** Whether a killed agent's responder is still attached and spreading. */
  isLeftSpreading(): boolean;
}

/** Records this host's sole VIPs, so that the next agent on the host can take them over. */
export interface SoleRecord {
  /**
   * Writes the list, unless given the same array as last time. Resolves even if the write fails.
   */
  set(addresses: readonly string[]): Promise<void>;
  /**
   * The sole VIPs that the previous agent has recorded, which its responder may still be serving.
   */
  left(): readonly string[];
  /** When the list was last written, which a stopping agent does too. */
  writtenWallMs?(): number | undefined;
}

/**
 * Makes the connections that pods open leave this host with a held VIP as their source address
 * (SNAT). All addresses in a rule are of the VIP's IP family.
 */
export interface EgressRule {
  readonly address: string;
  readonly pods: readonly string[];
  /**
   * The pods whose outgoing connections may keep their source port even if that port is one of the
   * Service's `ports`. A pod is listed only if it is the only one of `pods` on its node, because
   * two pods on one node could collide on such a port.
   */
  readonly singlePods?: readonly string[];
  /** Only packets that leave through these interfaces are translated. The fence must cover them. */
  readonly interfaces: readonly string[];
  /** Packets to these addresses, or with one of them as the next hop, keep their source address. */
  readonly hosts: readonly string[];
  /** Packets to these CIDRs keep their source address too. */
  readonly networks: readonly string[];
  /** The VIP's Service ports. */
  readonly ports: readonly OpenPort[];
  /**
   * Set if the packets leave through the pool's own gateway: that gateway's `slot` (gateway.ts).
   */
  readonly gatewaySlot?: number;
}

export interface EgressTable {
  /**
   * Installs the rules in the background. Call it regularly, even with unchanged rules: that is
   * what restores them after a firewall reload.
   */
  set(rules: readonly EgressRule[]): void;
  /** Whether a change is under way. */
  isBusy(): boolean;
  /** Why the rules are not in effect, or null. */
  problem(): string | null;
  /**
   * Call when the agent stops. After a rule has been removed, late replies to the connections that
   * it translated create new conntrack entries for the VIP. This deletes those entries.
   */
  sweepDropped(): Promise<void>;
}

export interface Responder extends Fence {
  /** Absent in simulations. */
  readonly egress?: EgressTable;
  readonly spreads: SpreadTable;
  readonly handovers: HandoverTable;
  /**
   * Sets the end of this host's grant. The responder has two deadlines: this one, and the deadline
   * of {@link open}, which applies to VIPs of every {@link HoldMode}. An `exclusive` VIP is served
   * only until the earlier of the two.
   */
  grant(deadline: Millis): void;
  /**
   * Sets until when sole VIPs are served. They are served until then even after {@link shut} has
   * closed the fence, unless the responder gives them up because another host claims them.
   */
  extendSole(deadline: Millis): void;
  /** Sets when the responder begins to pass all packets, except those of sole VIPs. */
  expireAt(deadline: Millis): void;
  /** Sets the terms on which a VIP is held. The default is `exclusive`, which cannot be sole. */
  setHoldMode(address: string, holdMode: HoldMode, isSole?: boolean): void;
  /**
   * Another program's tc filter may have kept the responder from running first on an interface.
   * This tries again, and throws if that filter is still in the way.
   */
  retryBlocked?(): void;
  /**
   * Attaches a responder that was loaded but left unattached (`isStaged` in {@link
   * ResponderHost.create}), and removes the previous agent's responder.
   */
  activate(): void;
  /**
   * Removes the responder as {@link disarm} does, except that the kernel goes on serving these sole
   * VIPs, and keeps their {@link EgressRule}s.
   */
  leave(vips: readonly VipPlacement[]): void;
  /**
   * Sets the MAC addresses that count as this host's own. The responder never gives a VIP up
   * because of a claim that comes from one of them.
   */
  setOwnMacs(macs: ReadonlySet<string>): void;
  /**
   * Whether {@link answer} was called for the VIP, and it has been neither silenced nor yielded
   * since. The deadlines are not taken into account.
   */
  isAnswering(address: string): boolean;
  /**
   * Starts to answer ARP or NDP for an armed VIP.
   *
   * @param link the interface to answer on. With null, the responder lets the VIP's packets
   *   through, but answers no ARP or NDP request.
   * @param reply the template for the answers: a gratuitous ARP reply or an unsolicited
   *   advertisement
   */
  answer(
    address: string,
    link: Pick<Link, 'index'> | null,
    reply: Uint8Array,
    others?: readonly OtherReply[],
  ): void;
  /** Stops answering for a VIP, which stays armed. Idempotent. */
  silence(address: string): void;
  /**
   * Opens exactly these ports of a VIP. If that closes a TCP port, the port's open connections
   * continue.
   */
  allow(address: string, ports: readonly OpenPort[]): void;
  /** Other hosts' claims of armed VIPs since the last call. */
  claims(): readonly Claim[];
}

export interface ResponderHost {
  readonly marker?: SpreadMarker;
  readonly soleRecord?: SoleRecord;
  /**
   * Loads a responder. Throws if this host cannot have one.
   *
   * @param isStaged leaves the previous agent's responder attached and serving, until
   *   {@link Responder.activate} replaces it with this one
   * @param filtersPorts false lets packets through to all ports, whatever {@link Responder.allow}
   *   has opened
   */
  create(log?: Logger, isStaged?: boolean, filtersPorts?: boolean): Responder;
  /** Removes the responder of a previous agent. */
  sweep(): void;
}
