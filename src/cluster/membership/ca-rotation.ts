/** CA rotation requests: starting a rotation, reporting its progress, and sharing the new key. */
import { OperatingError } from '../../base/errors.ts';
import type { ClusterNode } from '../node/node.ts';
import type { CaStatus, MemberCaRequest, RotateCaRequest } from '../operations.ts';
import type { CertificateSigner } from '../ports.ts';
import { type ClusterState, memberById } from '../state/state.ts';

const MAX_CERTIFICATE_CHARS = 32 * 1024;

/** The progress of the latest rotation. Reachability is known only on the leader. */
export function caStatus(node: ClusterNode, signer: CertificateSigner): CaStatus {
  const { state, selfId } = node.view();
  const { peers } = node.raftStatus();
  const { ca } = state;
  return {
    caHash: ca?.hash ?? signer.caHash,
    memberRemoved: ca !== undefined && ca.lastRemovedId !== (state.removedIds.at(-1) ?? ''),
    members: state.members.map(({ id, name }) => ({
      name,
      current: ca?.confirmedIds.includes(id) ?? true,
      reachable: id === selfId || peers.some((peer) => peer.id === id && peer.recentlyActive),
    })),
  };
}

/** @throws OperatingError (as a rejection) bad-request, ca-changed, and those of a proposal */
export async function rotateCa(node: ClusterNode, request: RotateCaRequest): Promise<void> {
  const { certificate, hash, replaces } = request;
  const areHashes = [hash, replaces].every((each) => /^sha256:[0-9a-f]{64}$/.test(each));
  if (!areHashes || certificate.length > MAX_CERTIFICATE_CHARS) {
    throw new OperatingError({
      code: 'bad-request',
      message: 'the CA certificate is too long or its hash is malformed; nothing was changed',
    });
  }
  await node.propose({ type: 'rotate-ca', certificate, hash, replaces });
}

/**
 * Returns the private key of the CA that a voter asks for. This member refuses if, in its own
 * state, that CA is not the current one. Its state may then be outdated, and may still list a host
 * that was removed before the CA was rotated. That host must not get the new key.
 *
 * @throws OperatingError `permission-denied`, `ca-key-missing`
 */
export function caKeyFor(
  state: ClusterState,
  signer: CertificateSigner,
  { nodeId, hash }: MemberCaRequest,
): string {
  if (memberById(state, nodeId)?.joinsAs !== 'voter') {
    throw new OperatingError({
      code: 'permission-denied',
      message: 'only voters receive the CA key',
    });
  }
  const isCurrent = hash === signer.caHash && hash === (state.ca?.hash ?? hash);
  if (isCurrent && signer.caKey !== null) return signer.caKey;
  throw new OperatingError({
    code: 'ca-key-missing',
    message: 'this member does not have the key of the requested CA',
  });
}
