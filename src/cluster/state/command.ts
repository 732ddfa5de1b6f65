/**
 * Commands, the only way to change the replicated state. The proposer includes every external
 * input, such as the time or a random ID, so that applying a command is deterministic.
 */

import { unreachable } from '../../base/assert.ts';
import type { ConfChange, MemberChange, NodeId } from '../../raft/types.ts';
import type { SetResources } from '../spec/ownership.ts';
import type { Spec } from '../spec/spec.ts';
import { type DemoteMembers, demotionChange } from './demotion.ts';
import type { SetKubernetes } from './kubernetes.ts';
import type { SetLan } from './lan.ts';
import type { SetPaths } from './link-test.ts';
import type { PlaceVips, SetAllocations } from './services.ts';
import type { JoinToken } from './state.ts';

export type Command =
  | { readonly type: 'noop' }
  | {
      readonly type: 'set-spec';
      readonly spec: Spec;
      /**
       * The command is refused unless this is the spec's current revision. Null skips the check.
       */
      readonly expectedRevision: number | null;
    }
  | AddMember
  | { readonly type: 'promote-members'; readonly ids: readonly NodeId[] }
  | DemoteMembers
  | { readonly type: 'remove-member'; readonly id: NodeId }
  | {
      readonly type: 'update-member';
      readonly id: NodeId;
      readonly address: string;
      readonly version: string;
      readonly formatVersion: number;
      readonly certExpires: string;
      readonly macs: readonly string[];
      readonly poolMacs?: readonly string[];
    }
  | SetMember
  | SetAllocations
  | PlaceVips
  | SetKubernetes
  | SetResources
  | SetLan
  | SetPaths
  | RotateCa
  | ConfirmCa
  | { readonly type: 'add-token'; readonly token: JoinToken; readonly nowWallMs: number }
  | { readonly type: 'revoke-token'; readonly id: string };

/** A joiner becomes a learner and consumes one use of its token. */
export interface AddMember {
  readonly type: 'add-member';
  readonly id: NodeId;
  readonly name: string;
  readonly address: string;
  readonly joinsAs: 'voter' | 'witness' | 'speaker';
  readonly publicKeyHash: string;
  readonly version: string;
  readonly formatVersion: number;
  readonly certExpires: string;
  readonly tokenId: string;
  readonly nowWallMs: number;
  /**
   * A member that the joiner replaces. It is removed by the same log entry, so that a crash between
   * two entries cannot leave the cluster a member short. The joiner starts as a learner, so at most
   * one voter changes, and Raft needs no joint configuration.
   */
  readonly replaces?: NodeId;
  /** The replaced member ran on the same host, which may still serve its connections. */
  readonly isSameHost?: true;
  /**
   * A host gets a new member ID each time that it joins. This is the ID that it had the first time.
   * If it is set, the joiner also inherits what is known about the host's Node, endpoints and links
   * (succession.ts). It is set only together with `isSameHost`.
   */
  readonly hostId?: NodeId;
}

/** An operator's settings for a member; null leaves a field unchanged. */
export interface SetMember {
  readonly type: 'set-member';
  readonly id: NodeId;
  readonly priority: number | null;
  readonly address: string | null;
  readonly draining: boolean | null;
  /** Only with `draining: true`. Added in version 13 of the state format. */
  readonly isDrainForced?: true;
}

export interface RotateCa {
  readonly type: 'rotate-ca';
  /** PEM. */
  readonly certificate: string;
  readonly hash: string;
  /**
   * The hash of the CA that is replaced. It must still be the current CA, so that only one of two
   * concurrent rotations succeeds.
   */
  readonly replaces: string;
}

/** A member has switched to the CA with this hash. */
export interface ConfirmCa {
  readonly type: 'confirm-ca';
  readonly id: NodeId;
  readonly hash: string;
}

/** The result of an applied command. A refused one has changed nothing. */
export type CommandResult =
  | { readonly ok: true; readonly index: number; readonly changed: boolean }
  | {
      readonly ok: false;
      readonly code: string;
      readonly message: string;
      readonly hint?: string;
      readonly facts?: Readonly<Record<string, unknown>>;
    };

/** The command's change to the Raft configuration, if any. */
export function confChangeOf(command: Command): ConfChange | null {
  switch (command.type) {
    case 'add-member': {
      const { id, replaces } = command;
      const removal: MemberChange[] =
        replaces === undefined ? [] : [{ type: 'remove', id: replaces }];
      // A learner does not affect the quorum, so at most one voter changes.
      return { mode: 'simple', changes: [...removal, { type: 'add-learner', id }] };
    }
    case 'promote-members':
      // Several learners are promoted in one step, by Raft's joint consensus. Promoting them one by
      // one would pass through an even number of voters.
      return {
        mode: command.ids.length > 1 ? 'joint' : 'simple',
        changes: command.ids.map((id) => ({ type: 'add-voter', id })),
      };
    case 'demote-members':
      return demotionChange(command);
    case 'remove-member':
      return { mode: 'simple', changes: [{ type: 'remove', id: command.id }] };
    case 'noop':
    case 'set-allocations':
    case 'place-vips':
    case 'set-kubernetes':
    case 'set-resources':
    case 'set-lan':
    case 'set-paths':
    case 'set-spec':
    case 'update-member':
    case 'set-member':
    case 'add-token':
    case 'revoke-token':
    case 'rotate-ca':
    case 'confirm-ca':
      return null;
    default:
      return unreachable(command);
  }
}
