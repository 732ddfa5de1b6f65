/**
 * What happened in a scenario: steps, clients' attempts and members' verdicts. Pure. Times are in
 * ms on the scenario's clock, and each list is in the order of time.
 */
import type { StatusDocument } from '../../../src/cluster/status/document.ts';
import { unreachableVips } from '../../../src/cluster/status/words.ts';
import type { Client, State, Step } from './scenario.ts';

/** The start of the cluster, one action of an operation, or a fault until it has healed. */
export interface Period {
  /** Null for the start. */
  readonly step: Step | null;
  /** The hosts that it acts on. */
  readonly hosts: readonly string[];
  readonly from: number;
  to: number | null;
  /** Why it was not carried out. */
  refusal?: string;
}

/** A short TCP connection, or a UDP query. */
export interface Attempt {
  readonly client: Client;
  readonly at: number;
  /** Null while it is under way. */
  outcome: { readonly at: number; readonly error: string | null } | null;
}

/** An established TCP connection that was reset, was closed by the other end, or went silent. */
export interface Break {
  readonly client: Client;
  readonly openedAt: number;
  readonly at: number;
  readonly error: string;
  /** The host of its server; null if there was no reply yet. */
  readonly server: string | null;
}

/** The start of a TCP connection from a client's port, whether or not its SYN was answered. */
export interface Handshake {
  readonly client: Client;
  readonly at: number;
  readonly port: number;
}

/** An idle connection has sent again. */
export interface Wake {
  readonly client: Client;
  readonly server: string;
  /** The client's port. */
  readonly port?: number | undefined;
  readonly openedAt: number;
  readonly at: number;
  /** When it got a reply or ended; null while it waits. */
  answeredAt: number | null;
}

/** The hosts that replied to one ARP or NDP request. */
export interface Answer {
  readonly at: number;
  readonly vip: string;
  readonly hosts: readonly string[];
}

/** A datagram that the partner has received from the pod of a node. */
export interface Call {
  readonly at: number;
  readonly node: string;
  readonly source: string;
}

/** A pod's reply, which names its Node, to a client of a Service's VIP or of a pod's address. */
export interface Reply {
  readonly at: number;
  readonly address: string;
  /** The Node of the pod that has this address; absent for a VIP. */
  readonly pod?: string;
  readonly server: string;
}

/** A request for a turn to stop, by a member for which `can-stop` has said yes since then. */
export interface TurnRequest extends Span {
  readonly member: string;
  readonly refusal: string | null;
}

/** One reply to `status`. */
export interface Sample {
  readonly member: string;
  readonly at: number;
  readonly verdict: StatusDocument['verdict'];
  readonly leader: string | null;
  readonly warnings: readonly string[];
  /** The codes of the findings that change the verdict. Empty before 0.7.0. */
  readonly faults: readonly string[];
  /** The VIPs that the headline or a table shows as not served. */
  readonly unserved: readonly string[];
  readonly holders: Readonly<Record<string, string | null>>;
  /** Of the control-plane VIP on this member; null if it has no such frontend. */
  readonly dataPath: string | null;
}

export interface History {
  now: number;
  /** Earlier verdicts are those of the release before an upgrade, and are not judged. */
  judgedFrom: number;
  readonly states: { readonly at: number; readonly state: State }[];
  readonly periods: Period[];
  readonly attempts: Attempt[];
  readonly handshakes: Handshake[];
  readonly breaks: Break[];
  readonly wakes: Wake[];
  readonly samples: Sample[];
  readonly answers: Answer[];
  readonly calls: Call[];
  readonly replies: Reply[];
  readonly turns: TurnRequest[];
}

export function emptyHistory(state: State): History {
  const lists = {
    periods: [],
    attempts: [],
    handshakes: [],
    breaks: [],
    wakes: [],
    samples: [],
    answers: [],
    calls: [],
    replies: [],
    turns: [],
  };
  return { now: 0, judgedFrom: 0, states: [{ at: 0, state }], ...lists };
}

const unservedStates: readonly string[] = ['no-holder', 'not-forwarded', 'no-endpoints'];

export function sampleOf(member: string, at: number, status: StatusDocument): Sample {
  const { verdict, findings = [], warnings, cluster, vips, frontends, services } = status;
  const serviceVips = services?.vips ?? [];
  const unserved = [
    ...vips.filter(({ holder, heldHere }) => holder === null && !heldHere),
    ...unreachableVips(status),
    ...serviceVips.filter(({ state }) => unservedStates.includes(state)),
  ];
  return {
    member,
    at,
    verdict,
    leader: cluster.quorum === false ? null : cluster.leader,
    warnings,
    faults: findings.filter(({ severity }) => severity !== 'advice').map(({ code }) => code),
    unserved: unserved.map(({ address }) => address),
    holders: Object.fromEntries([...vips, ...serviceVips].map((it) => [it.address, it.holder])),
    dataPath: status.self.role === 'speaker' ? null : (frontends[0]?.dataPath ?? null),
  };
}

export interface Span {
  readonly since: number;
  readonly at: number;
}

export function within<T extends { readonly at: number }>(items: readonly T[], span: Span): T[] {
  return items.filter(({ at }) => at >= span.since && at <= span.at);
}

export function periodsDuring({ periods }: History, { since, at }: Span): Period[] {
  return periods.filter(({ from, to }) => from <= at && (to ?? at) >= since);
}

/** The latest step that had begun by then, and was not refused. */
export function periodAt({ periods }: History, at: number): Period | undefined {
  return periods.findLast(({ from, refusal }) => from <= at && refusal === undefined);
}

/** The hosts that answered for the VIP at some time of the span. */
export function holdersDuring({ answers }: History, vip: string, span: Span): Set<string> {
  return new Set(within(answers, span).flatMap((it) => (it.vip === vip ? it.hosts : [])));
}

export function stateAt(history: History, at: number): State {
  return history.states.findLast((each) => each.at <= at)?.state ?? currentState(history);
}

/** The states that applied at some time of the span. */
export function statesDuring({ states }: History, { since, at }: Span): State[] {
  return states
    .filter((each, index) => each.at <= at && (states[index + 1]?.at ?? since) >= since)
    .map(({ state }) => state);
}

export function currentState({ states }: History): State {
  return (states.at(-1) as History['states'][number]).state;
}

export function hasFailed({ outcome }: Attempt): boolean {
  return outcome !== null && outcome.error !== null;
}

const notServed =
  /VIP is down|not served|has no holder|is not forwarded|does not hold|cannot reach/i;

/** What the sample says that must not be said while all clients are served. */
export function alarmOf({ verdict, unserved, warnings }: Sample): string | null {
  if (verdict === 'down') return 'DOWN';
  if (unserved.length > 0) return `that ${unserved[0]} is not served`;
  const line = warnings.find((warning) => notServed.test(warning));
  return line === undefined ? null : `"${line}"`;
}
