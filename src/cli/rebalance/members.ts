/**
 * Counts and ends a frontend's connections on all members, through the local agent. A member that
 * cannot report is named once, with a remedy, and then skipped.
 */
import { errorCode } from '../../base/errors.ts';
import type { Carried, Operations, RebalanceRequest } from '../../cluster/operations.ts';

/** A connection counts as idle if it has had no traffic for this long. */
const SILENT_MS = 2_000;

export type Surplus = RebalanceRequest['surplus'];

export class Members {
  readonly #agent: Pick<Operations, 'rebalance'>;
  readonly #self: string;
  readonly #warn: (sentence: string) => void;
  readonly #unresponsive = new Set<string>();

  /** @param self the member whose agent is asked */
  constructor(
    agent: Pick<Operations, 'rebalance'>,
    self: string,
    warn: (sentence: string) => void,
  ) {
    this.#agent = agent;
    this.#self = self;
    this.#warn = warn;
  }

  /** Members that could not report. */
  get unresponsive(): ReadonlySet<string> {
    return this.#unresponsive;
  }

  /** Connections by server, summed over `members`. */
  async count(frontend: string, members: readonly string[]): Promise<ReadonlyMap<string, number>> {
    const all = await Promise.all(members.map((member) => this.#ask(member, frontend, [])));
    return sumOf(all.flat(), ({ connections }) => connections);
  }

  /**
   * Ends idle connections, asking one member after the other. `surplus` limits how many are ended
   * for each server. Resolves with the number that was ended for each server.
   */
  async end(
    frontend: string,
    members: readonly string[],
    surplus: Surplus,
  ): Promise<ReadonlyMap<string, number>> {
    const reported: Carried[] = [];
    for (const member of members) {
      const ended = sumOf(reported, (each) => each.ended);
      const left = surplus.flatMap(({ server, connections }) => {
        const rest = connections - (ended.get(server) ?? 0);
        return rest > 0 ? [{ server, connections: rest }] : [];
      });
      if (left.length > 0) reported.push(...(await this.#ask(member, frontend, left)));
    }
    return sumOf(reported, (each) => each.ended);
  }

  async #ask(member: string, frontend: string, surplus: Surplus): Promise<readonly Carried[]> {
    if (this.#unresponsive.has(member)) return [];
    const isHere = member === this.#self;
    const request = { member: isHere ? null : member, frontend, surplus, silentMs: SILENT_MS };
    try {
      return await this.#agent.rebalance(request);
    } catch (error) {
      if (isHere || !isUnanswered(error)) throw error;
      this.#unresponsive.add(member);
      const hint = 'see `holdfast status` there';
      this.#warn(`${member} does not answer, so its connections stay as they are: ${hint}`);
      return [];
    }
  }
}

function isUnanswered(error: unknown): boolean {
  const code = errorCode(error);
  return code === 'peer-unreachable' || code === 'outcome-unknown' || code === 'timeout';
}

function sumOf(
  all: readonly Carried[],
  what: (carried: Carried) => number,
): ReadonlyMap<string, number> {
  const sums = new Map<string, number>();
  for (const each of all) sums.set(each.server, (sums.get(each.server) ?? 0) + what(each));
  return sums;
}
