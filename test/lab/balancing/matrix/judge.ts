/** Compares what clients and `status` saw with the promises, and lists every violation. Pure. */
import type { Protocol } from './cases.ts';
import type { Failure, Promised, PromisedVerdict } from './promises.ts';

/** A connection or UDP query that began `atMs` after the event did. */
export interface NewConnection {
  readonly atMs: number;
  readonly server: string | null;
  readonly failure: Failure | null;
}

/** A connection or UDP flow that was served before the event, and kept sending through it. */
export interface OpenConnection {
  /** The servers that answered, in the order of their first answers. */
  readonly servers: readonly string[];
  /** How many of its questions got no answer, although a later one did. */
  readonly lost: number;
  readonly fate: 'continues' | 'reset' | 'hangs';
}

export interface Seen {
  readonly fresh: readonly NewConnection[];
  readonly open: readonly OpenConnection[];
}

export interface Facts {
  readonly protocol: Protocol;
  /** When the event was over, and the holder said HEALTHY. */
  readonly healthyAtMs: number;
  /** The holder before the event. */
  readonly holder: string;
  /** The host that joins or leaves by DNS. */
  readonly leaver: string;
  /** The servers that must get clients, before the event and after it. */
  readonly before: readonly string[];
  readonly after: readonly string[];
}

export function judgeClients({ fresh, open }: Seen, promised: Promised, facts: Facts): string[] {
  return [...judgeNew(fresh, promised, facts), ...judgeOpen(open, promised, facts)];
}

function judgeNew(fresh: Seen['fresh'], { mayFail }: Promised, facts: Facts): string[] {
  const isLate = ({ atMs }: NewConnection): boolean => atMs >= facts.healthyAtMs;
  const failed = Map.groupBy(fresh, (each) => {
    if (each.failure === null) return null;
    if (isLate(each)) return `${each.failure} under HEALTHY`;
    return mayFail.includes(each.failure) ? null : `${each.failure} during the event`;
  });
  const violations = [...failed].flatMap(([how, some]) => {
    const span = [some[0], some.at(-1)].map((each) => Math.round(each?.atMs ?? 0)).join(' to ');
    return how === null ? [] : `${some.length} new connections were ${how}, from ${span} ms`;
  });
  const servers = namesOf(fresh.filter(isLate).flatMap(({ server }) => server ?? []));
  if (servers === namesOf(facts.after)) return violations;
  return [...violations, `new connections reached ${servers}, not ${namesOf(facts.after)}`];
}

function judgeOpen(open: Seen['open'], promised: Promised, facts: Facts): string[] {
  const faults = open.flatMap((each) => {
    const fault =
      facts.protocol === 'udp' ? flowFault(each, promised, facts) : tcpFault(each, promised, facts);
    return fault === null ? [] : `an open connection to ${each.servers[0]} ${fault}`;
  });
  const reached = namesOf(open.flatMap(({ servers }) => servers[0] ?? []));
  if (reached !== namesOf(facts.before)) {
    faults.push(`before the event, clients reached ${reached}, not ${namesOf(facts.before)}`);
  }
  return [...new Set(faults)];
}

function tcpFault(open: OpenConnection, { resets }: Promised, { holder }: Facts): string | null {
  const isReset = resets === 'all' || (resets === 'to other hosts' && open.servers[0] !== holder);
  if (open.fate === 'hangs') return 'hangs';
  if (open.fate === 'reset') return isReset ? null : 'was reset';
  return isReset ? 'continues, although the table says that it is reset' : null;
}

function flowFault(open: OpenConnection, { disturbs }: Promised, { leaver }: Facts): string | null {
  const { servers, lost, fate } = open;
  if (fate !== 'continues') return 'gets no more replies';
  if (disturbs === 'all' || (disturbs === 'to the leaver' && servers[0] === leaver)) return null;
  if (servers.length > 1) return `moved to ${servers[1]}`;
  return lost > 0 ? 'lost datagrams' : null;
}

/** A finding that spoiled a member's verdict. */
export interface Alarm {
  readonly atMs: number;
  readonly code: string;
  readonly message: string;
}

/** @param overAtMs when the event was over, and every member said HEALTHY */
export function judgeVerdict(
  alarms: readonly Alarm[],
  { reports, mayReport }: PromisedVerdict,
  overAtMs: number,
): string[] {
  const expected = new Set<string | undefined>([reports, ...mayReport]);
  const unexpected = alarms.filter(({ atMs, code }) => atMs >= overAtMs || !expected.has(code));
  const violations = [...Map.groupBy(unexpected, ({ code }) => code)].map(
    ([code, [first]]) =>
      `reported ${code} at ${Math.round(first?.atMs ?? 0)} ms: ${first?.message}`,
  );
  const isMissing = reports !== undefined && alarms.every(({ code }) => code !== reports);
  return isMissing ? [...violations, `never reported ${reports}`] : violations;
}

function namesOf(servers: readonly string[]): string {
  return [...new Set(servers)].sort().join(' and ') || 'no server';
}
