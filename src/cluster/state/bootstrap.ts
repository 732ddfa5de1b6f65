/** The initial snapshots: a new cluster's, whose only voter is its founder, and a joiner's. */
import { emptyConfig, type NodeId, type Snapshot } from '../../raft/types.ts';
import type { AdmitResult } from '../operations.ts';
import type { Spec } from '../spec/spec.ts';
import { encodeState } from './codec.ts';
import { emptyState, FORMAT_VERSION, type JoinToken, type Member } from './state.ts';

export interface Founder {
  readonly id: NodeId;
  readonly name: string;
  /** `host:port`. */
  readonly address: string;
  readonly publicKeyHash: string;
  readonly version: string;
  /** RFC 3339. */
  readonly certExpires: string;
}

export interface ClusterInit {
  readonly clusterId: string;
  readonly clusterName: string;
  readonly spec: Spec;
  readonly founder: Founder;
  readonly tokens: readonly JoinToken[];
}

/** Written by `init`. The new cluster's log begins after it. */
export function bootstrapSnapshot(init: ClusterInit): Snapshot {
  const { founder, spec, tokens, clusterId, clusterName } = init;
  const index = 1;
  const member: Member = {
    ...founder,
    role: 'voter',
    joinsAs: 'voter',
    priority: 0,
    draining: false,
    formatVersion: FORMAT_VERSION,
    macs: [],
    joinedIndex: index,
  };
  return {
    meta: { index, term: 1, config: { ...emptyConfig, voters: [founder.id] } },
    data: encodeState({
      ...emptyState,
      clusterId,
      clusterName,
      spec,
      specRevision: index,
      members: [member],
      tokens,
    }),
  };
}

/**
 * The snapshot with which a joining host starts. It only lists the peers that the joiner may trust.
 * It has index 0, so the leader's first snapshot replaces it. The joiner is not listed in it, and
 * learns of its own membership from the leader's log.
 */
export function joinerSnapshot(admitted: AdmitResult): Snapshot {
  const members = admitted.members.map(
    (peer): Member => ({
      ...peer,
      role: 'voter',
      joinsAs: 'voter',
      priority: 0,
      draining: false,
      version: '',
      formatVersion: admitted.formatVersion,
      certExpires: '',
      macs: [],
      joinedIndex: 0,
    }),
  );
  const { clusterId, clusterName } = admitted;
  return {
    meta: { index: 0, term: 0, config: emptyConfig },
    data: encodeState({ ...emptyState, clusterId, clusterName, members }),
  };
}
