/**
 * Entry point of the hook runner, the process that starts the hooks for the agent. Forking in the
 * agent itself would stall it.
 */

import { systemClock } from '../base/clock.ts';
import { killGroup, runHook } from '../linux/process/hook.ts';
import { dropOomProtection, ignoreStopSignals, parentChannel } from '../process/parent.ts';
import type { FromRunner, ToRunner } from './runner.ts';

const parent = parentChannel<ToRunner, FromRunner>();
const clock = systemClock();
const pids = new Map<number, number>();

async function handle({ id, hook }: ToRunner): Promise<void> {
  if (hook === null) {
    const pid = pids.get(id);
    if (pid !== undefined) killGroup(pid);
    return;
  }
  if (!process.connected) return;
  const error = await runHook(hook, clock, (pid) => {
    pids.set(id, pid);
    parent.send({ id, pid });
  });
  pids.delete(id);
  parent.send({ id, error });
}

parent.onMessage((message) => void handle(message));
process.on('disconnect', () => {
  for (const pid of pids.values()) killGroup(pid);
});
ignoreStopSignals();
// This process has inherited the agent's protection from the OOM killer. Give it up, so that the
// hooks do not inherit it in turn.
dropOomProtection();
