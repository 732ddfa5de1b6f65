/**
 * Decides who may do what. Other members are authorized by the replicated state, and local
 * processes by their user and group. It also checks that the agent has the Linux capabilities that
 * it needs.
 */
import { OperatingError } from '../base/errors.ts';
import { roleOf } from '../cluster/permissions.ts';
import { type ClusterState, memberById } from '../cluster/state/state.ts';
import { missingAmong, rightsIn } from '../linux/process/capabilities.ts';
import { groupId, inGroup, peerCredentials, socketDescriptor } from '../linux/process/peer-cred.ts';
import type { LocalPeerOf } from '../rpc/admin/local-server.ts';
import type { MembershipStatus } from '../rpc/tls/peer-identity.ts';

/** Members of this group have read access to the local socket. */
const READERS_GROUP = 'holdfast';

export function membershipOf(state: ClusterState, id: string): MembershipStatus {
  const member = memberById(state, id);
  if (member !== undefined) {
    const { name, publicKeyHash } = member;
    return { kind: 'member', name, publicKeyHash, role: roleOf(member) };
  }
  if (state.removedIds.includes(id)) return { kind: 'removed' };
  return { kind: 'unknown' };
}

/**
 * The ID of the group that may read through the local socket; null if the host has no such group.
 */
export function readersGid(): number | null {
  return groupId(READERS_GROUP);
}

export const localPeer: LocalPeerOf = (socket) => {
  const descriptor = socketDescriptor(socket);
  if (descriptor === null) return null;
  const peer = peerCredentials(descriptor);
  if (peer.uid === 0 || peer.uid === process.getuid?.()) return { uid: peer.uid, access: 'all' };
  const readers = readersGid();
  const reads = readers !== null && inGroup(peer, readers);
  return { uid: peer.uid, access: reads ? 'read' : 'none' };
};

/** @throws OperatingError `capability-missing` */
export function requireCapabilities(): void {
  const missing = missingAmong(rightsIn());
  if (missing.length === 0) return;
  throw new OperatingError({
    code: 'capability-missing',
    message: `the agent has insufficient privileges: it lacks ${missing.join(', ')}`,
    hint: 'start it as root, or with the packaged systemd unit',
  });
}
