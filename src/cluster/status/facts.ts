/** The input of the status document. */

import type { RaftStatus } from '../../raft/rawnode.ts';
import type { HostReports } from '../findings/host-reports.ts';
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
  /** The members' reachability reports, if this node is leader. */
  readonly observed: readonly Observed[];
  /** The findings that the members have sent, if this node is leader. */
  readonly reports?: Pick<HostReports, 'of'> | undefined;
  /** List every Service VIP. */
  readonly allServices?: boolean;
  readonly wallNowMs: number;
  /** How old `view` is. */
  readonly ageMs: number;
}
