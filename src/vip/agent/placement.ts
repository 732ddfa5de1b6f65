/**
 * Chooses this host's interface for each VIP. An interface that is named in `agent.yaml` comes
 * first, and then one that is named in the spec. If neither names one, the VIP goes on the
 * interface whose subnet contains it. A routed VIP outside all subnets goes on an *uplink*, an
 * interface that leads to a router.
 */

import type { Clock, Millis, Timer } from '../../base/clock.ts';
import type { VipSpec } from '../../cluster/spec/spec.ts';
import type { AgentConfig } from '../../config/agent-config.ts';
import { isNear, linkProblem, placeVip, type Tunnel } from '../interface-choice.ts';
import type { Link } from '../ports.ts';

/** What decided the interface. `config` stands for `agent.yaml`. */
export type InterfaceSource = 'config' | 'spec' | 'subnet' | 'uplink';

export interface PlacedVip {
  readonly address: string;
  /** Null if no interface fits the VIP. */
  readonly interface: string | null;
  readonly from: InterfaceSource;
  /** Why this host cannot hold the VIP now, such as an interface that is down, or null. */
  readonly problem: string | null;
  /** Why the conflict probe keeps this host from claiming it. Relaying for a holder still works. */
  readonly heldBack?: string;
  /** Set if clients reach the VIP only through a router, so ARP and NDP cannot find its holder. */
  readonly isRouted?: true;
  /** The tunnel in whose subnet the VIP lies, although it has been placed on another link. */
  readonly tunnel?: Tunnel;
}

type LocalChoice = Pick<AgentConfig, 'interface' | 'interfaces'>;

/** How long a VIP keeps its interface after that interface has stopped matching. */
const KEEP_MS: Millis = 3_000;

/**
 * Chooses interfaces as {@link placeVips} does, but bridges a short gap. Suppose that n1 chose eth0
 * for the VIP 10.0.0.100 because eth0 has 10.0.0.1/24. A restart of the network daemon removes that
 * address for a moment. The VIP should not fail over for that, so it keeps eth0 for
 * {@link KEEP_MS}.
 */
export class Places {
  readonly #clock: Clock;
  /** By VIP, the interface last chosen. `lostAt` is null while that interface still matches. */
  readonly #found = new Map<string, { interface: string; lostAt: Millis | null }>();
  /** Fires when the first of the kept interfaces runs out of time. Each {@link find} resets it. */
  #timer: Timer | null = null;

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /** @param again called when a VIP's {@link KEEP_MS} are over, so that the caller chooses again */
  find(
    vips: readonly VipSpec[],
    links: readonly Link[],
    local: LocalChoice,
    again: () => void,
  ): readonly PlacedVip[] {
    const now = this.#clock.now();
    const placed = placeVips(vips, links, local).map((vip) => this.#keep(vip, links, now));
    this.#timer?.cancel();
    const lost = placed.flatMap(({ address }) => this.#found.get(address)?.lostAt ?? []);
    this.#timer =
      lost.length === 0
        ? null
        : this.#clock.after(Math.min(...lost) + KEEP_MS - now, () => again());
    return placed;
  }

  stop(): void {
    this.#timer?.cancel();
  }

  #keep(vip: PlacedVip, links: readonly Link[], now: Millis): PlacedVip {
    const { address, interface: name } = vip;
    if (name !== null) {
      this.#found.set(address, { interface: name, lostAt: null });
      return vip;
    }
    const before = this.#found.get(address);
    if (before === undefined) return vip;
    before.lostAt ??= now;
    const isOver = now - before.lostAt >= KEEP_MS;
    if (isOver || !links.some((link) => link.name === before.interface)) {
      this.#found.delete(address);
      return vip;
    }
    const problem = linkProblem(before.interface, links);
    return { ...vip, interface: before.interface, problem };
  }
}

export function placeVips(
  vips: readonly VipSpec[],
  links: readonly Link[],
  local: LocalChoice,
): readonly PlacedVip[] {
  return vips.map((vip) => {
    const { wanted, from } = choice(vip, local);
    const placed = placeVip(vip.address, links, { wanted, isRouted: vip.announce !== undefined });
    const { address } = vip;
    if ('refused' in placed) {
      // Report the wanted interface if it is a plain name. A selector with a colon, such as one by
      // MAC address or by subnet, names no interface when nothing matches it.
      const name = wanted === null || wanted.includes(':') ? null : wanted;
      return { address, interface: name, from, problem: placed.refused };
    }
    const problem = linkProblem(placed.interface, links);
    const found = { address, interface: placed.interface, from, problem };
    if (placed.tunnel !== undefined) return { ...found, tunnel: placed.tunnel };
    if (vip.announce === undefined) return found;
    if (!vip.ecmp && links.some((link) => isNear(address, link))) return found;
    return { ...found, from: wanted === null ? 'uplink' : from, isRouted: true };
  });
}

function choice(
  vip: VipSpec,
  local: LocalChoice,
): { readonly wanted: string | null; readonly from: InterfaceSource } {
  const configured = local.interfaces[vip.address] ?? local.interface;
  if (configured !== null) return { wanted: configured, from: 'config' };
  if (vip.interface !== null) return { wanted: vip.interface, from: 'spec' };
  return { wanted: null, from: 'subnet' };
}
