/** The leader's side of `join`: checks the token, adds a learner and signs its certificate. */

import type { Clock } from '../../base/clock.ts';
import { OperatingError } from '../../base/errors.ts';
import { parseIp } from '../../base/ip.ts';
import { hostOf } from '../assign.ts';
import type { ClusterNode } from '../node/node.ts';
import type { AdmitRequest, AdmitResult } from '../operations.ts';
import type { CertificateSigner, Crypto } from '../ports.ts';
import { wouldLoseQuorum } from '../refusals.ts';
import { badRequest, checkVersion, versionPattern } from '../requests.ts';
import { memberConflict } from '../state/apply.ts';
import type { AddMember } from '../state/command.ts';
import { votes, withoutSpeakers } from '../state/roles.ts';
import {
  type ClusterState,
  clusterFormatVersion,
  type Member,
  memberByName,
} from '../state/state.ts';
import { hostIdOf } from '../state/succession.ts';
import { authenticateToken, tokenRole } from '../state/tokens.ts';
import type { LocalFacts } from '../status/local-facts.ts';
import { isSameHost, refuseForeignHost } from './member-hosts.ts';
import { repairDelayMs } from './promotion.ts';
import { knownVoters, survivalOfRemoval } from './survival.ts';

/**
 * The timeout for adding a member. It is long because membership changes are applied one at a time,
 * so a join may have to wait for several others.
 */
const ADMIT_TIMEOUT_MS = 9_000;

const namePattern = /^[a-zA-Z0-9]([a-zA-Z0-9.-]{0,61}[a-zA-Z0-9])?$/;
const MAX_CSR_CHARS = 16 * 1024;

export interface AdmissionPorts {
  readonly node: ClusterNode;
  readonly clock: Clock;
  readonly crypto: Crypto;
  readonly signer: CertificateSigner;
  readonly localFacts?: () => Pick<LocalFacts, 'awaitsFirstServer'>;
}

/**
 * @throws OperatingError (as a rejection) not-leader, bad-request, token-*, name-taken, key-taken,
 *   address-taken, too-many-members, version-too-old, and those of a proposal.
 */
export async function admit(ports: AdmissionPorts, request: AdmitRequest): Promise<AdmitResult> {
  const { node, clock, crypto, signer } = ports;
  const view = node.view();
  checkShape(request);
  if (signer.caKey === null) throw cannotSign();
  // The leader's clock is checked first, because a clock that is far behind would accept expired
  // tokens.
  signer.checkClock?.();
  const token = authenticateToken(crypto, view.state, request.token, clock.wallNow());
  checkRole(view.state, request);
  checkVersion(request.formatVersion, clusterFormatVersion(view.state));
  refuseVipAsAddress(view.state, request.address);
  const publicKeyHash = await signer.publicKeyHashOf(request.csr);
  const replaced = memberToReplace(node, request, publicKeyHash);
  const others = view.state.members.filter((it) => it !== replaced && it.name !== request.name);
  // A speaker may not have the same IP address as another member, even with a different port. If
  // the port is the same too, this check is skipped. That is a conflict for a joiner of any role,
  // and a later check reports it with a message of its own.
  if (!others.some(({ address }) => address === request.address))
    refuseForeignHost(request.role, request.address, others);
  // A speaker becomes a voter by joining again, as the replacement of its own old membership. The
  // Raft command then records that the old and the new member are the same host, so that the
  // connections through that host are kept during the change.
  const staysOnHost =
    replaced?.joinsAs === 'speaker' && isSameHost(replaced.address, request.address);

  const joiner: AddMember = {
    type: 'add-member',
    id: crypto.randomHex(8),
    name: request.name,
    address: request.address,
    joinsAs: request.role,
    publicKeyHash,
    version: request.version,
    formatVersion: request.formatVersion,
    certExpires: '',
    tokenId: token.id,
    nowWallMs: clock.wallNow(),
    ...(replaced === null ? {} : { replaces: replaced.id }),
    ...(staysOnHost && { isSameHost: true, hostId: hostIdOf(replaced) }),
  };
  await freeCapacity(node, request, joiner);
  // If a member already has this public key, the join may be a retry of one that has succeeded. The
  // command is proposed even then, because that is decided only when the command is applied from
  // the Raft log.
  const { changed } = await node.propose(joiner, ADMIT_TIMEOUT_MS);
  return answer(ports, request, { changed, publicKeyHash });
}

async function answer(
  ports: AdmissionPorts,
  request: AdmitRequest,
  outcome: { readonly changed: boolean; readonly publicKeyHash: string },
): Promise<AdmitResult> {
  const { signer } = ports;
  const { state } = ports.node.view();
  const member = memberByName(state, request.name);
  if (member === undefined || member.publicKeyHash !== outcome.publicKeyHash) {
    throw badRequest(`the member ${request.name} was removed while it was joining`);
  }
  const { clusterId, clusterName, spec } = state;
  // The CA is read in the same turn in which the signing starts. The reply thus has the CA that
  // signed the certificate, even if the CA is rotated meanwhile.
  const { caCertificate, caKey } = signer;
  const certificate = await signer.sign({
    csr: request.csr,
    clusterId,
    nodeId: member.id,
    name: member.name,
    admits: member,
  });
  return {
    clusterId,
    clusterName,
    nodeId: member.id,
    certificate,
    caCertificate,
    caKey: member.joinsAs === 'voter' && request.role === 'voter' ? caKey : null,
    vips: spec.vips,
    // The joining host trusts these members as voters until it has received the replicated state.
    members: withoutSpeakers(state.members)
      .filter((each) => each.id !== member.id)
      .map(({ id, name, address, publicKeyHash }) => ({ id, name, address, publicKeyHash })),
    already: !outcome.changed,
    formatVersion: clusterFormatVersion(state),
    ...(ports.localFacts?.().awaitsFirstServer === true ? { awaitsFirstServer: true } : {}),
  };
}

/** The member that the joiner replaces; null if none, or if an earlier attempt has replaced it. */
function memberToReplace(
  node: ClusterNode,
  { name, replace }: AdmitRequest,
  keyHash: string,
): Member | null {
  const { state, selfId } = node.view();
  if (replace === null || memberByName(state, name)?.publicKeyHash === keyHash) return null;
  const replaced = memberByName(state, replace);
  if (replaced === undefined) throw unknownReplacement(state, replace);
  if (replaced.id === selfId) {
    throw badRequest(`${replace} is the current leader and cannot be replaced`);
  }
  const status = node.raftStatus();
  const peer = status.peers.find((each) => each.id === replaced.id);
  if (peer?.recentlyActive === true) {
    throw new OperatingError({
      code: 'member-alive',
      message: `${replace} is alive at ${replaced.address}; nothing was changed`,
      hint: `stop its agent first, or remove it with \`holdfast member remove ${replace}\``,
    });
  }
  const { spareVotes, absences } = survivalOfRemoval(knownVoters(node), replaced.id);
  if (votes(replaced) && spareVotes < 0) {
    throw wouldLoseQuorum(replace, absences, 'restore those voters first');
  }
  return replaced;
}

/**
 * Checks that the joining host does not conflict with the members, as by its name or because the
 * cluster is full. If removing one unreachable learner resolves the conflict, removes that learner.
 *
 * @throws OperatingError the conflict, if it remains
 */
async function freeCapacity(
  node: ClusterNode,
  request: AdmitRequest,
  joiner: AddMember,
): Promise<void> {
  const conflictWithout = (removed?: string) => {
    const { state } = node.view();
    const members = state.members.filter(({ id }) => id !== joiner.replaces && id !== removed);
    const conflict = memberConflict({ ...state, members }, joiner);
    return conflict === 'already' ? null : conflict;
  };
  const conflict = conflictWithout();
  if (conflict === null) return;
  const learner = await learnerInTheWay(node, request, conflict.code);
  if (learner === undefined || conflictWithout(learner.id) !== null) {
    throw new OperatingError(conflict);
  }
  await node.propose({ type: 'remove-member', id: learner.id }, ADMIT_TIMEOUT_MS);
}

/**
 * Finds an unreachable learner that keeps a new voter from joining, so that it can be removed. Such
 * learners are left behind by machines that were deleted, and without Kubernetes nothing else
 * removes them. There are two cases:
 * - The cluster is full. The oldest unreachable learner is chosen.
 * - The joining host replaces the member at its address, but its name belongs to an unreachable
 *   learner. That learner is chosen.
 */
async function learnerInTheWay(
  node: ClusterNode,
  { role, name, replace }: AdmitRequest,
  conflict: string,
): Promise<Member | undefined> {
  const needsName = conflict === 'name-taken' && replace !== null;
  if (role !== 'voter' || !(needsName || conflict === 'too-many-members')) return undefined;
  await node.membersHeard();
  const { state } = node.view();
  const delayMs = repairDelayMs(state);
  if (delayMs === null) return undefined;
  const { peers } = node.raftStatus();
  const byAge = state.members.toSorted((left, right) => left.joinedIndex - right.joinedIndex);
  return byAge.find((member) => {
    const peer = peers.find(({ id }) => id === member.id);
    if (member.role !== 'learner' || member.joinsAs !== 'voter') return false;
    if (peer === undefined || peer.recentlyActive) return false;
    if (needsName) return member.name === name;
    // A learner that has never answered is spared if it is the newest member, because it may not
    // have started its agent yet.
    return peer.lastAckMs === null ? member !== byAge.at(-1) : peer.lastAckMs >= delayMs;
  });
}

function unknownReplacement(state: ClusterState, name: string): OperatingError {
  const members = state.members.map((member) => member.name);
  return new OperatingError({
    code: 'member-unknown',
    message: `there is no member named ${name} to replace; nothing was changed`,
    hint: `the members are ${members.join(', ')}; omit --replace to add a host`,
  });
}

/**
 * Checks a token that was created with `--role`. Such a token admits only hosts with that role.
 * Only a voter's token may also replace a member that has a different role.
 */
function checkRole(state: ClusterState, { token, role, replace }: AdmitRequest): void {
  const bound = tokenRole(token);
  const replaced = (replace === null ? undefined : memberByName(state, replace))?.joinsAs ?? role;
  if (bound === null || (bound === role && (bound === 'voter' || replaced === role))) return;
  const action = bound === role ? `replace the ${replaced} ${replace}` : `admit a ${role}`;
  const needed = bound === role ? replaced : role;
  throw new OperatingError({
    code: 'token-wrong-role',
    message: `a ${bound} token cannot ${action}; nothing was changed`,
    hint: `create a token with \`holdfast token create --role ${needed}\``,
  });
}

function checkShape(request: AdmitRequest): void {
  if (!namePattern.test(request.name)) {
    throw badRequest('the name must be 1 to 63 letters, digits, dots and dashes');
  }
  const problem = addressProblem(request.address);
  if (problem !== null) throw badRequest(problem);
  if (request.csr.length > MAX_CSR_CHARS) throw badRequest('the certificate request is too long');
  if (!versionPattern.test(request.version)) throw badRequest('the version is malformed');
}

/** Validates a member's `host:port`; null if it is valid. */
export function addressProblem(address: string): string | null {
  const match = /^(\[[0-9a-fA-F:.]+\]|[a-zA-Z0-9.-]{1,253}):(\d{1,5})$/.exec(address);
  const port = Number(match?.[2]);
  if (match === null || port < 1 || port > 65535) {
    return `the address must be HOST:PORT (got ${address.slice(0, 80)})`;
  }
  const bytes = parseIp(hostOf(address));
  if (bytes?.every((byte) => byte === 0)) return 'peers cannot dial an unspecified address';
  return null;
}

/**
 * A VIP moves between hosts, so it cannot be a member's address.
 *
 * @throws OperatingError `address-is-vip`
 */
export function refuseVipAsAddress({ spec }: ClusterState, address: string): void {
  const host = hostOf(address);
  if (!spec.vips.some((vip) => vip.address === host)) return;
  throw new OperatingError({
    code: 'address-is-vip',
    message: `${host} is a VIP of the cluster, so it cannot be a member address`,
    hint: 'use the host’s own address; nothing was changed',
  });
}

function cannotSign(): OperatingError {
  return new OperatingError({
    code: 'ca-key-missing',
    message: 'the leader has no CA key and cannot sign certificates',
    hint: 'move leadership to a voter that has it with `holdfast transfer`, then try again',
  });
}
