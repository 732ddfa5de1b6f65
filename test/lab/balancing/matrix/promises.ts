/**
 * What each data path promises its clients in each event, and what `status` must say. This restates
 * docs/guides/load-balancing.md and docs/reference/failures.md, so change them together. Pure.
 */
import type { FindingCode } from '../../../../src/cluster/findings/catalog.ts';
import {
  type Case,
  type Event,
  type Frontend,
  type Path,
  type Setup,
  usesMembers,
} from './cases.ts';

/**
 * How a new connection can fail. A UDP query is `lost` if only a repetition was answered. TCP
 * retransmits by itself, so a TCP connection that merely waits has not failed.
 */
export type Failure = 'lost' | 'reset' | 'refused' | 'unanswered';

export interface Promised {
  /** How a connection may fail if it begins during the event. Afterward, none may fail. */
  readonly mayFail: readonly Failure[];
  /** Which of the open TCP connections are reset. The others continue, and none hangs. */
  readonly resets: 'none' | 'to other hosts' | 'all';
  /**
   * Which of the open UDP flows may lose datagrams or change their backend. Every flow is served
   * again afterward.
   */
  readonly disturbs: 'none' | 'to the leaver' | 'all';
}

const unnoticed: Promised = { mayFail: [], resets: 'none', disturbs: 'none' };
/** A connection that has just been opened is reset like any other open one. */
const ended: Promised = { mayFail: ['reset', 'lost'], resets: 'all', disturbs: 'all' };
const outage: Promised = { ...ended, mayFail: ['reset', 'lost', 'refused'] };
const delayed: Promised = { mayFail: ['lost'], resets: 'none', disturbs: 'all' };
const stranded: Promised = { ...ended, resets: 'to other hosts' };
const left: Promised = { ...unnoticed, disturbs: 'to the leaver' };

/** `nat` is `nftables` or `ipvs`. `fallback` is the proxy in their place, without forwarding. */
type Column = 'relay' | 'nat' | 'fallback' | 'proxy';
/** The restart of the only voter is a lost quorum. */
type Row = Event | 'lostQuorum';

/** By the event, and by what carries the frontend before it. An absent entry cannot occur. */
const promises: Readonly<Record<Row, Partial<Record<Column, Promised>>>> = {
  restart: { relay: unnoticed, nat: ended, fallback: ended, proxy: ended },
  lostQuorum: { nat: outage, fallback: outage, proxy: outage },
  move: { relay: unnoticed, nat: ended, fallback: ended, proxy: ended },
  enable: { relay: unnoticed, fallback: delayed, proxy: unnoticed },
  interrupt: { relay: unnoticed, nat: delayed, proxy: unnoticed },
  disable: { relay: unnoticed, nat: stranded, proxy: unnoticed },
  join: { relay: unnoticed, nat: unnoticed, fallback: unnoticed, proxy: unnoticed },
  leave: { relay: unnoticed, nat: left, fallback: left, proxy: left },
};

export interface PromisedVerdict {
  /** The finding that some member must report during the event. */
  readonly reports?: FindingCode;
  /** Other findings that may spoil the verdict during the event. Afterward, it is HEALTHY. */
  readonly mayReport: readonly FindingCode[];
}

const election: readonly FindingCode[] = ['no-quorum', 'vip-not-held'];
/** An agent that starts has no health results and no data paths yet. */
const start: readonly FindingCode[] = [
  ...election,
  'agent-starting',
  'all-backends-down',
  'data-path-pending',
];

const verdicts: Readonly<Record<Row, PromisedVerdict>> = {
  restart: { reports: 'member-unreachable', mayReport: start },
  lostQuorum: { mayReport: start },
  move: { mayReport: election },
  enable: { mayReport: [] },
  interrupt: { mayReport: [] },
  disable: { mayReport: [] },
  join: { reports: 'backend-down', mayReport: [] },
  leave: { mayReport: [] },
};

/** The data path that `status` must show. */
export function activePath(setup: Setup, frontend: Frontend, forwards: boolean): Path {
  const { dataPath } = frontend;
  if (dataPath === 'proxy' || dataPath === 'http') return dataPath;
  if (usesMembers(setup, frontend)) return 'relay';
  if (!forwards || dataPath === 'relay') return 'proxy';
  return dataPath === 'ipvs' ? dataPath : 'nftables';
}

export function promiseOf(setup: Setup, each: Case, frontend: Frontend): Promised {
  const [row, column] = [rowOf(setup, each), columnOf(setup, frontend, each.forwards)];
  const promised = promises[row][column];
  if (promised === undefined) throw new Error(`the table has no entry for ${row} with ${column}`);
  return promised;
}

export function verdictOf(setup: Setup, each: Case): PromisedVerdict {
  return verdicts[rowOf(setup, each)];
}

function rowOf({ voters }: Setup, { event }: Case): Row {
  return event === 'restart' && voters === 1 ? 'lostQuorum' : event;
}

function columnOf(setup: Setup, frontend: Frontend, forwards: boolean): Column {
  const path = activePath(setup, frontend, forwards);
  if (path === 'relay') return 'relay';
  if (path === 'nftables' || path === 'ipvs') return 'nat';
  return activePath(setup, frontend, true) === path ? 'proxy' : 'fallback';
}
