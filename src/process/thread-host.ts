/** Runs a child in a thread, which needs a third of the memory of a process. */
import { Worker } from 'node:worker_threads';
import { describeError } from '../base/errors.ts';
import { type Child, type ChildHost, exitEvent } from './child.ts';

/**
 * The heap limits of the thread. The young generation is as small as that of the agent's main
 * thread. Only a leak would reach the limit of the old generation.
 */
const LIMITS = { maxYoungGenerationSizeMb: 6, maxOldGenerationSizeMb: 256 };

/**
 * Terminating a thread while it loads a native module makes Node-API abort the process. `kill`
 * therefore waits for the thread's first message.
 */
export function threadHost(entry: string): ChildHost {
  const spawn = (): Child => {
    const thread = new Worker(entry, { resourceLimits: LIMITS });
    const loaded = new Promise((resolve) => thread.once('message', resolve));
    const { onExit, exited } = exitEvent();
    thread.on('error', (error) => exited(`failed: ${describeError(error)}`));
    thread.on('exit', (code) => exited(`exited with status ${code}`));
    return {
      pid: process.pid,
      send: (message) => thread.postMessage(message),
      onMessage: (listener) => void thread.on('message', listener),
      onExit,
      kill: () => void loaded.then(() => thread.terminate()),
    };
  };
  return { spawn, isPatient: true };
}
