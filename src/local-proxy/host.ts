/**
 * The operating system's functions that the local proxy uses. On systems other than Linux, they do
 * nothing.
 */
import type { Socket } from 'node:net';
import type { Millis } from '../base/clock.ts';

export interface LocalHost {
  readonly notifier: { ready(): void; stopping(): void } | null;
  /** Closes the connection if its data stays unacknowledged for this long. */
  readonly giveUpAfter: (socket: Socket, silenceMs: Millis) => void;
  /** Returns the program's unused pages to the kernel. */
  readonly releaseProgram: () => void;
}

export async function loadHost(notifySocket: string | null): Promise<LocalHost> {
  if (process.platform !== 'linux') {
    return { notifier: null, giveUpAfter: () => undefined, releaseProgram: () => undefined };
  }
  // These modules are imported only on Linux, because they bind its C library when they are loaded.
  const { releaseProgram } = await import('../linux/process/resident.ts');
  const { createNotifier } = await import('../linux/process/systemd.ts');
  const { giveUpAfter } = await import('../linux/sockets/tcp-options.ts');
  return { notifier: createNotifier(notifySocket ?? undefined), giveUpAfter, releaseProgram };
}
