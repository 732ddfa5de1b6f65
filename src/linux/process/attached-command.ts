/** Runs somebody's command in the terminal that this process has, and waits for its end. */
import { spawn } from 'node:child_process';

/** Why it failed, in words that follow its name; null where it did not. */
export async function runAttached(
  program: string,
  args: readonly string[],
): Promise<string | null> {
  const ignored = (): void => undefined;
  // An interruption is for the command; what follows is decided when it has ended.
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
