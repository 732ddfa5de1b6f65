/**
 * Decides what a starting pod does with the member data that it finds on its host. A speaker's data
 * may be deleted at any time, because a speaker can simply join again. A voter's data is deleted
 * only if no agent has used it, or if its member has been removed. Pure.
 *
 * The *record* is the ConfigMap `holdfast-cluster`, which names the cluster that the pods belong
 * to.
 */
import type { PodRole } from './settings.ts';

export interface HostData {
  readonly role: 'voter' | 'witness' | 'speaker';
  readonly clusterId: string;
  /** The agent has not run on this data yet. */
  readonly isUnused: boolean;
  /** The cluster has removed this member. */
  readonly hasLeft: boolean;
  /** This host still has the address that the member advertises. */
  readonly hasAddress: boolean;
}

/**
 * The ID of the Holdfast cluster as stored in Kubernetes. A voter reads it from the record, and a
 * speaker from the Secret with which it joins.
 */
export type Recorded =
  /** The ID is null in a Secret that an operator has made for a cluster outside Kubernetes. */
  | { readonly kind: 'cluster'; readonly clusterId: string | null }
  | { readonly kind: 'absent' }
  | { readonly kind: 'unreachable'; readonly reason: string };

export type StartStep =
  | { readonly kind: 'run' }
  /** Create the record, then decide again. */
  | { readonly kind: 'record' }
  | { readonly kind: 'wipe' | 'wait' | 'refuse'; readonly reason: string };

export function startStep(role: PodRole, data: HostData, recorded: Recorded): StartStep {
  if (data.hasLeft) return { kind: 'wipe', reason: 'this member was removed from its cluster' };
  if (data.role === 'speaker') return withSpeakerData(role, data, recorded);
  if (data.isUnused && role === 'speaker') return { kind: 'wipe', reason: 'it is a speaker now' };
  if (recorded.kind === 'unreachable') {
    // Two hosts may each have created a cluster, and only the first to write the record keeps its
    // cluster. If no agent has used the data yet, this host may be the loser, so it waits until it
    // can read the record. Data that an agent has used has already passed that check.
    return data.isUnused ? { kind: 'wait', reason: recorded.reason } : { kind: 'run' };
  }
  if (recorded.kind === 'absent') return { kind: role === 'voter' ? 'record' : 'run' };
  if (recorded.clusterId === data.clusterId) return { kind: 'run' };
  if (data.isUnused) return { kind: 'wipe', reason: 'another host has created the cluster' };
  const other = recorded.clusterId === null ? 'another one' : `cluster ${recorded.clusterId}`;
  return {
    kind: 'refuse',
    reason: `this host is a voter of cluster ${data.clusterId}, but Kubernetes names ${other}`,
  };
}

function withSpeakerData(role: PodRole, data: HostData, recorded: Recorded): StartStep {
  if (role === 'speaker') {
    const named = recorded.kind === 'cluster' ? recorded.clusterId : null;
    if (named !== null && named !== data.clusterId) {
      return { kind: 'wipe', reason: `the cluster is now ${named}` };
    }
    const canRejoin = recorded.kind === 'cluster';
    if (!data.hasAddress && canRejoin) return { kind: 'wipe', reason: 'its address has changed' };
    return { kind: 'run' };
  }
  if (recorded.kind === 'cluster') return { kind: 'wipe', reason: 'it is a voter now' };
  if (recorded.kind === 'unreachable') return { kind: 'wait', reason: recorded.reason };
  // The pod is a voter, the host has a speaker's data, and there is no record. That data is this
  // host's only sign that a cluster exists. It is kept, because without it the pod might create a
  // second cluster.
  return {
    kind: 'refuse',
    reason: `this host is a speaker of cluster ${data.clusterId}, which no voter has recorded`,
  };
}
