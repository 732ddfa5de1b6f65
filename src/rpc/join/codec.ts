/**
 * Converts a join request and its reply to and from their wire format, for the join service and the
 * admin service.
 */
import type { JoinReply, JoinRequest } from '../../../proto/gen/join.ts';
import { OperatingError } from '../../base/errors.ts';
import type { AdmitRequest, AdmitResult } from '../../cluster/operations.ts';

export function toJoinRequest(request: AdmitRequest): JoinRequest {
  return { ...request, replace: request.replace ?? undefined };
}

/** @throws OperatingError `bad-request` for an invalid role. */
export function fromJoinRequest(wire: JoinRequest): AdmitRequest {
  const { role } = wire;
  if (role !== 'voter' && role !== 'witness' && role !== 'speaker') {
    throw new OperatingError({
      code: 'bad-request',
      message: `the role is voter, witness or speaker, not ${JSON.stringify(role.slice(0, 32))}`,
    });
  }
  return { ...wire, role, replace: wire.replace ?? null };
}

export function toJoinReply(result: AdmitResult): JoinReply {
  return {
    ...result,
    caKey: result.caKey ?? undefined,
    awaitsFirstServer: result.awaitsFirstServer,
    vips: result.vips.map(({ address, interface: name, announce }) => ({
      announce,
      address,
      interface: name ?? undefined,
    })),
    members: [...result.members],
  };
}

export function fromJoinReply({
  awaitsFirstServer,
  formatVersion = 0,
  ...wire
}: JoinReply): AdmitResult {
  return {
    ...wire,
    ...(awaitsFirstServer === undefined ? {} : { awaitsFirstServer }),
    formatVersion,
    caKey: wire.caKey ?? null,
    vips: wire.vips.map(({ address, interface: name, announce }) => ({
      address,
      interface: name ?? null,
      ...(announce && { announce }),
    })),
  };
}
