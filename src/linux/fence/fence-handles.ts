/**
 * Lets another thread of the agent renew the fence. All other work on the fence stays with its
 * owner, the main thread.
 */
import type { Millis } from '../../base/clock.ts';
import { OperatingError } from '../../base/errors.ts';
import type { Fd } from '../../lb/tcp/sockets.ts';
import { KernelDeadline } from '../bpf/deadline.ts';
import { Cell } from '../bpf/fence-program.ts';
import { FenceRenewals } from '../nftables/fence-renewals.ts';
import { rawNow } from '../process/clock.ts';

const PAUSE_MS: Millis = 5;

/** Descriptors that stay open for the life of the process. */
export interface FenceHandles {
  /** The map with the eBPF fence's deadline; null without eBPF. */
  readonly cells: Fd | null;
  /** The socket that renews the nftables fence. */
  readonly socket: Fd;
}

export function fenceRenewer({ cells, socket }: FenceHandles): (deadline: Millis) => void {
  const ebpf = cells === null ? null : new KernelDeadline(cells, Cell.deadline);
  const nft = new FenceRenewals(socket);
  return (deadline) => {
    ebpf?.set(deadline);
    try {
      const before = rawNow();
      nft.open(deadline);
      // The nftables fence is renewed with a duration, not a deadline. If this thread paused
      // between computing and sending that duration, the fence would stay open past the deadline.
      // So after a pause, renew it again. The main thread cannot be relied on to correct it,
      // because it may be hung.
      if (rawNow() - before > PAUSE_MS) nft.open(deadline);
    } catch (error) {
      // A firewall blocks the renewal datagram. The main thread finds that out with its next
      // renewal.
      if (!(error instanceof OperatingError)) throw error;
    }
  };
}
