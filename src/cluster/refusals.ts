/** Errors that several operations share. */
import { OperatingError } from '../base/errors.ts';
import type { NodeId } from '../raft/types.ts';
import type { Command } from './state/command.ts';
import { type ClusterState, memberById } from './state/state.ts';

/** `facts.leader` is `{ id, name, address }`, or null if no leader is known. */
export function notLeader(state: ClusterState, leader: NodeId | null): OperatingError {
  const member = leader === null ? undefined : memberById(state, leader);
  return new OperatingError({
    code: 'not-leader',
    message:
      member === undefined
        ? 'no leader is known at the moment, so nothing can be changed'
        : `this node is not the leader; ${member.name} is`,
    hint:
      member === undefined
        ? 'see `holdfast status`: more than half of the voters must run and reach each other'
        : `send the request to ${member.name} at ${member.address}`,
    facts: {
      leader:
        member === undefined ? null : { id: member.id, name: member.name, address: member.address },
    },
  });
}

/** A proposal timed out. It may still take effect. */
export function noQuorum(timeoutMs: number): OperatingError {
  return new OperatingError({
    code: 'no-quorum',
    message: `the quorum did not answer within ${timeoutMs / 1000} s; the change may still happen`,
    hint: 'see `holdfast status`: more than half of the voters must run and reach each other',
  });
}

export function wouldLoseQuorum(
  name: string,
  absences: readonly string[],
  hint: string,
): OperatingError {
  return new OperatingError({
    code: 'would-lose-quorum',
    message: `without ${name} the cluster would lose quorum and the VIP: ${absences.join(', ')}`,
    hint,
  });
}

export function nodeStopped(): OperatingError {
  return new OperatingError({
    code: 'node-stopped',
    message: 'the agent is stopping',
    hint: 'try again in a moment',
  });
}

/** Leadership did not move. */
export function transferRefused(reason: string): OperatingError {
  return new OperatingError({
    code: 'transfer-refused',
    message: `leadership was not transferred: ${reason}`,
    hint: 'see `holdfast status` for which voters are up and eligible',
  });
}

/**
 * The error for a command that an older member does not know. That member would stop if the command
 * reached its log.
 */
export function versionTooLow(command: Command, version: number): OperatingError {
  return new OperatingError({
    code: 'version-too-low',
    message: `${command.type} needs a newer version on every member (the oldest is at ${version})`,
    hint: 'upgrade all members first; see `holdfast member list`',
  });
}
