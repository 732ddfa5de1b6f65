/**
 * The replicated state. It is immutable, so code that keeps a reference to it sees consistent
 * values even while later commands are applied.
 */

import type { NodeId } from '../../raft/types.ts';
import type { Spec } from '../spec/spec.ts';
import type { KubernetesConnection } from './kubernetes.ts';
import type { LanState } from './lan.ts';
import type { LinkPaths } from './link-test.ts';
import type { ServiceState } from './services.ts';

/**
 * The newest format of commands and state that this version understands. Raised whenever an older
 * version would misread what this one writes.
 */
export const FORMAT_VERSION = 13;

/**
 * This version reads data of every format, but labels all that it writes with at least this one. A
 * member that supports only an older format would drop the fields that it does not know, and its
 * state would silently diverge. The label makes it exit instead.
 */
export const OLDEST_WRITTEN_FORMAT = 13;

/** The most members apart from speakers. This is enough for any one control plane. */
export const MAX_MEMBERS = 16;
/** In addition to {@link MAX_MEMBERS}. */
export const MAX_SPEAKERS = 100;
/** Includes expired and revoked tokens, which are deleted a week after their expiry. */
export const MAX_TOKENS = 256;
/**
 * How many IDs of removed members are remembered. IDs are random 64-bit numbers, so the oldest can
 * be forgotten without a risk of reuse.
 */
export const MAX_REMOVED_IDS = 1024;
/**
 * How many MACs of removed members are remembered. They are kept because switches and neighbors may
 * still answer with them.
 */
export const MAX_REMOVED_MACS = 256;

export type MemberRole = 'voter' | 'learner' | 'witness' | 'speaker';

export interface Member {
  readonly id: NodeId;
  readonly name: string;
  /** `host:port` of its gRPC listener. */
  readonly address: string;
  readonly role: MemberRole;
  /** What a learner becomes when it is promoted. A speaker has its role from the start. */
  readonly joinsAs: 'voter' | 'witness' | 'speaker';
  /** Lower-case hex SHA-256 of the public key that authenticates the member. */
  readonly publicKeyHash: string;
  /** Higher is preferred as leader. */
  readonly priority: number;
  /** While set, it holds no VIP, apart from the Service VIPs that no other member can serve. */
  readonly draining: boolean;
  /**
   * With `draining`: it does not hold those Service VIPs either. Added in version 13 of the state
   * format.
   */
  readonly isDrainForced?: true;
  readonly version: string;
  readonly formatVersion: number;
  /** RFC 3339; empty while unknown. */
  readonly certExpires: string;
  /** `aa:bb:cc:dd:ee:ff` of its VIP interfaces. */
  readonly macs: readonly string[];
  /**
   * Those of `macs` that the `relay` data path does not use. Normally these are the MACs of
   * interfaces that only pools use, and of the ports of bonds. While nftables does not work on the
   * host, all of `macs` are listed. Absent if there are none.
   */
  readonly poolMacs?: readonly string[];
  /** Log index at which it was added. */
  readonly joinedIndex: number;
  /** Joined with a witness token, so it may not administer the cluster. */
  readonly restricted?: true;
  /**
   * Set on a voter that was demoted to a learner. It names the member that was promoted in its
   * place, and that is to give the vote back later.
   */
  readonly replacedBy?: NodeId;
  /**
   * Set if this member took the place of a speaker on the same host. It is the member ID that the
   * host had when it first joined.
   */
  readonly hostId?: NodeId;
}

export interface JoinToken {
  readonly id: string;
  /** Hex SHA-256 of the whole token. */
  readonly secretHash: string;
  readonly expiresWallMs: number;
  readonly usesLeft: number | null;
  readonly description: string;
  /** Kept after revocation, so that a joiner's error says "revoked" rather than "unknown". */
  readonly revoked: boolean;
}

/** The CA that every member must switch to. */
export interface RotatedCa {
  /** PEM. */
  readonly certificate: string;
  readonly hash: string;
  /** Members that have switched. */
  readonly confirmedIds: readonly NodeId[];
  /**
   * The last item of `removedIds` when the rotation began, or empty if there was none. It shows
   * whether a member has been removed since.
   */
  readonly lastRemovedId: NodeId;
}

export interface ClusterState {
  readonly clusterId: string;
  readonly clusterName: string;
  readonly spec: Spec;
  /** Log index of the command that wrote the spec. */
  readonly specRevision: number;
  /** In the order of joining. */
  readonly members: readonly Member[];
  readonly removedIds: readonly NodeId[];
  readonly removedMacs: readonly string[];
  readonly tokens: readonly JoinToken[];
  /** Absent until the first rotation. */
  readonly ca?: RotatedCa;
  /** Absent until Service VIPs are used. */
  readonly services?: ServiceState;
  /** Absent unless connected. */
  readonly kubernetes?: KubernetesConnection;
  /** Absent without DHCP leases and port mappings. */
  readonly lan?: LanState;
  /** Absent until the first link self-test. */
  readonly paths?: readonly LinkPaths[];
}

export const emptyState: ClusterState = {
  clusterId: '',
  clusterName: '',
  spec: { timing: 'auto', vips: [], frontends: [] },
  specRevision: 0,
  members: [],
  removedIds: [],
  removedMacs: [],
  tokens: [],
};

export function memberById(state: ClusterState, id: NodeId): Member | undefined {
  return state.members.find((member) => member.id === id);
}

/**
 * The member's name, or else its ID: a member's message may arrive before the state that names it.
 */
export function memberName(state: ClusterState, id: NodeId): string {
  return memberById(state, id)?.name ?? id;
}

export function memberByName(state: ClusterState, name: string): Member | undefined {
  return state.members.find((member) => member.name === name);
}

/**
 * The state format that the cluster may use, which is the newest that all members understand. Data
 * of an old release still lists its members with their old formats, until each reports its new one.
 * Those reports are commands too, so the result is never below {@link OLDEST_WRITTEN_FORMAT}.
 */
export function clusterFormatVersion(state: ClusterState): number {
  const common = state.members.reduce(
    (lowest, member) => Math.min(lowest, member.formatVersion),
    FORMAT_VERSION,
  );
  return Math.max(common, OLDEST_WRITTEN_FORMAT);
}

/**
 * Removes the names of departed members from each frontend's `drainedMembers`, so that a later
 * member of the same name does not start out drained. Returns `spec` itself if nothing changes.
 */
export function withoutDrainMarks(spec: Spec, names: readonly string[]): Spec {
  const isMarked = (name: string): boolean => names.includes(name);
  if (!spec.frontends.some((each) => each.backends.drainedMembers.some(isMarked))) return spec;
  return {
    ...spec,
    frontends: spec.frontends.map((each) => ({
      ...each,
      backends: {
        ...each.backends,
        drainedMembers: each.backends.drainedMembers.filter((name) => !isMarked(name)),
      },
    })),
  };
}
