/** Converts the state and commands of Service VIPs to and from their protobuf messages. */
import type * as pb from '../../../proto/gen/state.ts';
import type { Allocation, PlaceVips, ServiceState, SetAllocations } from './services.ts';

export function servicesToProto(services: ServiceState): pb.ServiceState {
  return {
    allocations: [...services.allocations.values()].map(allocationToProto),
    assignments: [...services.assignments].map(([address, rest]) => ({ address, ...rest })),
    revokedAt: [...services.revokedAt].map(([id, index]) => ({ id, index })),
    excludedIds: [...services.excludedIds],
    nodeIds: [...services.nodeIds],
    grantMs: services.grantMs,
  };
}

export function servicesFromProto(services: pb.ServiceState): ServiceState {
  return {
    ...services,
    allocations: new Map(services.allocations.map((it) => [it.address, allocationFromProto(it)])),
    assignments: new Map(services.assignments.map(({ address, ...rest }) => [address, rest])),
    revokedAt: new Map(services.revokedAt.map(({ id, index }) => [id, index])),
  };
}

export function setAllocationsToProto(command: SetAllocations): pb.SetAllocations {
  return {
    put: command.put.map(allocationToProto),
    remove: [...command.remove],
    excluded: idsToProto(command.excludedIds),
    nodes: idsToProto(command.nodeIds ?? null),
  };
}

export function setAllocationsFromProto(command: pb.SetAllocations): SetAllocations {
  return {
    type: 'set-allocations',
    put: command.put.map(allocationFromProto),
    remove: command.remove,
    excludedIds: command.excluded?.ids ?? null,
    ...(command.nodes && { nodeIds: command.nodes.ids }),
  };
}

export function placeVipsToProto({ revoke, assign, grantMs }: PlaceVips): pb.PlaceVips {
  return {
    revoke: [...revoke],
    assign: assign.map((step) => ({ ...step, owner: step.owner ?? undefined })),
    grantMs: grantMs ?? undefined,
  };
}

export function placeVipsFromProto({ revoke, assign, grantMs }: pb.PlaceVips): PlaceVips {
  return {
    type: 'place-vips',
    revoke,
    assign: assign.map((step) => ({ ...step, owner: step.owner ?? null })),
    grantMs: grantMs ?? null,
  };
}

function allocationToProto(allocation: Allocation): pb.Allocation {
  return {
    ...allocation,
    services: allocation.services.map((use) => ({ ...use, ports: [...use.ports] })),
    localMembers: idsToProto(allocation.localMembers),
  };
}

function allocationFromProto(allocation: pb.Allocation): Allocation {
  return { ...allocation, localMembers: allocation.localMembers?.ids ?? null };
}

function idsToProto(ids: readonly string[] | null): pb.MemberIds | undefined {
  return ids === null ? undefined : { ids: [...ids] };
}
