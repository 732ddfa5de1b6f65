/**
 * The rules, over a history. Pure. A verdict may lag and a client may miss a short outage, so
 * only what persists counts.
 */

import { connectionsToDeadPods } from './dead-node-rule.ts';
import { interruptedEgress, untranslatedPods } from './egress-rule.ts';
import { excusesOf } from './exceptions/all.ts';
import {
  type Attempt,
  alarmOf,
  currentState,
  type History,
  hasFailed,
  holdersDuring,
  type Period,
  periodAt,
  periodsDuring,
  type Sample,
  type Span,
  within,
} from './history.ts';
import { hangingConnections } from './idle-rule.ts';
import { lastingOutages } from './outage-rule.ts';
import { misdirectedReplies } from './reply-rule.ts';
import { type Client, clientsOf, isFault, membersOf } from './scenario.ts';
import { outagesAfterYes, refusedTurns } from './stop-rule.ts';

const FLAPPING_FAILOVERS = 4;

export interface Violation extends Span {
  readonly rule: 1 | 2 | 3 | 4 | 5 | 6 | 7 | 8 | 9 | 10 | 11 | 12 | 13;
  readonly message: string;
  readonly client?: Client;
  readonly member?: string;
  /** The member's last reply; absent if there was none. */
  readonly sample?: Sample | undefined;
  /** The first of the replies with a false alarm. */
  readonly alarmSince?: number;
  /** How a connection broke, and the host of its server. */
  readonly error?: string;
  readonly server?: string | null;
  /** The client's port of a connection that hangs. */
  readonly port?: number | undefined;
  /** A VIP and the hosts that answered for it at once. */
  readonly vip?: string;
  readonly hosts?: readonly string[];
}

const REPORT_WITHIN_MS = 10_000;
/** A client of which only some attempts fail is failing while its failures are this close. */
const MAX_FAILURE_GAP_MS = 4_000;
const MIN_FAILURES = 5;
/** A report counts from this long before the end of those ten seconds, and a little after. */
const REPORT_WINDOW = { beforeMs: 4_000, afterMs: 1_500, samples: 4 };
/** A false alarm lasts for three samples, and clients were served before and after it. */
const ALARM_WINDOW = { beforeMs: 3_000, afterMs: 1_000, samples: 3 };
/** An attempt that took longer has needed a retransmission. */
const PROMPT_MS = 900;
/** A client is served once all its attempts of this long have succeeded. */
const SERVED_FOR_MS = 2_500;
/** How long a connection may stay silent while its client's new connections are served. */
const SILENCE_MS = 15_000;
/** TCP's backoff delays the members' own connections. */
const AFTER_SILENCE_MS = 2_000;
/** Longer than the 30 s after which Holdfast acts on a failing kube-proxy or Node. */
export const RECOVERY_MS = 40_000;

/** The violations that no exception covers. */
export function findings(history: History): Violation[] {
  return unexcused(history, violationsIn(history));
}

export function violationsIn(history: History): Violation[] {
  const rules = [
    unreportedFailures,
    falseAlarms,
    brokenConnections,
    failedRecovery,
    twoHolders,
    failedConnects,
    connectionsToDeadPods,
    interruptedEgress,
    misdirectedReplies,
    outagesAfterYes,
    refusedTurns,
    hangingConnections,
    lastingOutages,
  ];
  return rules.flatMap((rule) => rule(history));
}

export function unexcused(history: History, violations: readonly Violation[]): Violation[] {
  return violations.filter((violation) => excusesOf(violation, history).length === 0);
}

function judgedSamples({ samples, judgedFrom }: History): Map<string, Sample[]> {
  const judged = samples.filter(({ at }) => at >= judgedFrom);
  return Map.groupBy(judged, ({ member }) => member);
}

/** Rule 1: every member that has a leader reports a client that fails for 10 s, with its VIP. */
function unreportedFailures(history: History): Violation[] {
  const byMember = [...judgedSamples(history)];
  const failures = Map.groupBy(history.attempts.filter(hasFailed), ({ client }) => client);
  const faults = history.periods.filter(({ step }) => step !== null && isFault(step));
  const faultTimes = faults.map(({ from }) => from);
  return [...failures].flatMap(([client, failed]) =>
    longFailures(failed, faultTimes).flatMap((span) =>
      byMember.flatMap(([member, samples]): Violation[] => {
        const { beforeMs, afterMs } = REPORT_WINDOW;
        const seen = within(samples, { since: span.at - beforeMs, at: span.at + afterMs });
        const last = seen.at(-1);
        if (last === undefined || last.at < span.at || seen.length < REPORT_WINDOW.samples)
          return [];
        if (seen.some((sample) => sample.leader === null || reports(sample, client))) return [];
        const verdict = last.verdict.toUpperCase();
        const fault = last.verdict === 'healthy' ? '' : ' without naming the VIP';
        const message = `client ${client.id} fails for 10 s, and ${member} says ${verdict}${fault}`;
        return [{ rule: 1, ...span, client, member, sample: last, message }];
      }),
    ),
  );
}

/**
 * For each failure that ends ten seconds of failing, those ten seconds. A fault that hits a client
 * which is served again starts another outage.
 */
function longFailures(failed: readonly Attempt[], faultTimes: readonly number[]): Span[] {
  let first = 0;
  return failed.flatMap(({ at }, index) => {
    const previous = failed[index - 1]?.at ?? at;
    const isNewFault = faultTimes.some((from) => from > previous + SERVED_FOR_MS && from <= at);
    if (isNewFault || at - previous > MAX_FAILURE_GAP_MS) first = index;
    const isLong = at - (failed[first]?.at ?? at) >= REPORT_WITHIN_MS;
    return isLong && index - first + 1 >= MIN_FAILURES ? { since: at - REPORT_WITHIN_MS, at } : [];
  });
}

function reports({ verdict, unserved, warnings }: Sample, { vip, service }: Client): boolean {
  const names = [vip, service === null ? 'kube-apiserver' : `default/${service}`];
  const isNamed = warnings.some((line) => names.some((name) => line.includes(name)));
  return verdict !== 'healthy' && (isNamed || unserved.includes(vip));
}

/** Rule 2: while all clients are served, no member says DOWN, or that a VIP is not served. */
function falseAlarms(history: History): Violation[] {
  const { beforeMs, afterMs, samples: count } = ALARM_WINDOW;
  return [...judgedSamples(history)].flatMap(([member, samples]) =>
    samples.flatMap((last, index): Violation[] => {
      const run = samples.slice(Math.max(0, index + 1 - count), index + 1);
      if (run.length < count || run.some((sample) => alarmOf(sample) === null)) return [];
      const span = { since: (run[0] ?? last).at - beforeMs, at: last.at + afterMs };
      if (span.since < 0 || !allServed(history, span, PROMPT_MS)) return [];
      const message = `all clients are served, and ${member} says ${alarmOf(last)}`;
      const alarmSince = (run[0] ?? last).at;
      return [{ rule: 2, ...span, member, sample: last, alarmSince, message }];
    }),
  );
}

/** Whether the span is over, and each of its attempts has succeeded in time. */
export function allServed(history: History, span: Span, withinMs = Infinity): boolean {
  const attempts = within(history.attempts, span);
  const succeeded = ({ at, outcome }: Attempt): boolean =>
    outcome?.error === null && outcome.at - at <= withinMs;
  return span.at <= history.now && attempts.length > 0 && attempts.every(succeeded);
}

/** Rule 3: neither a planned operation nor a short silence breaks a connection without a fault. */
function brokenConnections(history: History): Violation[] {
  return history.breaks.flatMap(({ client, openedAt, at, error, server }): Violation[] => {
    const latest = history.periods.findLast(({ from }) => from <= at);
    if (latest?.step == null) return [];
    const periods = periodsDuring(history, { since: Math.min(openedAt, latest.from), at });
    if (periods.some(({ step }) => step !== null && isFault(step))) return [];
    const to = server === null ? '' : ` to ${server}`;
    const message = `${latest.step.kind} breaks a connection of client ${client.id}${to}: ${error}`;
    return [{ rule: 3, since: openedAt, at, client, error, server, message }];
  });
}

/**
 * When a connection without a reply to what it sent at `sentAt` counts as broken. TCP doubles its
 * timeout, so after an outage it retransmits within the outage's length, and if the network loses
 * that packet, within three times the length.
 */
export function replyDeadline(
  history: History,
  client: Client,
  sentAt: number,
  recoveredAt: number,
): number {
  const lastFailure = within(history.attempts, { since: sentAt, at: recoveredAt }).findLast(
    (attempt) => attempt.client === client && hasFailed(attempt),
  );
  const outageMs = (lastFailure?.outcome?.at ?? sentAt) - sentAt;
  return Math.max(sentAt, recoveredAt) + SILENCE_MS + 3 * outageMs;
}

/** Rule 4: once every step has ended, all clients are served and the verdict is HEALTHY. */
function failedRecovery(history: History): Violation[] {
  const quietSince = Math.max(...history.periods.map(({ to }) => to ?? Infinity));
  return history.now - quietSince >= RECOVERY_MS ? unrecovered(history, quietSince) : [];
}

/** Rule 5: at most one host answers an ARP or NDP request for a VIP. */
function twoHolders({ answers }: History): Violation[] {
  return answers
    .filter(({ hosts }) => hosts.length > 1)
    .map(({ at, vip, hosts }) => {
      const message = `${hosts.join(' and ')} both answer for ${vip}`;
      return { rule: 5, since: at, at, vip, hosts, message };
    });
}

/** Rule 6: an attempt that has met no fault does not fail in or after a planned operation. */
function failedConnects(history: History): Violation[] {
  return history.attempts.filter(hasFailed).flatMap(({ client, at, outcome }): Violation[] => {
    // An attempt that was under way when the operation began is its responsibility too.
    const endedAt = outcome?.at ?? at;
    const latest = periodAt(history, endedAt);
    if (latest?.step == null) return [];
    // One that timed out in the tick in which the operation began had ended before it.
    if (at < latest.from && endedAt === latest.from) return [];
    const periods = periodsDuring(history, { since: Math.min(at, latest.from), at: endedAt });
    if (periods.some(({ step }) => step !== null && isFault(step))) return [];
    if (periods.some((it) => delaysAttempt(it, at))) return [];
    // Rule 3 covers an attempt that had been established.
    if (history.breaks.some((it) => it.client === client && it.openedAt === at)) return [];
    const message =
      `${latest.step.kind} fails a new connection of client ` + `${client.id}: ${outcome?.error}`;
    const error = outcome?.error ?? '';
    return [{ rule: 6, since: at, at: Math.max(at, latest.from), client, error, message }];
  });
}

/** A silence keeps open connections, but an attempt can time out until the members recover. */
function delaysAttempt({ step, to }: Period, at: number): boolean {
  return step?.kind === 'silence' && at <= (to ?? at) + AFTER_SILENCE_MS;
}

/** Flapping outlasts a recovery, and is no false alarm if the scenario has caused the failovers. */
function withoutTrueFlapping(sample: Sample, history: History): Sample {
  if (!sample.faults.includes('vip-flapping')) return sample;
  const { vip = '' } = clientsOf(currentState(history)).find((it) => it.service === null) ?? {};
  const failovers = history.periods.filter(({ step, hosts, from, to }) => {
    const holders = holdersDuring(history, vip, { since: from - 1_000, at: from });
    const isUnplanned = step !== null && (isFault(step) || step.kind === 'silence');
    const span = { since: from, at: (to ?? history.now) + AFTER_SILENCE_MS };
    const hasMoved = [...holdersDuring(history, vip, span)].some((host) => !holders.has(host));
    return isUnplanned && hosts.some((host) => holders.has(host)) && hasMoved;
  });
  if (failovers.length < FLAPPING_FAILOVERS) return sample;
  const faults = sample.faults.filter((code) => code !== 'vip-flapping');
  return { ...sample, faults, verdict: faults.length === 0 ? 'healthy' : sample.verdict };
}

/** What is still missing for a recovery, judged by what followed `quietSince`. */
export function unrecovered(history: History, quietSince: number): Violation[] {
  const { attempts, samples, now } = history;
  const byClient = Map.groupBy(attempts, ({ client }) => client);
  const ofClients = [...byClient].flatMap(([client, own]): Violation[] => {
    const at = own.find(({ outcome }) => outcome === null)?.at ?? now;
    const since = at - SERVED_FOR_MS;
    const error = within(own, { since, at: now }).findLast(hasFailed)?.outcome?.error;
    if (since >= quietSince && error === undefined) return [];
    const message = `client ${client.id} is not served: ${error ?? 'too few replies'}`;
    return [{ rule: 4, since: now, at: now, client, message }];
  });
  const ofMembers = membersOf(currentState(history)).flatMap((member): Violation[] => {
    const since = Math.max(quietSince, now - RECOVERY_MS / 4);
    const newest = samples.findLast((sample) => sample.member === member && sample.at > since);
    const last = newest && withoutTrueFlapping(newest, history);
    if (last?.verdict === 'healthy') return [];
    const reply = last && `says ${last.verdict.toUpperCase()}: ${last.warnings[0]}`;
    const message = `${member} ${reply ?? 'does not reply to status'}`;
    return [{ rule: 4, since: now, at: now, member, sample: last, message }];
  });
  return [...ofClients, ...ofMembers, ...untranslatedPods(history)];
}
