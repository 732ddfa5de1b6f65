/**
 * Lets the leader notice that a silent member is back. A paused virtual machine resumes believing
 * that its lease and its grant still hold, and answers ARP requests for VIPs that have moved. Those
 * replies reach only the clients that asked, so the new holder sees no conflict. To correct those
 * clients' ARP tables, the present holders announce again the VIPs that the member may have held
 * (rule R17 of docs/design/lease.md).
 */
import { type GrantNotice, MAX_REFUSALS, type Message } from '../raft/message.ts';
import type { Index, Millis, NodeId, Term } from '../raft/types.ts';
import { memberById } from './state/state.ts';
import type { ClusterView } from './view.ts';

export interface ReturnsDeps {
  readonly view: () => Pick<
    ClusterView,
    'role' | 'term' | 'selfId' | 'state' | 'appliedIndex' | 'atMs'
  >;
  readonly promiseMs: () => Millis;
  /**
   * Called when a voter is back that may have led in an earlier term, and so may believe that it
   * still has the lease.
   */
  readonly onFormerLeader: () => void;
  /** Tells the leader's own host which of its Service VIPs to announce again. */
  readonly onNotice: (notice: GrantNotice) => void;
}

/** This node's clock and applied index when it last heard a member. */
interface Contact {
  readonly atMs: Millis;
  readonly appliedIndex: Index;
}

export class Returns {
  readonly #deps: ReturnsDeps;
  readonly #contacts = new Map<NodeId, Contact>();
  /** For each member, the Service VIPs that the next heartbeat will tell it to announce again. */
  readonly #unsent = new Map<NodeId, string[]>();
  #leadership: { readonly term: Term; readonly since: Millis; readonly sinceIndex: Index } | null =
    null;

  constructor(deps: ReturnsDeps) {
    this.#deps = deps;
  }

  /** Call for each message from a member. */
  heard(message: Message): void {
    const id = message.from;
    const { role, term, state, appliedIndex, atMs } = this.#deps.view();
    const last = this.#contacts.get(id) ?? { atMs: Number.NEGATIVE_INFINITY, appliedIndex: 0 };
    if (!this.#contacts.has(id)) this.#forgetRemoved();
    this.#contacts.set(id, { atMs, appliedIndex });
    if (role !== 'leader') return;
    if (this.#leadership?.term !== term) {
      this.#leadership = { term, since: atMs, sinceIndex: appliedIndex };
      this.#unsent.clear();
    }
    const { since, sinceIndex } = this.#leadership;
    // A silence of at most `promiseMs` needs no action. If a VIP has moved in so short a time, its
    // new holder is still repeating the announcements of its claim, and those correct the clients.
    if (atMs - Math.max(last.atMs, since) <= this.#deps.promiseMs()) return;
    if (last.atMs < since && memberById(state, id)?.joinsAs === 'voter')
      this.#deps.onFormerLeader();
    const revokedAt = state.services?.revokedAt.get(id) ?? 0;
    // Find the log index at which the member fell silent. Followers do not hear each other, so if
    // the silence began before this node led, only the member's own log position shows when.
    const committed = 'history' in message ? (message.history?.position.index ?? 0) : 0;
    const silentAfter = Math.max(last.appliedIndex, Math.min(committed, sinceIndex));
    if (revokedAt > silentAfter) this.#notifyOwners(silentAfter);
  }

  /**
   * Adds the VIPs that the recipient should announce again to a heartbeat, unless the heartbeat
   * already carries another notice.
   */
  withNotice(message: Message): Message {
    if (message.type !== 'heartbeat' || message.notice !== undefined) return message;
    const unsent = this.#unsent.get(message.to);
    if (unsent === undefined) return message;
    const keep = unsent.splice(0, MAX_REFUSALS);
    if (unsent.length === 0) this.#unsent.delete(message.to);
    return { ...message, notice: { kind: 'returned', keep } };
  }

  #notifyOwners(assignedAfter: Index): void {
    const { state, selfId } = this.#deps.view();
    const moved = [...(state.services?.assignments ?? [])].filter(
      ([, { index, revoked }]) => index > assignedAfter && !revoked,
    );
    for (const [owner, vips] of Map.groupBy(moved, ([, { owner }]) => owner)) {
      const keep = vips.map(([address]) => address);
      if (owner === selfId) this.#deps.onNotice({ kind: 'returned', keep });
      else this.#unsent.set(owner, [...new Set([...(this.#unsent.get(owner) ?? []), ...keep])]);
    }
  }

  #forgetRemoved(): void {
    const { state } = this.#deps.view();
    for (const id of this.#contacts.keys()) {
      if (memberById(state, id) !== undefined) continue;
      this.#contacts.delete(id);
      this.#unsent.delete(id);
    }
  }
}
