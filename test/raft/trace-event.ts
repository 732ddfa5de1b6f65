/** A trace event, in the format of etcd-io/raft's `state_trace.go`. */
import type { Index, NodeId, Term } from '../../src/raft/types.ts';

export type TraceName =
  | 'InitState'
  | 'BecomeFollower'
  | 'BecomeCandidate'
  | 'BecomeLeader'
  | 'Commit'
  | 'Replicate'
  | 'ChangeConf'
  | 'ApplyConfChange'
  | 'Ready'
  | 'SendAppendEntriesRequest'
  | 'ReceiveAppendEntriesRequest'
  | 'SendAppendEntriesResponse'
  | 'ReceiveAppendEntriesResponse'
  | 'SendRequestVoteRequest'
  | 'ReceiveRequestVoteRequest'
  | 'SendRequestVoteResponse'
  | 'ReceiveRequestVoteResponse';

export interface TraceMessage {
  readonly type: string;
  readonly term: Term;
  readonly from: NodeId;
  readonly to: NodeId;
  /** The number of entries, or a snapshot's index. */
  readonly entries: number;
  readonly logTerm: Term;
  readonly index: Index;
  readonly commit: Index;
  readonly vote: NodeId;
  readonly reject: boolean;
  readonly rejectHint: Index;
}

export interface TraceConfChange {
  readonly changes?: readonly { readonly nid: NodeId; readonly action: string }[];
  readonly newconf?: readonly NodeId[];
}

export interface TraceEvent {
  readonly name: TraceName;
  readonly nid: NodeId;
  /** `vote` is '0' if there is none. */
  readonly state: { readonly term: Term; readonly vote: NodeId; readonly commit: Index };
  readonly role: string;
  /** The last index of the log. */
  readonly log: Index;
  /** The new and the old voters. The second list is empty unless the configuration is joint. */
  readonly conf: readonly [readonly NodeId[], readonly NodeId[]];
  readonly msg?: TraceMessage;
  readonly prop?: { readonly cc: TraceConfChange };
}
