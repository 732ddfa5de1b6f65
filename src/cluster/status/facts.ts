/** What the status document is made of: all that a node knows at one moment. */
import type { RaftStatus } from '../../raft/rawnode.ts';
import type { TimingView } from '../timing/choice.ts';
import type { ClusterView } from '../view.ts';
import type { LocalFacts } from './local-facts.ts';
import type { Observed } from './observations.ts';
import type { Transition } from './transitions.ts';

export interface StatusFacts {
  readonly kind: 'local' | 'linearizable';
  readonly view: ClusterView;
  readonly raft: RaftStatus;
  readonly transitions: readonly Transition[];
  readonly timing: TimingView;
  readonly local: LocalFacts;
  /** What members have told this node, as leader, of the VIPs. */
  readonly observed: readonly Observed[];
  /** List every Service VIP. */
  readonly allServices?: boolean;
  readonly wallNowMs: number;
  /** How old `view` is. */
  readonly ageMs: number;
}
