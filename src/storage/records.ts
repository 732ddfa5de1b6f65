/**
 * Encodes and decodes stored values. Each value is wrapped in an envelope with a format version and
 * a checksum. The version reveals a value that a newer release wrote. The checksum covers the key
 * too, so it reveals both a corrupt value and one that is stored under the wrong key.
 */
import {
  EntryRecord,
  EntryType,
  Record as Envelope,
  HardStateRecord,
  Identity as IdentityRecord,
  SnapshotRecord,
} from '../../proto/gen/state.ts';
import { describeError } from '../base/errors.ts';
import type { Entry, HardState, Index, MemberConfig, Snapshot } from '../raft/types.ts';
import { crc32c } from './crc32c.ts';
import { dataCorrupt, dataNewer } from './refusals.ts';

/** The newest format of stored values that this program writes and reads. */
const STORAGE_FORMAT = 1;

/** The node that owns a data directory. Never changes. */
export interface Identity {
  readonly clusterId: string;
  readonly nodeId: string;
  readonly name: string;
}

export const identityKey = 'identity';
export const hardKey = 'hard';
export const snapshotKey = 'snapshot';
const entryPrefix = 'entry/';

/**
 * Returns the key of a log entry. The index is padded to 14 hex digits, enough for every safe
 * integer, so that the keys sort in the order of the log.
 */
export function entryKey(index: Index): string {
  return entryPrefix + index.toString(16).padStart(14, '0');
}

export function isEntryKey(key: string): boolean {
  return key.startsWith(entryPrefix);
}

const textEncoder = new TextEncoder();

function checksum(key: string, version: number, body: Uint8Array): number {
  return crc32c(body, crc32c(textEncoder.encode(`${key}\0${version}\0`)));
}

function seal(key: string, body: Uint8Array): Uint8Array {
  const crc = checksum(key, STORAGE_FORMAT, body);
  return Envelope.encode({ formatVersion: STORAGE_FORMAT, crc32c: crc, body }).finish();
}

/** @throws OperatingError `data-corrupt` or `data-newer`. */
function unseal<T>(key: string, bytes: Uint8Array, decode: (body: Uint8Array) => T): T {
  let envelope: Envelope;
  try {
    envelope = Envelope.decode(bytes);
  } catch (error) {
    throw dataCorrupt(`${key} cannot be read (${describeError(error)})`, error);
  }
  if (checksum(key, envelope.formatVersion, envelope.body) !== envelope.crc32c) {
    throw dataCorrupt(`the checksum of ${key} is wrong`);
  }
  if (envelope.formatVersion > STORAGE_FORMAT)
    throw dataNewer(envelope.formatVersion, STORAGE_FORMAT);
  try {
    return decode(envelope.body);
  } catch (error) {
    throw dataCorrupt(`${key} cannot be read (${describeError(error)})`, error);
  }
}

export function encodeEntry(entry: Entry): Uint8Array {
  const type = entry.type === 'normal' ? EntryType.NORMAL : EntryType.CONF_CHANGE;
  return seal(entryKey(entry.index), EntryRecord.encode({ ...entry, type }).finish());
}

export function decodeEntry(key: string, bytes: Uint8Array): Entry {
  const { index, term, type, data } = unseal(key, bytes, (body) => EntryRecord.decode(body));
  // Copy the entry's data. The decoded bytes are a view, which would keep the whole stored value in
  // memory.
  const own = new Uint8Array(data);
  if (entryKey(index) !== key) throw dataCorrupt(`${key} holds the entry ${index}`);
  if (type !== EntryType.NORMAL && type !== EntryType.CONF_CHANGE) {
    throw dataCorrupt(`${key} is of the unknown type ${type}`);
  }
  return { index, term, type: type === EntryType.NORMAL ? 'normal' : 'conf-change', data: own };
}

/** @param lastIndex where the log ends once this is written. */
export function encodeHardState(hard: HardState, lastIndex: Index): Uint8Array {
  const record = { ...hard, vote: hard.vote ?? '', lastIndex };
  return seal(hardKey, HardStateRecord.encode(record).finish());
}

export function decodeHardState(bytes: Uint8Array): { hard: HardState; lastIndex: Index } {
  const record = unseal(hardKey, bytes, (body) => HardStateRecord.decode(body));
  const { term, vote, commit, promiseMaxMs, lastIndex } = record;
  return { hard: { term, vote: vote || null, commit, promiseMaxMs }, lastIndex };
}

export function encodeSnapshot(snapshot: Snapshot): Uint8Array {
  const { meta, data } = snapshot;
  const config = mutableConfig(meta.config);
  const record = { index: meta.index, term: meta.term, config, data };
  return seal(snapshotKey, SnapshotRecord.encode(record).finish());
}

export function decodeSnapshot(bytes: Uint8Array): Snapshot {
  const record = unseal(snapshotKey, bytes, (body) => SnapshotRecord.decode(body));
  const { index, term, config, data } = record;
  if (config === undefined) throw dataCorrupt('the snapshot has no configuration');
  return { meta: { index, term, config }, data: new Uint8Array(data) };
}

function mutableConfig(config: MemberConfig) {
  return {
    voters: [...config.voters],
    votersOutgoing: [...config.votersOutgoing],
    learners: [...config.learners],
    learnersNext: [...config.learnersNext],
    autoLeave: config.autoLeave,
  };
}

export function encodeIdentity(identity: Identity): Uint8Array {
  return seal(identityKey, IdentityRecord.encode(identity).finish());
}

export function decodeIdentity(bytes: Uint8Array): Identity {
  return unseal(identityKey, bytes, (body) => IdentityRecord.decode(body));
}
