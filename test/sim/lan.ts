/**
 * The segment that all hosts share, as far as a neighbour's cache is concerned: who announced a VIP
 * last. An announcement leaves only through an open fence on a link that is up.
 */
import type { NodeId } from '../../src/raft/types.ts';
import type { Claim } from '../../src/vip/ports.ts';
import type { SimKernel } from './kernel.ts';
import type { World } from './world.ts';

/** A host on the segment, for address probes and claims. */
interface Neighbour {
  readonly id: NodeId;
  readonly kernel: SimKernel;
  answers(address: string): boolean;
  /** Another host claims that `address` is at `mac`. */
  hears(claim: Claim): void;
}

export type StaleFrame = 'announcement' | 'reply';

/** From one host of the segment to the next. */
const FRAME_MS = 0.1;

const STRANGER_MAC = '02:00:00:00:ff:ff';

export class Lan {
  readonly #world: World;
  readonly #address: string;
  #neighbourCache: NodeId | null = null;
  #announcements = 0;
  /** Whether a host that is no member answers for the VIP. */
  stranger = false;
  #hosts: readonly Neighbour[] = [];

  constructor(world: World, address: string) {
    this.#world = world;
    this.#address = address;
  }

  inhabitedBy(hosts: readonly Neighbour[]): void {
    this.#hosts = hosts;
  }

  /** The MACs that reply to a probe for `address` from `asker`. */
  answersFor(address: string, asker: NodeId): readonly string[] {
    const macs = this.#hosts
      .filter((host) => host.id !== asker && host.answers(address))
      .map((host) => host.kernel.mac);
    return this.stranger ? [...macs, STRANGER_MAC] : macs;
  }

  /** The host to which neighbors send the VIP's traffic. */
  get neighbourCache(): NodeId | null {
    return this.#neighbourCache;
  }

  get announcements(): number {
    return this.#announcements;
  }

  /** A resumed kernel answers a request that has queued, or announces at the hypervisor's wish. */
  resumed(host: NodeId, kernel: SimKernel, frame: StaleFrame): void {
    if (!kernel.answers(this.#address, this.#world.now)) return;
    if (frame === 'announcement') this.announced(host, kernel);
    else this.#neighbourCache = host;
  }

  /** A frame to all hosts that names the VIP as its sender. */
  announced(host: NodeId, kernel: SimKernel): void {
    const mono = kernel.mono(this.#world.now);
    if (!kernel.linkUp || !kernel.state.passes(this.#address, mono)) return;
    this.#announcements++;
    if (this.#neighbourCache !== host) this.#world.note(host, `announces ${this.#address}`);
    this.#neighbourCache = host;
    const claim = { address: this.#address, mac: kernel.mac };
    this.#world.after(FRAME_MS, () => {
      for (const other of this.#hosts) if (other.id !== host) other.hears(claim);
    });
  }
}
