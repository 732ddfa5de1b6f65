/** Rule 7: while a node is dead, new connections avoid its pods. Pure. */
import {
  type History,
  hasFailed,
  holdersDuring,
  type Period,
  periodsDuring,
  stateAt,
  within,
} from './history.ts';
import type { Violation } from './rules.ts';
import { type Client, isOutside, type State } from './scenario.ts';

/** An election with the lab's timing, the leader's probes and the member's own. */
const AVOIDED_WITHIN_MS = 6_000;
/** A packet and its copies can all miss the live endpoint, and the network may lose the next. */
const MIN_FAILURES = 2;

export function connectionsToDeadPods(history: History): Violation[] {
  return history.periods.flatMap((period): Violation[] => {
    const [dead = ''] = period.hosts;
    if (!killsNode(period, history)) return [];
    const span = { since: period.from + AVOIDED_WITHIN_MS, at: period.to ?? history.now };
    const state = stateAt(history, period.from);
    const failures = within(history.attempts, span).filter(
      (attempt) =>
        hasFailed(attempt) &&
        // A node that boots answers before its pod does.
        (attempt.outcome?.at ?? 0) <= span.at &&
        hasLivePod(attempt.client, state, dead),
    );
    return [...Map.groupBy(failures, ({ client }) => client)].flatMap(([client, own]) => {
      // Its own outage lasts until the grant of the dead holder has ended.
      const before = { since: period.from - AVOIDED_WITHIN_MS, at: period.from };
      const lostHolder = isOutside(client) && holdersDuring(history, client.vip, before).has(dead);
      if (own.length < MIN_FAILURES || lostHolder) return [];
      const message = `client ${client.id} still fails 6 s after ${dead} has died`;
      return { rule: 7, since: span.since, at: own.at(-1)?.at ?? span.at, client, message };
    });
  });
}

/** Whether a member's Node has died and nothing else is wrong, with a quorum of this version. */
function killsNode(period: Period, history: History): boolean {
  const { step, hosts, from, to, refusal } = period;
  if (refusal !== undefined || (step?.kind !== 'power' && step?.kind !== 'cable')) return false;
  const others = periodsDuring(history, { since: from + 1, at: (to ?? history.now) - 1 });
  const all = stateAt(history, from).hosts;
  const victim = all.find(({ name }) => hosts.includes(name));
  const voters = all.filter(({ role }) => role === 'voter').length;
  return (
    from >= history.judgedFrom &&
    others.every((each) => each === period) &&
    victim?.isNode === true &&
    (victim.role === 'speaker' || (victim.role === 'voter' && voters >= 3))
  );
}

/** A client on a node gets no copies, and one on a Node without an agent no rules at all. */
function hasLivePod(client: Client, state: State, dead: string): boolean {
  const service = state.services.find(({ name }) => name === client.service);
  const own = state.hosts.find(({ name }) => name === state.clientNode);
  const isCovered = isOutside(client) || (client.place === 'pod' && own?.role !== null);
  const live = service?.pods.filter((it) => it !== dead && !state.deadPods.includes(it)) ?? [];
  // An outside client of a `Local` Service reaches only the pods of a node that is chosen for it.
  const isBalanced = !isOutside(client) || service?.policy === 'Cluster';
  return isCovered && isBalanced && service?.pods.includes(dead) === true && live.length > 0;
}
