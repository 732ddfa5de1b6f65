/**
 * Holds back a message with a large spec until its frontends are decoded, in slices. The node then
 * applies it in one short turn. To Raft this is network delay: each sender's log messages stay in
 * order, and heartbeats pass at once.
 */
import * as pb from '../../../proto/gen/state.ts';
import type { Clock } from '../../base/clock.ts';
import { inSlices, type Work } from '../../base/slices.ts';
import type { Append, InstallSnapshot, Message } from '../../raft/message.ts';
import type { NodeId } from '../../raft/types.ts';
import { frontendCache } from '../spec/codec.ts';

type LogMessage = Append | InstallSnapshot;

/** About 700 backends. */
const LARGE_BYTES = 16 * 1_024;
/** For each sender. Further messages are dropped, and Raft sends them again. */
const WAITING_MAX = 256;

export function decodingAhead(
  clock: Clock,
  deliver: (message: Message) => void,
): (message: Message) => void {
  const queues = new Map<NodeId, LogMessage[]>();
  const drain = async (from: NodeId, queue: LogMessage[]): Promise<void> => {
    for (let next = queue[0]; next !== undefined; next = queue[0]) {
      // The node reports what cannot be decoded, if it is ever committed.
      await inSlices(clock, decoding(next)).catch(() => undefined);
      deliver(next);
      queue.shift();
    }
    queues.delete(from);
  };
  return (message) => {
    if (message.type !== 'append' && message.type !== 'snapshot') return deliver(message);
    const queue = queues.get(message.from);
    if (queue !== undefined) {
      if (queue.length < WAITING_MAX) queue.push(message);
    } else if (largeParts(message).length === 0) deliver(message);
    else {
      const started = [message];
      queues.set(message.from, started);
      void drain(message.from, started);
    }
  };
}

function largeParts(message: LogMessage): readonly Uint8Array[] {
  const parts = message.type === 'append' ? message.entries : [message.snapshot];
  return parts.map(({ data }) => data).filter(({ length }) => length >= LARGE_BYTES);
}

function* decoding(message: LogMessage): Work {
  for (const data of largeParts(message)) {
    const spec = message.type === 'append' ? specIn(data) : pb.ClusterState.decode(data).spec;
    yield* frontendCache.prepareEncoded(spec?.frontends ?? []);
  }
}

function specIn(entry: Uint8Array): pb.Spec | undefined {
  const { kind } = pb.Command.decode(entry);
  return kind?.$case === 'setSpec' ? kind.value.spec : undefined;
}
