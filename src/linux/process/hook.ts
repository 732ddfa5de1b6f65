/** Runs an operator's hook without a shell, in a process group that can be killed as a whole. */
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { statSync } from 'node:fs';
import { type Clock, type Millis, within } from '../../base/clock.ts';
import { describeError, errorCode } from '../../base/errors.ts';
import { span } from '../../base/words.ts';

export interface HookCommand {
  readonly command: readonly string[];
  /**
   * The hook's environment variables. It inherits none from this process. `PATH` is set to the
   * standard directories unless it is given here.
   */
  readonly env: Readonly<Record<string, string>>;
  readonly timeoutMs: Millis;
}

const PATH = '/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin';
const MAX_STDERR_CHARS = 4_096;
const MAX_REASON_CHARS = 200;
/**
 * How long to wait for a failed hook's standard error to close. The wait is limited, because a
 * background process of the hook may keep it open.
 */
const DRAIN_MS: Millis = 500;

/** Resolves with null on success, else with the reason. Calls `onStart` before it returns. */
export async function runHook(
  { command: [program = '', ...args], env, timeoutMs }: HookCommand,
  clock: Clock,
  onStart: (pid: number) => void,
): Promise<string | null> {
  let exists = false;
  try {
    const { uid, mode } = statSync(program);
    exists = true;
    if ((uid !== 0 && uid !== process.getuid?.()) || (mode & 0o022) !== 0) {
      return `${program} must be owned by root and not writable by group or others`;
    }
    const child = spawn(program, args, {
      env: { PATH, ...env },
      cwd: '/',
      detached: true,
      stdio: ['ignore', 'ignore', 'pipe'],
    });
    const { pid } = child;
    if (pid === undefined) throw (await once(child, 'error'))[0];
    onStart(pid);
    let stderr = '';
    child.stderr.setEncoding('utf8').on('data', (chunk: string) => {
      stderr = (stderr + chunk).slice(-MAX_STDERR_CHARS);
    });
    const closed = once(child, 'close');
    const exit = await within(clock, timeoutMs, once(child, 'exit'));
    if (child.exitCode === 0) return null;
    killGroup(pid);
    await within(clock, DRAIN_MS, closed);
    const ending =
      child.signalCode === null
        ? `exited with status ${child.exitCode}`
        : `was terminated by ${child.signalCode}`;
    const reason = exit === null ? `timed out after ${span(timeoutMs)}` : ending;
    return `${program} ${reason}${lastLine(stderr)}`;
  } catch (error) {
    return `${program} ${startFailure(error, exists)}`;
  }
}

export function killGroup(pid: number): void {
  try {
    process.kill(-pid, 'SIGKILL');
  } catch {
    // The group has already ended.
  }
}

function lastLine(stderr: string): string {
  const line = stderr.trim().split('\n').at(-1) ?? '';
  return line === '' ? '' : `: ${line.replaceAll(/\p{Cc}/gu, ' ').slice(0, MAX_REASON_CHARS)}`;
}

function startFailure(error: unknown, exists: boolean): string {
  const code = errorCode(error);
  if (code === 'EACCES') return 'is not executable';
  if (code !== 'ENOENT') return `cannot be started (${code ?? describeError(error)})`;
  return exists
    ? 'has a missing interpreter, or Windows line endings'
    : 'does not exist (the unit hides /home, /root and /tmp)';
}
