/**
 * Commands and state ⇄ bytes. Anything that cannot be decoded stops the node, because skipping a
 * command that other members applied would make its state diverge silently.
 */

import * as pb from '../../../proto/gen/state.ts';
import { defined, unreachable } from '../../base/assert.ts';
import { describeError, OperatingError } from '../../base/errors.ts';
import {
  type EnumValues,
  enumName,
  resourcesFromProto,
  resourcesToProto,
  specFromProto,
  specToProto,
} from '../spec/codec.ts';
import type { Command } from './command.ts';
import { commandFormat } from './command-format.ts';
import type { KubernetesConnection, MemberNode } from './kubernetes.ts';
import type { LanState } from './lan.ts';
import type { LinkPaths } from './link-test.ts';
import {
  placeVipsFromProto,
  placeVipsToProto,
  servicesFromProto,
  servicesToProto,
  setAllocationsFromProto,
  setAllocationsToProto,
} from './services-codec.ts';
import {
  type ClusterState,
  clusterFormatVersion,
  FORMAT_VERSION,
  type JoinToken,
  type Member,
  type MemberRole,
} from './state.ts';

const roles = {
  voter: pb.MemberRole.VOTER,
  learner: pb.MemberRole.LEARNER,
  witness: pb.MemberRole.WITNESS,
  speaker: pb.MemberRole.SPEAKER,
} as const satisfies EnumValues<MemberRole>;

const joinRoles = {
  voter: pb.MemberRole.VOTER,
  witness: pb.MemberRole.WITNESS,
  speaker: pb.MemberRole.SPEAKER,
} as const satisfies EnumValues<Member['joinsAs']>;

const nodeStates = {
  schedulable: pb.NodeState.SCHEDULABLE,
  cordoned: pb.NodeState.CORDONED,
  deleted: pb.NodeState.DELETED,
} as const satisfies EnumValues<MemberNode['state']>;

export function encodeCommand(command: Command): Uint8Array {
  const message = { formatVersion: commandFormat(command), kind: kindOf(command) };
  return pb.Command.encode(message).finish();
}

/** @throws OperatingError `data-newer` or `entry-unknown`. */
export function decodeCommand(bytes: Uint8Array): Command {
  return decoding('a log entry', () => {
    const command = pb.Command.decode(bytes);
    refuseNewer(command.formatVersion, 'A log entry');
    return commandFrom(defined(command.kind, 'a known kind of command'));
  });
}

export function encodeState(state: ClusterState): Uint8Array {
  return pb.ClusterState.encode({
    // The snapshot is labeled with the lowest format among the members. A member refuses a format
    // newer than its own, and even the oldest must be able to catch up from this snapshot.
    formatVersion: clusterFormatVersion(state),
    clusterId: state.clusterId,
    clusterName: state.clusterName,
    spec: specToProto(state.spec),
    specRevision: state.specRevision,
    members: state.members.map((member) => ({
      ...member,
      role: roles[member.role],
      joinsAs: joinRoles[member.joinsAs],
      macs: [...member.macs],
      poolMacs: [...(member.poolMacs ?? [])],
      restricted: member.restricted === true,
      isDrainForced: member.isDrainForced === true,
      replacedBy: member.replacedBy ?? '',
      hostId: member.hostId ?? '',
    })),
    removedIds: [...state.removedIds],
    removedMacs: [...state.removedMacs],
    tokens: state.tokens.map(tokenToProto),
    services: state.services && servicesToProto(state.services),
    kubernetes: state.kubernetes && connectionToProto(state.kubernetes),
    lan: state.lan && lanToProto(state.lan),
    paths: state.paths && pathsToProto(state.paths),
    ca: state.ca && { ...state.ca, confirmedIds: [...state.ca.confirmedIds] },
  }).finish();
}

/** @throws OperatingError `data-newer` or `entry-unknown`. */
export function decodeState(bytes: Uint8Array): ClusterState {
  return decoding('a snapshot', () => {
    const state = pb.ClusterState.decode(bytes);
    refuseNewer(state.formatVersion, 'A snapshot');
    return {
      clusterId: state.clusterId,
      clusterName: state.clusterName,
      spec: specFromProto(defined(state.spec, 'spec')),
      specRevision: state.specRevision,
      members: state.members.map(
        ({ restricted, replacedBy, hostId, poolMacs, isDrainForced, ...member }) => ({
          ...member,
          ...(isDrainForced && { isDrainForced }),
          ...(poolMacs.length > 0 && { poolMacs }),
          ...(restricted ? { restricted } : {}),
          ...(replacedBy === '' ? {} : { replacedBy }),
          ...(hostId === '' ? {} : { hostId }),
          role: enumName(roles, member.role, 'member role'),
          joinsAs: enumName(joinRoles, member.joinsAs, 'joining role'),
        }),
      ),
      removedIds: state.removedIds,
      removedMacs: state.removedMacs,
      tokens: state.tokens.map(tokenFromProto),
      ...(state.services && { services: servicesFromProto(state.services) }),
      ...(state.kubernetes && { kubernetes: connectionFromProto(state.kubernetes) }),
      ...(state.lan && { lan: lanFromProto(state.lan) }),
      ...(state.paths && { paths: state.paths.links }),
      ...(state.ca === undefined ? {} : { ca: state.ca }),
    };
  });
}

function decoding<T>(what: string, decode: () => T): T {
  try {
    return decode();
  } catch (error) {
    if (error instanceof OperatingError) throw error;
    throw new OperatingError({
      code: 'entry-unknown',
      message: `${what} cannot be decoded: ${describeError(error)}`,
      hint: 'the cluster may run a newer version: install that version on this host too',
      cause: error,
    });
  }
}

function refuseNewer(version: number, what: string): void {
  if (version <= FORMAT_VERSION) return;
  throw new OperatingError({
    code: 'data-newer',
    message: `${what} has format version ${version}, but this version supports ${FORMAT_VERSION}`,
    hint: 'install the version that the other members run',
  });
}

function connectionToProto(connection: KubernetesConnection): pb.KubernetesConnection {
  const { apiServers, nonMemberNodes, memberNodes = [], drainHoldImage = '' } = connection;
  return {
    ...connection,
    apiServers: [...apiServers],
    nonMemberNodes: [...nonMemberNodes],
    peerHosts: (connection.peerHosts ?? []).map((each) => ({ ...each, hosts: [...each.hosts] })),
    memberNodes: memberNodes.map((each) => ({ ...each, state: nodeStates[each.state] })),
    drainHoldImage,
  };
}

function connectionFromProto(connection: pb.KubernetesConnection): KubernetesConnection {
  const { memberNodes, drainHoldImage, marksDeadPods, ignoresDeadNodes, peerHosts, ...rest } =
    connection;
  return {
    ...rest,
    ...(peerHosts.length > 0 && { peerHosts }),
    ...(memberNodes.length > 0 && {
      memberNodes: memberNodes.map((each) => ({
        ...each,
        state: enumName(nodeStates, each.state, 'node state'),
      })),
    }),
    ...(drainHoldImage !== '' && { drainHoldImage }),
    ...(marksDeadPods && { marksDeadPods }),
    ...(ignoresDeadNodes && { ignoresDeadNodes }),
  };
}

function lanToProto({ leases, mappings }: LanState): pb.LanState {
  return { leases: [...leases], mappings: [...mappings] };
}

function lanFromProto({ leases, mappings }: pb.LanState): LanState {
  return {
    leases: leases.map(({ hostname, ...lease }) => ({ ...lease, ...(hostname && { hostname }) })),
    mappings,
  };
}

function pathsToProto(links: readonly LinkPaths[]): pb.SetPaths {
  return {
    links: links.map(({ subjects, members, results }) => ({
      subjects: [...subjects],
      members: [...members],
      results: [...results],
    })),
  };
}

function tokenToProto(token: JoinToken): pb.Token {
  const { usesLeft, ...rest } = token;
  return { ...rest, usesLeft: usesLeft ?? undefined };
}

function tokenFromProto(token: pb.Token): JoinToken {
  return { ...token, usesLeft: token.usesLeft ?? null };
}

type Kind = Exclude<pb.Command['kind'], undefined>;

function kindOf(command: Command): Kind {
  switch (command.type) {
    case 'noop':
      return { $case: 'noop', value: {} };
    case 'set-spec':
      return {
        $case: 'setSpec',
        value: {
          spec: specToProto(command.spec),
          expectedRevision: command.expectedRevision ?? undefined,
        },
      };
    case 'add-member': {
      const { type: _type, formatVersion: memberFormatVersion, joinsAs, ...rest } = command;
      const replaces = command.replaces ?? '';
      const value = { ...rest, memberFormatVersion, joinsAs: joinRoles[joinsAs], replaces };
      const host = { isSameHost: command.isSameHost === true, hostId: command.hostId ?? '' };
      return { $case: 'addMember', value: { ...value, ...host } };
    }
    case 'promote-members':
      return { $case: 'promoteMembers', value: { ids: [...command.ids] } };
    case 'demote-members': {
      const value = { ids: [...command.ids], replacement: command.replacement ?? '' };
      return { $case: 'demoteMembers', value };
    }
    case 'remove-member':
      return { $case: 'removeMember', value: { id: command.id } };
    case 'update-member': {
      const { type: _type, formatVersion: memberFormatVersion, macs, ...rest } = command;
      const lists = { macs: [...macs], poolMacs: [...(command.poolMacs ?? [])] };
      return { $case: 'updateMember', value: { ...rest, memberFormatVersion, ...lists } };
    }
    case 'set-member': {
      const { id, priority, address, draining } = command;
      const value = {
        id,
        priority: priority ?? undefined,
        address: address ?? undefined,
        draining: draining ?? undefined,
        isDrainForced: command.isDrainForced === true,
      };
      return { $case: 'setMember', value };
    }
    case 'add-token': {
      const { token, nowWallMs } = command;
      return { $case: 'addToken', value: { token: tokenToProto(token), nowWallMs } };
    }
    case 'rotate-ca':
      return { $case: 'rotateCa', value: command };
    case 'confirm-ca':
      return { $case: 'confirmCa', value: command };
    case 'set-allocations':
      return { $case: 'setAllocations', value: setAllocationsToProto(command) };
    case 'place-vips':
      return { $case: 'placeVips', value: placeVipsToProto(command) };
    case 'set-kubernetes': {
      const connection = command.connection ? connectionToProto(command.connection) : undefined;
      return { $case: 'setKubernetes', value: { connection, expectedId: command.expectedId } };
    }
    case 'set-resources':
      return { $case: 'setResources', value: resourcesToProto(command) };
    case 'set-lan': {
      const removedLeases = [...command.removedLeases];
      const removedMappings = [...command.removedMappings];
      return { $case: 'setLan', value: { ...lanToProto(command), removedLeases, removedMappings } };
    }
    case 'set-paths':
      return { $case: 'setPaths', value: pathsToProto(command.links) };
    case 'revoke-token':
      return { $case: 'revokeToken', value: { id: command.id } };
    default:
      return unreachable(command);
  }
}

function commandFrom(kind: Kind): Command {
  switch (kind.$case) {
    case 'noop':
      return { type: 'noop' };
    case 'setSpec': {
      const spec = specFromProto(defined(kind.value.spec, 'spec'));
      return { type: 'set-spec', spec, expectedRevision: kind.value.expectedRevision ?? null };
    }
    case 'addMember': {
      const { memberFormatVersion, joinsAs, replaces, isSameHost, hostId, ...rest } = kind.value;
      return {
        type: 'add-member',
        ...rest,
        formatVersion: memberFormatVersion,
        joinsAs: enumName(joinRoles, joinsAs, 'joining role'),
        ...(replaces === '' ? {} : { replaces }),
        ...(isSameHost && { isSameHost }),
        ...(hostId === '' ? {} : { hostId }),
      };
    }
    case 'promoteMembers':
      return { type: 'promote-members', ids: kind.value.ids };
    case 'demoteMembers': {
      const { ids, replacement } = kind.value;
      return { type: 'demote-members', ids, replacement: replacement || null };
    }
    case 'removeMember':
      return { type: 'remove-member', id: kind.value.id };
    case 'updateMember': {
      const { memberFormatVersion: formatVersion, poolMacs, ...rest } = kind.value;
      return {
        type: 'update-member',
        ...rest,
        formatVersion,
        ...(poolMacs.length > 0 && { poolMacs }),
      };
    }
    case 'setMember': {
      const { id, priority = null, address = null, draining = null, isDrainForced } = kind.value;
      const force = isDrainForced && { isDrainForced };
      return { type: 'set-member', id, priority, address, draining, ...force };
    }
    case 'addToken': {
      const token = tokenFromProto(defined(kind.value.token, 'token'));
      return { type: 'add-token', token, nowWallMs: kind.value.nowWallMs };
    }
    case 'rotateCa':
      return { type: 'rotate-ca', ...kind.value };
    case 'confirmCa':
      return { type: 'confirm-ca', ...kind.value };
    case 'setAllocations':
      return setAllocationsFromProto(kind.value);
    case 'placeVips':
      return placeVipsFromProto(kind.value);
    case 'setKubernetes': {
      const connection = kind.value.connection && connectionFromProto(kind.value.connection);
      return { type: 'set-kubernetes', ...kind.value, connection: connection ?? null };
    }
    case 'setResources':
      return { type: 'set-resources', ...resourcesFromProto(kind.value) };
    case 'setLan':
      return { type: 'set-lan', ...kind.value, ...lanFromProto(kind.value) };
    case 'setPaths':
      return { type: 'set-paths', links: kind.value.links };
    case 'revokeToken':
      return { type: 'revoke-token', id: kind.value.id };
    default:
      return unreachable(kind);
  }
}
