/**
 * This node's status for `doctor`, from the agent if possible. Waits for a busy or starting agent,
 * but not for one that is down or denies access.
 */
import { sleep } from '../../base/clock.ts';
import { describeError, errorCode } from '../../base/errors.ts';
import { type CommonOptions, type Context, pathsOf, withAgent } from '../../cli-common/context.ts';
import type { Operations } from '../../cluster/operations.ts';
import type { Paths } from '../../config/paths.ts';
import { isNamespaceLocked } from '../../linux/process/netns-lock.ts';
import { readStatusOffline, whyAside } from '../offline.ts';
import type { AgentFacts } from './facts.ts';
import { PATIENCE_MS } from './patience.ts';

const POLL_EVERY_MS = 100;
const LONG = `${PATIENCE_MS / 1_000} s`;

export async function askAgent(context: Context, options: CommonOptions): Promise<AgentFacts> {
  const { clock } = context;
  const paths = pathsOf(options);
  const ask = (agent: Operations) => agent.status({ linearizable: false });
  const end = clock.now() + PATIENCE_MS;
  for (;;) {
    try {
      const value = await withAgent(context, options, ask, PATIENCE_MS);
      return { status: { value }, agentRuns: true, agentError: null };
    } catch (error) {
      const code = errorCode(error);
      const aside = whyAside(paths);
      if (aside !== null) {
        const agentRuns = await isNamespaceLocked();
        return { ...(await away(context, paths)), agentRuns, aside };
      }
      if (code === 'timeout') {
        return silent(context, paths, `it is running but has not answered for ${LONG}`);
      }
      if (code !== 'agent-down') {
        // An agent is running, but rejected this user or this request.
        const why = error instanceof Error ? error.message : describeError(error);
        const status = { unknown: why, cause: 'refused' } as const;
        return { status, agentRuns: true, agentError: why };
      }
      if (!(await isNamespaceLocked()))
        return { ...(await away(context, paths)), agentRuns: false };
      if (clock.now() >= end) {
        return silent(context, paths, `it has been starting or stopping for ${LONG}`);
      }
      await sleep(clock, POLL_EVERY_MS);
    }
  }
}

async function silent(context: Context, paths: Paths, why: string): Promise<AgentFacts> {
  const { status } = await away(context, paths);
  return { status, agentRuns: true, agentError: why };
}

/** The status from the disk and the kernel; `value: null` if this host is not a node yet. */
async function away(
  { clock, environment }: Context,
  paths: Paths,
): Promise<Pick<AgentFacts, 'status' | 'agentError'>> {
  try {
    const isPod = environment.watchdogFile !== undefined;
    const value = await readStatusOffline(paths, clock, false, isPod);
    return { status: { value }, agentError: null };
  } catch (error) {
    if (errorCode(error) === 'data-missing') return { status: { value: null }, agentError: null };
    return { status: { unknown: describeError(error) }, agentError: null };
  }
}
