/** Starts a Node.js child process with a message channel. */
import type { ChildProcess } from 'node:child_process';
import type { Fd } from '../../lb/tcp/sockets.ts';
import { SIGKILL } from '../constants.ts';
import { check, processControl } from '../libc.ts';
import { spawnPromptly } from './priority.ts';

/** linux/prctl.h */
const PR_SET_PDEATHSIG = 1;

/**
 * The environment variables that the child does not inherit. systemd sets them for notifications
 * from the agent itself.
 */
const NOT_INHERITED: readonly string[] = ['NOTIFY_SOCKET', 'WATCHDOG_USEC', 'WATCHDOG_PID'];
/**
 * The same flags as in bin/holdfast. With the defaults, garbage fills 30 MB before it is collected,
 * and SIGUSR1 opens a debugger.
 */
const COMMON_FLAGS: readonly string[] = ['--max-semi-space-size=2', '--disable-sigusr1'];
/**
 * The descriptor under which the child inherits `listeners`. It follows the three standard streams
 * and the message channel.
 */
const LISTENERS_FD = 4;

export interface NodeChildOptions {
  /** The eBPF map in which a proxy registers its listeners (bpf/steering.ts). */
  readonly listeners?: Fd | null;
  readonly nodeFlags?: readonly string[];
}

export function spawnNode(entry: string, options: NodeChildOptions): ChildProcess {
  const { listeners = null, nodeFlags = [] } = options;
  const env = Object.entries(process.env).filter(([name]) => !NOT_INHERITED.includes(name));
  const args = listeners === null ? [] : [`${LISTENERS_FD}`];
  return spawnPromptly(process.execPath, [...COMMON_FLAGS, ...nodeFlags, entry, ...args], {
    stdio: ['ignore', 'inherit', 'inherit', 'ipc', ...(listeners === null ? [] : [listeners])],
    env: Object.fromEntries(env),
  });
}

/**
 * Called in the child: the descriptor of {@link NodeChildOptions.listeners}, or null if none was
 * passed.
 */
export function inheritedListeners(): Fd | null {
  return process.argv[2] === `${LISTENERS_FD}` ? LISTENERS_FD : null;
}

/**
 * Called in the child: asks the kernel to kill this process when the agent's main thread ends. If
 * the agent has already ended, no signal comes, but the child sees its message channel close.
 */
export function endWithParent(): void {
  check(processControl(PR_SET_PDEATHSIG, SIGKILL), 'set the parent-death signal');
}
