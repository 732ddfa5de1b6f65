/**
 * The peers that the transport may connect to. A removed member stays on the list briefly, because
 * it has no other way to learn of its removal.
 */
import type { Clock, Millis } from '../../base/clock.ts';
import type { NodeId } from '../../raft/types.ts';
import { type Role, roleOf } from '../permissions.ts';
import type { PeerAddress, Transport } from '../ports.ts';
import { peersOf } from '../state/roles.ts';
import { type ClusterState, type Member, memberById } from '../state/state.ts';

/**
 * How long a removed member stays on the list. This is long enough for a few heartbeats, each of
 * which tells the member that its removal is committed.
 */
export const REMOVED_PEER_GRACE_MS: Millis = 1_000;

export class PeerList {
  readonly #clock: Clock;
  readonly #selfId: NodeId;
  readonly #transport: Transport;
  readonly #leaving = new Map<NodeId, { readonly member: Member; readonly until: Millis }>();
  #members: readonly Member[] = [];
  /** The peers' addresses as a joining node was told them when it was admitted. */
  #firstAddresses: ReadonlyMap<NodeId, string> | undefined;

  constructor(clock: Clock, selfId: NodeId, transport: Transport) {
    this.#clock = clock;
    this.#selfId = selfId;
    this.#transport = transport;
  }

  /**
   * The role that decides which messages `id` may send. A removed member keeps its role while it
   * stays on the list, so that a leader that has removed itself can still hand over.
   */
  roleOf(state: ClusterState, id: NodeId): Role {
    const member = memberById(state, id) ?? this.#leaving.get(id)?.member;
    if (member !== undefined) return roleOf(member);
    return state.removedIds.includes(id) ? 'nobody' : 'guest';
  }

  /** Updates the transport if the members changed or a grace period has ended. */
  set(state: ClusterState): void {
    const now = this.#clock.now();
    let changed = state.members !== this.#members;
    if (changed) {
      for (const member of peersOf(this.#members, this.#selfId)) {
        if (state.members.some((each) => each.id === member.id)) continue;
        this.#leaving.set(member.id, { member, until: now + REMOVED_PEER_GRACE_MS });
      }
      this.#members = state.members;
    }
    for (const [id, { until }] of this.#leaving) {
      if (until <= now) changed = this.#leaving.delete(id) || changed;
    }
    if (!changed) return;
    if (state.removedIds.includes(this.#selfId)) {
      // The other members no longer accept this node.
      this.#transport.setPeers([]);
      return;
    }
    const current = this.#currentPeers(state);
    const leaving = [...this.#leaving.values()].map(({ member }) => addressOf(member));
    this.#transport.setPeers([
      ...current,
      ...leaving.filter((peer) => current.every((each) => each.address !== peer.address)),
    ]);
  }

  /**
   * The peers and their addresses. A joining node replays log entries from before its admission,
   * and the addresses in those entries may be outdated. So until the replayed state lists the node
   * as a member, it keeps the addresses that it was given when it was admitted.
   */
  #currentPeers(state: ClusterState): readonly PeerAddress[] {
    const peers = peersOf(state.members, this.#selfId).map(addressOf);
    if (memberById(state, this.#selfId) !== undefined) return peers;
    this.#firstAddresses ??= new Map(peers.map((it) => [it.id, it.address]));
    const first = this.#firstAddresses;
    return peers.map((peer) => ({ ...peer, address: first.get(peer.id) ?? peer.address }));
  }
}

function addressOf(member: Member): PeerAddress {
  return { id: member.id, address: member.address, publicKeyHash: member.publicKeyHash };
}
