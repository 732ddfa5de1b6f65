/**
 * Derives the events to log from a committed change of DHCP leases and UPnP port mappings. Pure.
 */
import { type LanState, mappingKey, type SetLan } from '../../cluster/state/lan.ts';
import type { Noted } from '../../events/agent/members.ts';

export function* leaseEvents(before: LanState, change: SetLan): Generator<Noted> {
  const known = new Map(before.leases.map((lease) => [lease.clientId, lease]));
  for (const { clientId, address, server, isBound, problem: reason } of change.leases) {
    const old = known.get(clientId);
    const facts = { client: clientId, ip: address };
    if (old?.isBound && !isBound) yield { event: 'dhcp.lost', facts: { ...facts, reason } };
    else if (reason !== '') {
      if (reason !== old?.problem) yield { event: 'dhcp.failed', facts: { ...facts, reason } };
    } else if (isBound && (!old?.isBound || old.problem !== '' || old.address !== address)) {
      yield { event: 'dhcp.leased', facts: { ...facts, server } };
    }
  }
  for (const client of change.removedLeases) {
    const old = known.get(client);
    if (old?.isBound) yield { event: 'dhcp.released', facts: { client, ip: old.address } };
  }
}

export function* mappingEvents(before: LanState, change: SetLan): Generator<Noted> {
  const known = new Map(before.mappings.map((mapping) => [mappingKey(mapping), mapping]));
  for (const mapping of change.mappings) {
    const { service, gateway, isMapped, problem: reason } = mapping;
    const facts = { service, target: mappingKey(mapping) };
    const old = known.get(facts.target);
    if (reason !== '') {
      if (reason !== old?.problem) yield { event: 'upnp.failed', facts: { ...facts, reason } };
    } else if (isMapped && (!old?.isMapped || old.problem !== '')) {
      yield { event: 'upnp.mapped', facts: { ...facts, gateway } };
    }
  }
  for (const target of change.removedMappings) {
    const old = known.get(target);
    if (old?.isMapped) yield { event: 'upnp.unmapped', facts: { service: old.service, target } };
  }
}
