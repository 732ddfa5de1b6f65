/** What the agent needs from the host's fence, in addition to the `vip` module's interface. */
import type { Fence } from '../../vip/ports.ts';
import type { Gap } from './guard-gap.ts';

/** The VIPs whose connections are relayed, and the MACs of the members that forward them. */
export interface Relayed {
  readonly vips: ReadonlySet<string>;
  readonly macs: ReadonlySet<string>;
}

export interface HostFence extends Fence {
  /** The kinds of fence that are currently installed, for status: `ebpf`, `nft`. */
  installed(): readonly string[];
  /** Frames dropped since this process loaded the fence; null without a counter. */
  drops(): number | null;
  /** Why a supported kind of fence is currently inactive; null if all are active. */
  problem(): string | null;
  /** Whether a change has failed in the background. The next `arm` retries it. */
  hasFailed?(): boolean;
  /**
   * Whether a firewall reload has restored a copy of the fence from a saved ruleset. `verify`
   * replaces that copy.
   */
  hasSavedCopy?(): boolean;
  /** The guards that are currently missing or degraded. */
  gaps(): readonly Gap[];
}
