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
  /** By path. */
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

  /** @param memberIds all members. One that a pool no longer selects may still have connections. */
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
        // A link that has just come up, or back, is not a filter that comes and goes.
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
