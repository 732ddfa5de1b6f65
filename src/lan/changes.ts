/**
 * The LAN client process knows the current DHCP leases and port mappings, and the replicated state
 * has a copy. This computes the next Raft command that brings the copy up to date. Pure.
 */
import { isDeepStrictEqual } from 'node:util';
import { type LanState, leaseKey, mappingKey, type SetLan } from '../cluster/state/lan.ts';

export function nextChange(committed: LanState, actual: LanState): SetLan | null {
  const [leases, removedLeases] = difference(committed.leases, actual.leases, leaseKey);
  const [mappings, removedMappings] = difference(committed.mappings, actual.mappings, mappingKey);
  const lists = { leases, removedLeases, mappings, removedMappings };
  return Object.values(lists).some(({ length }) => length > 0)
    ? { type: 'set-lan', ...lists }
    : null;
}

/**
 * The most records in each list of one command. The agent applies a command without a pause, on the
 * thread that also renews the Raft lease, so a long command would delay that renewal.
 */
const MAX_RECORDS = 64;

function difference<T>(
  before: readonly T[],
  after: readonly T[],
  keyOf: (record: T) => string,
): [put: T[], removed: string[]] {
  const old = new Map(before.map((record) => [keyOf(record), record]));
  const put = after.filter((record) => !isDeepStrictEqual(record, old.get(keyOf(record))));
  for (const record of after) old.delete(keyOf(record));
  return [put.slice(0, MAX_RECORDS), [...old.keys()].slice(0, MAX_RECORDS)];
}
