/**
 * The data behind the HTTP endpoints: a snapshot that the agent takes on request. Counters only
 * increase while the process runs. Unknown values are null and are omitted from the metrics.
 */
import type { BgpSession, ServicesStatus } from '../cluster/status/document.ts';

export interface HttpFacts {
  /** This program's version. */
  readonly version: string;
  /** This node's name. */
  readonly node: string;
  readonly raft: RaftFacts;
  /** As the leader sees them; empty elsewhere. */
  readonly members: readonly MemberFacts[];
  /**
   * How many more voters may fail before the quorum is lost, or no voter could hold the VIP. Only
   * the leader knows this, so it is null on the other members.
   */
  readonly spareVoters: number | null;
  /** The safety mechanisms that apply to this host, and whether each is active. */
  readonly guards: readonly { readonly name: string; readonly isUp: boolean }[];
  /** This host's own findings, without those that `status` repeats from other members. */
  readonly findings: readonly { readonly code: string; readonly severity: string }[];
  /** When this node's certificate expires, in wall-clock ms. */
  readonly certificateEndsWallMs: number;
  /** No API server has ever been healthy, so none counts as down yet. */
  readonly awaitsFirstServer: boolean;
  readonly vips: readonly VipFacts[];
  /** Absent without pools. */
  readonly services?: ServicesStatus;
  readonly heldServiceVips?: readonly {
    readonly address: string;
    readonly pool: string;
    readonly services: readonly { readonly key: string }[];
  }[];
  readonly bgpSessions?: readonly BgpSession[];
  /** Time until the lease ends by this node's clock; 0 without a lease. */
  readonly leaseRemainingMs: number;
  readonly timing: {
    /** How long a follower promises not to vote after a heartbeat, in the active timing profile. */
    readonly promiseMs: number;
    /** 99.9th percentile of the quorum's ack latency; null without samples. */
    readonly delayMs: number | null;
    readonly changes: number;
  };
  readonly fence: FenceFacts;
  /**
   * Describes the thread that renews the lease while the main thread is busy. `peers` is null if
   * that thread is not running.
   */
  readonly standby: { readonly peers: number | null; readonly renewals: number };
  /** Gratuitous ARP and unsolicited NA frames sent. */
  readonly announcements: number;
  readonly announcementsFailed: number;
  /** Address conflicts: other hosts that claim a held VIP, or reply to the probe before a claim. */
  readonly conflicts: number;
  /** Another host claims a VIP, or another program has configured one on this host. */
  readonly isContested: boolean;
  /** Addresses restored after another program removed them. */
  readonly repairs: number;
  readonly frontends: readonly FrontendFacts[];
  readonly proxyWorkerRestarts: number;
  readonly steeringFailures: number;
}

export interface FenceFacts {
  readonly renewals: number;
  /** How often the fence was found missing or bypassed while this host held a VIP. */
  readonly misses: number;
  /** Leases that expired before this process released the VIP, so that the fence took effect. */
  readonly expiries: number;
  /** Frames that the fence dropped; null if no kernel counter is available. */
  readonly droppedFrames: number | null;
  /** The kinds of fence that are currently installed. */
  readonly installed: readonly string[];
}

export interface RaftFacts {
  readonly isLeader: boolean;
  /** This node is the leader, or has had recent contact with one. */
  readonly hasLeader: boolean;
  readonly term: number;
  readonly commitIndex: number;
  readonly appliedIndex: number;
  /** Members by role: `{ voter: 3, learner: 0, witness: 0 }`. */
  readonly members: Readonly<Record<string, number>>;
  readonly proposals: number;
  /** Changes of leadership that this node saw. */
  readonly leaderChanges: number;
}

export interface MemberFacts {
  readonly name: string;
  readonly role: string;
  readonly isReachable: boolean;
}

export interface VipFacts {
  readonly address: string;
  readonly heldHere: boolean;
  /** How often this node claimed or withdrew it. */
  readonly transitions: number;
  /** Whether it is reachable from here while another node holds it; null if unknown. */
  readonly isReached: boolean | null;
  /** Its downtime, by time window and cause. */
  readonly unanswered: readonly {
    readonly window: string;
    readonly cause: string;
    readonly ms: number;
  }[];
}

export interface FrontendFacts {
  readonly name: string;
  /** It has `dataPath: none`, and so needs no backend. */
  readonly isUnbalanced?: boolean;
  readonly clients: number;
  readonly accepted: number;
  readonly unserved: number;
  readonly overLimit: number;
  readonly connectFailures: number;
  readonly backends: readonly BackendFacts[];
}

export interface BackendFacts {
  readonly name: string;
  readonly failingChecks?: readonly string[];
  readonly state: string;
  readonly connections: number;
  readonly totalConnections: number;
  readonly handshakes?: { readonly started: number; readonly completed: number };
}
