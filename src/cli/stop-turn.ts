/**
 * Waits for a member's *turn* to stop: the leader's permission to stop its agent, which only one
 * member has at a time (cluster/grants/stop-turns.ts).
 */
import { type Millis, sleep } from '../base/clock.ts';
import { describeError, OperatingError } from '../base/errors.ts';
import type { Context } from '../cli-common/context.ts';
import type { Operations, Verdict } from '../cluster/operations.ts';
import { votes } from '../cluster/state/roles.ts';
import type { StatusDocument } from '../cluster/status/document.ts';

const POLL_MS: Millis = 250;
/**
 * Errors that can occur while other members restart, and then go away by themselves. They count as
 * a reason to wait.
 */
const PASSING_ERRORS: ReadonlySet<string> = new Set([
  'not-leader',
  'no-quorum',
  'node-stopped',
  'outcome-unknown',
  'peer-unreachable',
  'timeout',
]);

/** Repeats `ask` until it says yes or the time is up, and prints each new reason to wait. */
export async function waitForYes<T extends Verdict>(
  { clock, terminal }: Context,
  timeoutMs: Millis,
  ask: () => Promise<T>,
): Promise<T | Verdict> {
  const deadline = clock.now() + timeoutMs;
  const printed = new Set<string>();
  for (;;) {
    const verdict = await ask().catch(passingRefusal);
    if (verdict.ok || clock.now() >= deadline) return verdict;
    if (!printed.has(verdict.reason)) terminal.err(`waiting: ${verdict.reason} …\n`);
    printed.add(verdict.reason);
    await sleep(clock, POLL_MS);
  }
}

function passingRefusal(error: unknown): Verdict {
  if (!(error instanceof OperatingError && PASSING_ERRORS.has(error.code))) throw error;
  return { ok: false, reason: error.message };
}

/**
 * Waits until the cluster can spare the member and the leader has given it the turn to stop. The
 * returned verdict is `ok` only if both have happened.
 */
export async function reserveStop(
  context: Context,
  agent: Operations,
  request: { readonly name: string | null; readonly timeoutMs: Millis },
): Promise<Verdict> {
  const { self, members } = await agent.status({ linearizable: false, brief: true });
  const name = request.name ?? self.name;
  const member = members.find((each) => each.name === name);
  // With fewer than three voters, the quorum needs every voter, so the cluster can never spare one
  // and waiting would not help. The verdict is then returned at once. The same goes for a name that
  // is no member's.
  if (member === undefined || (votes(member) && members.filter(votes).length < 3)) {
    return agent.canStop(request.name);
  }
  return waitForYes(context, request.timeoutMs, async () => {
    const spared = await agent.canStop(name);
    if (!spared.ok) return spared;
    const turn = await agent.requestStopTurn({ name });
    return turn.ok ? { ok: true, reason: `${spared.reason}, and it has the turn to stop` } : turn;
  });
}

export interface StopPreparation extends Verdict {
  /** The member that has taken the leadership over from this one. */
  readonly successor?: string;
}

/**
 * Prepares the restart of this host's agent. The result is `ok` once this member has the turn to
 * stop and is not the leader.
 */
export async function prepareStop(
  context: Context,
  agent: Operations,
  timeoutMs: Millis,
): Promise<StopPreparation> {
  const { clock } = context;
  const deadline = clock.now() + timeoutMs;
  let lastRefusal = 'it is still the leader';
  let moved: Pick<StopPreparation, 'successor'> = {};
  for (;;) {
    const leftMs = Math.max(0, deadline - clock.now());
    const turn = await reserveStop(context, agent, { name: null, timeoutMs: leftMs });
    const status = await agent.status({ linearizable: false, brief: true });
    const { role } = status.self;
    // Like a pod, a member without a vote stops anyway once it has waited.
    if (!turn.ok) return role === 'speaker' || role === 'learner' ? agent.canStop(null) : turn;
    if (role !== 'leader') return { ...turn, ...moved };
    if (clock.now() >= deadline) return { ok: false, reason: lastRefusal };
    // The next round asks the successor to confirm the turn.
    try {
      moved = { successor: await transferLeadership(agent, status) };
    } catch (error) {
      lastRefusal = describeError(error);
      await sleep(clock, POLL_MS);
    }
  }
}

/** Prefers a voter that has been upgraded, so that the VIP need not move again. */
async function transferLeadership(
  agent: Operations,
  { self, members }: StatusDocument,
): Promise<string> {
  const upgraded = members.find((it) => it.role === 'voter' && it.version !== self.version);
  const moved = upgraded && (await agent.transfer(upgraded.name).catch(() => undefined));
  return (moved ?? (await agent.transfer(null))).leader;
}
