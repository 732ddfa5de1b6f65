/**
 * Decides which results of the link self-test replace the recorded ones. Pure.
 *
 * In one exchange, the members send each other test packets, which gives a result for each path
 * from one member to another. Lost packets can imitate any fault, so a result that differs from the
 * record counts only when several exchanges in a row agree on it. A round is a series of exchanges
 * that ends when no result needs further confirmation.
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
        // A pass needs no confirmation if the path was untested, or `silent` (no packet arrived).
        // Its link has then just come up. Only after another fault could a single pass be due to a
        // filter that drops packets some of the time.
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
