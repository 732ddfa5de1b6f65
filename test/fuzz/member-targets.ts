/** The parsers of what members, joining hosts and the command line send to an agent, and back. */
import { createHash } from 'node:crypto';
import type { InstallSnapshot } from '../../src/raft/message.ts';
import { emptyConfig } from '../../src/raft/types.ts';
import { wireOf } from '../../src/rpc/admin/codec.ts';
import { type OperationName, operationNames } from '../../src/rpc/admin/operations.ts';
import { parseReply } from '../../src/rpc/bootstrap/protocol.ts';
import { parseAnswer, parseQuestion } from '../../src/rpc/discovery/protocol.ts';
import { decodeMessage, encodeMessage, type WireableMessage } from '../../src/rpc/raft/codec.ts';
import { FrameReader, frameOf } from '../../src/rpc/raft/frames.ts';
import { SnapshotAssembler, snapshotChunks } from '../../src/rpc/raft/snapshot-codec.ts';
import { decodeStandby, encodeStandby } from '../../src/rpc/standby/protocol.ts';
import { samples } from '../unit/rpc/admin-samples.ts';
import { changeJson, changeProtobuf } from './mutations.ts';
import { json, operatingError, type Target } from './target.ts';

const route = { from: 'a', to: 'b' };
const head = { ...route, term: 4 };
const data = Uint8Array.of(1, 2, 3);
const release = { term: 3, leader: 'c' };
const position = { index: 9, term: 3, checksums: [7, 8] };
const history = { position, term: 4, isIncomplete: true, isExcluded: false };
const entries = [{ index: 10, term: 4, type: 'normal', data }] as const;

const raftMessages: readonly WireableMessage[] = [
  { ...head, type: 'append', prevIndex: 9, prevTerm: 3, entries, commit: 9 },
  { ...head, type: 'append-reply', index: 9, rejected: true, hintIndex: 8, hintTerm: 3, history },
  { ...head, type: 'vote', lastIndex: 9, lastTerm: 3, release, priority: 1 },
  { ...head, type: 'vote-reply', granted: true, promiseRemainingMs: 10 },
  { ...head, type: 'heartbeat', round: 1, promiseMs: 500, commit: 9 },
  { ...head, type: 'heartbeat-reply', round: 1, eligibility: { eligible: false, reason: 'down' } },
  { ...head, type: 'timeout-now', release },
  { ...head, type: 'divergence', report: history, backers: ['c'] },
];

const snapshot: InstallSnapshot = {
  ...head,
  type: 'snapshot',
  snapshot: { meta: { index: 9, term: 3, config: { ...emptyConfig, voters: ['a', 'b'] } }, data },
};

/** The request and the reply of one operation. */
function adminMessages<K extends OperationName>(name: K): readonly [Uint8Array, Uint8Array] {
  const { writeRequest, writeReply } = wireOf(name);
  return [writeRequest(samples[name].args), writeReply(samples[name].result)];
}

/** The first byte of an input selects the operation, and the rest is its message. */
function adminTarget(name: string, reader: 'readRequest' | 'readReply'): Target {
  const readers = operationNames.map((operation) => wireOf(operation)[reader]);
  return {
    name,
    samples: operationNames.map((operation, at) => {
      const [request, reply] = adminMessages(operation);
      return Buffer.of(at, ...(reader === 'readRequest' ? request : reply));
    }),
    mutations: [
      (input, random) =>
        Buffer.concat([input.subarray(0, 1), changeProtobuf(input.subarray(1), random)]),
    ],
    parse: (input) => {
      const read = readers[input[0] ?? 0];
      read?.(input.subarray(1));
      return read !== undefined;
    },
    mayThrow: operatingError('bad-request'),
  };
}

const server = { address: '192.0.2.1', port: 6443, draining: false, ready: true };
const ports = [{ port: 6443, vips: ['192.0.2.100'], servers: [server] }];

export const memberTargets: readonly Target[] = [
  {
    name: 'raft-message',
    samples: raftMessages.map(encodeMessage),
    mutations: [changeProtobuf],
    parse: (bytes) => !('invalid' in decodeMessage(bytes, route)),
  },
  {
    name: 'raft-frames',
    samples: [Buffer.concat(raftMessages.map(encodeMessage).map(frameOf))],
    parse: (stream) => {
      const reader = new FrameReader(1_024, (message) => decodeMessage(message, route));
      const half = stream.length >> 1;
      return reader.push(stream.subarray(0, half)) && reader.push(stream.subarray(half));
    },
  },
  {
    name: 'raft-snapshot',
    samples: [...snapshotChunks(snapshot, createHash('sha256').update(data).digest())],
    mutations: [changeProtobuf],
    parse: (chunk) => !('invalid' in (new SnapshotAssembler(route).add(chunk) ?? {})),
  },
  {
    name: 'standby',
    samples: [
      encodeStandby({ ...head, type: 'standby-ack', mandateId: 1, round: 2, promiseMs: 9 }),
    ],
    parse: (bytes) => decodeStandby(bytes, route.from, route.to) !== null,
  },
  adminTarget('admin-request', 'readRequest'),
  adminTarget('admin-reply', 'readReply'),
  {
    name: 'discovery',
    samples: [
      json({ token: 'a', watch: true, ports: [6443] }),
      json({ servers: { members: ['192.0.2.1:7443'], ports, caHash: 'b' }, watching: true }),
      json({ refusal: { code: 'a', message: 'b', hint: 'c' } }),
    ],
    mutations: [changeJson()],
    parse: (line) => (parseQuestion(String(line)) ?? parseAnswer(String(line))) !== null,
  },
  {
    name: 'bootstrap',
    samples: [
      json({ kind: 'unconfigured', session: 'a', name: 'b', settings: 'c' }),
      json({
        kind: 'member',
        clusterId: 'a',
        quorum: true,
        members: [{ name: 'b', address: 'c' }],
      }),
    ],
    mutations: [changeJson()],
    parse: (line) => parseReply(String(line)) !== null,
  },
];
