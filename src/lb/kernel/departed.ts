/**
 * Tracks members that have left a frontend or changed address. Their backends keep serving
 * established connections. So for a while, when no present member has a packet's connection, the
 * relay offers that packet to the departed members.
 *
 * A member that does not have the connection must send the packet back, because the client is reset
 * only after all members have done so. A departed member that has stopped sending packets back
 * would therefore prevent every reset. Departed members have no health checks or heartbeats that
 * would reveal this, so they are probed here.
 */

import type { Clock, Millis, Timer } from '../../base/clock.ts';
import { hostPort } from '../../base/ip.ts';
import { Silence } from '../../base/silence.ts';
import { MEMBERS_MAX } from '../data-path.ts';
import type { ForwardPlan, RelayMember, RelayPlan, ReturnProbe } from '../ports.ts';

/**
 * How long the relay still offers packets to a departed member. That is long enough for requests to
 * finish. Longer would not help, because a removed control-plane node cannot serve properly.
 */
const KEEP_MS: Millis = 300_000;
/** How often a removed member is probed while it may still have relayed connections. */
const PROBE_EVERY_MS: Millis = 500;

interface Departure {
  readonly member: RelayMember;
  readonly path: Parameters<ReturnProbe>[1];
  /** The MACs that all members had before this one left, including its own. */
  readonly macs: readonly string[];
  readonly until: Millis;
  readonly silence: Silence;
}

export interface DepartedDeps {
  readonly clock: Clock;
  readonly returnsPackets: ReturnProbe;
  /** Whether this host has lost contact with the members, so that the network may have stalled. */
  readonly isCutOff: () => boolean;
  /** A departed member has expired or is gone, so the plans must be rebuilt. */
  readonly onEnd: () => void;
}

export class Departed {
  readonly #deps: DepartedDeps;
  /** Each frontend's plan at the last call. */
  readonly #present = new Map<string, RelayPlan>();
  /** By frontend and endpoint. */
  readonly #left = new Map<string, Map<string, Departure>>();
  /** Set while a round of probes is due or in progress. */
  #timer: Timer | null = null;

  constructor(deps: DepartedDeps) {
    this.#deps = deps;
  }

  /** Adds the recently departed members to the plan. */
  joinTo(plan: ForwardPlan): ForwardPlan {
    const { name, relay } = plan;
    if (relay === undefined) return plan;
    const present = new Set(relay.members.map((each) => hostPort(each.address, each.port)));
    const before = this.#present.get(name) ?? relay;
    const left = this.#left.get(name) ?? new Map<string, Departure>();
    this.#left.set(name, left);
    for (const member of before.members) {
      const where = hostPort(member.address, member.port);
      if (present.has(where) || !member.alive) continue;
      const path = { vip: plan.address, port: plan.port, link: relay.link };
      const until = this.#deps.clock.now() + KEEP_MS;
      left.set(where, { member, path, macs: before.macs, until, silence: new Silence() });
      this.#schedule(0);
    }
    for (const where of present) left.delete(where);
    this.#present.set(name, relay);
    const departures = [...left.values()];
    const members = [...relay.members, ...departures.map(memberOf)].slice(0, MEMBERS_MAX);
    const macs = new Set(departures.flatMap((each) => each.macs));
    const formerMacs = [...macs].filter((mac) => !relay.macs.includes(mac));
    return { ...plan, relay: { ...relay, members, formerMacs } };
  }

  keepOnly(frontends: ReadonlySet<string>): void {
    for (const known of [this.#present, this.#left]) {
      for (const name of known.keys()) if (!frontends.has(name)) known.delete(name);
    }
  }

  stop(): void {
    this.#timer?.cancel();
    this.#left.clear();
  }

  #departures(): readonly Departure[] {
    return [...this.#left.values()].flatMap((left) => [...left.values()]);
  }

  #schedule(delayMs: Millis): void {
    this.#timer ??= this.#deps.clock.after(Math.max(0, delayMs), () => void this.#check());
  }

  async #check(): Promise<void> {
    const { clock, onEnd } = this.#deps;
    const now = clock.now();
    let hasEnded = await this.#probe(now);
    for (const left of this.#left.values()) {
      for (const [where, { until }] of left) if (now >= until) hasEnded = left.delete(where);
    }
    this.#timer = null;
    if (this.#departures().length > 0) this.#schedule(now + PROBE_EVERY_MS - clock.now());
    if (hasEnded) onEnd();
  }

  /** Probes each host once for all its frontends. Returns whether one is newly gone. */
  async #probe(now: Millis): Promise<boolean> {
    const tried = this.#departures().filter(({ silence }) => !silence.isGone());
    const probes = new Map<string, Promise<boolean>>();
    await Promise.all(
      tried.map(async ({ member: { address }, path, silence }) => {
        const probe = probes.get(address) ?? this.#deps.returnsPackets(address, path);
        probes.set(address, probe);
        if (await probe) silence.hear();
        else silence.miss(now, this.#deps.isCutOff());
      }),
    );
    return tried.some(({ silence }) => silence.isGone());
  }
}

/**
 * Returns the plan's entry for a departed member. A member that has stopped answering probes is
 * offered no packets, but keeps its entry. It may be this host under its former address, and the
 * plan must still list that address of this host's backend.
 */
function memberOf({ member, silence }: Departure): RelayMember {
  const departed = { ...member, weight: 0, fresh: false, isReserve: false, hasLeft: true } as const;
  return silence.isGone() ? { ...departed, alive: false, isLast: true } : departed;
}
