/**
 * Decides which results of the link self-test replace the recorded ones. Pure.
 *
 * Lost packets can imitate any fault, so a result that differs from the record counts only when
 * several exchanges in a row agree on it. A round ends when no path waits for that.
 */
import {
  type LinkPaths,
  linkOf,
  linkPaths,
  type PathResult,
  resultOf,
} from '../cluster/state/link-test.ts';
import type { NodeId } from '../raft/types.ts';

export const CONFIRMATIONS = 5;

interface Streak {
  readonly result: PathResult;
  readonly length: number;
}

export class Round {
  #paths: readonly LinkPaths[];
  /**
   * For each path whose result differs from the record, how many exchanges in a row have had it.
   */
  #streaks = new Map<string, Streak>();
  readonly #decided = new Set<string>();

  constructor(recorded: readonly LinkPaths[]) {
    this.#paths = recorded;
  }

  /** What should be recorded now. */
  get paths(): readonly LinkPaths[] {
    return this.#paths;
  }

  get isSettled(): boolean {
    return this.#streaks.size === 0;
  }

  /**
   * Takes in the results of one exchange.
   * @param memberIds all members. A member that a pool no longer selects keeps its recorded
   *   results, because it may still have connections.
   */
  add(measured: readonly LinkPaths[], memberIds: readonly NodeId[]): void {
    const [before, streaks] = [this.#paths, this.#streaks];
    this.#streaks = new Map();
    this.#paths = measured.map((link) => {
      const old = link.subjects.map((it) => linkOf(before, it)).find((it) => it !== undefined);
      const ids = memberIds.filter((id) => link.members.includes(id) || old?.members.includes(id));
      return linkPaths(link.subjects, ids, (from, to) => {
        const path = `${link.subjects[0]} ${from} ${to}`;
        const [recorded, result] = [resultOf(old, from, to), resultOf(link, from, to)];
        if (result === 'untested' || this.#decided.has(path)) return recorded;
        const streak = streaks.get(path);
        const length = streak?.result === result ? streak.length + 1 : 1;
        // A pass on a path that was untested or `silent` counts at once. The link has then just
        // come up, which is no sign of a filter that drops packets only some of the time.
        const isUp = result === 'passed' && (recorded === 'untested' || recorded === 'silent');
        if (result === recorded || isUp || length >= CONFIRMATIONS) {
          this.#decided.add(path);
          return result;
        }
        this.#streaks.set(path, { result, length });
        return recorded;
      });
    });
  }
}
