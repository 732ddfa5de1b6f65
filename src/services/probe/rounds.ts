/**
 * Chooses what the sampler (sampler.ts) probes in one round. Pure. The number of probes is limited,
 * so the members and the VIPs take turns from round to round.
 */
import type { Millis } from '../../base/clock.ts';
import type { Probe } from '../../cluster/service-probes.ts';
import { tenantOf } from '../../cluster/state/probes.ts';
import type { Index, NodeId } from '../../raft/types.ts';
import type { Failures } from './failures.ts';
import {
  type Group,
  inTurn,
  isTarget,
  membersFor,
  type ProbedVip,
  probeOf,
  type Snapshot,
} from './groups.ts';

/** How many VIPs that have not been probed on their present holder yet are tried in one round. */
const NEW_VIPS_PER_ROUND = 3;
export const COMPARISONS_PER_ROUND = 4;
/** How many of the VIPs that a member has failed are tried again. */
const RETRIES_PER_ROUND = 8;
/**
 * How many ARP requests are sent in one round. They are broadcast, so their number must not grow
 * with the cluster.
 */
const ARP_PER_ROUND = 2;
/**
 * To probe a member that holds no VIP, the sampler needs a VIP that the member could hold. It
 * searches this many VIPs for one.
 */
const SEARCH_WINDOW = 64;

/** What the earlier rounds have shown about one VIP. */
export interface History {
  /**
   * The log index at which the VIP had been assigned to its holder when it was last probed. A
   * different index shows that the VIP has been reassigned since.
   */
  readonly assignedAt: Index;
  /** The consecutive tries in which no member answered. */
  readonly misses: number;
  readonly retryAt: Millis;
}

export interface Round {
  /** Counts the group's rounds. */
  readonly number: number;
  readonly group: Group;
  readonly snapshot: Snapshot;
  readonly failures: Pick<Failures, 'addressesOf' | 'explains'>;
  /** The VIPs that have a holder. */
  readonly held: readonly ProbedVip[];
  /** Those of them that are known to answer. */
  readonly working: readonly ProbedVip[];
}

/**
 * Returns the VIPs that have not been probed on their present holder yet. Of the VIPs that did
 * not answer earlier, it adds the one whose retry is most overdue.
 */
export function untriedVips(
  { held }: Round,
  histories: ReadonlyMap<string, History>,
  now: Millis,
): ProbedVip[] {
  const fresh: ProbedVip[] = [];
  let overdue: ProbedVip[] = [];
  let earliest = now;
  for (const vip of held) {
    const history = histories.get(vip.address);
    if (history?.assignedAt !== vip.assignedAt) {
      if (vip.port !== 0 && fresh.length < NEW_VIPS_PER_ROUND) fresh.push(vip);
    } else if (history.misses > 0 && history.retryAt <= earliest) {
      [overdue, earliest] = [[vip], history.retryAt];
    }
  }
  return [...fresh, ...overdue];
}

/** The probes with which a round begins. */
export function sampleOf(round: Round, untried: readonly ProbedVip[]): Probe[] {
  return [
    ...memberProbes(round),
    ...untried.map((vip) => probeOf('syn', vip, vip.holder ?? '')),
    ...(round.group.usesArp ? arpProbes(round) : []),
  ];
}

/**
 * Returns this round's probes of the members. Each member is probed for:
 * - one VIP that is known to work, which is one that the member holds if it holds any
 * - one VIP whose connections are spread to the member, or several if it has failed for any VIP
 * - VIPs for which it has failed before, so that its recovery is noticed
 */
function memberProbes(round: Round): Probe[] {
  const { number, snapshot, failures, working } = round;
  const byHolder = Map.groupBy(working, ({ holder }) => holder);
  const spread = inTurn(
    working.filter((vip) => vip.spread !== undefined),
    number,
    SEARCH_WINDOW,
  );
  const others = inTurn(working, number, SEARCH_WINDOW);
  return membersFor(snapshot, spread).flatMap((id) => {
    const sample = [...inTurn(byHolder.get(id) ?? [], number, 1), ...others].find((vip) =>
      isTarget(snapshot, id, vip),
    );
    const failed = inTurn(failedVips(round, id), number, RETRIES_PER_ROUND);
    const served = spread
      .filter((vip) => isTarget(snapshot, id, vip) && !failures.explains(id, vip.address))
      .slice(0, failed.length > 0 ? COMPARISONS_PER_ROUND : 1);
    return [...new Set([sample, ...served, ...failed])].flatMap((vip) =>
      vip ? probeOf('syn', vip, id) : [],
    );
  });
}

/**
 * Returns this round's ARP or NDP probes. For each holder, it uses the VIP that the holder has
 * had longest, because that VIP is the least likely to be moving.
 */
function arpProbes({ number, held }: Round): Probe[] {
  const oldest = new Map<NodeId, ProbedVip>();
  for (const vip of held) oldest.set(vip.holder ?? '', vip);
  return inTurn([...oldest], number, ARP_PER_ROUND).map(([id, vip]) => probeOf('arp', vip, id));
}

/**
 * Chooses further VIPs for which to probe the suspected members, to show whether they fail for
 * one namespace or for all.
 */
export function crossChecks(
  round: Round,
  suspectIds: ReadonlySet<NodeId>,
  compared: readonly ProbedVip[],
): ProbedVip[] {
  if (suspectIds.size === 0) return [];
  const { number, snapshot, working } = round;
  const own = working.filter(({ holder }) => suspectIds.has(holder ?? ''));
  const shared = working.filter(({ localMembers }) => localMembers === null);
  const failed = [...suspectIds].flatMap((id) => failedVips(round, id));
  const tenants = new Set([...compared, ...failed].map(tenantOf));
  const unrelated = working.filter((vip) => !tenants.has(tenantOf(vip)));
  const pick = (vips: readonly ProbedVip[]): ProbedVip[] =>
    inTurn(vips, number, SEARCH_WINDOW)
      .filter(
        (vip) =>
          !compared.includes(vip) && [...suspectIds].some((id) => isTarget(snapshot, id, vip)),
      )
      .slice(0, 2);
  return [...new Set([unrelated, own, shared, working].flatMap(pick))].slice(
    0,
    COMPARISONS_PER_ROUND,
  );
}

export function failedVips({ group, failures }: Round, id: NodeId): ProbedVip[] {
  return failures.addressesOf(id).flatMap((address) => group.vips.get(address) ?? []);
}
