/** Entry point of the process that maintains a large nftables or IPVS configuration. */

import { defined } from '../../base/assert.ts';
import { describeError } from '../../base/errors.ts';
import { sameData } from '../../base/same-data.ts';
import { afterFullSlices, turnClock } from '../../base/slices.ts';
import { IpvsForwarder, type Marks, type PlanHost } from '../../linux/ipvs/forwarder.ts';
import { NftForwarder } from '../../linux/nftables/forwarder.ts';
import { endWithParent } from '../../linux/process/node-child.ts';
import { relayTable } from '../../linux/relay/rules.ts';
import { ignoreStopSignals, parentChannel } from '../../process/parent.ts';
import { slotsOf } from '../kernel/slots.ts';
import type { ForwardCount, Forwarder, ForwardPlan } from '../ports.ts';
import {
  type Call,
  type FromHelper,
  PROGRESS,
  planKey,
  type TableName,
  type ToHelper,
} from './protocol.ts';

type Target = Forwarder & Partial<PlanHost>;

const PROGRESS_EVERY_MS = 1_000;

const parent = parentChannel<ToHelper, FromHelper>();
let progressAt = Number.NEGATIVE_INFINITY;
let forwarder: Target | null = null;
let received = new Map<string, ForwardPlan>();
let plans: readonly ForwardPlan[] = [];
let used: ReadonlySet<string> = new Set();

/** Leaves out the counts that are zero and were zero last time. */
function withoutUnused(counts: readonly ForwardCount[]): readonly ForwardCount[] {
  const keyOf = ({ frontend, backend }: ForwardCount): string => `${frontend} ${backend}`;
  const before = used;
  used = new Set(counts.filter((each) => each.connections + each.total > 0).map(keyOf));
  return counts.filter((each) => used.has(keyOf(each)) || before.has(keyOf(each)));
}

function reportProgress(): void {
  const now = turnClock().now();
  if (now < progressAt + PROGRESS_EVERY_MS) return;
  progressAt = now;
  parent.send(PROGRESS);
}

function create(table: TableName, marks: Marks | undefined): Target {
  if (table === 'ipvs') {
    afterFullSlices(turnClock(), reportProgress);
    return new IpvsForwarder(marks);
  }
  const created = new NftForwarder(slotsOf, table === 'relay' ? relayTable : undefined);
  created.onProgress = reportProgress;
  return created;
}

async function perform(target: Target, call: Call): Promise<unknown> {
  switch (call.method) {
    case 'set': {
      received = new Map(call.keys.map((key) => [key, defined(received.get(key), `plan ${key}`)]));
      // Keep the old array if the plans are unchanged, because the forwarder then skips its work.
      if (!sameData(plans, [...received.values()])) plans = [...received.values()];
      return target.set(plans);
    }
    case 'installSelfTest':
      return target.installSelfTest?.(call.selfTestPlan);
    case 'resetBackend':
      return target.resetBackend(...call.args);
    case 'endIdle':
      return target.endIdle(...call.args);
    case 'release':
      return target.release(call.address, new Set(call.relayed));
    case 'receive':
      return target.receive(call.address);
    case 'retried':
      return target.retried?.();
    case 'counts':
      return withoutUnused(await target.counts(call.mayLagMs));
  }
}

endWithParent();
ignoreStopSignals();
parent.onMessage((message) => {
  if ('table' in message) forwarder = create(message.table, message.marks);
  else if ('plan' in message) received.set(planKey(message.plan), message.plan);
  else {
    const { id, call } = message;
    perform(defined(forwarder, 'the forwarder'), call).then(
      (result) => parent.send({ id, result }),
      (error: unknown) => parent.send({ id, error: describeError(error) }),
    );
  }
});
