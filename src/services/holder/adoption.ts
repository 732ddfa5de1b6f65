/**
 * Without a grant: watches the VIPs that this host could adopt, and reports those that no host has
 * answered for since it became this host's turn. Rules K3 and K4 in docs/design/grants.md.
 *
 * No leader decides, so all hosts compute the same order for each VIP, and take turns by counting
 * rounds. Say the order is a, b, c, and the holder a has died. b finds no live host ahead of it, so
 * it sends an ARP probe in each of the next two rounds, and adopts the VIP if both are unanswered.
 * c finds b alive and waits two rounds first, by the end of which b answers.
 */
import type { Clock, Millis } from '../../base/clock.ts';
import { parseIp } from '../../base/ip.ts';
import { gatewaysOf } from '../../cluster/spec/pool-gateway.ts';
import { probeFailureOf } from '../../cluster/state/probes.ts';
import { type Allocation, isEligible, noServices } from '../../cluster/state/services.ts';
import { type ClusterState, memberById } from '../../cluster/state/state.ts';
import type { NodeId } from '../../raft/types.ts';
import type { AnnounceLink, Claim, ClaimSource, Link } from '../../vip/ports.ts';
import type { LinkMembers } from './link-members.ts';

const WAIT_MS: Millis = 100;
const VIPS_PER_ROUND = 128;
/** Unanswered ARP or NDP probes before an adoption, and silent rounds for each member ahead. */
const PROBES = 2;
const ROUNDS_PER_RANK = 2;
/** Hosts that are later in the order check the members ahead one round later for each place. */
const PROMPT_RANKS = 3;
/** Where pings do not pass, an announcement counts until the next one is overdue. */
const ANNOUNCEMENT_ROUNDS = 5;
/** A holder's second announcement follows 3 s after the end of its grant (rule K5). */
const FIRST_ANNOUNCEMENT_ROUNDS = 14;

export interface AdoptionDeps {
  readonly clock: Clock;
  readonly selfId: NodeId;
  readonly link: AnnounceLink;
  readonly membersOn: (link: Link) => LinkMembers;
  readonly openClaimSource?: () => ClaimSource;
}

export interface Candidate {
  readonly address: string;
  readonly link: Link;
  /** The members before this host in {@link adoptionOrder}. */
  readonly ahead: readonly NodeId[];
}

class Watch {
  /** The MAC that was heard last. */
  holder: string | null = null;
  answersPing = false;
  heardRound = Number.NEGATIVE_INFINITY;
  dueRound = 0;
  silentRounds = 0;
  unansweredProbes = 0;
  readonly #firstRound: number;

  constructor(firstRound: number) {
    this.#firstRound = firstRound;
  }

  isOverdue(round: number): boolean {
    if (this.answersPing || this.holder === null) return round > this.heardRound;
    const dueRound = this.heardRound + ANNOUNCEMENT_ROUNDS;
    return round >= Math.max(dueRound, this.#firstRound + FIRST_ANNOUNCEMENT_ROUNDS);
  }

  hear(holder: string, heardRound: number, answersPing: boolean): void {
    Object.assign(this, { holder, heardRound, answersPing, silentRounds: 0, unansweredProbes: 0 });
  }

  /** Counts a silent round. Returns whether the live hosts ahead have had their turns. */
  countSilence(liveHostsAhead: number): boolean {
    const waitRounds = liveHostsAhead * ROUNDS_PER_RANK;
    // The count stops at the turn, so that a host that is cut off does not get ahead of the others.
    this.silentRounds = Math.min(this.silentRounds, waitRounds) + 1;
    return this.silentRounds > waitRounds;
  }
}

type Watched = Candidate & { readonly watch: Watch };

/**
 * The members that may adopt a VIP, in the same order on every host: its owner, which may have
 * restarted, then the others from a position that depends on the address, then excluded nodes,
 * and last those that failed the probe.
 */
export function adoptionOrder(state: ClusterState, vip: Allocation): readonly NodeId[] {
  const { assignments, excludedIds, nodeIds } = state.services ?? noServices;
  const ids = state.members
    .filter(({ joinsAs, draining }) => joinsAs !== 'witness' && !draining)
    .map(({ id }) => id)
    .filter((id) => nodeIds.length === 0 || nodeIds.includes(id))
    .filter((id) => isEligible(id, vip))
    .sort();
  const start = (parseIp(vip.address)?.at(-1) ?? 0) % Math.max(1, ids.length);
  const owner = assignments.get(vip.address)?.owner;
  const tier = (id: NodeId): number => {
    if (id === owner) return 0;
    if (probeFailureOf(state.services ?? noServices, id, vip) !== undefined) return 3;
    return excludedIds.includes(id) ? 2 : 1;
  };
  const score = (id: NodeId): number => vip.nodeScores?.find((it) => it.id === id)?.score ?? 0;
  return [...ids.slice(start), ...ids.slice(0, start)].sort(
    (a, b) => tier(a) - tier(b) || score(b) - score(a),
  );
}

function poolGateways({ spec, services }: ClusterState, vips: readonly Candidate[]): string[] {
  const names = new Set(vips.map(({ address }) => services?.allocations.get(address)?.pool));
  const pools = spec.pools?.filter(({ name }) => names.has(name)) ?? [];
  return pools.flatMap(gatewaysOf).map(({ address }) => address);
}

export class Adoption {
  readonly #deps: AdoptionDeps;
  #watches = new Map<string, Watch>();
  #announcements: ClaimSource | undefined;
  #round = 0;
  #isProbing = false;

  constructor(deps: AdoptionDeps) {
    this.#deps = deps;
  }

  /** Returns the candidates to adopt now, and starts the next round for the others. */
  round(candidates: readonly Candidate[], state: ClusterState): readonly string[] {
    const { orphans = [], rest = [] } = Object.groupBy(
      candidates.map((it) => ({
        ...it,
        watch: this.#watches.get(it.address) ?? new Watch(this.#round),
      })),
      ({ watch }) => (watch.unansweredProbes >= PROBES ? 'orphans' : 'rest'),
    );
    this.#watches = new Map(rest.map(({ address, watch }) => [address, watch]));
    this.#announcements ??= this.#deps.openClaimSource?.();
    this.#announcements?.listen(
      rest.map(({ address, link }) => ({ address, interface: link.name })),
      (claim) => this.#hearAnnouncement(claim),
    );
    if (!this.#isProbing) void this.#probe(rest, state);
    return orphans.map(({ address }) => address);
  }

  /** The MAC that answers for a VIP. */
  holderOf(address: string): string | null {
    const watch = this.#watches.get(address);
    return watch?.silentRounds === 0 ? watch.holder : null;
  }

  reset(): void {
    this.#watches.clear();
    this.#announcements?.close();
    this.#announcements = undefined;
  }

  /** A ping is more recent than an announcement by the same host. */
  #hearAnnouncement({ address, mac }: Claim): void {
    const watch = this.#watches.get(address);
    if (watch?.answersPing === false || watch?.holder !== mac)
      watch?.hear(mac, this.#round + 1, false);
  }

  /** The next pings will be late too, so this counts for as long as an announcement. */
  #hearLate(address: string, mac: string): void {
    this.#watches.get(address)?.hear(mac, this.#round, false);
  }

  /** One round: pings the VIPs, and probes the silent ones for which it is this host's turn. */
  async #probe(all: readonly Watched[], state: ClusterState): Promise<void> {
    const round = ++this.#round;
    const due = all
      .filter(({ watch }) => watch.dueRound <= round)
      .sort((a, b) => a.watch.dueRound - b.watch.dueRound)
      .slice(0, VIPS_PER_ROUND);
    this.#isProbing = true;
    for (const [link, group] of Map.groupBy(due, (it) => it.link)) {
      const [members, since] = [this.#deps.membersOn(link), this.#deps.clock.now()];
      const silent = await this.#ping(members, group, state);
      if (silent.length === 0) continue;
      const turns = await this.#ownTurns(members, silent, state);
      if (turns.length === 0) continue;
      // Rule K4: a host that hears nothing at all is probably the one that is cut off.
      const others = state.members.filter(({ id }) => id !== this.#deps.selfId);
      const isConnected =
        all.some((it) => it.link === link && it.watch.heardRound >= round) ||
        (await members.hearsAny(others, since, poolGateways(state, turns)).catch(() => false));
      if (isConnected) await this.#resolve(link, turns);
    }
    this.#isProbing = false;
  }

  /** Checks which hosts ahead of this one are alive, and returns the VIPs whose turn has come. */
  async #ownTurns(
    members: LinkMembers,
    silent: readonly Watched[],
    state: ClusterState,
  ): Promise<readonly Watched[]> {
    const near = silent.filter((it) => it.ahead.length <= it.watch.silentRounds + PROMPT_RANKS);
    // The nearest first, so that each host begins with another member.
    const ids = new Set(near.flatMap((it) => it.ahead.toReversed()));
    await members.check([...ids].flatMap((id) => memberById(state, id) ?? []));
    const turns: Watched[] = [];
    for (const vip of silent) {
      const live = vip.ahead.filter((id) => members.macOf(id, 0) !== null);
      if (vip.watch.countSilence(live.length)) turns.push(vip);
    }
    return turns;
  }

  /** Returns the VIPs that show no sign of a holder. */
  async #ping(
    members: LinkMembers,
    group: readonly Watched[],
    state: ClusterState,
  ): Promise<readonly Watched[]> {
    const answers = await members.pingVips(
      group.flatMap(({ address, watch: { holder } }) => {
        const owner = state.services?.assignments.get(address)?.owner ?? '';
        const ownerMacs = owner === this.#deps.selfId ? [] : memberById(state, owner)?.macs;
        return (holder === null ? (ownerMacs ?? []) : [holder]).map((mac) => ({ address, mac }));
      }),
      (address, mac) => this.#hearLate(address, mac),
    );
    const round = this.#round;
    for (const { address, ahead, watch } of group) {
      const mac = answers.get(address);
      // Hosts that are late in the order ping less often, which bounds the total rate.
      watch.dueRound = round + (mac === undefined ? 1 : Math.max(1, ahead.length));
      if (mac !== undefined) watch.hear(mac, round, true);
    }
    return group.filter(({ watch }) => watch.isOverdue(round));
  }

  /** Asks by ARP or NDP, which every holder answers, even behind a firewall that drops pings. */
  async #resolve(link: Link, turns: readonly Watched[]): Promise<void> {
    const addresses = turns
      .toSorted((a, b) => b.watch.unansweredProbes - a.watch.unansweredProbes)
      .map(({ address }) => address);
    const request = { addresses, waitMs: WAIT_MS, urgency: 'failover', skipsExcess: true } as const;
    const answers = await this.#deps.link
      .probe(link.name, {
        ...request,
        onLateAnswer: (address, mac) => this.#hearLate(address, mac),
      })
      .catch(() => null);
    for (const { address, watch } of turns) {
      const macs = answers?.get(address);
      if (macs?.[0] !== undefined) watch.hear(macs[0], this.#round, false);
      else if (macs !== undefined) watch.unansweredProbes++;
    }
  }
}
