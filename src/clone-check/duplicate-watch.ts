/**
 * Detects that another host runs as this member, even if the two have the same MACs and so pass the
 * check at startup. The evidence is that a leader with a quorum has heard from "this member" more
 * recently than this host has heard from any leader. This works with a leader of any version.
 */
import { atBeat, type Clock, type Millis, type Timer } from '../base/clock.ts';
import { OperatingError } from '../base/errors.ts';
import type { ClusterNode } from '../cluster/node/node.ts';
import type { Operations } from '../cluster/operations.ts';
import { withoutSpeakers } from '../cluster/state/roles.ts';
import { memberById } from '../cluster/state/state.ts';

const EVERY_MS: Millis = 2_000;
/**
 * The leader must have heard from this member at least this much later than this host last heard
 * from a leader. A smaller difference could come from a reply of this host that was delayed on its
 * way.
 */
const MARGIN_MS: Millis = 1_000;
/** How many checks in a row must find a duplicate before it counts. */
const CHECKS = 2;

export interface DuplicateWatchDeps {
  readonly clock: Clock;
  readonly node: Pick<ClusterNode, 'view' | 'viewAgeMs'>;
  readonly operationsOf: (id: string) => Operations;
  readonly onDuplicate: (error: OperatingError) => void;
}

export class DuplicateWatch {
  readonly #deps: DuplicateWatchDeps;
  #timer: Timer | null = null;
  #agreed = 0;
  #stopped = false;

  constructor(deps: DuplicateWatchDeps) {
    this.#deps = deps;
  }

  start(): void {
    if (this.#stopped) return;
    this.#timer = atBeat(this.#deps.clock, EVERY_MS, () => {
      void this.#check().finally(() => this.start());
    });
  }

  stop(): void {
    this.#stopped = true;
    this.#timer?.cancel();
  }

  async #check(): Promise<void> {
    const { node, operationsOf, onDuplicate } = this.#deps;
    const { state, selfId, quorum } = node.view();
    const self = memberById(state, selfId);
    const others = withoutSpeakers(state.members).filter(({ id }) => id !== selfId);
    const isDuplicate =
      !quorum &&
      self !== undefined &&
      (await Promise.all(others.map(({ id }) => this.#seesDuplicate(operationsOf(id))))).includes(
        true,
      );
    this.#agreed = isDuplicate ? this.#agreed + 1 : 0;
    if (this.#agreed < CHECKS || self === undefined || this.#stopped) return;
    onDuplicate(
      new OperatingError({
        code: 'node-copied',
        message: `another host runs as ${self.name}, and the leader is connected to that host`,
        hint: 'if the disk of this host is a copy, run `holdfast reset --yes` and rejoin',
      }),
    );
  }

  /**
   * Whether the peer `member` is the leader, and has had a reply under this host's identity that
   * this host did not send.
   */
  async #seesDuplicate(member: Operations): Promise<boolean> {
    const { node } = this.#deps;
    try {
      const { members } = await member.status({ linearizable: true, brief: true });
      const seen = members.find(({ id }) => id === node.view().selfId);
      if (seen?.reachable !== true || seen.lastContactMs === null) return false;
      return seen.lastContactMs + MARGIN_MS < node.viewAgeMs();
    } catch {
      return false;
    }
  }
}
