/**
 * Notices a program on another member's host, such as a leftover load balancer, that also answers
 * for a Service VIP which this host holds. Such a program need not announce anything, so the holder
 * sends an ARP or NDP probe for each VIP in turn. The program's replies have that member's MAC, as
 * a former holder's would. They differ only in that they do not stop.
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
 * Up to this many VIPs are all probed in the same round, so that most rounds have nothing to do.
 */
const MIN_BATCH = 8;
/** How long a probe waits for replies. Later replies count too, but are polled for less often. */
const WAIT_MS: Millis = 2;
/**
 * A former holder can keep a VIP this long after its grant has ended; see
 * docs/design/without-quorum.md.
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
  /** Whether kube-proxy makes this node, and so presumably all, answer ARP for every VIP. */
  readonly lacksStrictArp: (link: string) => boolean;
}

/** One VIP for which a member's host answers. */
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
    // A new VIP waits for a round, so that its announcements need not share the rate limit on ARP
    // and NDP with this probe.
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
   * The VIPs for which only this host may answer. There are none while it lacks a grant, because a
   * reply to its probe would then make it give the VIP up.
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
    // MetalLB ignores an IPv6 neighbor solicitation that has no source address.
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
    // VIPs that fit in one batch become due together, whenever each was claimed.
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
