/**
 * Restarts a cluster with one voter, which begins a new "epoch". That voter is the survivor of a
 * permanently lost quorum, or a host that restores a saved snapshot of the cluster's state. All
 * other members are removed, and their IDs are refused from then on.
 *
 * If those members still ran, they could elect their own leader and hold the same VIPs. This host
 * cannot verify that they are shut down, so the operator must confirm it by naming them in the flag
 * `--fenced`.
 */
import { OperatingError } from '../../base/errors.ts';
import { type Entry, emptyConfig, type NodeId, type Snapshot } from '../../raft/types.ts';
import { encodeState } from './codec.ts';
import { withoutSpeakers } from './roles.ts';
import {
  type ClusterState,
  MAX_REMOVED_IDS,
  type Member,
  memberById,
  withoutDrainMarks,
} from './state.ts';
import { replay } from './state-machine.ts';

/** The log of a stopped node. */
export interface LogAtRest {
  readonly term: number;
  readonly commit: number;
  readonly snapshot: Snapshot | undefined;
  readonly entries: readonly Entry[];
}

export interface Survivor {
  readonly state: ClusterState;
  readonly self: Member;
  /**
   * The log position at which the new epoch starts. It is after every index and term that this node
   * has seen.
   */
  readonly at: { readonly index: number; readonly term: number };
}

/**
 * The cluster's state according to the log of the survivor `selfId`. Entries that the survivor does
 * not know to be committed are applied too, because the members that were lost may have committed
 * them.
 *
 * @throws OperatingError `nothing-known`, `removed-member`, `witness`, `speaker`
 */
export function survivorOf(log: LogAtRest, selfId: NodeId): Survivor {
  const { snapshot, entries, commit } = log;
  if (snapshot === undefined || snapshot.meta.index === 0) throw nothingKnown();
  const committed = replay(
    snapshot,
    entries.filter(({ index }) => index <= commit),
  );
  if (memberById(committed, selfId) === undefined) throw wasRemoved();
  const whole = replay(snapshot, entries);
  // If the entries that may be uncommitted remove the survivor itself, use only the committed ones.
  const state = memberById(whole, selfId) === undefined ? committed : whole;
  const self = memberById(state, selfId);
  if (self === undefined) throw wasRemoved();
  if (self.joinsAs !== 'voter') throw notAVoter(self);
  const last = entries.at(-1) ?? snapshot.meta;
  return { state, self, at: { index: last.index + 1, term: Math.max(last.term, log.term) + 1 } };
}

/**
 * The first snapshot of the new epoch. The removed members' MACs are deliberately forgotten. If one
 * of those hosts is still running and answers for the VIP, the survivor then takes it for a foreign
 * host with a conflicting address, and does not claim the VIP.
 */
export function newEpoch({ state, self, at }: Survivor, clusterId = state.clusterId): Snapshot {
  const gone = state.members.filter(({ id }) => id !== self.id);
  const removed = new Set([...state.removedIds, ...gone.map(({ id }) => id)]);
  removed.delete(self.id);
  const alone: Member = {
    ...self,
    role: 'voter',
    joinsAs: 'voter',
    draining: false,
    joinedIndex: at.index,
  };
  const names = gone.map(({ name }) => name).filter((name) => name !== self.name);
  const { services } = state;
  // `nodeIds` lists the members that are Kubernetes Nodes. Unless it is empty, only those members
  // may hold Service VIPs. So the removed members are dropped from it: a list of only removed
  // members would keep the survivor from holding any.
  const nodeIds = services?.nodeIds.filter((id) => id === self.id) ?? [];
  return {
    meta: { ...at, config: { ...emptyConfig, voters: [self.id] } },
    data: encodeState({
      ...state,
      clusterId,
      spec: withoutDrainMarks(state.spec, names),
      specRevision: at.index,
      members: [alone],
      ...(services && { services: { ...services, nodeIds } }),
      removedIds: [...removed].slice(-MAX_REMOVED_IDS),
    }),
  };
}

/**
 * Refuses unless `fenced`, the members that the operator confirms to be shut down, names exactly
 * the members other than `selfName`. Speakers may be left out.
 *
 * @throws OperatingError `not-all-fenced`
 */
export function checkFenced(
  members: readonly Member[],
  selfName: string,
  fenced: readonly string[],
): void {
  // Speakers need not be shut down: without a leader, their grants expire.
  const others = withoutSpeakers(members)
    .map(({ name }) => name)
    .filter((name) => name !== selfName);
  const missing = others.filter((name) => !fenced.includes(name));
  const strange = fenced.filter(
    (name) => name === selfName || !members.some((each) => each.name === name),
  );
  if (missing.length === 0 && strange.length === 0) return;
  const problems = [
    ...(missing.length > 0 ? [`it leaves out ${missing.join(', ')}`] : []),
    ...(strange.length > 0 ? [`${strange.join(', ')} is not one of the other members`] : []),
  ];
  throw new OperatingError({
    code: 'not-all-fenced',
    message:
      `--fenced must name exactly the other members (${others.join(', ') || 'none'}): ` +
      problems.join('; '),
    hint: 'shut all of them down permanently, then list them all; nothing was changed',
  });
}

function nothingKnown(): OperatingError {
  return new OperatingError({
    code: 'nothing-known',
    message: 'this node never received the state of its cluster, so it cannot be used for recovery',
    hint: 'recover on a host that was a voter, or restore a snapshot',
  });
}

function wasRemoved(): OperatingError {
  return new OperatingError({
    code: 'removed-member',
    message: 'this node is no longer a member of its cluster',
    hint: 'wipe it with `holdfast reset --yes`, then join again',
  });
}

function notAVoter({ name, joinsAs }: Member): OperatingError {
  return new OperatingError({
    code: joinsAs,
    message: `${name} is a ${joinsAs}: it has no CA key and cannot hold the control-plane VIP`,
    hint: 'recover on a voter, or restore a snapshot on a new host',
  });
}
