/**
 * Authenticates the peer of a TLS connection from its certificate.
 *
 * A member is identified by its id and by its pinned key, the public key that the replicated state
 * records for it. The issuer and the validity period do not matter, so neither a CA rotation nor a
 * wrong clock can partition the cluster.
 *
 * A peer that is not in the local state may be a leader that joined while this host was down. It is
 * accepted, for Raft only, if a current voter endorsed it. An endorsement is a signature over the
 * peer's key, which the leader that admits a member puts into that member's certificate.
 */
import type { X509Certificate } from 'node:crypto';
import type { Millis } from '../../base/clock.ts';
import type { Role } from '../../cluster/permissions.ts';
import { endorsementOf, isEndorsed } from '../../pki/endorsement.ts';
import {
  inspectNodeCertificate,
  isSignedBy,
  type NodeCertificate,
  type TimeValidity,
  timeValidity,
} from '../../pki/inspect.ts';

/** A node ID's membership according to the replicated state. */
export type MembershipStatus =
  | {
      readonly kind: 'member';
      readonly publicKeyHash: string;
      readonly role: Role;
      readonly name?: string;
    }
  | { readonly kind: 'removed' }
  /** The state does not list the node, so it is accepted only with a voter's endorsement. */
  | { readonly kind: 'unknown' };

export type MembershipLookup = (nodeId: string) => MembershipStatus;

/** Reason codes for counters and logs. */
export type Refusal =
  | 'foreign-ca'
  | 'foreign-cluster'
  | 'not-a-node-certificate'
  | 'removed-member'
  | 'not-a-member'
  | 'unknown-key'
  | 'unexpected-node'
  | 'expired'
  | 'not-yet-valid'
  | 'no-certificate';

export interface PeerIdentity {
  readonly nodeId: string;
  readonly publicKeyHash: string;
  readonly endorsement?: string;
}

export type Judgement =
  | {
      readonly ok: true;
      readonly peer: PeerIdentity;
      /** Whether the local state lists the peer as a member, with this key. */
      readonly known: boolean;
      readonly time: TimeValidity;
      readonly certificate: NodeCertificate;
    }
  | { readonly ok: false; readonly reason: Refusal };

export interface Trust {
  readonly clusterId: string;
  readonly authorities: readonly X509Certificate[];
  readonly wallNowMs: Millis;
}

type Identified = Extract<Judgement, { ok: true }>;

/** Authenticates the client of an inbound connection. */
export function judgeClient(
  certificate: X509Certificate,
  trust: Trust,
  membershipOf: MembershipLookup,
): Judgement {
  return judge(certificate, trust, (client) => {
    const { peer } = client;
    const membership = membershipOf(peer.nodeId);
    if (membership.kind === 'removed') return 'removed-member';
    if (membership.kind === 'member') {
      return membership.publicKeyHash === peer.publicKeyHash ? client : 'unknown-key';
    }
    const isEndorsed = isEndorsedByVoter(peer, trust.clusterId, membershipOf);
    return isEndorsed ? { ...client, known: false } : 'not-a-member';
  });
}

/** Authenticates the server of an outbound connection: it must have the expected id and key. */
export function judgeServer(
  certificate: X509Certificate | undefined,
  trust: Trust,
  expected: PeerIdentity,
): Judgement {
  if (certificate === undefined) return { ok: false, reason: 'no-certificate' };
  return judge(certificate, trust, (server) => {
    if (server.peer.nodeId !== expected.nodeId) return 'unexpected-node';
    return server.peer.publicKeyHash === expected.publicKeyHash ? server : 'unknown-key';
  });
}

/**
 * Whether a current voter has endorsed the peer's key, directly or through a chain of endorsements.
 * An endorsement by a removed member does not count. That rule locks out no real member: a state
 * that records the removal also lists every member that was admitted before it, and a listed member
 * needs no endorsement.
 */
export function isEndorsedByVoter(
  { nodeId: id, publicKeyHash, endorsement = '' }: PeerIdentity,
  clusterId: string,
  membershipOf: MembershipLookup,
): boolean {
  return isEndorsed(endorsement, clusterId, { id, publicKeyHash }, (signer) => {
    const membership = membershipOf(signer.id);
    if (membership.kind === 'unknown') return 'unknown';
    const isVoter = membership.kind === 'member' && membership.role === 'voter';
    return isVoter && membership.publicKeyHash === signer.publicKeyHash ? 'trusted' : 'rejected';
  });
}

function judge(
  certificate: X509Certificate,
  trust: Trust,
  decide: (peer: Identified) => Identified | Refusal,
): Judgement {
  const identified = identify(certificate, trust);
  const result = typeof identified === 'string' ? identified : decide(identified);
  if (typeof result !== 'string') return result;
  const isForeign = result !== 'removed-member' && !hasTrustedIssuer(certificate, trust);
  return { ok: false, reason: isForeign ? 'foreign-ca' : result };
}

function identify(x509: X509Certificate, trust: Trust): Identified | Refusal {
  const certificate = inspectNodeCertificate(x509);
  if (certificate === null) return 'not-a-node-certificate';
  const { clusterId, nodeId, publicKeyHash } = certificate;
  if (clusterId !== trust.clusterId) return 'foreign-cluster';
  return {
    ok: true,
    peer: { nodeId, publicKeyHash, endorsement: endorsementOf(x509) },
    known: true,
    time: timeValidity(certificate, trust.wallNowMs),
    certificate,
  };
}

function hasTrustedIssuer(certificate: X509Certificate, trust: Trust): boolean {
  return trust.authorities.some((authority) => isSignedBy(certificate, authority));
}
