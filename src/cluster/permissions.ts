/**
 * What each role may send to a member. Anything that is not listed is denied. The role that counts
 * is the one with which a member joined, so neither a promotion nor a removal gives the member more
 * permissions. See docs/design/security.md.
 */
import type { MessageType } from '../raft/message.ts';
import type { Member } from './state/state.ts';

/** The kinds of access. Each admin operation requires one of them (rpc/admin/operations.ts). */
export type Access =
  | 'read'
  /** Changes the cluster or a host, or exports the whole state. */
  | 'change'
  /** Changes the member record that the request names. */
  | 'change-member'
  /** An agent's request about itself, or a join that it forwards. */
  | 'agent'
  /** An agent's report on the VIPs' reachability, or its request for a probe or a check. */
  | 'observe'
  /** A leader's instruction that changes how a member forwards traffic. */
  | 'voter'
  | 'secrets';

interface Permissions {
  /** `acks`: only replies to the current term's heartbeats and appends. */
  readonly raft?: 'all' | 'acks';
  readonly standby?: true;
  /**
   * `change-self` permits the operations of `change-member`, but only on the caller's own record.
   */
  readonly admin?: readonly (Access | 'change-self')[];
}

const table = {
  voter: {
    raft: 'all',
    standby: true,
    admin: ['read', 'change', 'change-member', 'agent', 'observe', 'voter', 'secrets'],
  },
  witness: {
    raft: 'all',
    standby: true,
    admin: ['read', 'change', 'change-member', 'agent', 'observe'],
  },
  'restricted-witness': {
    raft: 'all',
    standby: true,
    admin: ['read', 'change-self', 'agent', 'observe'],
  },
  speaker: { raft: 'acks', admin: ['read', 'change-self', 'agent'] },
  /**
   * A peer that has a valid certificate, but is not listed in this member's state. Its Raft
   * messages are accepted because it may be a leader that joined while this member was away.
   */
  guest: { raft: 'all' },
  /** Local users: root, and the group `holdfast`. */
  root: { admin: ['read', 'change', 'change-member'] },
  reader: { admin: ['read'] },
  /** Any other local user, and a removed member. */
  nobody: {},
} as const satisfies Record<string, Permissions>;

export type Role = keyof typeof table;

const permissions: Readonly<Record<Role, Permissions>> = table;

export function roleOf({ joinsAs, restricted }: Pick<Member, 'joinsAs' | 'restricted'>): Role {
  return joinsAs === 'witness' && restricted ? 'restricted-witness' : joinsAs;
}

export function maySend(role: Role, type: MessageType): boolean {
  const { raft } = permissions[role];
  const isAck = type === 'heartbeat-reply' || type === 'append-reply';
  return raft === 'all' || (raft === 'acks' && isAck);
}

/** Whether the role takes part in elections, so that its term and its log can be believed. */
export function isTrustedWithRaft(role: Role): boolean {
  return permissions[role].raft === 'all';
}

export function mayUseStandby(role: Role): boolean {
  return permissions[role].standby === true;
}

/** @param isSelf whether the request names the caller's own member record */
export function mayCall(role: Role, access: Access, isSelf = false): boolean {
  const { admin = [] } = permissions[role];
  if (admin.includes(access)) return true;
  return access === 'change-member' && isSelf && admin.includes('change-self');
}
