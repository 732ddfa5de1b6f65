/**
 * Traces the core in the format of etcd-io/raft's `state_trace.go`, so that etcd's TLA+
 * specification can validate it. Tracing does not affect the core.
 *
 * The specification knows neither pre-votes nor Holdfast's lease. Pre-votes and the release of a
 * lease therefore produce no event, and heartbeats appear as empty appends.
 */
import type { Core } from '../../src/raft/core.ts';
import type { Message } from '../../src/raft/message.ts';
import type { CoreObserver } from '../../src/raft/observer.ts';
import type { Ready } from '../../src/raft/ready.ts';
import type { ConfChange, Index, Role, Term } from '../../src/raft/types.ts';
import type { TraceEvent, TraceMessage, TraceName } from './trace-event.ts';

export function traceLine(event: TraceEvent): string {
  return `${JSON.stringify({ tag: 'trace', event })}\n`;
}

const noVote = '0';

const roles: Readonly<Record<Role, string>> = {
  follower: 'StateFollower',
  'pre-candidate': 'StatePreCandidate',
  candidate: 'StateCandidate',
  leader: 'StateLeader',
};

/** For each traced message: etcd's type, and the event name without "Send" or "Receive". */
const etcdNames: Readonly<
  Partial<Record<Message['type'], readonly [type: string, event: Traced]>>
> = {
  append: ['MsgApp', 'AppendEntriesRequest'],
  heartbeat: ['MsgHeartbeat', 'AppendEntriesRequest'],
  snapshot: ['MsgSnap', 'AppendEntriesRequest'],
  'append-reply': ['MsgAppResp', 'AppendEntriesResponse'],
  'heartbeat-reply': ['MsgHeartbeatResp', 'AppendEntriesResponse'],
  vote: ['MsgVote', 'RequestVoteRequest'],
  'vote-reply': ['MsgVoteResp', 'RequestVoteResponse'],
};

type Traced =
  | 'AppendEntriesRequest'
  | 'AppendEntriesResponse'
  | 'RequestVoteRequest'
  | 'RequestVoteResponse';

/** The option `trace` of a core whose events go to `sink`. */
export function tracingTo(sink: (event: TraceEvent) => void): (core: Core) => CoreObserver {
  return (core) => new Tracer(core, sink);
}

/** Observes a core after each input and emits the resulting events to `sink`. */
class Tracer implements CoreObserver {
  readonly #core: Core;
  readonly #sink: (event: TraceEvent) => void;
  #role: Role;
  #term: Term;
  #commit: Index;
  #last: Index;

  constructor(core: Core, sink: (event: TraceEvent) => void) {
    this.#core = core;
    this.#sink = sink;
    this.#role = core.role;
    this.#term = core.term;
    this.#commit = core.log.committed;
    this.#last = core.log.lastIndex();
    this.#emit('InitState');
    this.#emit('BecomeFollower');
  }

  received(message: Message): void {
    this.#message('Receive', message);
  }

  /** Emits every transition since the last call. */
  emitChanges(): void {
    const { role, term, log } = this.#core;
    if (role !== this.#role || (term !== this.#term && role !== 'pre-candidate')) {
      this.#role = role;
      this.#term = term;
      if (role === 'leader') this.#emit('BecomeLeader');
      else if (role === 'candidate') this.#emit('BecomeCandidate');
      else if (role === 'follower') this.#emit('BecomeFollower');
    }
    if (role === 'leader' && log.lastIndex() > this.#last) {
      for (const entry of log.entriesFrom(this.#last + 1, Number.POSITIVE_INFINITY)) {
        if (entry.type === 'normal') this.#emit('Replicate');
      }
    }
    this.#last = log.lastIndex();
    if (log.committed === this.#commit) return;
    this.#commit = log.committed;
    this.#emit('Commit');
  }

  ready({ messages, afterAppend }: Ready): void {
    this.#emit('Ready');
    for (const message of [...messages, ...afterAppend]) this.#message('Send', message);
  }

  confChangeProposed({ changes }: ConfChange): void {
    const traced = changes.flatMap(({ id, type }) => {
      if (type === 'update') return [];
      const action = { 'add-voter': 'AddNewServer', 'add-learner': 'AddLearner' } as const;
      return [{ nid: id, action: type === 'remove' ? 'RemoveServer' : action[type] }];
    });
    if (traced.length > 0) this.#emit('ChangeConf', { prop: { cc: { changes: traced } } });
  }

  confChangeApplied(): void {
    const newconf = this.#core.tracker.config.voters;
    this.#emit('ApplyConfChange', { prop: { cc: { newconf } } });
  }

  #message(verb: 'Send' | 'Receive', message: Message): void {
    const [type, event] = etcdNames[message.type] ?? [];
    if (type === undefined || event === undefined) return;
    this.#emit(`${verb}${event}`, { msg: { ...plain, ...envelope(message), type } });
  }

  #emit(name: TraceName, more: Pick<TraceEvent, 'msg' | 'prop'> = {}): void {
    const { id, term, vote, role, log, tracker } = this.#core;
    const { voters, votersOutgoing } = tracker.config;
    this.#sink({
      name,
      nid: id,
      state: { term, vote: vote ?? noVote, commit: log.committed },
      role: roles[role],
      log: log.lastIndex(),
      conf: [voters, votersOutgoing],
      ...more,
    });
  }
}

const plain = {
  entries: 0,
  logTerm: 0,
  index: 0,
  commit: 0,
  vote: noVote,
  reject: false,
  rejectHint: 0,
} as const;

function envelope(m: Message): Omit<Partial<TraceMessage>, 'type'> & Route {
  const route = { from: m.from, to: m.to, term: m.term };
  switch (m.type) {
    case 'append': {
      const { prevIndex: index, prevTerm: logTerm, commit } = m;
      return { ...route, index, logTerm, commit, entries: m.entries.length };
    }
    case 'heartbeat':
      return { ...route, commit: m.commit };
    case 'snapshot':
      return { ...route, entries: m.snapshot.meta.index };
    case 'append-reply': {
      const { index, rejected: reject, hintIndex: rejectHint, hintTerm: logTerm } = m;
      return { ...route, index, reject, rejectHint, logTerm };
    }
    case 'vote':
      return { ...route, index: m.lastIndex, logTerm: m.lastTerm };
    case 'vote-reply':
      return { ...route, reject: !m.granted };
    default:
      return route;
  }
}

type Route = Pick<TraceMessage, 'from' | 'to' | 'term'>;
