/** Runs an operator's command on this process's terminal, and waits for it to exit. */
import { spawn } from 'node:child_process';
import { once } from 'node:events';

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
      child.once('exit', (status, signal) => resolve(failureOf(status, signal)));
    });
  } finally {
    process.off('SIGINT', ignored);
  }
}

export interface AttachedOptions {
  /** Added to this process's environment. */
  readonly env: Readonly<Record<string, string>>;
  /** Whether the command may read this process's stdin. */
  readonly hasInput: boolean;
}

const MAX_OUTPUT_CHARS = 1024 * 1024;

/**
 * Like `runAttached`, but returns the command's stdout, of which at most about 1 MiB is kept. The
 * command inherits stderr. A pipe would hide the terminal from the command, and would stay open for
 * as long as any program that the command has started, such as a browser.
 *
 * @throws the error of starting the command
 */
export async function readAttached(
  program: string,
  args: readonly string[],
  { env, hasInput }: AttachedOptions,
): Promise<{ readonly stdout: string; readonly failure: string | null }> {
  const child = spawn(program, args, {
    env: { ...process.env, ...env },
    stdio: [hasInput ? 'inherit' : 'ignore', 'pipe', 'inherit'],
  });
  let stdout = '';
  child.stdout.setEncoding('utf8').on('data', (chunk: string) => {
    if (stdout.length < MAX_OUTPUT_CHARS) stdout += chunk;
  });
  const [status, signal] = await once(child, 'close');
  return { stdout, failure: failureOf(status, signal) };
}

function failureOf(status: number | null, signal: string | null): string | null {
  if (status === 0) return null;
  return signal === null ? `failed with status ${status}` : `was terminated by ${signal}`;
}
