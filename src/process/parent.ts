/** The child's end of its channel to the agent, in a process or in a thread. */
import { writeFile } from 'node:fs/promises';
import { parentPort } from 'node:worker_threads';

export interface Parent<In, Out> {
  /** Calls `onSent` once the message is sent, or if it cannot be because the channel is closed. */
  send(message: Out, onSent?: () => void): void;
  onMessage(listener: (message: In) => void): void;
}

export function parentChannel<In, Out>(): Parent<In, Out> {
  return {
    send(message, onSent = () => undefined) {
      if (parentPort === null) return void process.send?.(message, () => onSent());
      parentPort.postMessage(message);
      setImmediate(onSent);
    },
    onMessage: (listener) => void (parentPort ?? process).on('message', listener),
  };
}

/**
 * On a stop, systemd signals all processes of the unit. A child ignores that signal, because the
 * agent still needs its children while it hands its VIPs over. A child also ignores the signals
 * that the agent survives (agent/signals.ts), which `systemctl kill` sends to the whole unit.
 */
export function ignoreStopSignals(): void {
  for (const signal of ['SIGTERM', 'SIGINT', 'SIGHUP', 'SIGUSR2'])
    process.on(signal, () => undefined);
}

/** Gives up the protection from the OOM killer that a child inherits from the agent. */
export function dropOomProtection(): void {
  writeFile('/proc/self/oom_score_adj', '0').catch(() => undefined);
}
