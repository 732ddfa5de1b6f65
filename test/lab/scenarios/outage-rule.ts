/**
 * Rule 13: while a fault lasts, new connections work again within a fixed time, whatever `status`
 * says, provided that a sound member may hold the VIP and a sound backend or pod is there. Pure.
 */
import { type Attempt, type History, hasFailed, periodsDuring, type Span } from './history.ts';
import type { Violation } from './rules.ts';
import { type Client, describeStep, isFault } from './scenario.ts';
import { canBeServed, faultsDuring } from './soundness.ts';

export const CONTROL_PLANE_WITHIN_MS = 10_000;
/** With the lab's timing, a Service VIP can wait for an election and then for a grant of 7.5 s. */
export const SERVICE_WITHIN_MS = 20_000;
/** A lossy network or a busy machine can fail a few attempts, but not for long. */
const LASTING = { failures: 3, forMs: 2_000 };
/** A client of which a third of the attempts time out shows a failure within this time. */
const SERVED_FOR_MS = 6_000;
/** By this long after its time is up, a client that still fails has broken the rule. */
const JUDGED_FOR_MS = 10_000;

function allowedMs({ service }: Client): number {
  return service === null ? CONTROL_PLANE_WITHIN_MS : SERVICE_WITHIN_MS;
}

export function lastingOutages(history: History): Violation[] {
  return faultySpans(history).flatMap((span) =>
    failuresIn(history, span).flatMap(([client, all]): Violation[] => {
      const late = all.filter(({ at }) => at >= span.since + allowedMs(client));
      const [since, at] = [late[0]?.at ?? 0, late.at(-1)?.at ?? 0];
      if (late.length < LASTING.failures || at - since < LASTING.forMs) return [];
      const faults = faultsDuring(history, { since, at }).map(({ step, hosts }) =>
        describeStep({ ...step, host: hosts.join(), overlaps: false }),
      );
      const message =
        `client ${client.id} still fails after ${allowedMs(client) / 1_000} s ` +
        `of ${faults.join(' and ')}`;
      return [{ rule: 13, since, at, client, message }];
    }),
  );
}

/** The clients that would break the rule if they went on failing. The faults must last for them. */
export function undecidedOutages(history: History): Violation[] {
  const { now } = history;
  const span = faultySpans(history).find(({ at }) => at === now);
  if (span === undefined) return [];
  return failuresIn(history, span).flatMap(([client, all]): Violation[] => {
    const at = all.at(-1)?.at ?? span.since;
    const isOver = now - span.since > allowedMs(client) + JUDGED_FOR_MS;
    if (isOver || now - at > SERVED_FOR_MS) return [];
    return [{ rule: 13, since: at, at, client, message: `client ${client.id} fails` }];
  });
}

/**
 * The spans in which faults are active and nothing else happens. Each step that begins or ends can
 * interrupt the clients again, and so starts a new span.
 */
function faultySpans(history: History): Span[] {
  const { now, periods, judgedFrom } = history;
  const carriedOut = periods.filter(({ refusal }) => refusal === undefined);
  const times = carriedOut.flatMap(({ from, to }) => [from, to ?? now]);
  const bounds = [...new Set(times)].sort((a, b) => a - b);
  return bounds.flatMap((since, index) => {
    const at = bounds[index + 1];
    if (at === undefined || since < judgedFrom) return [];
    const middle = (since + at) / 2;
    const active = periodsDuring(history, { since: middle, at: middle }).filter((it) =>
      carriedOut.includes(it),
    );
    const isFaulty = active.length > 0 && active.every(({ step }) => step && isFault(step));
    return isFaulty ? { since, at } : [];
  });
}

/** The attempts that began and failed in the span, of each client that could have been served. */
function failuresIn(history: History, { since, at }: Span): [Client, Attempt[]][] {
  const failed = history.attempts.filter(
    (it) => it.at > since && hasFailed(it) && (it.outcome?.at ?? at) < at,
  );
  return [...Map.groupBy(failed, ({ client }) => client)].filter(([client]) =>
    canBeServed(client, history, (since + at) / 2),
  );
}
