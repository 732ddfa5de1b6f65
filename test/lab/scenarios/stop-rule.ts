/** Rule 10: after a yes from `can-stop`, stopping that member leaves the VIP served. Pure. */
import { type History, hasFailed, within } from './history.ts';
import type { Violation } from './rules.ts';
import { isOutside } from './scenario.ts';

/** The handover itself can reset an attempt, and a lossy network can drop one. */
const MIN_FAILURES_IN_A_ROW = 3;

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
