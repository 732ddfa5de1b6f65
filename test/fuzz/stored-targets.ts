/**
 * The parsers of what an agent stores, and of its own configuration. A checksum would refuse nearly
 * every damaged input, so most targets also get inputs whose checksum is correct.
 */
import { readFileSync } from 'node:fs';
import { Record as Envelope } from '../../proto/gen/state.ts';
import { specToDocument } from '../../src/cluster/spec/document.ts';
import { parseSpecDocument } from '../../src/cluster/spec/parse.ts';
import type { Spec } from '../../src/cluster/spec/spec.ts';
import { vipProblem } from '../../src/cluster/spec/vip-address.ts';
import { bootstrapSnapshot } from '../../src/cluster/state/bootstrap.ts';
import { decodeCommand, decodeState, encodeCommand } from '../../src/cluster/state/codec.ts';
import type { Command } from '../../src/cluster/state/command.ts';
import { parseAgentConfig } from '../../src/config/agent-config.ts';
import { decodeText } from '../../src/config/text.ts';
import { parseYaml } from '../../src/config/yaml.ts';
import { decodeRecords, encodeRecord } from '../../src/events/record.ts';
import { crc32c } from '../../src/storage/crc32c.ts';
import { readManifest } from '../../src/storage/manifest.ts';
import { readRecordLog } from '../../src/storage/record-log.ts';
import * as records from '../../src/storage/records.ts';
import { decodeSnapshotFile, encodeSnapshotFile } from '../../src/storage/snapshot-file.ts';
import { damagedBlock } from '../../src/storage/table-check.ts';
import { fragment, tableWith } from './leveldb-files.ts';
import { migratedSpecs } from './migration-targets.ts';
import { changeBytes, changeJson, changeProtobuf, changeText } from './mutations.ts';
import { json, type Mutation, operatingError, type Target } from './target.ts';
import { wordsIn } from './vocabulary.ts';

const token = {
  id: 'aaaaaa',
  secretHash: 'f00',
  expiresWallMs: 1_000,
  usesLeft: 1,
  description: 'for n2',
  revoked: false,
};
const founder = {
  id: 'n1',
  name: 'one',
  address: '192.0.2.1:7443',
  publicKeyHash: 'key',
  version: '1.0.0',
  certExpires: '2030-01-01T00:00:00.000Z',
};
const snapshots = migratedSpecs.map((spec) =>
  bootstrapSnapshot({ clusterId: 'c1', clusterName: 'prod', spec, founder, tokens: [token] }),
);
const commands: readonly Command[] = [
  ...migratedSpecs.map((spec): Command => ({ type: 'set-spec', spec, expectedRevision: 1 })),
  { type: 'add-token', token, nowWallMs: 1 },
  { type: 'promote-members', ids: ['n2', 'n3'] },
  { type: 'set-member', id: 'n2', priority: -3, address: null, draining: false },
  { type: 'update-member', ...founder, formatVersion: 2, macs: ['02:00:00:00:00:01'] },
];

/** A parser that either throws or accepts. */
function accepting(parse: (input: Buffer) => unknown): Target['parse'] {
  return (input) => parse(input) !== undefined;
}

/** A value in the store, which has an envelope with a checksum of its key and its body. */
function storedValue(
  key: string,
  samples: Uint8Array[],
  decode: (bytes: Buffer) => unknown,
): Target {
  const changeBody: Mutation = (input, random) => {
    let envelope: Envelope;
    try {
      envelope = Envelope.decode(input);
    } catch {
      return changeBytes(input, random);
    }
    const body = changeProtobuf(Buffer.from(envelope.body), random);
    const checksum = crc32c(body, crc32c(Buffer.from(`${key}\0${envelope.formatVersion}\0`)));
    return Buffer.from(Envelope.encode({ ...envelope, body, crc32c: checksum }).finish());
  };
  return {
    name: `stored-${key.split('/')[0]}`,
    samples,
    mutations: [changeBody],
    parse: accepting(decode),
    mayThrow: operatingError('data-corrupt', 'data-newer'),
  };
}

/** One entry, which points to this block of 14 bytes itself, and one restart offset. */
const tableIndex = Buffer.of(0, 1, 2, 97, 0, 14, 0, 0, 0, 0, 1, 0, 0, 0);
/** A comparator's name, a journal, a new table and a deleted table. */
const manifestRecord = Buffer.of(1, 1, 97, 2, 3, 7, 0, 5, 100, 1, 97, 1, 122, 6, 0, 4);

const entry = { index: 5, term: 2, type: 'normal', data: Uint8Array.of(1) } as const;
const entryKey = records.entryKey(entry.index);
const hardState = { term: 2, vote: 'n1', commit: 5, promiseMaxMs: 500 };

function specDocument(spec: Spec): Buffer {
  return json(specToDocument({ clusterName: 'prod', revision: 1, spec }));
}

function parseSpec(bytes: Buffer): boolean {
  const parsed = parseYaml(decodeText(bytes));
  if (parsed.ok) parseSpecDocument(parsed.value, { unsupportedDataPath: () => null, vipProblem });
  return parsed.ok;
}

const specWords = wordsIn('cluster/spec/*.ts');

export const storedTargets: readonly Target[] = [
  storedValue(entryKey, [records.encodeEntry(entry)], (it) => records.decodeEntry(entryKey, it)),
  storedValue(records.hardKey, [records.encodeHardState(hardState, 5)], records.decodeHardState),
  storedValue(records.snapshotKey, snapshots.map(records.encodeSnapshot), records.decodeSnapshot),
  storedValue(
    records.identityKey,
    [records.encodeIdentity({ clusterId: 'c1', nodeId: 'n1', name: 'one' })],
    records.decodeIdentity,
  ),
  {
    name: 'command',
    samples: commands.map(encodeCommand),
    mutations: [changeProtobuf],
    parse: accepting(decodeCommand),
    mayThrow: operatingError('data-newer', 'entry-unknown'),
  },
  {
    name: 'state',
    samples: snapshots.map(({ data }) => data),
    mutations: [changeProtobuf],
    parse: accepting(decodeState),
    mayThrow: operatingError('data-newer', 'entry-unknown'),
  },
  {
    name: 'snapshot-file',
    samples: snapshots.map(({ meta, data }) =>
      Buffer.from(encodeSnapshotFile({ ...meta, state: data })),
    ),
    mutations: [changeBytes, changeText(['=', '\r\n', '\n'])],
    parse: accepting((text) => decodeSnapshotFile(String(text))),
    mayThrow: operatingError('snapshot-foreign', 'snapshot-damaged', 'snapshot-newer'),
  },
  {
    name: 'leveldb-journal',
    samples: [Buffer.concat([1, 2, 4].map((type) => fragment(type, manifestRecord)))],
    parse: (file) => readRecordLog(file).damagedAt === null,
  },
  {
    name: 'leveldb-manifest',
    samples: [manifestRecord],
    parse: accepting((record) => readManifest([record])),
    mayThrow: operatingError('data-corrupt'),
  },
  {
    name: 'leveldb-table',
    samples: [tableWith(tableIndex)],
    mutations: [changeBytes, (_, random) => tableWith(changeBytes(tableIndex, random))],
    parse: (table) => damagedBlock(table) === null,
    mayThrow: operatingError('data-corrupt'),
  },
  {
    name: 'events',
    samples: [
      Buffer.from(encodeRecord({ atWallMs: 1, event: 'vip.held', term: 2, facts: { vip: 'a' } })),
    ],
    mutations: [changeJson()],
    parse: (lines) => decodeRecords(lines).map(encodeRecord).length > 0,
  },
  {
    name: 'spec',
    samples: migratedSpecs.map(specDocument),
    mutations: [changeJson(specWords)],
    parse: parseSpec,
    mayThrow: operatingError('spec-invalid'),
  },
  {
    name: 'yaml',
    samples: [readFileSync(new URL('../../packaging/example.yaml', import.meta.url))],
    mutations: [changeText(['&a', '*a', '<<:', '!!binary', '!!set', '? ', '|', '>', '---', '- '])],
    parse: parseSpec,
    mayThrow: operatingError('spec-invalid'),
  },
  {
    name: 'agent-config',
    samples: [
      json({
        apiVersion: 'holdfast/v1',
        kind: 'Agent',
        node: { id: 'n1', name: 'one' },
        cluster: { id: 'c1', name: 'prod' },
        advertise: '192.0.2.1:7443',
        interfaces: { '192.0.2.100': 'eth0' },
        log: { level: 'info' },
      }),
    ],
    mutations: [changeJson(wordsIn('config/agent-config.ts'))],
    parse: (bytes) => {
      const parsed = parseYaml(decodeText(bytes));
      if (parsed.ok) parseAgentConfig(parsed.value, 'agent.yaml');
      return parsed.ok;
    },
    mayThrow: operatingError('config-invalid'),
  },
];
