/**
 * The replicated results of the link self-test: whether one member can forward a client's
 * connection to another. See docs/design/probes.md.
 */
import type { NodeId } from '../../raft/types.ts';

/**
 * The possible results of a test from one member to another. The state stores each result as its
 * position in this list, so only append to it. The failures are:
 *
 * - `silent`: no packet arrives.
 * - `source`: only packets with the sender's own source address arrive.
 * - `stateful`: a filter that tracks connections lets the SYN of a new connection through, but not
 *   its ACK. Packets of connections that began on another path do arrive.
 * - `strict`: like `stateful`, but packets of connections that began on another path are lost too.
 * - `mtu`: the sender cannot forward the largest segment that the receiver accepts.
 */
export const pathResults = [
  'untested',
  'passed',
  'silent',
  'source',
  'stateful',
  'strict',
  'mtu',
] as const;

export type PathResult = (typeof pathResults)[number];

/** The paths between the members on one link, in one IP family. */
export interface LinkPaths {
  /** The control-plane VIPs and the pools that use the link; see {@link subjectOf}. */
  readonly subjects: readonly string[];
  readonly members: readonly NodeId[];
  /** One row for each sender, with one of {@link pathResults} for each receiver. */
  readonly results: readonly number[];
}

export interface SetPaths {
  readonly type: 'set-paths';
  readonly links: readonly LinkPaths[];
}

export interface PathFault {
  readonly kind: Exclude<PathResult, 'untested' | 'passed'>;
  readonly from: NodeId;
  readonly to: NodeId;
}

/** What a holder may forward to another member. */
export interface Path {
  /** Whether the holder may forward new connections. That needs a test that has passed. */
  readonly carriesNew: boolean;
  /**
   * Whether the holder may forward the connections that the member already has. It may, unless a
   * test has failed.
   */
  readonly carriesEstablished: boolean;
  readonly fault: PathFault | null;
}

/** A control-plane VIP has no pool. */
export interface PathVip {
  readonly address: string;
  readonly pool?: string;
}

const open: Path = { carriesNew: true, carriesEstablished: true, fault: null };
const keepsEstablished: ReadonlySet<PathResult> = new Set(['stateful', 'mtu']);

export function subjectOf({ address, pool }: PathVip): string {
  return pool ? `${pool}/IPv${address.includes(':') ? 6 : 4}` : address;
}

/**
 * What `holder` may forward to another member for this VIP, according to the test results.
 *
 * @param paths undefined until the cluster's first test. Until then, everything may be forwarded.
 */
export function pathBetween(
  paths: readonly LinkPaths[] | undefined,
  vip: PathVip,
  holder: NodeId,
  member: NodeId,
): Path {
  if (paths === undefined || holder === member) return open;
  const link = linkOf(paths, subjectOf(vip));
  const there = resultOf(link, holder, member);
  // The path from the member back to the holder must work too, because the member returns packets
  // whose connection it does not have. Those packets have already fitted through the path to the
  // member, so an `mtu` fault on the way back is ignored.
  const reverse = resultOf(link, member, holder);
  const back = reverse === 'mtu' ? 'passed' : reverse;
  if (there === 'passed' && back === 'passed') return open;
  const faults = [faultOf(there, holder, member), faultOf(back, member, holder)].flat();
  const blocking = faults.find(({ kind }) => !keepsEstablished.has(kind));
  const fault = blocking ?? faults[0] ?? null;
  return { carriesNew: false, carriesEstablished: blocking === undefined, fault };
}

/**
 * Whether a holder that spreads or relays may ask `member` for a connection. A search that sends a
 * packet into a filter ends there, and the client hangs instead of being reset.
 *
 * Some members are never tested, such as a voter that is no Node. An anti-spoofing filter sits at
 * the sender's port, so if the holder's tests have found one and none has passed, the untested
 * members are skipped too.
 */
export function maySearch(
  paths: readonly LinkPaths[] | undefined,
  vip: PathVip,
  holder: NodeId,
  member: NodeId,
): boolean {
  if (!pathBetween(paths, vip, holder, member).carriesEstablished) return false;
  const link = paths && linkOf(paths, subjectOf(vip));
  if (link === undefined || resultOf(link, holder, member) !== 'untested') return true;
  const results = link.members.map((other) => resultOf(link, holder, other));
  return !results.includes('source') || results.includes('passed');
}

export function faultOf(kind: PathResult, from: NodeId, to: NodeId): readonly PathFault[] {
  return kind === 'passed' || kind === 'untested' ? [] : [{ kind, from, to }];
}

const linksBySubject = new WeakMap<readonly LinkPaths[], ReadonlyMap<string, LinkPaths>>();
const positions = new WeakMap<LinkPaths, ReadonlyMap<NodeId, number>>();

export function linkOf(paths: readonly LinkPaths[], subject: string): LinkPaths | undefined {
  const links =
    linksBySubject.get(paths) ??
    new Map(paths.flatMap((link) => link.subjects.map((it) => [it, link])));
  linksBySubject.set(paths, links);
  return links.get(subject);
}

export function resultOf(link: LinkPaths | undefined, from: NodeId, to: NodeId): PathResult {
  if (link === undefined) return 'untested';
  const known = positions.get(link) ?? new Map(link.members.map((id, at) => [id, at]));
  positions.set(link, known);
  const [row, column] = [known.get(from), known.get(to)];
  if (row === undefined || column === undefined) return 'untested';
  return pathResults[link.results[row * link.members.length + column] ?? 0] ?? 'untested';
}

export function linkPaths(
  subjects: readonly string[],
  members: readonly NodeId[],
  result: (from: NodeId, to: NodeId) => PathResult,
): LinkPaths {
  const results = members.flatMap((from) =>
    members.map((to) => (from === to ? 0 : pathResults.indexOf(result(from, to)))),
  );
  return { subjects, members, results };
}
