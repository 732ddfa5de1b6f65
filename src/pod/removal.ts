/** Asks the cluster whether it has removed this member, which may have been offline at the time. */
import { FORMAT_VERSION } from '../cluster/state/state.ts';
import { formatEndpoint } from '../config/endpoint.ts';
import { version } from '../config/version.ts';
import { readBootstrapKey } from '../pki/bootstrap-key.ts';
import { readPki } from '../pki/files.ts';
import { IssuerThread } from '../pki/issuer.ts';
import { callPeer } from '../rpc/bootstrap/client.ts';
import { requestAdmission } from '../rpc/join/client.ts';
import { type ClusterRecord, readInvitation } from './objects.ts';
import type { DutyDeps } from './voter-duties.ts';

/**
 * Asks the voters for their lists of members. Only voters that have a quorum count. This member was
 * removed if at least one of them answers, and none of them lists it.
 */
export async function isVoterRemoved(
  { config, paths, clock }: DutyDeps,
  { peers }: Pick<ClusterRecord, 'peers'>,
): Promise<boolean> {
  const key = await readBootstrapKey(paths.pki);
  if (key === null) return false;
  const replies = await Promise.all(peers.map((peer) => callPeer(peer, 'probe', key, clock)));
  const lists = replies.flatMap((reply) =>
    reply.kind === 'member' && reply.quorum && reply.clusterId === config.cluster.id
      ? [reply.members]
      : [],
  );
  return lists.length > 0 && !lists.flat().some(({ name }) => name === config.node.name);
}

/**
 * Whether the cluster has removed this speaker. To find out, the speaker joins again with its
 * existing key. If it is still a member, the join changes nothing and returns its present ID. If it
 * was removed, the join returns a new ID.
 */
export async function isSpeakerRemoved(deps: DutyDeps): Promise<boolean> {
  const { api, settings, config, paths, clock } = deps;
  const invitation = await readInvitation(api, settings.joinSecret);
  if (invitation === null) return false;
  const { peers, caHash, token } = invitation;
  const { name, id } = config.node;
  const request = {
    token,
    name,
    address: config.advertise,
    role: 'speaker',
    csr: await new IssuerThread(clock).call('createRequest', { key: readPki(paths.pki).key, name }),
    version,
    formatVersion: FORMAT_VERSION,
    replace: null,
  } as const;
  let failure: unknown;
  for (const address of peers.map(formatEndpoint)) {
    try {
      return (await requestAdmission({ address, caHash, clock, request })).nodeId !== id;
    } catch (error) {
      failure = error;
    }
  }
  throw failure;
}
