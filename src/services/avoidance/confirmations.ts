/**
 * Gets a second opinion on the nodes that the leader cannot reach. Holdfast may mark a dead node's
 * pods as not ready, or reset the connections to them. Either would cut off clients if the node
 * were in fact alive, so the leader's own probes are not enough evidence. A node counts as
 * confirmed dead while at least one other member fails to reach it too, and none of the members
 * that are asked can reach it.
 */
import { type Clock, type Millis, sleep, within } from '../../base/clock.ts';
import type { Logger } from '../../base/log.ts';
import type { Kubelet, MemberKubelet } from '../../cluster/avoidance.ts';

/**
 * If the leader hears no other voter, it asks speakers for the second opinion. It asks two, in case
 * one does not answer.
 */
const MAX_SPEAKERS = 2;
/**
 * How long a member has to reply, including the time to connect to it. A missing reply counts
 * neither for nor against the node.
 */
const REPLY_TIMEOUT_MS: Millis = 2_000;
const PAUSE_MS: Millis = 500;

export interface ConfirmationsDeps {
  readonly clock: Clock;
  readonly log: Logger;
  /** The other members that the leader hears. */
  readonly probers: () => readonly { readonly id: string; readonly votes: boolean }[];
  /**
   * Has the member `id` probe the kubelet's host, and resolves with whether it reached that host.
   */
  readonly probeFrom: (id: string, kubelet: Kubelet) => Promise<boolean>;
  readonly onChange: () => void;
}

export class Confirmations {
  readonly #deps: ConfirmationsDeps;
  /**
   * The nodes about which other members are being asked, each with the time since which it has been
   * confirmed dead, or null.
   */
  readonly #inquiries = new Map<string, { confirmedAt: Millis | null }>();

  constructor(deps: ConfirmationsDeps) {
    this.#deps = deps;
  }

  /** The nodes that have been confirmed dead for at least `forMs`. */
  confirmed(forMs: Millis = 0): string[] {
    const latest = this.#deps.clock.now() - forMs;
    return [...this.#inquiries]
      .flatMap(([node, { confirmedAt: at }]) => (at !== null && at <= latest ? node : []))
      .sort();
  }

  /**
   * @param kubelets the kubelets of the silent members whose hosts the leader's own probes cannot
   *   reach
   */
  setUnreachable(kubelets: readonly MemberKubelet[]): void {
    for (const node of this.#inquiries.keys())
      if (!kubelets.some((it) => it.node === node)) this.#inquiries.delete(node);
    for (const it of kubelets) if (!this.#inquiries.has(it.node)) void this.#inquire(it);
  }

  async #inquire({ node, address, port }: MemberKubelet): Promise<void> {
    const { clock, log, probers, probeFrom, onChange } = this.#deps;
    const inquiry: { confirmedAt: Millis | null } = { confirmedAt: null };
    const persists = (): boolean => this.#inquiries.get(node) === inquiry;
    this.#inquiries.set(node, inquiry);
    while (persists()) {
      const voters = probers().filter(({ votes }) => votes);
      const asked = voters.length > 0 ? voters : probers().slice(0, MAX_SPEAKERS);
      const replies = await Promise.all(
        asked.map(({ id }) => within(clock, REPLY_TIMEOUT_MS, probeFrom(id, { address, port }))),
      );
      const failures = replies.includes(true) ? 0 : replies.filter((it) => it === false).length;
      const isConfirmed = failures > 0;
      if (persists() && isConfirmed !== (inquiry.confirmedAt !== null)) {
        inquiry.confirmedAt = isConfirmed ? clock.now() : null;
        if (isConfirmed) log.warn('services.node-dead', { node, voters: failures + 1 });
        onChange();
      }
      await sleep(clock, PAUSE_MS);
    }
  }
}
