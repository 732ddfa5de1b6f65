/**
 * A member's copy of the endpoint map, which lists each Service's endpoints and their nodes. The
 * leader gets the map from its controller. It sends the map to the other members before any node
 * fails, so that they can act without a leader and without the API.
 *
 * The copy has an age, and an older copy is trusted less. It ages only while endpoints can change
 * unnoticed: while an API server runs, but no controller's updates arrive.
 */
import type { Millis } from '../../base/clock.ts';
import type {
  MemberBoot,
  MemberKubelet,
  SharedEndpoints,
  ShareEndpointsReply,
  Target,
} from '../../cluster/avoidance.ts';
import { BootIds } from './boot-ids.ts';
import { ATTEMPT_MS, type ProbeDeps } from './host-probe.ts';

/** An unchanged map is sent this often. */
const RESEND_MS: Millis = 60_000;
/**
 * The leader sends the map at least every `RESEND_MS`. If none has arrived for this long, this
 * member has missed an update.
 */
const OVERDUE_MS: Millis = RESEND_MS + 10_000;
/**
 * The shortest pause between two sends to one member, which bounds the traffic while pods change
 * quickly and after a failed send.
 */
const MIN_PAUSE_MS: Millis = 1_000;
const SENDS_PER_TURN = 8;
const API_PROBE_MS: Millis = 2_000;
const MAX_API_SERVERS = 8;
/**
 * The copy's age is capped at this value, so that it fits into its field in the leader's message.
 */
const MAX_AGE_MS: Millis = 2 ** 31;

type Copy = Omit<SharedEndpoints, 'nodeId'>;

export interface MapStoreDeps extends ProbeDeps {
  readonly send: (memberId: string, copy: Copy) => Promise<ShareEndpointsReply>;
}

interface Sent {
  /** The revision of the map that was sent; null if sending has failed. */
  revision: number | null;
  readonly at: Millis;
  isPending: boolean;
}

export class MapStore {
  readonly boots = new BootIds();
  readonly #deps: MapStoreDeps;
  #map: Uint8Array | null = null;
  #kubelets: readonly MemberKubelet[] = [];
  /** Increases with each change that the other members need to know. */
  #revision = 0;
  /**
   * The term of the leader that keeps this copy up to date, and the time by which its next update
   * must arrive. Null if no leader does.
   */
  #source: { readonly term: number; readonly until: Millis } | null = null;
  #isCurrent = false;
  #isFrozen = false;
  #ageMs = MAX_AGE_MS;
  #agedAt: Millis = 0;
  #probedAt = Number.NEGATIVE_INFINITY;
  /** The last attempt to send the map to each member, by member ID. */
  readonly #sent = new Map<string, Sent>();

  constructor(deps: MapStoreDeps) {
    this.#deps = deps;
  }

  get map(): Uint8Array | null {
    return this.#map;
  }

  get kubelets(): readonly MemberKubelet[] {
    return this.#kubelets;
  }

  /**
   * Whether this copy is being kept up to date, that is, whether a controller's changes reach it.
   */
  get isCurrent(): boolean {
    return this.#isCurrent;
  }

  /** Whether no API server runs, so that no endpoint can change. */
  get isFrozen(): boolean {
    return this.#isFrozen && this.#deps.clock.now() - this.#probedAt < 2 * API_PROBE_MS;
  }

  /** The age of this copy, as of the last call of {@link follow}. */
  get ageMs(): Millis {
    return this.#ageMs;
  }

  /** Takes the members' kubelets from the controller that runs on this member. */
  setKubelets(kubelets: readonly MemberKubelet[]): void {
    this.#kubelets = kubelets;
    this.#revision++;
  }

  /** Takes a map from the controller that runs on this member. */
  setMap(map: Uint8Array | null, term: number): void {
    this.#store(map, 0);
    this.#source = { term, until: Number.POSITIVE_INFINITY };
  }

  /**
   * On the leader: sets the members whose boot IDs are collected.
   *
   * @param ids the other members that are heard, and are not stopping
   */
  setPresent(self: MemberBoot, ids: readonly string[], term: number): void {
    if (!this.boots.setPresent([self.id, ...ids], term)) return;
    this.boots.report(self.id, self.bootId);
    this.#revision++;
  }

  /** Takes a copy that the leader of `term` has sent, unless this member's own copy is younger. */
  receive({ map, kubelets, ageMs, boots }: Copy, term: number): void {
    this.boots.receive(boots, term);
    this.follow(null);
    this.#source = ageMs === 0 ? { term, until: this.#deps.clock.now() + OVERDUE_MS } : null;
    if (this.#map !== null && ageMs > this.#ageMs) return;
    this.#kubelets = kubelets;
    // Copy the bytes, because they are a view of a larger buffer, which would otherwise stay in
    // memory.
    this.#store(Uint8Array.from(map), ageMs);
  }

  /**
   * Updates the copy's age. Call it whenever `term` may have changed, and before reading the age.
   *
   * @param term the Raft term of the leader that this member hears. Pass null if there is no
   *   leader, and also if this member is the leader but its controller cannot reach the Kubernetes
   *   API.
   */
  follow(term: number | null): void {
    const now = this.#deps.clock.now();
    const { term: sourceTerm, until = 0 } = this.#source ?? {};
    const since = this.#isCurrent ? Math.min(now, until) : this.#agedAt;
    if (!this.isFrozen) this.#ageMs = Math.min(MAX_AGE_MS, this.#ageMs + now - since);
    this.#agedAt = now;
    const isCurrent = term === sourceTerm && now < until;
    if (isCurrent !== this.#isCurrent) this.#revision++;
    this.#isCurrent = isCurrent;
    if (isCurrent) {
      this.#ageMs = 0;
      this.#isFrozen = false;
    }
  }

  /** Probes the API servers to update {@link isFrozen}. Call repeatedly while the map is in use. */
  checkApi(servers: readonly Target[]): void {
    const { clock, connect } = this.#deps;
    if (this.#isCurrent || clock.now() - this.#probedAt < API_PROBE_MS) return;
    this.#isFrozen = this.isFrozen;
    this.#probedAt = clock.now();
    const distinct = new Map(servers.map((it) => [it.address, it]));
    const probes = [...distinct.values()]
      .slice(0, MAX_API_SERVERS)
      .map((it) => connect(it, ATTEMPT_MS));
    void Promise.all(probes).then((answers) => {
      this.#isFrozen = answers.length > 0 && !answers.includes('accepts');
    });
  }

  /**
   * Sends the map to the members that need it. Call repeatedly on the leader. A member that was
   * missing from `memberIds` may have restarted, so it gets the map again when it is back.
   *
   * @param isUrgent whether members are steering by the map, so that changes must be sent at once
   */
  share(memberIds: readonly string[], isUrgent: boolean): void {
    const { clock, send } = this.#deps;
    const map = this.#map;
    const revision = this.#revision;
    const now = clock.now();
    for (const id of this.#sent.keys()) if (!memberIds.includes(id)) this.#sent.delete(id);
    if (map === null) return;
    const dueAt = (id: string): Millis => {
      const last = this.#sent.get(id);
      if (last === undefined) return 0;
      if (last.isPending || last.revision === revision) return last.at + RESEND_MS;
      return last.at + (isUrgent && last.revision !== null ? 0 : MIN_PAUSE_MS);
    };
    const due = memberIds.filter((id) => dueAt(id) <= now).sort((a, b) => dueAt(a) - dueAt(b));
    const ageMs = this.#isCurrent ? 0 : Math.max(1, Math.round(this.#ageMs));
    for (const id of due.slice(0, SENDS_PER_TURN)) {
      const attempt: Sent = { revision, at: now, isPending: true };
      this.#sent.set(id, attempt);
      send(id, { map, kubelets: this.#kubelets, ageMs, boots: this.boots.list() }).then(
        ({ bootId }) => {
          if (this.boots.report(id, bootId)) this.#revision++;
          attempt.isPending = false;
        },
        () => {
          attempt.isPending = false;
          attempt.revision = null;
        },
      );
    }
  }

  /** Makes {@link share} send the map to this member again. */
  repeatFor(memberId: string): void {
    this.#sent.delete(memberId);
  }

  #store(map: Uint8Array | null, ageMs: Millis): void {
    this.#map = map;
    this.#ageMs = ageMs;
    this.#agedAt = this.#deps.clock.now();
    this.#revision++;
  }
}
