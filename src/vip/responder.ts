/**
 * The port for VIPs that are not addresses of the host: the kernel answers ARP and NDP for them
 * until the fence's deadline, and lets packets to their ports through to the host's DNAT rules.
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
 * An `exclusive` VIP needs a grant. A `kept` one outlasts the grant, and is then yielded when
 * another host claims it. An `adopted` one is not assigned to this host and is always yielded.
 */
export type Tenure = 'exclusive' | 'kept' | 'adopted';

/** The reply for a VIP on a further interface, with that interface's MAC. */
export interface OtherReply {
  readonly index: number;
  readonly reply: Uint8Array;
}

export interface HandoverLink {
  readonly index: number;
  readonly mac: string;
}

/** Sends the TCP packets of connections that began on other hosts to another member. */
export interface HandoverTable {
  /** From now on, records the connections that this host accepts for the VIP. */
  track(address: string, link: HandoverLink): void;
  /** Also records those that it accepted earlier. */
  addExisting(address: string): Promise<void>;
  /** Whether conntrack has an open TCP connection to the VIP, which need not be tracked. */
  hasConnections(address: string): Promise<boolean>;
  /**
   * Sends the packets of all other connections to `mac`; null delivers them here. Returns false if
   * the kernel has ended the handover because its table is full.
   */
  forward(address: string, mac: string | null): boolean;
  untrack(address: string): void;
  /** Frees the connections of VIPs that are no longer tracked. */
  prune(): Work;
  /** Finds idle connections that ended without a FIN or RST. The result frees them. */
  findEnded(idleMs: Millis): Promise<Work>;
}

export interface SpreadPlan {
  /** Changes whenever the VIP may have moved. */
  readonly epoch: number;
  /** All connections of a client go to one node. */
  readonly hasAffinity: boolean;
  readonly macs: readonly string[];
  /** For each hash value, an index into `macs`. */
  readonly slots: Uint8Array;
}

export interface SpreadPeer {
  readonly mac: string;
  /** An `active` member returns the packets of unknown connections. A `passive` one may not. */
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
  /** All MACs of the other members. Those in the same state are searched in this order. */
  setPeers(index: number, peers: readonly SpreadPeer[]): void;
  /** The frame that tells the other members that this one is active. */
  beacon(mac: string): Uint8Array;
  beaconsFrom(index: number, mac: string): number;
  /** Restores the program on an interface if other software has displaced it. */
  attach(index: number): void;
  counts(address: string): ConnectionCounts;
}

/** Outlives the agent. */
export interface SpreadMarker {
  set(isSpreading: boolean): void;
  /** Whether a killed agent's responder is still attached and spreading. */
  isLeftSpreading(): boolean;
}

/** The sole VIPs, which no other member can hold. Outlives the agent. */
export interface SoleRecord {
  /** Does nothing if given the same array again. Resolves once it is written, or has failed. */
  set(addresses: readonly string[]): Promise<void>;
  /** Those that a previous agent's responder may still serve. */
  left(): readonly string[];
}

/** Source NAT from pods to a VIP that this host holds. Addresses are of the VIP's family. */
export interface EgressRule {
  readonly address: string;
  readonly pods: readonly string[];
  /** Those that keep a source port from `ports`. Two pods on one host would collide there. */
  readonly singlePods?: readonly string[];
  /** Only what leaves through these is translated. The responder must fence them. */
  readonly interfaces: readonly string[];
  /** What is sent to or through these addresses is not translated. */
  readonly hosts: readonly string[];
  /** Nor is what is sent to these CIDRs. */
  readonly networks: readonly string[];
  /** The VIP's Service ports. */
  readonly ports: readonly OpenPort[];
  /** Of the pool's gateway (gateway.ts), which then replaces the host's default route. */
  readonly gatewaySlot?: number;
}

export interface EgressTable {
  /** Takes effect in the background. Must be repeated, so that a lost table is restored. */
  set(rules: readonly EgressRule[]): void;
  /** Whether a change is under way. */
  isBusy(): boolean;
  /** Why the rules are not in effect, or null. */
  problem(): string | null;
  /** At shutdown, deletes the flows that late replies have created since the rules were removed. */
  sweepDropped(): Promise<void>;
}

export interface Responder extends Fence {
  /** Absent in simulations. */
  readonly egress?: EgressTable;
  readonly spreads: SpreadTable;
  readonly handovers: HandoverTable;
  /** Exclusive VIPs need this deadline in addition to that of {@link open}. */
  grant(deadline: Millis): void;
  /** Sole VIPs last until this deadline, even after {@link shut}, unless they are yielded. */
  extendSole(deadline: Millis): void;
  /** VIPs are exclusive by default. Only the others can be sole. */
  setTenure(address: string, tenure: Tenure, isSole?: boolean): void;
  /** Throws while the obstacle remains that has kept it from running first on an interface. */
  retryBlocked?(): void;
  /** Attaches a staged responder, and removes what remains of the previous agent's. */
  activate(): void;
  /** Like {@link disarm}, but leaves these sole VIPs and their egress in the kernel. */
  leave(vips: readonly VipPlacement[]): void;
  /** The MACs whose claims do not make this host yield. */
  setOwnMacs(macs: ReadonlySet<string>): void;
  /** Whether {@link answer} is in effect, regardless of the deadlines. False after a yield. */
  isAnswering(address: string): boolean;
  /**
   * Answers for an armed VIP on `link`. `reply` is its gratuitous ARP reply or unsolicited NA.
   * Without a link, it passes the VIP's packets but answers no ARP or NDP request.
   */
  answer(
    address: string,
    link: Pick<Link, 'index'> | null,
    reply: Uint8Array,
    others?: readonly OtherReply[],
  ): void;
  /** Stops answering for a VIP, which stays armed. Idempotent. */
  silence(address: string): void;
  /** Opens exactly these ports of a VIP. */
  allow(address: string, ports: readonly OpenPort[]): void;
  /** Other hosts' claims of armed VIPs since the last call. */
  claims(): readonly Claim[];
}

export interface ResponderHost {
  readonly marker?: SpreadMarker;
  readonly soleRecord?: SoleRecord;
  /**
   * Throws if this host cannot have a responder.
   *
   * @param isStaged the previous agent's stays attached until {@link Responder.activate}
   */
  create(log?: Logger, isStaged?: boolean): Responder;
  /** Removes the responder of a previous agent. */
  sweep(): void;
}
