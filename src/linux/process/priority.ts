/**
 * Sets the agent's scheduling priorities. The main thread, which renews the lease, gets real-time
 * priority. The threads and processes that it starts must not inherit that, so
 * `SCHED_RESET_ON_FORK` keeps compiler threads, compaction and child processes at normal priority.
 * The exception is a child that is started as urgent ({@link spawnPromptly}).
 *
 * The file I/O threads, which are found by name, get real-time priority too. A Raft vote counts
 * only once they have written it to disk, and on a busy host they would wait much longer for a CPU
 * than for the disk.
 *
 * V8 must collect garbage on the main thread only ({@link OWN_GARBAGE}). Otherwise the real-time
 * main thread spins while it waits for the collector's threads, and so takes the CPU that they
 * need. On a busy host, that blocks all normal processes for 0.95 s of every second, which is the
 * most that the kernel allows real-time threads.
 */
import { type ChildProcess, type SpawnOptions, type StdioOptions, spawn } from 'node:child_process';
import { existsSync, readdirSync, readFileSync } from 'node:fs';
import { Socket } from 'node:net';
import { setPriority } from 'node:os';
import { assert } from '../../base/assert.ts';
import { Errno, KernelError, lastErrno, setScheduler } from '../libc.ts';
import { rightsIn } from './capabilities.ts';

/** sched.h */
const SCHED_OTHER = 0;
const SCHED_RR = 2;
const SCHED_RESET_ON_FORK = 0x40000000;
/**
 * The main thread's real-time priority. It is above all ordinary work, but below the kernel's own
 * threads (50), which must be able to run in order to send and receive our frames.
 */
const PRIORITY = 10;
/**
 * The standby thread, which helps to renew the lease while the main thread is busy, must be able to
 * preempt the main thread.
 */
const STANDBY_PRIORITY = PRIORITY + 1;
/** The file I/O threads run below the main thread. */
const FILE_PRIORITY = 5;
/**
 * The priority of a child that is started as urgent. It runs before all ordinary processes, but
 * after the agent's own real-time threads.
 */
const URGENT_PRIORITY = 1;
/** The highest priority of ordinary threads. */
const FALLBACK_NICE = -20;
const HELPER_NICE = -10;
/** The name of libuv's pool threads, which do file I/O. */
const FILE_THREAD = 'libuv-worker';

/** Flags that make V8 collect garbage on the main thread. The launcher passes the first. */
const OWN_GARBAGE = ['--single-threaded-gc', '--single-threaded'] as const;

/** What a POSIX shell exits with if it cannot find a command. */
export const NOT_FOUND_STATUS = 127;

/**
 * The raised scheduling policy and priority that this thread has obtained, or null if it has none.
 */
let own: { readonly policy: number; readonly priority: number } | null = null;

export interface Denied {
  readonly ok: false;
  readonly reason: string;
  /** What the operator can do about the denial. Present only if its cause is known. */
  readonly remedy?: string;
}

export type Granted = { readonly ok: true } | Denied;

/**
 * Gives the main thread and the file I/O threads real-time priority, if the host and the Node flags
 * allow it. Call it after a file has been written, because libuv starts its pool on first use.
 */
export function takeRealTimePriority(): Granted {
  if (!collectsOwnGarbage()) {
    const reason = `Node was started without ${OWN_GARBAGE[0]}; use bin/holdfast`;
    return { ok: false, reason };
  }
  const main = raise(process.pid, PRIORITY);
  if (!main.ok) return main;
  own = { policy: SCHED_RR, priority: PRIORITY };
  for (const thread of fileThreads()) {
    const result = raise(thread, FILE_PRIORITY);
    if (!result.ok) return result;
  }
  return main;
}

/**
 * Takes real-time priority. If that is denied, takes the highest priority of ordinary threads (nice
 * -20) instead, and returns a denial that says which priority is now in effect.
 */
export function takeHighestPriority(): Granted {
  const realTime = takeRealTimePriority();
  if (realTime.ok) return realTime;
  const isReniced = [process.pid, ...fileThreads()].every((id) => renice(id, FALLBACK_NICE));
  own = isReniced ? { policy: SCHED_OTHER, priority: 0 } : null;
  const level = isReniced ? `nice ${FALLBACK_NICE}` : 'normal priority';
  return { ...realTime, reason: `${realTime.reason}; running at ${level} instead` };
}

/**
 * Called by the standby thread to raise its own priority. A denial is not reported here, because
 * the main thread is denied too and reports that.
 */
export function takeStandbyPriority(): void {
  const isRaised =
    collectsOwnGarbage() && [STANDBY_PRIORITY, PRIORITY].some((to) => raise(0, to).ok);
  if (!isRaised) renice(0, FALLBACK_NICE);
}

function collectsOwnGarbage(): boolean {
  return OWN_GARBAGE.some((flag) => process.execArgv.includes(flag));
}

export function isRealTime(): boolean {
  return own?.policy === SCHED_RR;
}

/**
 * Gives a helper process a higher priority than ordinary processes, by lowering its nice value. It
 * is for helpers that must be punctual, but must never delay the agent. Returns false if that is
 * denied.
 */
export function takeRaisedPriority(): boolean {
  return renice(process.pid, HELPER_NICE);
}

/**
 * Lets the processes that `start` spawns inherit this thread's priority. Use it when this thread
 * blocks until the child ends. On a busy host, a child of normal priority would wait behind all
 * other processes, and this real-time thread would wait with it.
 */
export function withInheritedPriority<T>(start: () => T): T {
  if (own === null) return start();
  const { policy, priority } = own;
  // Fails without CAP_SYS_NICE, and the child then runs at normal priority.
  setScheduler(0, policy, Int32Array.of(priority));
  try {
    return start();
  } finally {
    setScheduler(0, policy | SCHED_RESET_ON_FORK, Int32Array.of(priority));
  }
}

export type Stdio = Extract<StdioOptions, readonly unknown[]>;

/**
 * Starts a child that runs at normal priority, without making this thread wait for it to get a CPU.
 *
 * `spawn` blocks until the child has called exec, so the child inherits this thread's priority to
 * get that far quickly. If `program` then ran at that priority, it would keep this thread off its
 * CPU for a whole time slice of 100 ms. So the child starts as a shell that waits. This thread
 * lowers the shell's priority, and only then lets it run `program`.
 *
 * With `isUrgent`, the child's priority is lowered less: it still runs before ordinary processes,
 * but this thread can preempt it.
 *
 * Because of the shell, a missing `program` may show as the exit status {@link NOT_FOUND_STATUS}.
 */
export function spawnPromptly(
  program: string,
  args: readonly string[],
  { isUrgent, ...options }: SpawnOptions & { readonly stdio: Stdio; readonly isUrgent?: boolean },
): ChildProcess {
  if (own === null) return spawn(program, args, options);
  const fd = options.stdio.length;
  const script = `read -r _ <&${fd} && exec "$@" ${fd}<&-`;
  const stdio: Stdio = [...options.stdio, 'pipe'];
  const child = withInheritedPriority(() =>
    spawn('/bin/sh', ['-c', script, 'sh', program, ...args], { ...options, stdio }),
  );
  if (child.pid === undefined) return child;
  if (isUrgent !== true) demote(child.pid);
  else if (own.policy === SCHED_RR) raise(child.pid, URGENT_PRIORITY);
  const gate = child.stdio[fd];
  assert(gate instanceof Socket, 'a pipe to a child is a socket');
  // If the shell has exited, the caller learns that from the child's exit event.
  gate.on('error', () => undefined).write('\n', () => gate.destroy());
  return child;
}

function demote(pid: number): void {
  setScheduler(pid, SCHED_OTHER, Int32Array.of(0));
  try {
    setPriority(pid, 0);
  } catch {
    // The child has already exited, or its priority may not be set because the agent itself was
    // started with a higher nice value.
  }
}

function renice(thread: number, nice: number): boolean {
  // SCHED_RESET_ON_FORK is set for an ordinary thread too, because it also keeps children from
  // inheriting a negative nice value.
  if (setScheduler(thread, SCHED_OTHER | SCHED_RESET_ON_FORK, Int32Array.of(0)) !== 0) return false;
  try {
    setPriority(thread, nice);
    return true;
  } catch {
    return false;
  }
}

function raise(thread: number, priority: number): Granted {
  const result = setScheduler(thread, SCHED_RR | SCHED_RESET_ON_FORK, Int32Array.of(priority));
  if (result !== 0 && lastErrno() === Errno.EPERM) return explainDenial();
  return granted(result, 'real-time priority');
}

/**
 * Finds out why real-time priority was denied. The kernel returns the same EPERM for every cause,
 * so the possible causes are tested one by one.
 */
function explainDenial(): Denied {
  const denied = (cause: string, remedy: string): Denied => {
    return { ok: false, reason: `no real-time priority: ${cause}`, remedy };
  };
  const limit = /^Max realtime priority +(\S+)/m.exec(readProc('limits'))?.[1];
  if (Number(limit) < PRIORITY) {
    if (!rightsIn().has('CAP_SYS_NICE')) {
      const cause = `the agent lacks CAP_SYS_NICE and RLIMIT_RTPRIO is ${limit}`;
      return denied(cause, 'set LimitRTPRIO=20 in the unit, or grant CAP_SYS_NICE');
    }
    if (!/^$|4294967295/.test(readProc('uid_map'))) {
      const cause = `RLIMIT_RTPRIO is ${limit} and CAP_SYS_NICE has no effect in a user namespace`;
      return denied(cause, 'raise the container’s rtprio limit to 20');
    }
  }
  // Test for a seccomp filter. The kernel itself rejects priority 0 with EINVAL before it checks
  // permissions, so EPERM here can only come from such a filter.
  setScheduler(0, SCHED_RR, Int32Array.of(0));
  if (lastErrno() === Errno.EPERM) {
    const remedy = 'remove RestrictRealtime= from the unit, or allow sched_setscheduler';
    return denied('a seccomp filter blocks it', remedy);
  }
  const cgroups = readProc('cgroup');
  const v1 = /^\d+:(?:\w+,)*cpu(?:,\w+)*:(.*)$/m.exec(cgroups)?.[1];
  const cgroup = v1 ?? /^0::(.*)$/m.exec(cgroups)?.[1] ?? '/';
  // In a pod, do not advise giving the cgroup a real-time budget. The kubelet creates a new cgroup
  // for each pod, so that setting would not last.
  if (cgroup.includes('kubepods')) {
    const remedy = 'this matters only if VIPs flap under CPU load; then raise the CPU request';
    return denied('this kernel gives pods no real-time budget (CONFIG_RT_GROUP_SCHED)', remedy);
  }
  return denied(
    `cgroup ${cgroup} has no real-time budget (CONFIG_RT_GROUP_SCHED)`,
    v1 === undefined
      ? 'cgroup v2 cannot assign one, so use a kernel without that option if the VIP flaps'
      : 'if the VIP flaps, set cpu.rt_runtime_us for that cgroup and its parents',
  );
}

/**
 * Reads a file in /proc/self. Returns an empty string if the kernel was built without that file.
 */
function readProc(name: string): string {
  const path = `/proc/self/${name}`;
  return existsSync(path) ? readFileSync(path, 'utf8') : '';
}

function fileThreads(): number[] {
  const isOfPool = (thread: string): boolean =>
    readFileSync(`/proc/self/task/${thread}/comm`, 'utf8').trim() === FILE_THREAD;
  return readdirSync('/proc/self/task').filter(isOfPool).map(Number);
}

/** Puts every thread of this process back to ordinary priority, whatever it inherited. */
export function takeNormalPriority(): Granted {
  own = null;
  for (const thread of readdirSync('/proc/self/task')) {
    const result = setScheduler(Number(thread), SCHED_OTHER, Int32Array.of(0));
    // ESRCH means that the thread has ended since the threads were listed.
    if (result !== 0 && lastErrno() === Errno.ESRCH) continue;
    const answer = granted(result, 'normal priority');
    if (!answer.ok) return answer;
  }
  return { ok: true };
}

function granted(result: number, what: string): Granted {
  if (result === 0) return { ok: true };
  const errno = lastErrno();
  const { message } = new KernelError(`no ${what}`, errno);
  if (errno !== Errno.EPERM) return { ok: false, reason: message };
  return { ok: false, reason: `${message} (the host or the unit does not allow it)` };
}
