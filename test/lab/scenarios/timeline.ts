/** Renders a history as the changes that it contains, one per line. Pure. */
import { type History, hasFailed, type Sample, within } from './history.ts';
import type { Violation } from './rules.ts';
import { type Client, describeStep } from './scenario.ts';

interface Line {
  readonly at: number;
  /** Lines with the same text at about the same time are merged, and list their subjects. */
  readonly text: string;
  readonly subject?: string;
}

const MERGE_WITHIN_MS = 1_500;
/** A client of which only some attempts fail has one long outage, not many. */
const SERVED_AGAIN_MS = 4_000;

export function timeline(history: History, findings: readonly Violation[]): string {
  const lines = [
    ...stepLines(history),
    ...clientLines(history),
    ...statusLines(history),
    ...answerLines(history),
    ...findings.map(({ at, rule, message }) => ({ at, text: `RULE ${rule}: ${message}` })),
  ].sort((a, b) => a.at - b.at);
  const merged: (Line & { readonly subjects: Set<string> })[] = [];
  for (const line of lines as readonly Line[]) {
    const same = merged.findLast(
      (it) => it.text === line.text && line.at - it.at < MERGE_WITHIN_MS,
    );
    const entry = same ?? { ...line, subjects: new Set<string>() };
    if (same === undefined) merged.push(entry);
    if (line.subject !== undefined) entry.subjects.add(line.subject);
  }
  return merged
    .map(({ at, text, subjects }) => {
      const who = subjects.size === 0 ? '' : `  [${[...subjects].sort().join(' ')}]`;
      return `${(at / 1_000).toFixed(1).padStart(6)} s  ${text}${who}`;
    })
    .join('\n');
}

function stepLines({ periods }: History): Line[] {
  return periods.flatMap(({ step, hosts, from, to, refusal }) => {
    if (step === null) return [];
    const name = `${describeStep(step)}${hosts.length === 0 ? '' : ` on ${hosts}`}`;
    const end = refusal === undefined ? `END ${name}` : `REFUSED ${name}: ${refusal}`;
    return [{ at: from, text: `BEGIN ${name}` }, ...(to === null ? [] : [{ at: to, text: end }])];
  });
}

function clientLines({ attempts, breaks, periods, now }: History): Line[] {
  const line = ({ protocol, vip, place }: Client, at: number, what: string): Line => ({
    at,
    text: `${protocol} ${vip} ${what}`,
    subject: place,
  });
  const areApart = (earlier: number, later: number): boolean =>
    later - earlier > SERVED_AGAIN_MS ||
    periods.some(({ from }) => from > earlier + MERGE_WITHIN_MS && from <= later);
  const outages = [...Map.groupBy(attempts, ({ client }) => client)].flatMap(([client, own]) => {
    const failed = own.filter(hasFailed);
    const firsts = failed.filter(({ at }, i) => areApart(failed[i - 1]?.at ?? -Infinity, at));
    const lasts = failed.filter(({ at }, i) => areApart(at, failed[i + 1]?.at ?? Infinity));
    return firsts.flatMap(({ at: since, outcome }, index) => {
      const at = lasts[index]?.at ?? since;
      if (at === since) return line(client, at, `fails once: ${outcome?.error}`);
      const how = within(own, { since, at }).every(hasFailed) ? 'fails' : 'fails in part';
      const end = now - at > SERVED_AGAIN_MS ? 'stops failing' : 'may still be failing';
      return [line(client, since, `${how}: ${outcome?.error}`), line(client, at, end)];
    });
  });
  return [
    ...outages,
    ...breaks.map(({ client, at, error, server }) =>
      line(client, at, `connection to ${server ?? 'a server'} breaks: ${error}`),
    ),
  ];
}

/** A request without a reply may have been lost, so only the hosts that answer are shown. */
function answerLines({ answers }: History): Line[] {
  const answered = answers.filter(({ hosts }) => hosts.length > 0);
  return [...Map.groupBy(answered, ({ vip }) => vip)].flatMap(([vip, own]) =>
    own
      .filter(({ hosts }, index) => `${hosts}` !== `${own[index - 1]?.hosts}`)
      .map(({ at, hosts }) => ({ at, text: `${vip} is answered by ${hosts.join(' and ')}` })),
  );
}

function factsOf({ verdict, leader, dataPath, holders }: Sample): string[] {
  return [
    `status: ${verdict.toUpperCase()}`,
    `leader: ${leader ?? 'none'}`,
    ...(dataPath === null ? [] : [`data path: ${dataPath}`]),
    ...Object.entries(holders).map(([vip, holder]) => `holder of ${vip}: ${holder ?? 'none'}`),
  ];
}

function statusLines({ samples }: History): Line[] {
  const all = (sample?: Sample): string[] =>
    sample === undefined ? [] : [...factsOf(sample), ...sample.warnings.map((it) => `! ${it}`)];
  return [...Map.groupBy(samples, ({ member }) => member)].flatMap(([subject, own]) =>
    own.flatMap((sample, index) => {
      const before = all(own[index - 1]);
      const added = all(sample).filter((text) => !before.includes(text));
      return added.map((text) => ({ at: sample.at, text, subject }));
    }),
  );
}
