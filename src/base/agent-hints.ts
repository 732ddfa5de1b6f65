/** Hints about the agent's process, for a host with systemd and for a pod. */
import { OperatingError, type OperatingErrorInit } from './errors.ts';

export const agentHints = {
  readLog: { hint: 'see `journalctl -u holdfast`', podHint: 'see `kubectl logs POD`' },
  start: {
    hint: 'start it with `systemctl start holdfast`',
    podHint: '`kubectl logs POD` shows what the pod is waiting for',
  },
  stop: {
    hint: 'stop it first (systemctl stop holdfast)',
    podHint: 'remove its pod from this node first',
  },
} as const satisfies Record<string, Pick<OperatingErrorInit, 'hint' | 'podHint'>>;

/** The refusal of a command that needs the agent of the data directory `dir` to be stopped. */
export function agentRunning(dir: string): OperatingError {
  const message = `an agent runs on ${dir}`;
  return new OperatingError({ code: 'agent-running', message, ...agentHints.stop });
}
