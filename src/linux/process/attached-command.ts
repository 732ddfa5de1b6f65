/** Runs an operator's command on this process's terminal, and waits for it to exit. */
import { spawn } from 'node:child_process';

/**
 * Resolves with null on success. On failure, it resolves with a phrase that says what went wrong,
 * which the caller prints after the command's name.
 */
export async function runAttached(
  program: string,
  args: readonly string[],
): Promise<string | null> {
  const ignored = (): void => undefined;
  // Ctrl-C sends SIGINT to both the command and this process. Ignore it here, so that this process
  // can decide what to do once the command has exited.
  process.on('SIGINT', ignored);
  try {
    return await new Promise((resolve) => {
      const child = spawn(program, args, { stdio: 'inherit' });
      child.once('error', (error) => resolve(`could not be started (${error.message})`));
      child.once('exit', (status, signal) => {
        if (status === 0) resolve(null);
        else
          resolve(signal === null ? `failed with status ${status}` : `was terminated by ${signal}`);
      });
    });
  } finally {
    process.off('SIGINT', ignored);
  }
}
