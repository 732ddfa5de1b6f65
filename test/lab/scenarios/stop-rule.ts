/** What a yes from `can-stop` promises. Pure. */
import { type History, hasFailed, within } from './history.ts';
import type { Violation } from './rules.ts';
import { isOutside } from './scenario.ts';

/** The handover itself can reset an attempt, and a lossy network can drop one. */
const MIN_FAILURES_IN_A_ROW = 3;

/** Longer than the leader waits for a member that may be restarting. */
export const TURN_WITHIN_MS = 45_000;

/** Rule 11: once things have settled, `--reserve` agrees. */
export function refusedTurns({ turns }: History): Violation[] {
  return turns
    .filter(({ since, at, refusal }) => refusal !== null && at - since >= TURN_WITHIN_MS)
    .map(({ refusal, ...turn }) => {
      const message = `can-stop says yes for ${turn.member}, but it gets no turn: ${refusal}`;
      return { rule: 11, ...turn, message };
    });
}

/** Rule 10: stopping that member leaves the VIP served. */
export function outagesAfterYes({ periods, attempts, now }: History): Violation[] {
  const stops = periods.filter((it) => it.step?.kind === 'allowed-stop' && !it.refusal);
  return stops.flatMap(({ from, to, hosts }) => {
    const judged = within(attempts, { since: from, at: to ?? now }).filter(
      ({ client }) => client.service === null && isOutside(client),
    );
    return [...Map.groupBy(judged, ({ client }) => client)].flatMap(
      ([client, own]): Violation[] => {
        const first = own.find(
          (_, at) =>
            own.slice(at, at + MIN_FAILURES_IN_A_ROW).filter(hasFailed).length ===
            MIN_FAILURES_IN_A_ROW,
        );
        if (first === undefined) return [];
        const message = `client ${client.id} fails after can-stop has said yes for ${hosts}`;
        return [{ rule: 10, since: from, at: first.at, client, message }];
      },
    );
  });
}
