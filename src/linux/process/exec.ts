/** Replaces this process with another command of the same program, keeping its PID. */
import { defined } from '../../base/assert.ts';

export function execCommand(args: readonly string[]): never {
  const { execPath, execArgv, argv, env } = process;
  const entry = defined(argv[1], 'the entry point');
  return defined(process.execve, 'execve')(execPath, [execPath, ...execArgv, entry, ...args], env);
}
