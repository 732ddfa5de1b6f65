/** Selects the strongest fence that this host supports, and reports which one and why. */
import { describeError, OperatingError } from '../../base/errors.ts';
import type { Fd } from '../../lb/tcp/sockets.ts';
import { EbpfFence } from '../bpf/fence.ts';
import { NftFence } from '../nftables/fence.ts';
import { DoubleFence } from './double-fence.ts';
import type { FenceHandles } from './fence-handles.ts';
import { ebpfGap, type Gap } from './guard-gap.ts';
import type { HostFence, Relayed } from './host-fence.ts';

export interface ChosenFence {
  readonly fence: HostFence;
  readonly handles: FenceHandles;
  readonly reason: string;
  /** The fence's interface for the relay, or why there is none. */
  readonly gate: RelayGate | { readonly problem: string };
  /**
   * Describes the missing eBPF fence if the host does not support it; otherwise null. This is fixed
   * for the life of the process.
   */
  readonly gap: Gap | null;
}

export interface RelayGate {
  /** The map with the fence's deadline. */
  readonly cells: Fd;
  admit(relayed: Relayed): void;
}

/** Both fences if eBPF is available, and otherwise only the nftables fence. */
export function createFence(): ChosenFence {
  try {
    const ebpf = new EbpfFence({ beside: true });
    const nft = new NftFence({ beside: true });
    const fence = new DoubleFence(ebpf, nft);
    const handles = { cells: ebpf.cells, socket: nft.renewalSocket };
    const gate = { cells: ebpf.cells, admit: (relayed: Relayed) => fence.admit(relayed) };
    const reason = 'the eBPF and nftables fences are both active';
    return { fence, handles, reason, gate, gap: null };
  } catch (error) {
    if (!(error instanceof OperatingError)) throw error;
    const gap = ebpfGap('fence-ebpf', 'nftables alone guards the VIPs on this host', error);
    const reason = `no eBPF fence: ${describeError(error)}`;
    const fence = new NftFence();
    const handles = { cells: null, socket: fence.renewalSocket };
    return { fence, handles, reason, gate: { problem: reason }, gap };
  }
}
