/**
 * Finds the dead nodes, on the leader. A node is unreachable while its member is silent and no
 * probe reaches its kubelet. `status` reports that, and new connections avoid its endpoints. It is
 * dead, and `--mark-dead-pods` acts, once two members have failed to reach it. A silent member
 * alone proves nothing: its agent may be stopped while the pods serve.
 */
import { Backoff } from '../../base/backoff.ts';
import { type Clock, type Millis, sleep, type Timer, within } from '../../base/clock.ts';
import type { Logger } from '../../base/log.ts';
import type { DeadNodesView, Kubelet, MemberKubelet } from '../../cluster/avoidance.ts';

/** The caller of `check` provides prompter checks, which need no timer. */
const checkEveryMs = { marking: 100, reporting: 1_000 };
/** Speakers that stand in for a second voter; two, in case one gives no answer. */
const MAX_SPEAKERS = 2;
const ATTEMPT_MS: Millis = 400;
const ATTEMPTS = 2;
/** A member that takes longer, including its connection setup, gives no evidence. */
const REPLY_TIMEOUT_MS: Millis = 2_000;
/** A live kubelet logs each probe, and its agent may stay stopped for long. */
const pauses = { firstMs: 500, maxMs: 8_000 };

/** Whether a host's kernel accepts or refuses a TCP connection in time. */
export type KernelProbe = (target: Kubelet, withinMs: Millis) => Promise<boolean>;

export interface DeadNodesDeps {
  readonly clock: Clock;
  readonly log: Logger;
  /** The members that the leader does not hear. */
  readonly silentIds: () => ReadonlySet<string>;
  /** Including the leader. */
  readonly voterIds: () => readonly string[];
  readonly speakerIds: () => readonly string[];
  readonly selfId: () => string;
  /** Without `--mark-dead-pods`, only the leader probes. */
  readonly marksPods: () => boolean;
  /** Runs {@link reachesKubelet} on a member. */
  readonly probeFrom: (id: string, kubelet: Kubelet) => Promise<boolean>;
  readonly onChange: () => void;
}

/** A refused connection counts as reached: pods keep serving while their kubelet is down. */
export async function reachesKubelet(
  clock: Clock,
  probe: KernelProbe,
  kubelet: Kubelet,
): Promise<boolean> {
  for (let attempt = 0; attempt < ATTEMPTS; attempt++) {
    const endsAt = clock.now() + ATTEMPT_MS;
    if (await probe(kubelet, ATTEMPT_MS)) return true;
    // An immediate error must not shorten the time for which the node has to be unreachable.
    await sleep(clock, Math.max(0, endsAt - clock.now()));
  }
  return false;
}

/** One period of a member's silence. */
interface Silence {
  readonly kubelet: MemberKubelet;
  /** How many members fail to reach it; 0 if one does. */
  failures: number;
}

export class DeadNodes {
  readonly #deps: DeadNodesDeps;
  #kubelets: readonly MemberKubelet[] = [];
  readonly #silences = new Map<string, Silence>();
  #timer: Timer | null = null;

  constructor(deps: DeadNodesDeps) {
    this.#deps = deps;
  }

  view(): DeadNodesView {
    const nodes = (least: number): string[] =>
      [...this.#silences.values()]
        .flatMap(({ kubelet, failures }) => (failures >= least ? kubelet.node : []))
        .sort();
    return { kubelets: this.#kubelets, silent: nodes(0), unreachable: nodes(1), dead: nodes(2) };
  }

  /** Watches these members from now on. None stops all work. */
  watch(kubelets: readonly MemberKubelet[]): void {
    this.#kubelets = kubelets;
    this.#timer?.cancel();
    this.#checkRegularly();
  }

  #checkRegularly(): void {
    const { clock, silentIds, marksPods } = this.#deps;
    this.check(silentIds());
    const delayMs = marksPods() ? checkEveryMs.marking : checkEveryMs.reporting;
    if (this.#kubelets.length > 0) this.#timer = clock.after(delayMs, () => this.#checkRegularly());
  }

  /** @param silent the members that the leader does not hear */
  check(silent: ReadonlySet<string>): void {
    const { voterIds, speakerIds, onChange } = this.#deps;
    // The pods of a dead node outlast its member, if that is removed.
    const members = new Set([...voterIds(), ...speakerIds()]);
    const suspects = this.#kubelets.filter(({ id }) => silent.has(id) || !members.has(id));
    for (const [id, { kubelet }] of this.#silences) {
      if (suspects.some((each) => sameKubelet(each, kubelet))) continue;
      this.#silences.delete(id);
      onChange();
    }
    for (const kubelet of suspects) {
      if (!this.#silences.has(kubelet.id)) void this.#investigate({ kubelet, failures: 0 });
    }
  }

  async #investigate(silence: Silence): Promise<void> {
    const { clock, log, onChange } = this.#deps;
    const { id, node } = silence.kubelet;
    const persists = (): boolean => this.#silences.get(id) === silence;
    this.#silences.set(id, silence);
    onChange();
    const pause = new Backoff(pauses);
    while (persists()) {
      const replies = await this.#askMembers(silence.kubelet);
      if (!persists()) return;
      const isReached = replies.includes(true);
      const failures = isReached ? 0 : replies.filter((reply) => reply === false).length;
      if (failures !== silence.failures) {
        if (failures >= 2 && silence.failures < 2)
          log.warn('services.node-dead', { node, voters: failures });
        silence.failures = failures;
        onChange();
      }
      if (!isReached) pause.reset();
      await sleep(clock, pause.next());
    }
  }

  /** Whether each prober reaches the kubelet; null for one that gives no answer. */
  #askMembers({ address, port }: Kubelet): Promise<readonly (boolean | null)[]> {
    const { clock, probeFrom } = this.#deps;
    const ask = (id: string): Promise<boolean | null> =>
      within(clock, REPLY_TIMEOUT_MS, probeFrom(id, { address, port }));
    return Promise.all(this.#probers().map(ask));
  }

  #probers(): readonly string[] {
    const { silentIds, voterIds, speakerIds, selfId, marksPods } = this.#deps;
    if (!marksPods()) return [selfId()];
    const silent = silentIds();
    const live = (ids: readonly string[]): string[] => ids.filter((id) => !silent.has(id));
    const voters = live(voterIds());
    return voters.length > 1 ? voters : [...voters, ...live(speakerIds()).slice(0, MAX_SPEAKERS)];
  }
}

function sameKubelet(a: MemberKubelet, b: MemberKubelet): boolean {
  return a.id === b.id && a.node === b.node && a.address === b.address && a.port === b.port;
}
