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
import { type Client, isOutside, type State, type Step } from './scenario.ts';

/** An election with the lab's timing, the leader's probes and the member's own. */
const AVOIDED_WITHIN_MS = 6_000;
/** The network may lose a packet and its retransmission. */
const MIN_FAILURES = 2;

const deaths: readonly (Step['kind'] | undefined)[] = [
  'power',
  'switched-off',
  'cable',
  'shutdown',
  'quick-reboot',
];

export function connectionsToDeadPods(history: History): Violation[] {
  return history.periods.flatMap((period): Violation[] => {
    const [dead = ''] = period.hosts;
    if (!killsNode(period, history)) return [];
    const span = { since: period.from + AVOIDED_WITHIN_MS, at: period.to ?? history.now };
    const state = stateAt(history, period.from);
    const failures = within(history.attempts, span).filter(
      (attempt) =>
        hasFailed(attempt) &&
        (attempt.outcome?.at ?? 0) <= span.at &&
        hasLivePod(attempt.client, state, dead),
    );
    return [...Map.groupBy(failures, ({ client }) => client)].flatMap(([client, all]) => {
      const since = Math.max(span.since, reachableFrom(client, period, history));
      const own = all.filter(({ at }) => at >= since);
      if (own.length < MIN_FAILURES) return [];
      const message = `client ${client.id} still fails 6 s after ${dead} has died`;
      return { rule: 7, since, at: own.at(-1)?.at ?? span.at, client, message };
    });
  });
}

/** An outside client of a VIP that the dead node held has to wait until another host answers. */
function reachableFrom(client: Client, period: Period, history: History): number {
  const {
    from,
    hosts: [dead = ''],
  } = period;
  const before = { since: from - AVOIDED_WITHIN_MS, at: from };
  if (!isOutside(client) || !holdersDuring(history, client.vip, before).has(dead)) return from;
  const moved = history.answers.find(
    ({ at, vip, hosts }) => at > from && vip === client.vip && hosts.some((it) => it !== dead),
  );
  return moved?.at ?? Infinity;
}

/** Whether a member's Node has died and nothing else is wrong, with a quorum of this version. */
function killsNode(period: Period, history: History): boolean {
  const { step, hosts, from, to, refusal } = period;
  if (refusal !== undefined || !deaths.includes(step?.kind)) return false;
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

/** A Node without an agent has no rules for its own clients. */
function hasLivePod(client: Client, state: State, dead: string): boolean {
  const service = state.services.find(({ name }) => name === client.service);
  const own = state.hosts.find(({ name }) => name === state.clientNode);
  const isCovered = isOutside(client) || own?.role !== null;
  const live = service?.pods.filter((it) => it !== dead && !state.deadPods.includes(it)) ?? [];
  // An outside client of a `Local` Service reaches only the pods of a node that is chosen for it.
  const isBalanced = !isOutside(client) || service?.policy === 'Cluster';
  return isCovered && isBalanced && service?.pods.includes(dead) === true && live.length > 0;
}
