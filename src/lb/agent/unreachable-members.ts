/**
 * Tracks the members that have stopped acknowledging the leader's heartbeats, which reveals a dead
 * host much sooner than health checks do. The backends of such a member get no new connections. The
 * leader also probes the member's kernel. If that responds, only the agent has failed, and the
 * backends get connections again.
 */
import { type Clock, type Millis, sleep, within } from '../../base/clock.ts';
import { sameMembers } from '../../base/sets.ts';
import { LATE_REPLY_MS, Silence } from '../../base/silence.ts';
import { hostOf } from '../../cluster/assign.ts';
import type { ClusterNode } from '../../cluster/node/node.ts';
import { isSpeaker } from '../../cluster/state/roles.ts';
import { memberById } from '../../cluster/state/state.ts';
import type { ClusterView } from '../../cluster/view.ts';
import type { AbsentHosts, Contact } from '../ports.ts';

export interface UnreachableMembersDeps {
  readonly clock: Clock;
  /** Whether each member with which this host exchanges heartbeats is reachable, by IP address. */
  readonly heard: () => ReadonlyMap<string, boolean>;
  /** Whether this host probes the unreachable members. Only a leader that uses `relay` does. */
  readonly probes: () => boolean;
  /** An unreachable member has left heartbeats unanswered for at least this long. */
  readonly unacknowledgedMs: () => Millis;
  readonly isCutOff: () => boolean;
  /** Whether a host's kernel responds. */
  readonly answers: (address: string, withinMs: Millis) => Promise<boolean>;
  readonly onChange: (absent: AbsentHosts) => void;
  readonly onContact: (contact: Heartbeats) => void;
}

type Heartbeats = Pick<Contact, 'isCutOff' | 'heard'>;
type View = Pick<ClusterView, 'role' | 'quorum' | 'leader'>;

interface Watch {
  readonly silence: Silence;
  /** Whether its kernel answered the last probe in time. */
  isPresent: boolean;
}

/** `check` is called at every renewal of the lease, but does its work at most this often. */
const CHECK_EVERY_MS: Millis = 100;
/**
 * For this long after an election, no member counts as unreachable, because the new leader has not
 * had time to get an acknowledgment from each.
 */
const NEW_LEADER_MS: Millis = 200;
/**
 * A member whose kernel does not answer a probe in this time gets no new connections. A later
 * answer, within {@link LATE_REPLY_MS}, still keeps its open connections from being reset.
 */
const PROBE_TIMEOUT_MS: Millis = 200;
const PROBE_EVERY_MS: Millis = 100;
/**
 * Being cut off from the other members for this long means that the network stalled, because an
 * election would have been over sooner. Heartbeats that went unanswered during such a stall do not
 * count toward the time after which a member is given up as gone.
 */
const ELECTION_MS: Millis = 1_000;

export class UnreachableMembers {
  readonly #deps: UnreachableMembersDeps;
  #checkedAt: Millis = Number.NEGATIVE_INFINITY;
  #leaderSince: Millis | null = null;
  #cutOffSince: Millis | null = null;
  #contact: Heartbeats = { isCutOff: false, heard: [] };
  #view: View | null = null;
  #absent: AbsentHosts = { missed: new Set(), suspect: new Set(), dead: new Set() };
  /** The unreachable members, by address. */
  readonly #watches = new Map<string, Watch>();

  constructor(deps: UnreachableMembersDeps) {
    this.#deps = deps;
  }

  /** Call repeatedly while this host is leader. */
  check(): void {
    if (this.#deps.clock.now() - this.#checkedAt >= CHECK_EVERY_MS) this.#check();
  }

  viewChanged({ role, quorum, leader }: View): void {
    const before = this.#view;
    if (before?.role === role && before.quorum === quorum && before.leader === leader) return;
    this.#view = { role, quorum, leader };
    this.#check();
  }

  #check(): void {
    const { clock, probes, isCutOff, onContact } = this.#deps;
    const now = clock.now();
    const peers = this.#deps.heard();
    const members = probes() ? peers : null;
    this.#checkedAt = now;
    this.#leaderSince = members === null ? null : (this.#leaderSince ?? now);
    for (const address of this.#watches.keys()) {
      if (members?.get(address) !== false) this.#watches.delete(address);
    }
    const followsStall = now - (this.#cutOffSince ?? now) >= ELECTION_MS;
    this.#cutOffSince = isCutOff() ? (this.#cutOffSince ?? now) : null;
    for (const [address, isHeard] of members ?? []) {
      if (isHeard || this.#watches.has(address)) continue;
      const watch = { silence: new Silence(), isPresent: false };
      if (!followsStall) watch.silence.presume(now, this.#deps.unacknowledgedMs());
      this.#watches.set(address, watch);
      void this.#probe(address, watch);
    }
    const heard = [...peers.keys()].filter((address) => peers.get(address));
    const contact = { isCutOff: this.#cutOffSince !== null, heard };
    if (JSON.stringify(contact) !== JSON.stringify(this.#contact)) onContact(contact);
    this.#contact = contact;
    this.#notify();
  }

  async #probe(address: string, watch: Watch): Promise<void> {
    const { clock, answers, isCutOff } = this.#deps;
    if (this.#isNewLeader()) await sleep(clock, NEW_LEADER_MS);
    while (this.#watches.get(address) === watch) {
      const sentAt = clock.now();
      const answer = answers(address, LATE_REPLY_MS).then((isThere) => {
        if (isThere) watch.silence.hear();
        return isThere;
      });
      watch.isPresent = (await within(clock, PROBE_TIMEOUT_MS, answer)) === true;
      if (!watch.isPresent) watch.silence.miss(sentAt, isCutOff());
      this.#notify();
      await sleep(clock, Math.max(0, sentAt + PROBE_EVERY_MS - clock.now()));
    }
  }

  #isNewLeader(): boolean {
    return this.#deps.clock.now() < (this.#leaderSince ?? 0) + NEW_LEADER_MS;
  }

  #notify(): void {
    const watches = this.#isNewLeader() ? [] : [...this.#watches];
    const where = (holds: (watch: Watch) => boolean): Set<string> =>
      new Set(watches.flatMap(([address, watch]) => (holds(watch) ? address : [])));
    const absent = {
      missed: where(({ isPresent }) => !isPresent),
      suspect: where(({ silence }) => silence.isSuspect()),
      dead: where(({ silence }) => silence.isGone()),
    };
    const kinds = ['missed', 'suspect', 'dead'] as const;
    if (kinds.every((kind) => sameMembers(absent[kind], this.#absent[kind]))) return;
    this.#absent = absent;
    this.#deps.onChange(this.#absent);
  }
}

/** See {@link UnreachableMembersDeps.heard}. */
export function membersHeard(
  node: Pick<ClusterNode, 'view' | 'raftStatus'>,
  ipOf: (host: string) => string | null = (host) => host,
): ReadonlyMap<string, boolean> {
  const { role, leader, quorum, state } = node.view();
  const peers =
    role === 'leader' ? node.raftStatus().peers : [{ id: leader ?? '', recentlyActive: quorum }];
  const heard = new Map<string, boolean>();
  for (const { id, recentlyActive } of peers) {
    const member = memberById(state, id);
    const ip = member === undefined || isSpeaker(member) ? null : ipOf(hostOf(member.address));
    if (ip !== null) heard.set(ip, recentlyActive);
  }
  return heard;
}
