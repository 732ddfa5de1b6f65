/**
 * Notifies systemd of the agent's state (sd_notify(3)) with a Unix datagram, which Node itself
 * cannot send. Does nothing without a notification socket. Also asks systemd for the host's state.
 */
import { execFile } from 'node:child_process';
import { writeFile } from 'node:fs';
import type { Millis } from '../../base/clock.ts';
import { AF_UNIX } from '../constants.ts';
import { closeFd, sendTo, socket } from '../libc.ts';

/** SOCK_DGRAM | SOCK_CLOEXEC | SOCK_NONBLOCK: a slow systemd must not delay lease renewal. */
const SOCKET_TYPE = 2 | 0x80000 | 0x800;
/** struct sockaddr_un: a family and 108 bytes of path. */
const PATH_AT = 2;
const PATH_BYTES = 108;

export interface SystemdNotifier {
  /** The agent has finished starting. */
  ready(): void;
  stopping(): void;
  /** One line for `systemctl status`. */
  status(text: string): void;
  /** Tells systemd that the agent is alive. It must be called at least once in each WatchdogSec. */
  watchdog(): void;
}

/**
 * @param path the value of NOTIFY_SOCKET, or undefined outside systemd
 * @param watchdogFile a file that is written at each call of `watchdog`, so that a pod's liveness
 *   probe can see that the agent is alive
 */
export function createNotifier(path: string | undefined, watchdogFile?: string): SystemdNotifier {
  const address = path === undefined ? null : unixAddress(path);
  const notify = (state: string): void => {
    if (address === null) return;
    const fd = socket(AF_UNIX, SOCKET_TYPE, 0);
    if (fd < 0) return;
    const message = Buffer.from(state);
    // Send errors are ignored; the next notification tries again.
    sendTo(fd, message, message.length, 0, address, address.length);
    closeFd(fd);
  };
  return {
    ready: () => notify('READY=1'),
    stopping: () => notify('STOPPING=1'),
    status: (text) => notify(`STATUS=${text.replaceAll('\n', ' ')}`),
    watchdog: () => {
      notify('WATCHDOG=1');
      // A failed write is ignored here. The pod's liveness probe then fails, which reports it.
      if (watchdogFile !== undefined) writeFile(watchdogFile, '', () => undefined);
    },
  };
}

/**
 * Whether systemd is powering off or rebooting this host. False if it does not say so in time, or
 * if there is no `systemctl`, as in a pod.
 */
export function isHostShuttingDown(limitMs: Millis): Promise<boolean> {
  const options = { timeout: limitMs, killSignal: 'SIGKILL' } as const;
  return new Promise((resolve) => {
    // The exit status is 1 for every state but `running`, so only the output counts.
    execFile('systemctl', ['is-system-running'], options, (_error, state) =>
      resolve(state.trim() === 'stopping'),
    );
  });
}

/**
 * Encodes a struct sockaddr_un; null for an invalid path. `@name` is in the abstract namespace,
 * where every byte belongs to the name, so it gets no terminating NUL.
 */
function unixAddress(path: string): Buffer | null {
  if (!/^[/@]./.test(path)) return null;
  const bytes = Buffer.from(path);
  if (bytes.length >= PATH_BYTES) return null;
  const abstract = path.startsWith('@');
  const address = Buffer.alloc(PATH_AT + bytes.length + (abstract ? 0 : 1));
  address.writeUInt16LE(AF_UNIX, 0);
  bytes.copy(address, PATH_AT);
  if (abstract) address.writeUInt8(0, PATH_AT);
  return address;
}
