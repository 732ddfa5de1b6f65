/**
 * Connects to the local agent's admin socket, loading gRPC on demand. Waits for an agent that is
 * starting, because commands often run right after it is started.
 */
import { lstatSync } from 'node:fs';
import { type Clock, type Millis, sleep } from '../base/clock.ts';
import { errorCode, OperatingError } from '../base/errors.ts';
import type { AgentConnection } from '../cli-common/context.ts';
import type { Paths } from '../config/paths.ts';

/** How long to wait for an agent that is starting. This covers its startup on a slow, busy host. */
const PATIENCE_MS = 5_000;
const AGAIN_MS = 50;
/**
 * The default timeout for the agent's status. It is generous, for commands that cannot continue
 * without the status even on a busy host.
 */
const VIEW_PATIENCE_MS = 10_000;

/** @throws OperatingError `agent-down`, `permission-denied`, here or from the first call */
export async function connectAgent(
  paths: Paths,
  clock: Clock,
  statusTimeoutMs: Millis = VIEW_PATIENCE_MS,
): Promise<AgentConnection> {
  const { connectAdmin } = await import('../rpc/admin/client.ts');
  return patiently(clock, {
    connect: () => connectAdmin({ socketPath: paths.socket, clock, statusTimeoutMs }),
    async isStarting() {
      if (isMissing(paths.config) && isMissing(paths.raft)) throw noCluster();
      const { isNamespaceLocked } = await import('../linux/process/netns-lock.ts');
      return isNamespaceLocked();
    },
  });
}

/** Connects, and retries for a while if the agent is starting but not listening yet. */
export async function patiently<T>(
  clock: Clock,
  agent: { readonly connect: () => Promise<T>; readonly isStarting: () => Promise<boolean> },
): Promise<T> {
  const giveUpAt = clock.now() + PATIENCE_MS;
  for (;;) {
    try {
      return await agent.connect();
    } catch (error) {
      const again = errorCode(error) === 'agent-down' && (await agent.isStarting());
      if (!again || clock.now() >= giveUpAt) throw error;
    }
    await sleep(clock, AGAIN_MS);
  }
}

/**
 * Whether the file is known not to exist. After a permission error it may exist, so the result is
 * false.
 */
function isMissing(path: string): boolean {
  try {
    lstatSync(path);
    return false;
  } catch (error) {
    return errorCode(error) === 'ENOENT';
  }
}

function noCluster(): OperatingError {
  return new OperatingError({
    code: 'agent-down',
    message: 'this host has no cluster yet',
    hint: 'run `holdfast init` on the first host, or `holdfast join` on the others',
    facts: { isBare: true },
  });
}
