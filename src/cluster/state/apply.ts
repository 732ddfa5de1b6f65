/**
 * The state machine: (state, command, index) → state and result. Every member must reach the same
 * state from the same log, so nothing here reads a clock or throws.
 */

import { unreachable } from '../../base/assert.ts';
import { sameData } from '../../base/same-data.ts';
import type { NodeId } from '../../raft/types.ts';
import { revokeEcmp } from '../grants/ecmp.ts';
import { sameSpec } from '../spec/diff.ts';
import {
  ownerConflict,
  ownerRefusal,
  type Resources,
  resourcesOf,
  withoutResources,
  withResources,
} from '../spec/ownership.ts';
import { withConfirmedCa, withRotatedCa } from './ca.ts';
import type { AddMember, Command, CommandResult, RotateCa, SetMember } from './command.ts';
import { type DemoteMembers, promoted, withDemoted } from './demotion.ts';
import { withSuccessor } from './former-owners.ts';
import type { SetKubernetes } from './kubernetes.ts';
import { noLan, withLanChanges, withoutUnleasedAllocations } from './lan.ts';
import { isSpeaker, votes } from './roles.ts';
import {
  isServiceVip,
  MAX_ALLOCATIONS,
  noServices,
  type SetAllocations,
  withAllocations,
  withPlacement,
} from './services.ts';
import {
  type ClusterState,
  type JoinToken,
  MAX_MEMBERS,
  MAX_REMOVED_IDS,
  MAX_REMOVED_MACS,
  MAX_SPEAKERS,
  MAX_TOKENS,
  type Member,
  memberById,
  memberByName,
  withoutDrainMarks,
} from './state.ts';
import { withHostFacts, withoutPredecessors } from './succession.ts';
import { checkToken, tokenRole } from './tokens.ts';
import { frontendCollision } from './vip-services.ts';

/**
 * How long an expired or revoked token stays in the state. A host that tries to join with it in
 * this time is told exactly why it is refused.
 */
const DEAD_TOKEN_MEMORY_MS = 7 * 24 * 3600 * 1000;

export interface Applied {
  readonly state: ClusterState;
  readonly result: CommandResult;
}

/** A refused command leaves `state` unchanged. */
export function apply(state: ClusterState, command: Command, index: number): Applied {
  switch (command.type) {
    case 'noop':
      return done(state, index, false);
    case 'set-spec':
      return setSpec(state, command, index);
    case 'add-member':
      return addMember(state, command, index);
    case 'promote-members':
      return promoteMembers(state, command.ids, index);
    case 'demote-members':
      return demoteMembers(state, command, index);
    case 'remove-member':
      return removeMember(state, command.id, index);
    case 'update-member':
      return updateMember(state, command, index);
    case 'set-member':
      return setMember(state, command, index);
    case 'add-token':
      return addToken(state, command, index);
    case 'set-allocations':
      return setAllocations(state, command, index);
    case 'place-vips': {
      const memberIds = new Set(state.members.map(({ id }) => id));
      const services = withPlacement(state.services ?? noServices, command, index, memberIds);
      return done({ ...state, services }, index);
    }
    case 'set-kubernetes':
      return setKubernetes(state, command, index);
    case 'set-resources':
      return setResources(state, command, index);
    case 'set-lan': {
      const { lan: before = noLan, ...rest } = state;
      const lan = withLanChanges(before, command);
      const isEmpty = lan.leases.length + lan.mappings.length === 0;
      return done(withoutUnleasedAllocations(isEmpty ? rest : { ...rest, lan }, before), index);
    }
    case 'set-paths':
      return done({ ...state, paths: command.links }, index);
    case 'revoke-token':
      return revokeToken(state, command.id, index);
    case 'rotate-ca':
      return rotateCa(state, command, index);
    case 'confirm-ca': {
      const confirmed = withConfirmedCa(state, command);
      return done(confirmed, index, confirmed !== state);
    }
    default:
      return unreachable(command);
  }
}

function done(state: ClusterState, index: number, changed = true): Applied {
  return { state, result: { ok: true, index, changed } };
}

type Refusal = Omit<Extract<CommandResult, { ok: false }>, 'ok'>;

function refused(state: ClusterState, refusal: Refusal): Applied {
  return { state, result: { ok: false, ...refusal } };
}

function unknownMember(state: ClusterState, id: NodeId): Applied {
  return refused(state, {
    code: 'member-unknown',
    message: `no member has the id ${id}`,
    hint: 'see `holdfast member list`',
  });
}

function setSpec(
  state: ClusterState,
  command: Extract<Command, { type: 'set-spec' }>,
  index: number,
): Applied {
  const { expectedRevision } = command;
  if (expectedRevision !== null && expectedRevision !== state.specRevision) {
    return refused(state, {
      code: 'stale-revision',
      message: `the spec is at revision ${state.specRevision}, not ${expectedRevision}`,
      hint: 'read it again with `holdfast get spec` and repeat the change',
    });
  }
  if (sameSpec(withoutResources(state.spec), command.spec)) return done(state, index, false);
  const spec = withResources(command.spec, resourcesOf(state.spec));
  const conflict = ownerConflict(spec);
  if (conflict !== null) return refused(state, ownerRefusal(conflict));
  return unlessVipsOverlap(
    state,
    { ...revokeEcmp(state, index), spec, specRevision: index },
    index,
  );
}

/**
 * Replaces the pools and peers that Kubernetes owns. They are not part of the spec document, so the
 * document's revision stays the same.
 */
function setResources(state: ClusterState, resources: Resources, index: number): Applied {
  const spec = withResources(state.spec, resources);
  const conflict = ownerConflict(spec);
  if (conflict !== null) return refused(state, ownerRefusal(conflict));
  return done({ ...revokeEcmp(state, index), spec }, index);
}

function setAllocations(state: ClusterState, command: SetAllocations, index: number): Applied {
  const services = withAllocations(state.services ?? noServices, command);
  if (services.allocations.size > MAX_ALLOCATIONS) {
    return refused(state, {
      code: 'too-many-allocations',
      message: `a cluster has at most ${MAX_ALLOCATIONS} Service VIPs`,
      hint: 'delete Services, or let them share addresses',
    });
  }
  const next = withoutPredecessors(withoutUnleasedAllocations({ ...state, services }));
  return unlessVipsOverlap(state, next, index);
}

function setKubernetes(state: ClusterState, command: SetKubernetes, index: number): Applied {
  const { kubernetes } = state;
  if (command.expectedId !== '' && command.expectedId !== kubernetes?.id) {
    return refused(state, {
      code: 'connection-changed',
      message: 'the connection to Kubernetes changed in the meantime',
    });
  }
  if (command.connection !== null) return done({ ...state, kubernetes: command.connection }, index);
  const spec = withoutResources(state.spec);
  const { kubernetes: _, ...rest } =
    spec === state.spec ? state : { ...revokeEcmp(state, index), spec };
  if (rest.services === undefined) return done(rest, index);
  const { findings: __, ...services } = rest.services;
  return done(
    { ...rest, services: { ...services, allocations: new Map(), excludedIds: [] } },
    index,
  );
}

/**
 * Returns the state `next`, or refuses the command in two cases. The first is an address that would
 * be both a control-plane VIP and a Service VIP, and so could have two holders. The second is a new
 * collision between the ports of a frontend and a Service.
 */
function unlessVipsOverlap(state: ClusterState, next: ClusterState, index: number): Applied {
  const collision = frontendCollision(next);
  if (collision !== null && frontendCollision(state) === null) {
    const hint = 'choose another port; nothing was changed';
    return refused(state, { code: 'address-in-use', message: collision, hint });
  }
  const both = next.spec.vips.find(({ address }) =>
    isServiceVip(next.services ?? noServices, address),
  );
  if (both === undefined) return done(next, index);
  return refused(state, {
    code: 'address-in-use',
    message: `${both.address} cannot be both a VIP of the spec and the address of a Service`,
    hint: 'choose another address; nothing was changed',
  });
}

function addMember(state: ClusterState, command: AddMember, index: number): Applied {
  const { replaces } = command;
  const replaced = replaces === undefined ? undefined : memberById(state, replaces);
  const base = replaced === undefined ? state : withoutMember(state, replaced, index);
  const refusal = memberConflict(base, command);
  if (refusal === 'already') return done(state, index, false);
  if (refusal !== null) return refused(state, refusal);
  if (replaces !== undefined && replaced === undefined) return unknownMember(state, replaces);
  if (replaced !== undefined && isLastVoter(state, replaced))
    return refused(state, lastVoter(replaced));
  const token = state.tokens.find((each) => each.id === command.tokenId);
  const problem = checkToken(token, command.nowWallMs);
  if (problem !== null) return refused(state, problem);
  const {
    type: _type,
    tokenId: _token,
    nowWallMs: _now,
    replaces: _,
    isSameHost,
    ...joiner
  } = command;
  const predecessor = isSameHost ? replaced : undefined;
  const member: Member = {
    ...joiner,
    role: joiner.joinsAs === 'speaker' ? 'speaker' : 'learner',
    // A joiner that replaces a member inherits that member's priority, but starts undrained.
    priority: replaced?.priority ?? 0,
    draining: false,
    macs: predecessor?.macs ?? [],
    ...(predecessor?.poolMacs && { poolMacs: predecessor.poolMacs }),
    joinedIndex: index,
    ...(tokenRole(command.tokenId) === 'witness' ? { restricted: true } : {}),
  };
  const tokens = state.tokens.map((each) => (each === token ? oneUseLess(each) : each));
  const joined = { ...base, members: [...base.members, member], tokens };
  const next =
    predecessor && member.hostId ? withHostFacts(joined, predecessor.id, member.id) : joined;
  const { services } = next;
  if (predecessor === undefined || services?.formerOwners === undefined) return done(next, index);
  const formerOwners = withSuccessor(services.formerOwners, predecessor.id, member.id);
  return done({ ...next, services: { ...services, formerOwners } }, index);
}

/**
 * Why `joiner` cannot be added, or null if it can. Returns `already` if a member has both the
 * joiner's name and its key, so that a repeated join succeeds without adding anything.
 */
export function memberConflict(
  state: ClusterState,
  joiner: Pick<AddMember, 'id' | 'name' | 'address' | 'publicKeyHash'> &
    Partial<Pick<AddMember, 'joinsAs'>>,
): Refusal | 'already' | null {
  const named = memberByName(state, joiner.name);
  if (named !== undefined) {
    if (named.publicKeyHash === joiner.publicKeyHash) return 'already';
    return {
      code: 'name-taken',
      message: `a member named ${joiner.name} exists already, with another key`,
      hint: `choose another --name, or replace that member with --replace ${joiner.name}`,
      facts: { name: joiner.name, address: named.address },
    };
  }
  const duplicate = state.members.find((member) => member.publicKeyHash === joiner.publicKeyHash);
  if (duplicate !== undefined) {
    return {
      code: 'key-taken',
      message: `this key belongs to the member ${duplicate.name}`,
      hint: `join as ${duplicate.name}, or run \`holdfast reset\` first to get a new identity`,
    };
  }
  const neighbor = state.members.find((member) => member.address === joiner.address);
  if (neighbor !== undefined) {
    return {
      ...addressTaken(neighbor),
      hint: `replace that member with --replace ${neighbor.name}, or advertise another address`,
    };
  }
  if (memberById(state, joiner.id) !== undefined || state.removedIds.includes(joiner.id)) {
    return {
      code: 'id-taken',
      message: `the node id ${joiner.id} was used before`,
      hint: 'join again to get a new id',
    };
  }
  const asSpeaker = joiner.joinsAs === 'speaker';
  const [kind, limit] = asSpeaker ? ['speakers', MAX_SPEAKERS] : ['members', MAX_MEMBERS];
  const count = state.members.filter((member) => isSpeaker(member) === asSpeaker).length;
  if (count >= limit) {
    return {
      code: 'too-many-members',
      message: `the cluster has ${count} ${kind}, and ${limit} is the limit`,
      hint: 'remove one first with `holdfast member remove`',
    };
  }
  return null;
}

function addressTaken({ name, address }: Member): Refusal {
  return {
    code: 'address-taken',
    message: `the member ${name} has the address ${address} already`,
    hint: 'choose another one; see `holdfast member list`',
    facts: { name, address },
  };
}

function oneUseLess(token: JoinToken): JoinToken {
  return token.usesLeft === null ? token : { ...token, usesLeft: token.usesLeft - 1 };
}

function promoteMembers(state: ClusterState, ids: readonly NodeId[], index: number): Applied {
  const nonLearner = ids.find((id) => memberById(state, id)?.role !== 'learner');
  if (nonLearner !== undefined || ids.length === 0) {
    return refused(state, {
      code: 'not-a-learner',
      message: `${nonLearner ?? 'the member'} is not a learner, so it cannot be promoted`,
    });
  }
  const members = state.members.map((member) =>
    ids.includes(member.id) ? promoted(member) : member,
  );
  return done({ ...state, members }, index);
}

function demoteMembers(state: ClusterState, command: DemoteMembers, index: number): Applied {
  const members = withDemoted(state.members, command);
  if (members !== null) return done({ ...state, members }, index);
  return refused(state, { code: 'invalid-change', message: 'the voters changed in the meantime' });
}

function removeMember(state: ClusterState, id: NodeId, index: number): Applied {
  const member = memberById(state, id);
  if (member === undefined) return unknownMember(state, id);
  if (isLastVoter(state, member)) return refused(state, lastVoter(member));
  return done(withoutMember(state, member, index), index);
}

export function isLastVoter(state: ClusterState, member: Member): boolean {
  return state.members.every((each) => each === member || !votes(each));
}

export function lastVoter(member: Member): Refusal {
  return {
    code: 'last-voter',
    message: `${member.name} is the only voter; without it there is no cluster`,
    hint: 'let another member become a voter first, or use `holdfast reset`',
  };
}

/**
 * Removes `member`. Its ID is recorded so that it is never reused, and its MACs are kept in
 * `removedMacs`.
 */
function withoutMember(state: ClusterState, member: Member, index: number): ClusterState {
  const removedMacs = [...new Set([...state.removedMacs, ...member.macs])];
  const spec = withoutDrainMarks(state.spec, [member.name]);
  return {
    ...state,
    members: state.members.filter((each) => each !== member),
    removedIds: [...state.removedIds, member.id].slice(-MAX_REMOVED_IDS),
    removedMacs: removedMacs.slice(-MAX_REMOVED_MACS),
    spec,
    specRevision: spec === state.spec ? state.specRevision : index,
  };
}

function updateMember(
  state: ClusterState,
  command: Extract<Command, { type: 'update-member' }>,
  index: number,
): Applied {
  const before = memberById(state, command.id);
  if (before === undefined) return unknownMember(state, command.id);
  const { type: _type, ...facts } = command;
  const { poolMacs: _poolMacs, ...kept } = before;
  const after: Member = { ...kept, ...facts };
  if (sameData(after, before)) return done(state, index, false);
  const members = state.members.map((member) => (member === before ? after : member));
  return done({ ...state, members }, index);
}

function setMember(state: ClusterState, command: SetMember, index: number): Applied {
  const before = memberById(state, command.id);
  if (before === undefined) return unknownMember(state, command.id);
  const { priority, address, draining } = command;
  const duplicate = state.members.find((each) => each !== before && each.address === address);
  if (duplicate !== undefined) return refused(state, addressTaken(duplicate));
  // A forced drain lasts until the member is undrained, even if a drain without force follows.
  const { isDrainForced: wasForced, ...rest } = before;
  const isDrainForced =
    command.isDrainForced ?? (before.draining && draining !== false && wasForced);
  const after: Member = {
    ...rest,
    ...(isDrainForced && { isDrainForced }),
    priority: priority ?? before.priority,
    address: address ?? before.address,
    draining: draining ?? before.draining,
  };
  if (sameData(after, before)) return done(state, index, false);
  const members = state.members.map((member) => (member === before ? after : member));
  return done({ ...state, members }, index);
}

function addToken(
  state: ClusterState,
  command: Extract<Command, { type: 'add-token' }>,
  index: number,
): Applied {
  const { token, nowWallMs } = command;
  const kept = state.tokens.filter((each) => each.expiresWallMs + DEAD_TOKEN_MEMORY_MS > nowWallMs);
  if (kept.some((each) => each.id === token.id)) {
    return refused(state, {
      code: 'token-exists',
      message: `a token with the id ${token.id} exists already`,
      hint: 'choose another token, or see `holdfast token list`',
    });
  }
  if (kept.length >= MAX_TOKENS) {
    return refused(state, {
      code: 'too-many-tokens',
      message: `there are ${kept.length} tokens, and ${MAX_TOKENS} is the limit`,
      hint: 'let old ones expire; `--uses` makes one token good for several joins',
    });
  }
  return done({ ...state, tokens: [...kept, token] }, index);
}

function revokeToken(state: ClusterState, id: string, index: number): Applied {
  const token = state.tokens.find((each) => each.id === id);
  if (token === undefined) {
    return refused(state, {
      code: 'token-unknown',
      message: `no token has the id ${id}`,
      hint: 'see `holdfast token list`',
    });
  }
  if (token.revoked) return done(state, index, false);
  const tokens = state.tokens.map((each) => (each === token ? { ...each, revoked: true } : each));
  return done({ ...state, tokens }, index);
}

function rotateCa(state: ClusterState, command: RotateCa, index: number): Applied {
  if (state.ca?.hash === command.hash) return done(state, index, false);
  if (state.ca !== undefined && state.ca.hash !== command.replaces) {
    return refused(state, {
      code: 'ca-changed',
      message: 'another CA rotation started in the meantime',
      hint: 'check its progress with `holdfast cert rotate-ca --status`',
    });
  }
  return done(withRotatedCa(state, command), index);
}
