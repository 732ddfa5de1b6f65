/** What the agent asks of the host's fence beside the port of the VIP room. */
import type { Fence } from '../../vip/ports.ts';
import type { Gap } from './guard-gap.ts';

/** VIPs whose connections live on all members, and the MACs by which those pass them on. */
export interface Relayed {
  readonly vips: ReadonlySet<string>;
  readonly macs: ReadonlySet<string>;
}

export interface HostFence extends Fence {
  /** The kinds of guard that stand at this moment, for status: `ebpf`, `nft`. */
  standing(): readonly string[];
  /** Frames dropped since this process loaded the fence; null where nobody counts them. */
  drops(): number | null;
  /** Why a kind of guard that could stand here takes no part for now; null where all do. */
  trouble(): string | null;
  /** Whether a change has failed in the background. The next `arm` retries it. */
  hasFailed?(): boolean;
  /** What guards less at this moment than it could. */
  gaps(): readonly Gap[];
}
