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
        return { status: await away(context, paths), agentRuns, agentError: null, aside };
      }
      if (code === 'timeout') {
        const agentError = `it is running but has not answered for ${LONG}`;
        return { status: await away(context, paths), agentRuns: true, agentError };
      }
      if (code !== 'agent-down') {
        // An agent is running, but rejected this user or this request.
        const why = error instanceof Error ? error.message : describeError(error);
        const status = { unknown: why, cause: 'refused' } as const;
        return { status, agentRuns: true, agentError: why };
      }
      if (!(await isNamespaceLocked()))
        return { status: await away(context, paths), agentRuns: false, agentError: null };
      if (clock.now() >= end) {
        const agentError = `it has been starting or stopping for ${LONG}`;
        return { status: await away(context, paths), agentRuns: true, agentError };
      }
      await sleep(clock, POLL_EVERY_MS);
    }
  }
}

/** The status from the disk and the kernel; `value: null` if this host is not a node yet. */
async function away({ clock, environment }: Context, paths: Paths): Promise<AgentFacts['status']> {
  try {
    const isPod = environment.watchdogFile !== undefined;
    return { value: await readStatusOffline(paths, clock, false, isPod) };
  } catch (error) {
    return errorCode(error) === 'data-missing'
      ? { value: null }
      : { unknown: describeError(error) };
  }
}
