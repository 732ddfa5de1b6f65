/**
 * Configuration changes, as pure functions that return a new configuration or throw a
 * `ConfChangeError`. A simple change affects at most one voter, so every old majority overlaps
 * every new one. Larger changes use a joint configuration, which needs a majority of the old
 * (*outgoing*) voters and a majority of the new ones (Raft dissertation, section 4.3).
 *
 * A configuration is determined by each member's target role and by the outgoing voters. A future
 * learner is in `learnersNext` while it is still an outgoing voter, and in `learners` otherwise.
 * Only a joint configuration can have `autoLeave`, which makes the leader end it automatically.
 */
import { unreachable } from '../../base/assert.ts';
import { ConfChangeError } from '../errors.ts';
import type { ConfChange, MemberChange, MemberConfig, NodeId } from '../types.ts';

type Role = 'voter' | 'learner';
type Roles = ReadonlyMap<NodeId, Role | null>;

const roleAfter = { 'add-voter': 'voter', 'add-learner': 'learner', remove: null } as const;

/** Applies `changes` in one step. At most one voter may change, and `config` must not be joint. */
export function simple(config: MemberConfig, changes: readonly MemberChange[]): MemberConfig {
  const next = configOf(targetRoles(config, changes), [], false);
  const added = next.voters.filter((id) => !config.voters.includes(id));
  const removed = config.voters.filter((id) => !next.voters.includes(id));
  if (added.length + removed.length <= 1) return next;
  throw new ConfChangeError('too-many-voters', 'a simple change moves at most one voter');
}

/** Applies `changes`, and keeps the current voters as the outgoing half. */
export function enterJoint(
  config: MemberConfig,
  autoLeave: boolean,
  changes: readonly MemberChange[],
): MemberConfig {
  const next = configOf(targetRoles(config, changes), config.voters, autoLeave);
  if (isJoint(next)) return next;
  throw new ConfChangeError('no-voters', 'a config without voters cannot become joint');
}

/**
 * Ends a joint configuration: the members keep their target roles, and the old voters are dropped.
 */
export function leaveJoint(config: MemberConfig): MemberConfig {
  const roles = rolesOf(config);
  if (isJoint(config)) return configOf(roles, [], false);
  throw new ConfChangeError('not-joint', 'a config that is not joint cannot be left');
}

/** The configuration after `change`. */
export function changed(config: MemberConfig, change: ConfChange): MemberConfig {
  switch (change.mode) {
    case 'simple':
      return simple(config, change.changes);
    case 'joint':
      return enterJoint(config, true, change.changes);
    case 'leave':
      return leaveJoint(config);
    default:
      return unreachable(change.mode);
  }
}

/** Validates and normalizes a configuration from a snapshot or from disk. */
export function restore(config: MemberConfig): MemberConfig {
  return configOf(rolesOf(config), config.votersOutgoing, config.autoLeave);
}

export function isJoint(config: MemberConfig): boolean {
  return config.votersOutgoing.length > 0;
}

/** Throws unless `config` has the form described in this file's header. */
export function checkInvariants(config: MemberConfig): void {
  const { voters, votersOutgoing, learners, learnersNext } = config;
  const misplaced = [...learners, ...learnersNext].find((id) => {
    const wrongList = votersOutgoing.includes(id) ? learners : learnersNext;
    return voters.includes(id) || wrongList.includes(id);
  });
  if (misplaced !== undefined) {
    throw new ConfChangeError('inconsistent', `${misplaced} has conflicting roles`);
  }
  if (config.autoLeave && !isJoint(config)) {
    throw new ConfChangeError('inconsistent', 'autoLeave is set in a config that is not joint');
  }
}

function rolesOf(config: MemberConfig): Roles {
  checkInvariants(config);
  return new Map<NodeId, Role>([
    ...config.voters.map((id) => [id, 'voter'] as const),
    ...[...config.learners, ...config.learnersNext].map((id) => [id, 'learner'] as const),
  ]);
}

/** The last change that names a member decides its role. */
function targetRoles(config: MemberConfig, changes: readonly MemberChange[]): Roles {
  const roles = new Map(rolesOf(config));
  if (isJoint(config)) throw new ConfChangeError('already-joint', 'the config is already joint');
  for (const { id, type } of changes) {
    if (id === '') throw new ConfChangeError('empty-id', 'a change must name a node');
    if (type !== 'update') roles.set(id, roleAfter[type]);
  }
  if (withRole(roles, 'voter').length > 0) return roles;
  throw new ConfChangeError('no-voters', 'the change would leave no voter');
}

function configOf(roles: Roles, outgoing: readonly NodeId[], autoLeave: boolean): MemberConfig {
  const learners = withRole(roles, 'learner');
  return {
    voters: withRole(roles, 'voter'),
    votersOutgoing: [...new Set(outgoing)].sort(),
    learners: learners.filter((id) => !outgoing.includes(id)),
    learnersNext: learners.filter((id) => outgoing.includes(id)),
    autoLeave,
  };
}

function withRole(roles: Roles, role: Role): NodeId[] {
  return [...roles.keys()].filter((id) => roles.get(id) === role).sort();
}
