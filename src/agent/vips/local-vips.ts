/**
 * The VIPs' place on this host: which interface carries each, who else claims one, and the
 * controller that holds them; joined to what the cluster says is this host's duty.
 */
import { atBeat, type Clock, type Millis, type Timer } from '../../base/clock.ts';
import { nowhere } from '../../base/interface-selector.ts';
import type { Logger } from '../../base/log.ts';
import type { VipDuty } from '../../cluster/assign.ts';
import type { VipHolder } from '../../cluster/duties.ts';
import type { VipSpec } from '../../cluster/spec/spec.ts';
import type { ClusterState } from '../../cluster/state/state.ts';
import { agentMarginMs } from '../../cluster/timing/timing.ts';
import type { ClusterView } from '../../cluster/view.ts';
import type { AgentConfig } from '../../config/agent-config.ts';
import type { HostFence } from '../../linux/fence/host-fence.ts';
import { VipController } from '../../vip/controller.ts';
import { reaches } from '../../vip/placement.ts';
import type {
  AddressTable,
  AnnounceLink,
  AnnouncerFactory,
  ClaimSource,
  Link,
  VipPlacement,
} from '../../vip/ports.ts';
import { Claimants } from './claimants.ts';
import { type PlacedVip, Places, placeVips } from './placement.ts';
import { type UnmanagedParts, UnmanagedVips } from './unmanaged.ts';

export interface LocalVipsParts {
  readonly clock: Clock;
  readonly log: Logger;
  readonly config: Pick<AgentConfig, 'interface' | 'interfaces'>;
  readonly table: AddressTable;
  readonly fence: HostFence;
  readonly link: AnnounceLink;
  readonly announcer?: AnnouncerFactory;
  readonly source: ClaimSource;
  readonly view: () => ClusterView;
  /** Called when what this host may hold may have changed. */
  readonly onChange: () => void;
  /** Without it, nobody is told who else sets the VIPs here. */
  readonly unmanaged?: UnmanagedParts;
}

/** How often a host that lacks a fence looks whether it may have it again. */
const TEND_FENCE_MS: Millis = 1_000;

const UNTOLD: UnmanagedParts = { filesNaming: () => [], note: () => undefined };

const ASKING = { hold: null, reason: 'probing for address conflicts' };

export class LocalVips implements VipHolder {
  readonly #parts: LocalVipsParts;
  readonly #vip: VipController;
  readonly #claimants: Claimants;
  readonly #places: Places;
  readonly #unmanaged: UnmanagedVips;
  #placed: readonly PlacedVip[] = [];
  /** The places of VIPs that another tool has until now. */
  #awaited: readonly VipPlacement[] = [];
  #retired = false;
  /** A claim waits for those who answer at once. */
  #waits = false;
  #tending: Timer | null = null;
  /** The trouble of a fence that the log was last told of. */
  #toldTrouble: string | null = null;

  constructor(parts: LocalVipsParts) {
    const { clock, log, table, fence, link, announcer, source, view, onChange } = parts;
    this.#parts = parts;
    this.#places = new Places(clock);
    this.#unmanaged = new UnmanagedVips(parts.unmanaged ?? UNTOLD);
    this.#vip = new VipController({
      clock,
      table,
      fence,
      link,
      announcer,
      log,
      marginMs: agentMarginMs,
    });
    this.#claimants = new Claimants({
      clock,
      log,
      link,
      source,
      view,
      onChange,
      holds: (address) => this.#vip.holds(address),
      defend: (address) => this.#vip.defend(address),
      onHeard: () => {
        if (this.#waits) onChange();
      },
    });
  }

  get vip(): VipController {
    return this.#vip;
  }

  /** Removes what a former process left (rule R11). */
  start(): void {
    this.#vip.onChange(({ held, address }) => {
      if (held) this.#claimants.claimed();
      else this.#unmanaged.released(address);
    });
    this.#vip.start();
    this.#tendFence();
  }

  /**
   * What stopped a fence may end in silence, where nothing else happens: a firewall reloads. And
   * where others have set a VIP, a follower needs its fence as much as a holder.
   */
  #tendFence(): void {
    const { clock, fence, log } = this.#parts;
    this.#tending = atBeat(clock, TEND_FENCE_MS, () => {
      const trouble = fence.trouble();
      const isBare = this.#unmanaged.any() && !fence.intact();
      if (isBare || trouble !== null) this.#vip.look();
      if (trouble !== this.#toldTrouble) {
        if (trouble !== null) log.warn('vip.fence-alone', { reason: trouble });
        else log.info('vip.fence-whole');
        this.#toldTrouble = trouble;
      }
      this.#tendFence();
    });
  }

  take(duty: VipDuty): void {
    if (this.#retired) return;
    const vips = this.carried().filter(({ address }) => !this.#claimants.yielded(address));
    // Who answers at once decides whether this host may claim (rule R7).
    this.#waits = duty.hold !== null && !this.#vip.holding() && this.#claimants.isUnheard;
    const { hold, reason } = this.#waits ? ASKING : duty;
    this.#vip.set({ vips, awaited: this.#elsewhere(), hold, reason });
  }

  /** Where the other tool has its address on this host, a fence would keep that one mute. */
  #elsewhere(): readonly VipPlacement[] {
    if (this.#awaited.length === 0) return [];
    const here = this.#parts.table.links().flatMap(({ addresses }) => addresses);
    return this.#awaited.filter((vip) => !here.some(({ address }) => address === vip.address));
  }

  renew(deadline: Millis): void {
    this.#vip.renew(deadline);
  }

  /** The VIP goes, and no duty counts any more: a node that failed may still think it leads. */
  retire(): void {
    this.take({ vips: [], hold: null, reason: 'stopped' });
    this.#retired = true;
  }

  /** Finds the interfaces anew; why this host could not carry every VIP, or null. */
  place(state: ClusterState): string | null {
    const { table, config, onChange } = this.#parts;
    const links = table.links();
    this.#lookForUnmanaged(state, links);
    this.#placed = this.#places.find(wantedIn(state), links, config, onChange);
    const awaited = state.spec.vips.filter((vip) => vip.interface === nowhere);
    const later = awaited.map((vip) => ({ ...vip, interface: null }));
    this.#awaited = carriedOf(placeVips(later, links, config));
    this.#claimants.listen(this.carried(), links);
    const misplaced = this.#placed.find(({ problem }) => problem !== null);
    return misplaced?.problem ?? this.#claimants.problem();
  }

  #lookForUnmanaged(state: ClusterState, links: readonly Link[]): void {
    const vips = wantedIn(state).map(({ address }) => address);
    this.#unmanaged.look(vips, links, this.#parts.table.ours());
  }

  /** Asks the links for the VIPs, because this host may soon claim them. */
  lookForRivals(): void {
    this.#claimants.look();
  }

  /** The VIPs that have an interface here. */
  carried(): readonly VipPlacement[] {
    return carriedOf(this.#placed);
  }

  /** Where each VIP is, and what keeps it from being held here. */
  placed(): readonly PlacedVip[] {
    return this.#placed.map((vip) => {
      const yielded = this.#claimants.yielded(vip.address);
      return yielded === null ? vip : { ...vip, problem: yielded };
    });
  }

  /** Of the interfaces that carry VIPs, and of others on which this host is in their subnets. */
  macs(): readonly string[] {
    const carriers = new Set([
      ...this.#placed.map((vip) => vip.interface),
      ...this.#awaited.map((vip) => vip.interface),
    ]);
    const links = this.#parts.table.links();
    // Link-local addresses are in one subnet on every link.
    const own = links
      .filter(({ name }) => carriers.has(name))
      .flatMap((link) => link.addresses.filter(({ address }) => !address.startsWith('fe80:')));
    const isBeside = (link: Link): boolean => own.some(({ address }) => reaches(address, link));
    const speaking = links.filter((link) => carriers.has(link.name) || isBeside(link));
    return speaking.flatMap(({ mac }) => (mac === null ? [] : [mac])).sort();
  }

  /** Foreign claims of VIPs held here, and strangers found to answer for one. */
  conflicts(): number {
    return this.#claimants.conflicts;
  }

  alarms(): readonly string[] {
    return [...this.#claimants.alarms(), ...this.#unmanaged.alarms()];
  }

  /** Lets go of everything; the fence goes as well, unless it is all that keeps a VIP mute. */
  stop(): void {
    // What went with ours may be back by now: a keepalived sets it again within a second.
    this.#lookForUnmanaged(this.#parts.view().state, this.#parts.table.links());
    this.#vip.stop({ fenceStays: this.#unmanaged.any() });
  }

  /** Looks and listens no more; what is held goes with {@link retire}. */
  stopLooking(): void {
    this.#tending?.cancel();
    this.#claimants.stop();
    this.#places.stop();
  }
}

function carriedOf(placed: readonly PlacedVip[]): readonly VipPlacement[] {
  return placed.flatMap(({ address, interface: link }) =>
    link === null ? [] : [{ address, interface: link }],
  );
}

/** Without those that another tool has: whatever this host's own file says of interfaces. */
function wantedIn({ spec }: ClusterState): readonly VipSpec[] {
  return spec.vips.filter((vip) => vip.interface !== nowhere);
}
