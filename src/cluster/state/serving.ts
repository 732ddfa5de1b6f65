/**
 * Decides whether a member may take a Service VIP's traffic. One function turns the evidence about
 * a member into named states, and one table says what each state means for placement, ECMP,
 * spreading, adoption and the Service probe. `status` explains a member by the same states. Pure.
 *
 * A member can be in several states at once, because each piece of evidence adds its own. Suppose
 * that n2 is drained, and has also failed the Service probe. A drained member still gets spread
 * connections if no other node remains, but one that fails the probe gets none. The strictest
 * answer applies, so n2 gets none, and `status` gives the probe as the reason.
 */
import type { NodeId } from '../../raft/types.ts';
import { allVips, type Host, responderFailed } from '../grants/host.ts';
import { nodeStateOf } from './kubernetes.ts';
import type { Path } from './link-test.ts';
import { probeFailureOf, probeReason } from './probes.ts';
import { type Allocation, isEligible, noServices, type ServiceState } from './services.ts';
import type { ClusterState } from './state.ts';

/**
 * What a state can restrict. In each column, `-` means no restriction, and `last` means only if no
 * other member qualifies.
 *
 * - `takes`, `keeps`: the leader may assign the VIP to the member, or may leave it there.
 *   candidates.ts says when another member qualifies ahead of one that has `last`.
 * - `forwards`: the member delivers the traffic to the pods. The leader prefers `-` to `maybe`, and
 *   `maybe` to `no`. But even `no` holds the VIP if there is no better member.
 * - `ecmp`: the member announces the VIP's route, although the VIP is not assigned to it.
 * - `spread`: the holder spreads new connections to the member.
 * - `relieves`: the member makes a stand-in needless (stand-ins.ts). `ecmp` means in ECMP mode.
 * - `adopts`: the member adopts the VIP while there is no quorum. `late` comes before `last`.
 * - `probed`: the Service probe tests the member. `spread` means for its spread connections only,
 *   and `holder` means also for a VIP that it holds.
 * - `covers`: the member may announce an aggregate route that contains the VIP.
 * - `routes`: the member holds a routed VIP. `last` means only as a stand-in.
 */
// biome-ignore format: the table's columns
const COLUMNS = {
  takes: 0, keeps: 1, forwards: 2, ecmp: 3, spread: 4, relieves: 5, adopts: 6, probed: 7,
  covers: 8, routes: 9,
} as const;
// biome-ignore format: equally strict answers share a line
export const STRICTNESS = {
  '-': 0,
  maybe: 1, ecmp: 1, late: 1, holder: 1,
  last: 2, spread: 2,
  no: 3,
};

// biome-ignore format: a table
const TREATMENTS = {
  //                   takes  keeps  forwards ecmp   spread relieves adopts probed   covers routes
  serves:             ['-',   '-',   '-',     '-',   '-',   '-',     '-',   '-',     '-',   '-'   ],
  'not-a-node':       ['no',  'no',  '-',     'no',  'no',  'no',    'no',  'no',    '-',   '-'   ],
  'not-selected':     ['no',  'no',  '-',     'no',  'no',  'no',    'no',  'no',    '-',   '-'   ],
  'no-endpoint':      ['no',  'no',  '-',     'no',  'no',  'no',    'no',  'no',    '-',   '-'   ],
  // Only the leader knows these. The member's kernel serves spread connections without an agent.
  'agent-away':       ['no',  'no',  '-',     '-',   '-',   'no',    '-',   'spread','-',   '-'   ],
  stopping:           ['no',  'no',  '-',     '-',   '-',   'no',    '-',   'spread','-',   '-'   ],
  'responder-failed': ['no',  'no',  '-',     '-',   '-',   'no',    '-',   'spread','-',   '-'   ],
  refuses:            ['no',  'no',  '-',     '-',   '-',   'no',    '-',   'spread','-',   '-'   ],
  unconfirmed:        ['no',  '-',   '-',     '-',   '-',   'no',    '-',   'spread','-',   '-'   ],
  // These concern only the way from the holder to the member.
  silent:             ['-',   '-',   '-',     '-',   'no',  '-',     '-',   '-',     '-',   '-'   ],
  'path-untested':    ['-',   '-',   '-',     '-',   'no',  '-',     '-',   '-',     '-',   '-'   ],
  'path-blocked':     ['-',   '-',   '-',     '-',   'no',  '-',     '-',   '-',     '-',   '-'   ],
  // A fault that all members share must not withdraw all routes, so ECMP waits for `avoided`.
  // Without a quorum the record may be old, so a member checks its own proxy before it adopts.
  'proxy-not-synced': ['-',   '-',   'no',    '-',   'no',  'ecmp',  '-',   '-',     '-',   '-'   ],
  unserved:           ['-',   '-',   'no',    'no',  'no',  'no',    '-',   '-',     '-',   '-'   ],
  'proxy-failing':    ['-',   '-',   'maybe', '-',   '-',   'ecmp',  '-',   '-',     '-',   '-'   ],
  'node-not-ready':   ['-',   '-',   'maybe', '-',   '-',   'ecmp',  '-',   '-',     '-',   '-'   ],
  avoided:            ['-',   '-',   '-',     'no',  'no',  '-',     '-',   '-',     '-',   '-'   ],
  // Routed and spread connections reach a member without ARP for the VIP.
  'fails-probe':      ['-',   '-',   'no',    'no',  'no',  'no',    'last','-',     'no',  '-'   ],
  'ignores-arp':      ['-',   '-',   'no',    '-',   '-',   'no',    'last','-',     '-',   '-'   ],
  // An operator's choices. For the leader, the last three only break ties (placement-order.ts).
  'force-drained':    ['no',  'no',  '-',     'no',  'last','no',    'no',  'spread','-',   '-'   ],
  drained:            ['last','last','-',     'no',  'last','no',    'no',  'holder','-',   '-'   ],
  cordoned:           ['-',   '-',   '-',     '-',   'last','ecmp',  '-',   '-',     '-',   '-'   ],
  'cordoned-pinned':  ['-',   '-',   '-',     '-',   '-',   'ecmp',  '-',   '-',     '-',   '-'   ],
  excluded:           ['-',   '-',   '-',     'last','last','ecmp',  'late','-',     '-',   'last'],
} as const satisfies Readonly<Record<string, readonly Answer[]>>;

type Answer = keyof typeof STRICTNESS;
type Column = keyof typeof COLUMNS;
export type ServingState = keyof typeof TREATMENTS;

/** What the states mean. Each completes a sentence such as "n1 holds it, but ...". */
export const reasons: Readonly<Record<ServingState, string>> = {
  serves: '',
  'not-a-node': 'it is not a Kubernetes node',
  'not-selected': "it does not match the pool's nodeSelectors",
  'no-endpoint': 'it has no ready endpoint',
  'agent-away': 'it is unreachable',
  stopping: 'it is stopping, or cannot hold Service VIPs',
  'responder-failed': 'it cannot hold Service VIPs (see its status)',
  refuses: 'it cannot hold it (see its status)',
  unconfirmed: 'it has not reported to the leader yet',
  silent: "it does not answer on the pool's link",
  'path-untested': 'the path from the holder has not passed the link self-test yet',
  'path-blocked': 'the path from the holder is blocked',
  'proxy-not-synced': 'its service proxy is not running or has not synchronized',
  unserved: 'its service proxy has no local endpoint or no rules',
  'proxy-failing': 'its service proxy has stopped or is unhealthy',
  'node-not-ready': 'its Node is not ready',
  avoided: 'its service proxy or its Node is not ready',
  'fails-probe': 'it fails the Service probe',
  'ignores-arp': 'it fails the Service probe',
  'force-drained': 'it is drained',
  drained: 'it is drained',
  cordoned: 'its Node is cordoned',
  'cordoned-pinned': 'its Node is cordoned',
  excluded: 'its Node is labeled exclude-from-external-load-balancers',
};

export type Vip = Pick<
  Allocation,
  'address' | 'pool' | 'localMembers' | 'selectedMembers' | 'isIdle' | 'egress'
> &
  Partial<Pick<Allocation, 'spread' | 'services'>>;

/** What is known of one member. A {@link Host} has all of it but `isAvoided`. */
interface Evidence extends Partial<Host> {
  /** Whether the leader has recorded that healthier members have taken over from this one. */
  readonly isAvoided?: boolean;
}

/** What is known of the way from a spread VIP's holder to a member. */
interface Link {
  readonly isSilent: boolean;
  readonly path: Path;
}

/** A member's states for a VIP. The list is empty if the member simply `serves`. */
export type StatesOf = (id: NodeId, vip: Vip, link?: Link) => readonly ServingState[];

/**
 * Turns evidence into states. A cause is listed before its effects, because the first of several
 * equally strict states is given as the reason.
 *
 * @param evidence by member. The leader passes the latest reports of the live members.
 * @param unlisted the state of a member for which there is no evidence
 */
export function statesFrom(
  services: ServiceState,
  evidence: ReadonlyMap<NodeId, Evidence>,
  unlisted: ServingState = 'agent-away',
): StatesOf {
  const [nodeIds, excludedIds] = [new Set(services.nodeIds), new Set(services.excludedIds)];
  return (id, vip, link) => {
    const member = evidence.get(id);
    const states: ServingState[] = member === undefined ? [unlisted] : [];
    if (nodeIds.size > 0 && !nodeIds.has(id)) states.push('not-a-node');
    if (vip.selectedMembers?.includes(id) === false) states.push('not-selected');
    else if (!isEligible(id, vip)) states.push('no-endpoint');
    if (member?.refuses?.size) {
      if (member.refuses.has(allVips)) states.push(refusalOf(member.refuses));
      if (member.refuses.has(vip.pool) || member.refuses.has(vip.address)) states.push('refuses');
    }
    if (member?.stability === 'unconfirmed') states.push('unconfirmed');
    if (link?.isSilent) states.push('silent');
    if (member?.fault) states.push(member.fault);
    if (member?.unserved?.size && member.unserved.has(vip.address)) states.push('unserved');
    if (member?.isAvoided) states.push('avoided');
    const failure = probeFailureOf(services, id, vip);
    if (failure !== undefined) states.push(failure.kind === 'syn' ? 'fails-probe' : 'ignores-arp');
    if (link && !link.path.carriesNew)
      states.push(link.path.fault ? 'path-blocked' : 'path-untested');
    if (member?.isDrained) states.push(member.isDrainForced ? 'force-drained' : 'drained');
    // A Node that is about to be removed is both cordoned and excluded, although it has no label.
    const isExcluded = excludedIds.size > 0 && excludedIds.has(id);
    if (member?.isCordoned)
      states.push(!isExcluded && pinsClients(vip) ? 'cordoned-pinned' : 'cordoned');
    if (isExcluded) states.push('excluded');
    return states;
  };
}

/** The state that a member's agent puts it in for all VIPs alike. */
export function agentStateOf(host: Host | undefined): ServingState {
  if (host === undefined) return 'agent-away';
  const state = host.refuses.has(allVips) ? refusalOf(host.refuses) : 'serves';
  return state !== 'stopping' && host.stability === 'unconfirmed' ? 'unconfirmed' : state;
}

/** Why a member refuses all VIPs. */
function refusalOf(refuses: ReadonlySet<string>): ServingState {
  return refuses.has(responderFailed) ? 'responder-failed' : 'stopping';
}

/**
 * Whether leaving a node out of a spread would move clients to another pod in the middle of a flow
 * or session. That is so with session affinity, and for protocols other than TCP.
 */
function pinsClients({ spread, services = [] }: Vip): boolean {
  if (spread === undefined) return false;
  const ports = services.flatMap((it) => it.ports);
  return spread.hasAffinity === true || ports.some(({ protocol }) => protocol !== 'tcp');
}

export type Records = Pick<ClusterState, 'members' | 'kubernetes' | 'services'>;
const recorded = new WeakMap<Records, StatesOf>();

/**
 * The states according to the cluster state alone, which every member has, even without a quorum.
 * The cluster state does not say whether a member's agent runs.
 */
export function recordedStates(state: Records): StatesOf {
  const known = recorded.get(state);
  if (known !== undefined) return known;
  const { members, kubernetes, services = noServices } = state;
  const evidence = new Map<NodeId, Evidence>();
  for (const { id, joinsAs, draining, isDrainForced } of members) {
    if (joinsAs === 'witness') continue;
    const impaired = services.forwarding?.impaired.find((it) => it.id === id);
    const isCordoned = nodeStateOf(kubernetes, id) === 'cordoned';
    const unserved = new Set(impaired?.unserved);
    evidence.set(id, { ...impaired, unserved, isDrained: draining, isDrainForced, isCordoned });
  }
  const statesOf = statesFrom(services, evidence, 'not-a-node');
  recorded.set(state, statesOf);
  return statesOf;
}

/** The state that decides this column for a member: the first of those that are strictest in it. */
export function decidingState(states: readonly ServingState[], column: Column): ServingState {
  const at = COLUMNS[column];
  const strictness = (state: ServingState): number => STRICTNESS[TREATMENTS[state][at]];
  return states.reduce((a, b) => (strictness(b) > strictness(a) ? b : a), 'serves');
}

/** How a member in these states is treated. */
export function treatment(states: readonly ServingState[], column: Column): Answer {
  if (states.length === 0) return '-';
  const state = states.length === 1 ? states[0] : decidingState(states, column);
  return TREATMENTS[state ?? 'serves'][COLUMNS[column]];
}

/** The states that have `last` in this column, in the table's order. */
export function lastIn(column: Column): readonly ServingState[] {
  const all = Object.keys(TREATMENTS) as ServingState[];
  return all.filter((state) => TREATMENTS[state][COLUMNS[column]] === 'last');
}

/** Like {@link reasons}, with the addresses that are concerned. */
export function explain(state: ServingState, services: ServiceState, id: NodeId, vip: Vip): string {
  if (state === 'unserved') return `${reasons.unserved} for ${vip.address}`;
  const isProbe = state === 'fails-probe' || state === 'ignores-arp';
  const failure = isProbe ? probeFailureOf(services, id, vip) : undefined;
  return failure === undefined ? reasons[state] : probeReason(failure);
}
