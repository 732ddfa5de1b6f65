/**
 * Notices if a program on another member's host, such as a leftover load balancer, also answers for
 * a Service VIP that this host holds. Such a program need not announce anything, so the holder
 * looks for it by sending an ARP or NDP probe for each VIP in turn. A single reply from another
 * member's MAC proves nothing, because a former holder may still answer for a moment. The program
 * is recognized because its replies do not stop.
 */
import type { Alarm } from '../../base/alarm.ts';
import { atBeat, type Clock, type Millis, type Timer } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import { ipFamily } from '../../base/ip.ts';
import type { Logger } from '../../base/log.ts';
import { DEFAULT_GRANT_MS } from '../../cluster/state/services.ts';
import type { ClusterState } from '../../cluster/state/state.ts';
import type { NodeId } from '../../raft/types.ts';
import type { AnnounceLink } from '../../vip/ports.ts';
import type { PoolInterfaces } from '../holder/pool-interfaces.ts';
import { usesArp } from './groups.ts';

const ROUND_MS: Millis = 5_000;
/**
 * Each held VIP is probed once in this many rounds. A VIP that another member has answered for is
 * probed in every round.
 */
const ROUNDS_PER_SWEEP = 6;
/**
 * If this host holds no more VIPs than this, all are probed in the same round. The other rounds
 * then have nothing to do.
 */
const MIN_BATCH = 8;
/** How long a probe waits for replies. Later replies count too, but are polled for less often. */
const WAIT_MS: Millis = 2;
/**
 * A former holder can go on answering for a VIP for this long after its grant has ended, so replies
 * within this time prove no conflict. See docs/design/without-quorum.md.
 */
const OVERLAP_MS: Millis = 10_000;
const MAX_MISSES = 2;
const MAX_SUSPECTS = 3;

export interface SecondAnswersDeps {
  readonly clock: Clock;
  readonly log: Logger;
  readonly selfId: NodeId;
  readonly link: Pick<AnnounceLink, 'probe'>;
  readonly state: () => ClusterState;
  readonly places: () => Pick<PoolInterfaces, 'place' | 'linkLocals'>;
  readonly held: () => readonly string[];
  readonly isGranted: () => boolean;
  /**
   * Whether kube-proxy makes this node answer ARP for every Service VIP. The other nodes presumably
   * do the same then, so their replies would prove nothing.
   */
  readonly lacksStrictArp: (link: string) => boolean;
}

/** A VIP of this host for which another member's host also answers. */
interface Suspect {
  readonly address: string;
  readonly mac: string;
  readonly firstAt: Millis;
  lastAt: Millis;
  misses: number;
}

export class SecondAnswers {
  readonly #deps: SecondAnswersDeps;
  /** By the member's name. */
  readonly #suspects = new Map<string, Suspect>();
  /** For each watched VIP, the round in which it is due. */
  #dueIn = new Map<string, number>();
  #rounds = 0;
  #timer: Timer | null = null;

  constructor(deps: SecondAnswersDeps) {
    this.#deps = deps;
  }

  /** To be called when the state has changed. Runs only while the cluster has Service VIPs. */
  update(): void {
    if (!this.#deps.state().services?.allocations.size) this.stop();
    else this.#timer ??= atBeat(this.#deps.clock, ROUND_MS, () => this.#tick());
  }

  stop(): void {
    if (this.#timer === null) return;
    this.#timer.cancel();
    this.#timer = null;
    this.#suspects.clear();
    this.#dueIn.clear();
  }

  alarms(): readonly Alarm<'service-vip-answered-twice'>[] {
    const grantMs = this.#deps.state().services?.grantMs ?? DEFAULT_GRANT_MS;
    return [...this.#suspects]
      .filter(([, { firstAt, lastAt }]) => lastAt - firstAt > grantMs + OVERLAP_MS)
      .map(([name, { address, mac }]) => ({
        code: 'service-vip-answered-twice',
        subject: name,
        message: `another program on ${name} (${mac}) also answers for Service VIP ${address}`,
      }));
  }

  #tick(): void {
    this.#timer = null;
    this.update();
    this.#round().catch((error: unknown) =>
      this.#deps.log.warn('vip.probe-failed', { why: describeError(error) }),
    );
  }

  async #round(): Promise<void> {
    const round = ++this.#rounds;
    // A VIP that this host has just claimed is first probed in the next round. Its announcements
    // are being sent now, and should not compete with the probe for the agent's rate limit on ARP
    // and NDP packets.
    this.#dueIn = new Map(this.#watched().map((it) => [it, this.#dueIn.get(it) ?? round + 1]));
    for (const [name, { address, misses }] of this.#suspects)
      if (misses >= MAX_MISSES || !this.#dueIn.has(address)) this.#suspects.delete(name);
    const batch = [...this.#dueIn]
      .filter(([, dueIn]) => dueIn <= round)
      .sort((a, b) => a[1] - b[1])
      .slice(0, Math.max(MIN_BATCH, Math.ceil(this.#dueIn.size / ROUNDS_PER_SWEEP)))
      .map(([address]) => address);
    const suspected = [...this.#suspects.values()].map(({ address }) => address);
    const due = new Set([...suspected, ...batch]);
    const { state, places } = this.#deps;
    const linkOf = (address: string): string | null =>
      places().place(address, state().services?.allocations.get(address)?.pool ?? '').interface;
    await Promise.all(
      [...Map.groupBy(due, linkOf)].flatMap(([link, onLink]) =>
        [...Map.groupBy(onLink, ipFamily)].map(([family, group]) =>
          this.#probe(link, group, family === 6),
        ),
      ),
    );
  }

  /**
   * Returns the VIPs to probe, which are those for which only this host may answer. While this host
   * has no grant from the leader, none are probed. Without a grant, it gives up a VIP for which
   * another host answers, so its own probe could make it lose the VIP.
   */
  #watched(): readonly string[] {
    const { state, selfId, held, isGranted } = this.#deps;
    if (!isGranted()) return [];
    const { spec, services } = state();
    const pools = spec.pools?.filter((it) => usesArp(it) && !it.shared).map(({ name }) => name);
    return held().filter((address) => {
      const assignment = services?.assignments.get(address);
      const isOwn = assignment?.owner === selfId && !assignment.revoked;
      return isOwn && pools?.includes(services?.allocations.get(address)?.pool ?? '');
    });
  }

  async #probe(name: string | null, addresses: readonly string[], isIpv6: boolean): Promise<void> {
    const { clock, link, places, lacksStrictArp } = this.#deps;
    const startedAt = clock.now();
    // An IPv6 probe needs this host's link-local address as its source, because MetalLB ignores a
    // neighbor solicitation that has no source address.
    const source = isIpv6 ? places().linkLocals.get(name ?? '') : undefined;
    let done = addresses;
    if (name !== null && (isIpv6 || !lacksStrictArp(name))) {
      const answers = await link.probe(name, {
        addresses,
        waitMs: WAIT_MS,
        skipsExcess: true,
        onAnswer: this.#hear,
        onLateAnswer: this.#hear,
        ...(source !== undefined && { source }),
      });
      done = [...answers.keys()];
    }
    // If all VIPs fit into one batch, schedule their next probes for the same round, even if they
    // were claimed at different times.
    const offset = this.#dueIn.size <= MIN_BATCH ? this.#rounds % ROUNDS_PER_SWEEP : 0;
    const nextSweep = this.#rounds - offset + ROUNDS_PER_SWEEP;
    for (const address of done) if (this.#dueIn.has(address)) this.#dueIn.set(address, nextSweep);
    for (const suspect of this.#suspects.values())
      if (suspect.lastAt < startedAt && done.includes(suspect.address)) suspect.misses++;
  }

  /** Ignores a reply from a non-member, because `other-claims.ts` also sees that and reports it. */
  readonly #hear = (address: string, mac: string): void => {
    const { clock, state, selfId } = this.#deps;
    const member = state().members.find(({ id, macs }) => id !== selfId && macs.includes(mac));
    if (member === undefined || !this.#dueIn.has(address)) return;
    const [now, suspect] = [clock.now(), this.#suspects.get(member.name)];
    if (suspect?.address === address) {
      suspect.lastAt = now;
      suspect.misses = 0;
    } else if (suspect === undefined && this.#suspects.size < MAX_SUSPECTS)
      this.#suspects.set(member.name, { address, mac, firstAt: now, lastAt: now, misses: 0 });
  };
}
