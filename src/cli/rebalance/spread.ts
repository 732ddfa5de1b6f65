/**
 * Rebalances one frontend, by ending connections to the servers that have too many. Some of those
 * clients reconnect to the same servers, so one pass removes only part of the imbalance, and
 * several passes are made.
 */
import { type Clock, type Millis, sleep } from '../../base/clock.ts';
import { withoutSpeakers } from '../../cluster/state/roles.ts';
import type { StatusDocument } from '../../cluster/status/document.ts';
import type { Members, Surplus } from './members.ts';
import { areEven, type Share, sharesOf } from './shares.ts';

/**
 * The pause after a pass, in which clients reconnect and the load balancer's worker processes
 * report their new connection counts.
 */
const SETTLE_MS: Millis = 4_000;
const SECOND_MS: Millis = 1_000;
const PROGRESS_EVERY_MS: Millis = 10_000;
/**
 * The most passes for one frontend. With three servers, each pass leaves at most two thirds of the
 * imbalance, so little is left after this many.
 */
const PASSES_MAX = 20;
/**
 * The command gives up after this many passes without progress. It tries more than once, because
 * only idle connections are ended, and an active one may become idle.
 */
const MAX_ROUNDS_WITHOUT_PROGRESS = 3;

export interface SpreadDeps {
  readonly clock: Clock;
  readonly members: Members;
  readonly status: () => Promise<StatusDocument>;
  readonly printLine: (sentence: string) => void;
}

export interface SpreadPlan {
  readonly frontend: string;
  readonly isWeighted: boolean;
  /** The maximum number of connections to end per second. */
  readonly rate: number;
  readonly dryRun: boolean;
}

export interface Spread {
  readonly frontend: string;
  readonly isEven: boolean;
  /** Why the connections are still uneven; null if they are even. */
  readonly reason: string | null;
  readonly ended: number;
  readonly servers: readonly Share[];
}

export async function spread(deps: SpreadDeps, plan: SpreadPlan): Promise<Spread> {
  const { clock, members, status, printLine } = deps;
  const { frontend } = plan;
  let ended = 0;
  let roundsWithoutProgress = 0;
  for (let pass = 1; ; pass++) {
    const document = await status();
    const found = document.frontends.find(({ name }) => name === frontend);
    const names = withoutSpeakers(document.members).map(({ name }) => name);
    const counts = await members.count(frontend, names);
    const servers = sharesOf(found ?? { backends: [] }, counts, plan.isWeighted);
    const isEven = areEven(servers);
    const reason = isEven ? null : reasonToEnd(plan, pass, roundsWithoutProgress);
    if (isEven || reason !== null) return { frontend, isEven, reason, ended, servers };
    printLine(
      `${frontend}: ${servers.map((each) => `${each.server} ${each.connections}`).join(', ')}`,
    );
    const surplus = servers.map(({ server, surplus: connections }) => ({ server, connections }));
    const now = await endSome(deps, plan, names, surplus);
    ended += now;
    roundsWithoutProgress = now === 0 ? roundsWithoutProgress + 1 : 0;
    await sleep(clock, SETTLE_MS);
  }
}

function reasonToEnd(
  { dryRun }: SpreadPlan,
  pass: number,
  roundsWithoutProgress: number,
): string | null {
  if (dryRun) return 'nothing was closed: this was a dry run';
  if (roundsWithoutProgress >= MAX_ROUNDS_WITHOUT_PROGRESS)
    return 'no connection is idle now: try again at a quieter time';
  return pass > PASSES_MAX
    ? 'clients reconnect to the same backends: check their configuration'
    : null;
}

/** Ends the idle surplus connections at the given rate; resolves with how many. */
async function endSome(
  { clock, members, printLine }: SpreadDeps,
  { frontend, rate }: SpreadPlan,
  names: readonly string[],
  surplus: Surplus,
): Promise<number> {
  const left = new Map(surplus.map(({ server, connections }) => [server, connections]));
  let ended = 0;
  let reportedAt = clock.now();
  for (;;) {
    const next = portionOf(left, rate);
    if (next.length === 0) return ended;
    const done = await members.end(frontend, names, next);
    for (const { server } of next) {
      const now = done.get(server) ?? 0;
      ended += now;
      // A server without idle connections is skipped for the rest of this pass.
      left.set(server, now === 0 ? 0 : (left.get(server) ?? 0) - now);
    }
    if (clock.now() - reportedAt >= PROGRESS_EVERY_MS) {
      printLine(`${frontend}: ${ended} connections closed`);
      reportedAt = clock.now();
    }
    await sleep(clock, SECOND_MS);
  }
}

/**
 * Chooses the connections to end in the next second: up to `rate`, taken in turn from each server
 * that still has too many.
 */
export function portionOf(left: ReadonlyMap<string, number>, rate: number): Surplus {
  const portion = new Map<string, number>();
  for (let taken = 0; taken < rate; ) {
    const before = taken;
    for (const [server, connections] of left) {
      const own = portion.get(server) ?? 0;
      if (own >= connections || taken >= rate) continue;
      portion.set(server, own + 1);
      taken++;
    }
    if (taken === before) break;
  }
  return [...portion].map(([server, connections]) => ({ server, connections }));
}
