/** What the partner must see of a Service with egress. Pure. */
import {
  currentState,
  type History,
  holdersDuring,
  periodsDuring,
  type Span,
  statesDuring,
  within,
} from './history.ts';
import type { Violation } from './rules.ts';
import { isFault, type State, type Step, vipsOf } from './scenario.ts';

/** Several calls in a row. */
const MAX_SILENCE_MS = 1_500;
/** A move shows on the link within this time. */
const MOVE_SEEN_MS = 500;
/** These faults leave the holder's kernel and its pod alone. */
const agentFaults: readonly Step['kind'][] = ['hung-agent', 'lost-quorum'];

function egressVips({ services }: State): readonly string[] {
  return services.filter((it) => it.egress && it.policy === 'Local').flatMap(vipsOf);
}

/** For rule 4: the VIPs have one holder, whose pod calls from them. */
export function untranslatedPods(history: History): Violation[] {
  const { now } = history;
  const span = { since: now - MAX_SILENCE_MS, at: now };
  const vips = egressVips(currentState(history));
  const holders = [...new Set(vips.flatMap((vip) => [...holdersDuring(history, vip, span)]))];
  const found = (message: string): Violation => ({ rule: 4, since: now, at: now, message });
  const [holder, other] = holders;
  if (other !== undefined) return [found(`${vips.join(' and ')} are on ${holders.join(' and ')}`)];
  const calls = within(history.calls, span).filter(({ node }) => node === holder);
  return vips
    .filter((vip) => holder !== undefined && !calls.some(({ source }) => source === vip))
    .map((vip) => found(`the pod on ${holder} does not connect out from ${vip}`));
}

/** Rule 8: while one host answers for a VIP without a gap, its pod's flow keeps that source. */
export function interruptedEgress(history: History): Violation[] {
  const vips = new Set(history.states.flatMap(({ state }) => egressVips(state)));
  return [...vips].flatMap((vip) => {
    const isOfFamily = (source: string): boolean => source.includes(':') === vip.includes(':');
    const calls = history.calls.filter(({ source }) => isOfFamily(source));
    return [...Map.groupBy(calls, ({ node }) => node)].flatMap(([node, own]) =>
      own.flatMap(({ at, source }, index): Violation[] => {
        const next = own[index + 1];
        const isSilent = (next?.at ?? history.now) - at > MAX_SILENCE_MS;
        if (source !== vip || (!isSilent && (next?.source ?? vip) === vip)) return [];
        const span = { since: at, at: at + MAX_SILENCE_MS + MOVE_SEEN_MS };
        if (!isUndisturbed(history, vip, node, span)) return [];
        if (isSilent && isSilenced(history, node, span)) return [];
        const what = isSilent ? 'hears nothing from' : `sees ${next?.source} for`;
        const message = `the partner ${what} the pod on ${node}, which still holds ${vip}`;
        return [{ rule: 8, ...span, vip, message }];
      }),
    );
  });
}

function isSilenced(history: History, node: string, span: Span): boolean {
  return periodsDuring(history, span).some(
    ({ step, hosts }) => step?.kind === 'silence' && hosts.includes(node),
  );
}

function isUndisturbed(history: History, vip: string, node: string, span: Span): boolean {
  const answers = within(history.answers, span).filter((it) => it.vip === vip);
  return (
    span.at < history.now &&
    answers.every(({ hosts }) => hosts.join() === node) &&
    statesDuring(history, span).every((state) => egressVips(state).includes(vip)) &&
    periodsDuring(history, span).every(
      ({ step }) => step === null || !isFault(step) || agentFaults.includes(step.kind),
    )
  );
}
