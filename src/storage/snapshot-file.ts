/**
 * The format of the backup that `holdfast snapshot save` writes. It is base64 between PEM-style
 * lines, so that it survives terminals and email. Inside is a checksummed envelope with a format
 * version, which distinguishes newer files from corrupt ones.
 */
import { Record as Envelope, SnapshotRecord } from '../../proto/gen/state.ts';
import { OperatingError } from '../base/errors.ts';
import { crc32c } from './crc32c.ts';

/** The newest format of this file that this program writes and reads. */
const SNAPSHOT_FILE_FORMAT = 1;

const begin = '-----BEGIN HOLDFAST SNAPSHOT-----';
const end = '-----END HOLDFAST SNAPSHOT-----';
const LINE_CHARS = 64;

/** The replicated state, encoded as in the log's snapshots, and its log position. */
export interface SnapshotFile {
  readonly index: number;
  readonly term: number;
  readonly state: Uint8Array;
}

export function encodeSnapshotFile({ index, term, state }: SnapshotFile): string {
  const record = { index, term, config: undefined, data: state };
  const body = SnapshotRecord.encode(record).finish();
  const crc = crc32c(body);
  const envelope = { formatVersion: SNAPSHOT_FILE_FORMAT, crc32c: crc, body };
  const text = Buffer.from(Envelope.encode(envelope).finish()).toString('base64');
  const lines = text.match(new RegExp(`.{1,${LINE_CHARS}}`, 'g')) ?? [];
  return `${[begin, ...lines, end].join('\n')}\n`;
}

/** @throws OperatingError `snapshot-foreign`, `snapshot-damaged`, `snapshot-newer` */
export function decodeSnapshotFile(text: string): SnapshotFile {
  const lines = text
    .trim()
    .split('\n')
    .map((line) => line.trimEnd());
  if (lines[0] !== begin) throw foreign();
  if (lines.at(-1) !== end) throw damaged('it is truncated');
  const base64 = lines.slice(1, -1).join('');
  if (!/^[A-Za-z0-9+/]*={0,2}$/.test(base64)) throw damaged('it contains invalid characters');
  try {
    const envelope = Envelope.decode(Buffer.from(base64, 'base64'));
    if (crc32c(envelope.body) !== envelope.crc32c) throw damaged('its checksum is wrong');
    if (envelope.formatVersion > SNAPSHOT_FILE_FORMAT) throw newer(envelope.formatVersion);
    const { index, term, data } = SnapshotRecord.decode(envelope.body);
    return { index, term, state: new Uint8Array(data) };
  } catch (error) {
    if (error instanceof OperatingError) throw error;
    throw damaged('it cannot be read');
  }
}

function foreign(): OperatingError {
  return new OperatingError({
    code: 'snapshot-foreign',
    message: 'this is not a snapshot of Holdfast',
    hint: 'give a file that `holdfast snapshot save` wrote',
  });
}

function damaged(why: string): OperatingError {
  return new OperatingError({
    code: 'snapshot-damaged',
    message: `the snapshot is damaged: ${why}`,
    hint: 'copy it again from where it was saved, or take an older one; nothing was changed',
  });
}

function newer(found: number): OperatingError {
  return new OperatingError({
    code: 'snapshot-newer',
    message: `the snapshot has format ${found}, but this version supports ${SNAPSHOT_FILE_FORMAT}`,
    hint: 'restore it with the version of holdfast that wrote it, or a later one',
  });
}
