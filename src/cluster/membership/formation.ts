/**
 * The decisions of `holdfast bootstrap` on a host without data: wait, join, or create the cluster.
 *
 * A VIP that does not answer is no proof that there is no cluster, because its holder may be down.
 * So a host needs one of two grounds to create the cluster, and neither counts once the host has
 * seen the VIP answer:
 *
 * - Without a list of peers (`--peers`), it needs the operator's one-time permission.
 * - With such a list, its own entry must sort first, and all peers must have been *unconfigured*,
 *   without data, at one instant. A majority would not do: hosts that were wiped have forgotten the
 *   cluster, and could outvote a member that is unreachable.
 *
 * The peers cannot all be probed at one instant. So each unconfigured host reports a *session* ID,
 * and ends that session before it tries to join or create a cluster. If two consecutive rounds of
 * probes find the same sessions, all peers were unconfigured between the rounds.
 *
 * In a pod, the peers are the voter Nodes, and the holder of a Kubernetes Lease takes the place of
 * the host that sorts first. It creates the cluster only while Kubernetes has no record of one.
 */

export interface UnconfiguredPeer {
  readonly kind: 'unconfigured';
  readonly session: string;
  readonly name: string;
  /**
   * A digest of the peer list and the cluster's flags, which shows whether all hosts were given the
   * same ones.
   */
  readonly settings: string;
}

export interface MemberPeer {
  readonly kind: 'member';
  readonly clusterId: string;
  readonly quorum: boolean;
  readonly members: readonly { readonly name: string; readonly address: string }[];
}

export type PeerState =
  | UnconfiguredPeer
  | MemberPeer
  | { readonly kind: 'failed'; readonly reason: string };

/** The result of probing every listed peer, this host included, by `host:port`. */
export type Round = ReadonlyMap<string, PeerState>;

/** A VIP that accepted a connection on the members' port. */
export interface VipAnswer {
  /** `host:port` of the VIP. */
  readonly vip: string;
  /** The address from which this host reached it, with the members' port. */
  readonly source: string;
  readonly state: PeerState;
}

/** What Kubernetes knows about the cluster. */
export type Registration =
  /**
   * Kubernetes has no record of a cluster. `founder` is the host that holds the Kubernetes Lease,
   * and so may create one.
   */
  | { readonly kind: 'vacant'; readonly founder: string | null }
  | {
      readonly kind: 'recorded';
      readonly clusterId: string;
      readonly peers: readonly string[];
      /** Names the record in messages. */
      readonly where: string;
    };

export interface Observation {
  /** The latest round of probes of the peers; empty without a peer list. */
  readonly peers: Round;
  /** The answer of a VIP; null if no VIP has answered. */
  readonly answer: VipAnswer | null;
  /** Whether a VIP has ever answered this host, across restarts. */
  readonly hasSeenVip: boolean;
  readonly hasPermission: boolean;
  /** What Kubernetes has recorded about the cluster. Present only in a pod. */
  readonly registration?: Registration;
  /**
   * The results of probing the hosts that the cluster's record in Kubernetes lists as peers, but
   * that are no longer among `peers`.
   */
  readonly formerPeers?: Round;
}

export interface JoinStep {
  readonly kind: 'join';
  /** The address that this host advertises. */
  readonly address: string;
  readonly via: string;
  /**
   * The member that this host replaces: the one that has this host's address, or else the one that
   * has its name. Null if there is none.
   */
  readonly replace: MemberPeer['members'][number] | null;
}

export type Action =
  | JoinStep
  /** `address` is this host's entry in the peer list; null without a list. */
  | { readonly kind: 'create'; readonly address: string | null };

export type Step =
  | Action
  | { readonly kind: 'wait'; readonly reason: string }
  /** Probe the peers again at once, to confirm that their sessions have not changed. */
  | { readonly kind: 'confirm' }
  /** Wait: the VIP is silent, and this host may not create the cluster. */
  | { readonly kind: 'forbidden'; readonly because: 'vip-seen' | 'no-permission' };

/** @param previous a round that ended before `now` began; empty if there was none */
export function nextStep(self: UnconfiguredPeer, now: Observation, previous: Round): Step {
  const { peers: round, answer, registration } = now;
  const peers = [...round.keys()].sort();
  const [entry, alias] = peers.filter((peer) => sessionOf(round, peer) === self.session);
  if (entry === undefined && peers.length > 0) {
    if (registration !== undefined) return wait(unselected);
    return wait('no entry of --peers reaches this host: add its address');
  }
  if (alias !== undefined) return wait(`${entry} and ${alias} in --peers are both this host`);
  const address = entry ?? answer?.source;
  const joining = address === undefined ? null : joinStep(self.name, address, contactsOf(now));
  if (joining !== null) return joining;
  const obstacles = obstaclesIn(self, round);
  if (registration?.kind === 'recorded') return wait(unanswered(registration, obstacles));
  if (obstacles.length > 0) return wait(`a new cluster needs every peer: ${obstacles.join('; ')}`);
  if (answer !== null) return wait(unusableVip(answer));
  if (now.hasSeenVip) return { kind: 'forbidden', because: 'vip-seen' };
  if (entry === undefined) {
    if (now.hasPermission) return { kind: 'create', address: null };
    return { kind: 'forbidden', because: 'no-permission' };
  }
  const [founder, own] = registration ? [registration.founder, self.name] : [peers[0], entry];
  if (founder !== own) return wait(`${founder ?? 'the founder'} has not created the cluster yet`);
  const isStable = peers.every((peer) => sessionOf(round, peer) === sessionOf(previous, peer));
  return isStable ? { kind: 'create', address: entry } : { kind: 'confirm' };
}

const unselected =
  'no InternalIP of a voter Node reaches this pod: check the voter selector and the firewall';

/** The hosts through which this one may join. */
function contactsOf({ peers, formerPeers = new Map(), answer, registration }: Observation): Round {
  const contacts = new Map<string, PeerState>([...peers, ...formerPeers]);
  if (answer !== null) contacts.set(answer.vip, answer.state);
  if (registration?.kind !== 'recorded') return contacts;
  const { clusterId } = registration;
  return new Map(
    [...contacts].filter(([, state]) => state.kind === 'member' && state.clusterId === clusterId),
  );
}

function unanswered(
  { clusterId, where }: Extract<Registration, { kind: 'recorded' }>,
  obstacles: readonly string[],
): string {
  if (obstacles.length > 0)
    return `no voter of cluster ${clusterId} answers: ${obstacles.join('; ')}`;
  return (
    `${where} records cluster ${clusterId}, but no voter Node has its data; ` +
    'start a host that has it, or delete that record to create a new cluster'
  );
}

/** Null if no contact answered as a member. */
function joinStep(name: string, address: string, contacts: Round): Step | null {
  const members = [...contacts].flatMap(([peer, state]) =>
    state.kind === 'member' ? [{ peer, ...state }] : [],
  );
  if (members.length === 0) return null;
  const listed = members.map(({ peer }) => peer).join(', ');
  if (new Set(members.map(({ clusterId }) => clusterId)).size > 1) {
    return wait(`${listed} belong to different clusters: correct --peers or --vip`);
  }
  const via = members.find(({ quorum }) => quorum);
  if (via === undefined) {
    return wait(`the cluster on ${listed} has no quorum; if that lasts, see \`holdfast recover\``);
  }
  const former =
    via.members.find((member) => member.address === address) ??
    via.members.find((member) => member.name === name);
  return { kind: 'join', address, via: via.peer, replace: former ?? null };
}

function unusableVip({ vip, state }: VipAnswer): string {
  if (state.kind === 'failed') return `the VIP ${vip} ${state.reason}`;
  return `the VIP ${vip} is on a host that is not a member: run \`holdfast cleanup\` there`;
}

function obstaclesIn(self: UnconfiguredPeer, round: Round): readonly string[] {
  const obstacles: string[] = [];
  const byName = new Map<string, string>();
  for (const [peer, state] of round) {
    if (state.kind === 'failed') obstacles.push(`${peer} ${state.reason}`);
    if (state.kind !== 'unconfigured') continue;
    if (state.settings !== self.settings) obstacles.push(`${peer} runs with different flags`);
    const other = byName.get(state.name);
    if (other !== undefined) obstacles.push(`${other} and ${peer} are both named ${state.name}`);
    byName.set(state.name, peer);
  }
  return obstacles;
}

function sessionOf(round: Round, peer: string): string | null {
  const state = round.get(peer);
  return state?.kind === 'unconfigured' ? state.session : null;
}

function wait(reason: string): Step {
  return { kind: 'wait', reason };
}
