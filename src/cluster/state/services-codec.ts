/** Converts the state and commands of Service VIPs to and from their protobuf messages. */
import type * as pb from '../../../proto/gen/state.ts';
import { type ControllerFindings, type FindingList, noFindings } from './controller-findings.ts';
import type { FormerAddress } from './former-addresses.ts';
import { recordOf, type Stamp } from './former-owners.ts';
import type { ProbeFailure, ProbeFindings } from './probes.ts';
import type {
  Allocation,
  Egress,
  Forwarding,
  ForwardingFault,
  PlaceVips,
  ServiceState,
  SetAllocations,
} from './services.ts';

export function servicesToProto(services: ServiceState): pb.ServiceState {
  return {
    allocations: [...services.allocations.values()].map(allocationToProto),
    assignments: [...services.assignments].map(([address, rest]) => ({ address, ...rest })),
    revokedAt: [...services.revokedAt].map(([id, index]) => ({ id, index })),
    excludedIds: [...services.excludedIds],
    nodeIds: [...services.nodeIds],
    notReady: idsToProto(services.notReadyIds ?? null),
    forwarding: services.forwarding && forwardingToProto(services.forwarding),
    formerOwners: [...(services.formerOwners ?? [])].map(([address, owners]) => ({
      address,
      owners: owners.map((it) => ({ id: it.id, releasedWallMs: stored(it.releasedWallMs, it) })),
    })),
    formerAddresses: [...(services.formerAddresses ?? [])],
    findings: services.findings && findingsToProto(services.findings),
    grantMs: services.grantMs,
    probes: services.probes && probesToProto(services.probes),
  };
}

export function servicesFromProto(message: pb.ServiceState): ServiceState {
  const { notReady, forwarding, formerOwners, probes, formerAddresses, findings, ...services } =
    message;
  return {
    ...services,
    ...(formerAddresses.length > 0 && { formerAddresses: formerAddresses.map(formerFromProto) }),
    ...(findings && { findings: findingsFromProto(findings) }),
    ...(notReady && { notReadyIds: notReady.ids }),
    ...(probes && { probes: probesFromProto(probes) }),
    ...(forwarding && { forwarding: forwardingFromProto(forwarding) }),
    ...(formerOwners.length > 0 && {
      formerOwners: new Map(
        formerOwners.map(({ address, owners }) => [
          address,
          owners.map((it) => recordOf(it.id, stampOf(it.releasedWallMs))),
        ]),
      ),
    }),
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
    notReady: idsToProto(command.notReadyIds ?? null),
    former: command.former && { put: [...command.former.put], remove: [...command.former.remove] },
    findings: command.findings && findingsToProto(command.findings),
  };
}

export function setAllocationsFromProto(command: pb.SetAllocations): SetAllocations {
  const { former } = command;
  return {
    type: 'set-allocations',
    put: command.put.map(allocationFromProto),
    remove: command.remove,
    excludedIds: command.excluded?.ids ?? null,
    ...(former && {
      former: { put: former.put.map(formerFromProto), remove: former.remove.map(formerFromProto) },
    }),
    ...(command.findings && { findings: findingsFromProto(command.findings) }),
    ...(command.nodes && { nodeIds: command.nodes.ids }),
    ...(command.notReady && { notReadyIds: command.notReady.ids }),
  };
}

function formerFromProto({ reservedUntilWallMs, ...record }: pb.FormerAddress): FormerAddress {
  return { ...record, ...(reservedUntilWallMs !== undefined && { reservedUntilWallMs }) };
}

export function placeVipsToProto(command: PlaceVips): pb.PlaceVips {
  const { revoke, assign, grantMs, forwarding, planned, renewed } = command;
  return {
    revoke: [...revoke],
    assign: assign.map((step) => ({ ...step, owner: step.owner ?? undefined })),
    grantMs: grantMs ?? undefined,
    probes: command.probes && probesToProto(command.probes),
    forwarding: forwarding && forwardingToProto(forwarding),
    renewed: renewed && {
      owners: [...renewed.owners],
      nowWallMs: stored(renewed.nowWallMs, renewed),
    },
    planned: planned && {
      addresses: [...planned.addresses],
      nowWallMs: stored(planned.nowWallMs, planned),
    },
  };
}

export function placeVipsFromProto(command: pb.PlaceVips): PlaceVips {
  const { revoke, assign, grantMs, forwarding, planned, renewed } = command;
  return {
    type: 'place-vips',
    revoke,
    assign: assign.map((step) => ({ ...step, owner: step.owner ?? null })),
    grantMs: grantMs ?? null,
    ...(planned && { planned: { ...planned, ...stampOf(planned.nowWallMs) } }),
    ...(renewed && { renewed: { ...renewed, ...stampOf(renewed.nowWallMs) } }),
    ...(command.probes && { probes: probesFromProto(command.probes) }),
    ...(forwarding && { forwarding: forwardingFromProto(forwarding) }),
  };
}

/** The protobuf messages have no field for a former owner's `cause`. It is the time's fraction. */
const FRACTIONS = { failure: 0.5, planned: 0.25 } as const;

function stored(wallMs: number, { cause }: Pick<Stamp, 'cause'>): number {
  return cause === undefined ? wallMs : Math.floor(wallMs) + FRACTIONS[cause];
}

/** The time keeps its fraction, so that members of all versions expire the same records. */
function stampOf(nowWallMs: number): Stamp {
  const cause = (['failure', 'planned'] as const).find((it) => FRACTIONS[it] === nowWallMs % 1);
  return { nowWallMs, ...(cause && { cause }) };
}

/**
 * A probe failure with `sparesLocal` applies to all VIPs except those of `Local` Services. The
 * protobuf message has no field for that flag, so such a failure is stored as two equal entries in
 * a row. No other failure is ever stored twice. Versions before 0.12.0 preserve both entries, so
 * this needs no new state format.
 *
 * Both entries have `isGeneral: false`. With `true`, those older versions would apply the failure
 * to `Local` VIPs too, and withdraw their routes.
 */
function probesToProto({ failures, silent }: ProbeFindings): pb.ProbeFindings {
  return {
    failures: failures.flatMap(({ sparesLocal, ...it }) => {
      const entry = { ...it, addresses: [...it.addresses] };
      const limited = { ...entry, isGeneral: false };
      return sparesLocal ? [limited, limited] : entry;
    }),
    silent: [...silent],
  };
}

function probesFromProto({ failures, silent }: pb.ProbeFindings): ProbeFindings {
  const keys = failures.map(({ id, kind, pool, isIpv6 }) => `${id} ${kind} ${pool} ${isIpv6}`);
  return {
    failures: failures.flatMap((it, at): ProbeFailure | [] => {
      if (keys[at] === keys[at - 1]) return [];
      const kind = it.kind === 'arp' ? 'arp' : 'syn';
      const isTwice = keys[at] === keys[at + 1];
      return { ...it, kind, ...(isTwice && { isGeneral: true, sparesLocal: true }) };
    }),
    silent,
  };
}

function findingsToProto({
  pending,
  lost,
  refused,
  reserved,
  deadEndpoints = [],
  noMemberIsNode,
  vipServices,
  ipvsSeenBy,
}: ControllerFindings): pb.ControllerFindings {
  const list = ({ count, first }: FindingList): pb.FindingList => ({ count, first: [...first] });
  return {
    pending: list(pending),
    lost: list(lost),
    refused: list(refused),
    reserved: [...reserved],
    deadEndpoints: deadEndpoints.map((it) => ({
      ...it,
      addresses: [...it.addresses],
      avoidance: it.avoidance,
    })),
    noMemberIsNode: noMemberIsNode === true,
    ipvsSeenBy,
    vipServices: vipServices && {
      vips: vipServices.vips.map(allocationToProto),
      probes: [...vipServices.probes],
    },
  };
}

function findingsFromProto(message: pb.ControllerFindings): ControllerFindings {
  const {
    pending = noFindings.pending,
    lost = noFindings.lost,
    refused = noFindings.refused,
    deadEndpoints,
    noMemberIsNode,
    vipServices,
    ipvsSeenBy,
  } = message;
  return {
    pending,
    lost,
    refused,
    reserved: message.reserved,
    ...(deadEndpoints.length > 0 && {
      deadEndpoints: deadEndpoints.map(({ avoidance, ...it }) => ({
        ...it,
        ...(avoidance && { avoidance }),
      })),
    }),
    ...(noMemberIsNode && { noMemberIsNode }),
    ...(ipvsSeenBy !== undefined && { ipvsSeenBy }),
    ...(vipServices && {
      vipServices: { vips: vipServices.vips.map(allocationFromProto), probes: vipServices.probes },
    }),
  };
}

function forwardingToProto(forwarding: Forwarding): pb.Forwarding {
  const { proxySeenBy, impaired, standingBy = [], egressFaults, unattendedIds = [] } = forwarding;
  return {
    egressFaults: egressFaults && {
      bypassed: [...egressFaults.bypassed],
      untranslated: [...egressFaults.untranslated],
    },
    unattendedIds: [...unattendedIds],
    unrouted: [...(forwarding.unrouted ?? [])],
    standingBy: [...standingBy],
    proxySeenBy,
    impaired: impaired.map((it) => ({
      ...it,
      fault: it.fault ?? undefined,
      unserved: [...it.unserved],
      isRecent: it.isRecent === true,
    })),
  };
}

function forwardingFromProto(message: pb.Forwarding): Forwarding {
  const { proxySeenBy, impaired, standingBy, egressFaults, unattendedIds, unrouted } = message;
  return {
    proxySeenBy,
    impaired: impaired.map(({ id, fault = null, unserved, isAvoided, isRecent }) => ({
      id,
      fault: fault as ForwardingFault | null,
      unserved,
      isAvoided,
      ...(isRecent && { isRecent }),
    })),
    ...(standingBy.length > 0 && { standingBy }),
    ...(egressFaults && { egressFaults }),
    ...(unattendedIds.length > 0 && { unattendedIds }),
    ...(unrouted.length > 0 && { unrouted }),
  };
}

function allocationToProto(allocation: Allocation): pb.Allocation {
  return {
    ...allocation,
    services: allocation.services.map((use) => ({ ...use, ports: [...use.ports] })),
    spread: allocation.spread && { ...allocation.spread, nodes: [...allocation.spread.nodes] },
    egress: allocation.egress && egressToProto(allocation.egress),
    localMembers: idsToProto(allocation.localMembers),
    nodeScores: [...(allocation.nodeScores ?? [])],
    isIdle: allocation.isIdle === true,
    isMovable: allocation.isMovable === true,
    arrivalOrder: [...(allocation.arrivalOrder ?? [])],
    retainedFor: [...(allocation.retainedFor ?? [])],
    isLeased: allocation.isLeased === true,
    selectedMembers: idsToProto(allocation.selectedMembers ?? null),
  };
}

function allocationFromProto(message: pb.Allocation): Allocation {
  const { healthCheckPort, selectedMembers, spread, nodeScores, isIdle, isMovable, ...rest } =
    message;
  const { selectorHash, interface: link, egress, ...others } = rest;
  const { arrivalOrder, retainedFor, admissionHash, isLeased, ...allocation } = others;
  return {
    ...allocation,
    localMembers: allocation.localMembers?.ids ?? null,
    ...(healthCheckPort !== undefined && { healthCheckPort }),
    ...(selectorHash !== undefined && { selectorHash }),
    ...(link !== undefined && { interface: link }),
    ...(spread && { spread }),
    ...(egress && { egress: egressFromProto(egress) }),
    ...(nodeScores.length > 0 && { nodeScores }),
    ...(isIdle && { isIdle }),
    ...(isMovable && { isMovable }),
    ...(arrivalOrder.length > 0 && { arrivalOrder }),
    ...(retainedFor.length > 0 && { retainedFor }),
    ...(admissionHash !== undefined && { admissionHash }),
    ...(isLeased && { isLeased }),
    ...(selectedMembers && { selectedMembers: selectedMembers.ids }),
  };
}

function egressToProto(egress: Egress): pb.Egress {
  const { pods, hosts, networks, singlePods = [], members = [], follows } = egress;
  return {
    pods: [...pods],
    hosts: [...hosts],
    networks: [...networks],
    singlePods: [...singlePods],
    members: [...members],
    follows,
  };
}

function egressFromProto({ singlePods, members, follows, ...egress }: pb.Egress): Egress {
  return {
    ...egress,
    ...(singlePods.length > 0 && { singlePods }),
    ...(members.length > 0 && { members }),
    ...(follows !== undefined && { follows }),
  };
}

function idsToProto(ids: readonly string[] | null): pb.MemberIds | undefined {
  return ids === null ? undefined : { ids: [...ids] };
}
