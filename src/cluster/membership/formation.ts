/**
 * The decisions of `holdfast bootstrap` on a host without data: wait, join, or create the cluster.
 *
 * Only the first peer in sorted order creates it, and only if all peers were unconfigured at one
 * instant. A majority would not do: wiped hosts forget, and could outvote an unreachable member.
 * Probes are not simultaneous, so the proof is two consecutive rounds with the same sessions. A
 * host ends its session before it tries to join or create a cluster.
 */

export interface UnconfiguredPeer {
  readonly kind: 'unconfigured';
  readonly session: string;
  readonly name: string;
  /** A digest of the peer list and the cluster's flags. */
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

export interface JoinStep {
  readonly kind: 'join';
  /** This host's entry in the peer list. */
  readonly address: string;
  readonly via: string;
  /** The member that was at this address before the host was wiped. */
  readonly replace: string | null;
}

export type Action = JoinStep | { readonly kind: 'create'; readonly address: string };

export type Step =
  | Action
  | { readonly kind: 'wait'; readonly reason: string }
  /** Probe again at once. */
  | { readonly kind: 'confirm' };

/** @param previous a round that ended before `round` began; empty if there was none */
export function nextStep(self: UnconfiguredPeer, round: Round, previous: Round): Step {
  const peers = [...round.keys()].sort();
  const [address, alias] = peers.filter((peer) => sessionOf(round, peer) === self.session);
  if (address === undefined) return wait('no entry of --peers reaches this host: add its address');
  if (alias !== undefined) return wait(`${address} and ${alias} in --peers are both this host`);
  const joining = joinStep(address, round);
  if (joining !== null) return joining;
  const obstacles = obstaclesIn(self, round);
  if (obstacles.length > 0) return wait(`a new cluster needs every peer: ${obstacles.join('; ')}`);
  if (address !== peers[0]) return wait(`${peers[0]} has not created the cluster yet`);
  const isStable = peers.every((peer) => sessionOf(round, peer) === sessionOf(previous, peer));
  return isStable ? { kind: 'create', address } : { kind: 'confirm' };
}

/** Null if no peer answered as a member. */
function joinStep(address: string, round: Round): Step | null {
  const members = [...round].flatMap(([peer, state]) =>
    state.kind === 'member' ? [{ peer, ...state }] : [],
  );
  if (members.length === 0) return null;
  const listed = members.map(({ peer }) => peer).join(', ');
  if (new Set(members.map(({ clusterId }) => clusterId)).size > 1) {
    return wait(`${listed} belong to different clusters: correct --peers`);
  }
  const via = members.find(({ quorum }) => quorum);
  if (via === undefined) {
    return wait(`the cluster on ${listed} has no quorum; if that lasts, see \`holdfast recover\``);
  }
  const replace = via.members.find((member) => member.address === address)?.name ?? null;
  return { kind: 'join', address, via: via.peer, replace };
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
