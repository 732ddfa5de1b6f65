/**
 * Decides, for this member, whether the nodes of silent members are down. A member's silence alone
 * proves nothing, because its agent may be stopped while the node's pods still serve. So each
 * member probes such a node itself, and does not treat it as down merely because the leader says
 * so.
 */
import { type Clock, type Millis, sleep } from '../../base/clock.ts';
import type { MemberKubelet } from '../../cluster/avoidance.ts';
import { ATTEMPT_MS, ATTEMPTS, type HostCondition } from './host-probe.ts';

/**
 * After a node's agent falls silent, the node is probed frequently for this long, even if it
 * answers. The host may be shutting down, and then its kubelet stops soon after its agent.
 */
const FREQUENT_FOR_MS: Millis = 30_000;
/** How long a returning node's kubelet may take to report its pods. */
export const RETURN_TIMEOUT_MS: Millis = 60_000;
/**
 * The pause between probes once `FREQUENT_FOR_MS` has passed. The agent on a live node may stay
 * stopped for a long time, and the kubelet logs each probe, so a short pause would flood that log.
 */
const SLOW_PAUSE_MS: Millis = 3_000;
/**
 * A node counts as down only while its member is reported as silent, and those reports stop when
 * the leader changes. So a node that still fails its probes stays down for this long after the last
 * report. That gives the new leader time to probe the node and report it again.
 */
const KEEP_VERDICT_MS: Millis = 4_000;

/** `returning`: the node answers again, but it may have rebooted, and lost its pods. */
export type NodeState = 'alive' | 'unreachable' | 'refusing' | 'returning';

export interface NodeWatchDeps {
  readonly clock: Clock;
  readonly probe: (kubelet: MemberKubelet) => Promise<HostCondition>;
  /** Whether no API server runs, so that no kubelet can report its pods. */
  readonly isFrozen: () => boolean;
  /** Whether a returning node's kubelet has reported its pods. */
  readonly hasReported: (node: string) => boolean;
  /**
   * `lastBootId` returns the last boot ID known for a member. `currentBootId` returns an ID only if
   * the member has reported it since it was last silent. If the current ID equals the last one from
   * before an outage, the host has not rebooted.
   */
  readonly lastBootId: (id: string) => string | undefined;
  readonly currentBootId: (id: string) => string | undefined;
  readonly onChange: () => void;
}

export interface Verdict {
  readonly kubelet: MemberKubelet;
  readonly state: NodeState;
}

interface Entry {
  kubelet: MemberKubelet;
  state: NodeState;
  /** Consecutive probes without any answer. */
  misses: number;
  mayHaveRebooted: boolean;
  /** The host's boot ID from before it went down. */
  bootId?: string | undefined;
  silentAt: Millis;
  downAt: Millis;
}

export function isDown({ state }: Verdict): boolean {
  return state === 'unreachable' || state === 'refusing';
}

export class NodeWatch {
  readonly #deps: NodeWatchDeps;
  /** By node. */
  readonly #entries = new Map<string, Entry>();
  #silent: ReadonlyMap<string, MemberKubelet> = new Map();
  #missesNeeded = ATTEMPTS;

  constructor(deps: NodeWatchDeps) {
    this.#deps = deps;
  }

  /** The nodes whose state is not `alive`, sorted by name. */
  verdicts(): readonly Verdict[] {
    return [...this.#entries.values()]
      .flatMap(({ kubelet, state }) => (state === 'alive' ? [] : { kubelet, state }))
      .sort((a, b) => (a.kubelet.node < b.kubelet.node ? -1 : 1));
  }

  /**
   * @param isCorroborated whether the leader has already failed to reach these nodes. One
   *   unanswered probe from here is then enough.
   */
  setSilent(kubelets: readonly MemberKubelet[], isCorroborated: boolean): void {
    this.#silent = new Map(kubelets.map((it) => [it.node, it]));
    this.#missesNeeded = isCorroborated ? 1 : ATTEMPTS;
    for (const [node, { state }] of this.#entries)
      if (state === 'alive' && !this.#silent.has(node)) this.#entries.delete(node);
    for (const kubelet of kubelets) if (!this.#entries.has(kubelet.node)) void this.#watch(kubelet);
  }

  stop(): void {
    this.#entries.clear();
  }

  async #watch(kubelet: MemberKubelet): Promise<void> {
    const { clock, probe, onChange } = this.#deps;
    const { node } = kubelet;
    const startedAt = clock.now();
    const entry: Entry = {
      kubelet,
      state: 'alive',
      misses: 0,
      mayHaveRebooted: false,
      silentAt: startedAt,
      downAt: startedAt,
    };
    this.#entries.set(node, entry);
    while (this.#entries.get(node) === entry) {
      entry.kubelet = this.#silent.get(node) ?? entry.kubelet;
      const condition = this.#silent.has(node) || isDown(entry) ? await probe(entry.kubelet) : 'up';
      const before = entry.state;
      entry.state = this.#judge(entry, condition);
      if (entry.state !== before) onChange();
      const isCalm = entry.state === 'alive' && clock.now() - entry.downAt > FREQUENT_FOR_MS;
      if (condition !== 'unreachable') await sleep(clock, isCalm ? SLOW_PAUSE_MS : ATTEMPT_MS);
    }
  }

  /**
   * | From             | If                                                  | To        |
   * |------------------|-----------------------------------------------------|-----------|
   * | alive, returning | its member is silent, and the failure is proven     | down      |
   * | down             | the probe fails, and its member was silent recently | down      |
   * | down, returning  | its member is back with the same boot ID            | alive     |
   * | down             | it has never refused, and is fully up               | alive     |
   * | down             | otherwise                                           | returning |
   * | returning        | a minute has passed with a running API server       | alive     |
   *
   * Down is `refusing` or `unreachable`, whichever was proven last.
   */
  #judge(entry: Entry, condition: HostCondition): NodeState {
    const now = this.#deps.clock.now();
    const isSilent = this.#silent.has(entry.kubelet.node);
    if (isSilent) entry.silentAt = now;
    entry.misses = condition === 'unreachable' ? entry.misses + 1 : 0;
    if (condition === 'refusing' || condition === 'unreachable') {
      const isProven = condition === 'refusing' || entry.misses >= this.#missesNeeded;
      const staysDown = isDown(entry) && now - entry.silentAt < KEEP_VERDICT_MS;
      const goesDown = !isDown(entry) && isSilent && isProven;
      // The node goes down now. If Kubernetes' list of its endpoints was up to date, any earlier
      // reboot no longer matters, so start afresh from the present boot ID.
      const wasCurrent = entry.state === 'alive' || this.#deps.hasReported(entry.kubelet.node);
      if (goesDown && wasCurrent) {
        entry.bootId = this.#deps.lastBootId(entry.kubelet.id);
        entry.mayHaveRebooted = false;
      }
      if (staysDown || goesDown) {
        entry.mayHaveRebooted ||= condition === 'refusing';
        entry.downAt = now;
        return isProven ? condition : entry.state;
      }
    }
    // A node that was only cut off returns with both its kubelet and its agent running. If one is
    // missing, the node may have rebooted.
    const returnsPartly = isDown(entry) && condition !== 'up';
    if (returnsPartly) entry.mayHaveRebooted = true;
    const cannotReport = entry.mayHaveRebooted && this.#deps.isFrozen();
    if (cannotReport) entry.downAt = now;
    // After this timeout, the node needs no more special treatment: either its kubelet has reported
    // its pods, or Kubernetes itself has marked the node as not ready.
    const isOverdue = now - entry.downAt >= RETURN_TIMEOUT_MS;
    const hasSameBoot =
      !isSilent &&
      entry.bootId !== undefined &&
      entry.bootId === this.#deps.currentBootId(entry.kubelet.id);
    if (isOverdue || hasSameBoot) entry.mayHaveRebooted = false;
    return entry.mayHaveRebooted ? 'returning' : 'alive';
  }
}
