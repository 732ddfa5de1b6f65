/** Rule 9: once all faults have healed, every reply is from a server that was addressed. Pure. */
import { type History, type Reply, stateAt, statesDuring, within } from './history.ts';
import type { Violation } from './rules.ts';
import { isFault, membersOf, vipsOf } from './scenario.ts';

/** A member removes its rules a moment after its verdict has changed. */
export const SETTLED_MS = 2_000;
/** Applies where a documented limit keeps a member from saying HEALTHY. */
const LATEST_MS = 40_000;

export function misdirectedReplies(history: History): Violation[] {
  const faults = history.periods.filter(
    ({ step }) => step !== null && (isFault(step) || step.kind === 'silence'),
  );
  return history.replies
    .filter((reply) => !isAddressed(reply, history))
    .flatMap(({ at, address, server }): Violation[] => {
      const ends = faults.filter(({ from }) => from <= at).map(({ to }) => to ?? Infinity);
      const since = Math.max(history.judgedFrom, ...ends);
      const samples = within(history.samples, { since, at: at - SETTLED_MS });
      const isNoticed = membersOf(stateAt(history, at)).every((name) =>
        samples.some(({ member, verdict }) => member === name && verdict === 'healthy'),
      );
      if (!isNoticed && at - since < LATEST_MS) return [];
      const message = `the pod on ${server} replies to a client of ${address}`;
      return [{ rule: 9, since, at, vip: address, server, message }];
    });
}

/** A pod that has left its Service keeps its connections. */
function isAddressed({ at, address, pod, server }: Reply, history: History): boolean {
  if (pod !== undefined) return server === pod;
  return statesDuring(history, { since: 0, at }).some(({ services }) =>
    services.some((it) => it.pods.includes(server) && vipsOf(it).includes(address)),
  );
}
