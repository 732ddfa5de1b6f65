/** What an operation requires of the node that handles it: a state, or the leadership. */

import { defined } from '../../base/assert.ts';
import type { Operations } from '../operations.ts';
import { notLeader } from '../refusals.ts';
import { type ClusterState, type Member, memberById } from '../state/state.ts';
import type { ControlPorts } from './ports.ts';

export function stateOf({ node }: ControlPorts): ClusterState {
  return node.view().state;
}

/**
 * The replicated state. Throws `not-leader` on a host that has joined but has not received the
 * state yet, because it would otherwise report an empty cluster.
 */
export function knownState(ports: ControlPorts): ClusterState {
  const { state, selfId, leader, removed } = ports.node.view();
  if (!removed && memberById(state, selfId) === undefined) throw notLeader(state, leader);
  return state;
}

export function requireLeader(ports: ControlPorts): Member {
  const { role, leader, selfId, state } = ports.node.view();
  if (role !== 'leader') throw notLeader(state, leader);
  return defined(memberById(state, selfId), 'the leader among the members');
}

/**
 * Requires that this node leads, and waits until it knows which members are reachable. A new leader
 * takes all of them for unreachable until they have answered a heartbeat.
 */
export async function requireKnowingLeader(ports: ControlPorts): Promise<void> {
  requireLeader(ports);
  await ports.node.membersHeard();
  requireLeader(ports);
}

/** The leader's operations; null if this node is the leader. */
export async function leaderElsewhere(ports: ControlPorts): Promise<Operations | null> {
  const { role, leader, state } = ports.node.view();
  if (role === 'leader') return null;
  const { peer } = ports;
  if (leader === null || peer === null) throw notLeader(state, leader);
  return peer(leader);
}
