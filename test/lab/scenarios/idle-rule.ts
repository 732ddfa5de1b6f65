/** Rule 12: an open connection that sends either continues or is reset. Pure. */
import { type History, hasFailed, type Wake, within } from './history.ts';
import type { Violation } from './rules.ts';

/** The grace of a silent host, and then the health checks' delay or TCP's next retransmission. */
const ANSWER_WITHIN_MS = 10_000;

/** Whether nothing more can happen to it that the rule would judge. */
export function isDecided(wake: Wake, history: History): boolean {
  const isOverdue = history.now - wake.at > ANSWER_WITHIN_MS;
  return wake.answeredAt !== null || isOverdue || isUnserved(wake, history);
}

export function hangingConnections(history: History): Violation[] {
  return history.wakes.flatMap((wake): Violation[] => {
    const { client, server, port, openedAt, at, answeredAt } = wake;
    const waitedMs = (answeredAt ?? history.now) - at;
    if (waitedMs <= ANSWER_WITHIN_MS || isUnserved(wake, history)) return [];
    const message = `a connection of client ${client.id} to ${server} sends, and hangs for 10 s`;
    return [{ rule: 12, since: openedAt, at, client, server, port, message }];
  });
}

/** Other rules judge a client whose new connections fail too. */
function isUnserved({ client, at }: Wake, { attempts }: History): boolean {
  return within(attempts, { since: at, at: at + ANSWER_WITHIN_MS }).some(
    (attempt) => attempt.client === client && hasFailed(attempt),
  );
}
