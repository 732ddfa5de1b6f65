/** Runs a child in a process of its own, at normal priority. */
import { type NodeChildOptions, spawnNode } from '../linux/process/node-child.ts';
import { type Child, type ChildHost, exitEvent } from './child.ts';

export function processHost(entry: string, options: NodeChildOptions = {}): ChildHost {
  const spawn = (): Child => {
    const child = spawnNode(entry, options);
    const { onExit, exited } = exitEvent();
    child.once('exit', (code, signal) => {
      exited(signal === null ? `exited with status ${code}` : `was terminated by ${signal}`);
    });
    // A process that could not be started emits no `exit` event, so its error is reported as the
    // exit. The error of a failed `send` is ignored, because an `exit` event follows it.
    child.on('error', (error) => {
      if (child.pid === undefined) exited(`could not be started: ${error.message}`);
    });
    return {
      pid: child.pid ?? 0,
      send: (message) => void (child.connected && child.send(message as object, () => undefined)),
      onMessage: (listener) => void child.on('message', listener),
      onExit,
      kill: () => void child.kill('SIGKILL'),
    };
  };
  return { spawn };
}
