/** Sends the rounds of probes from which comparison.ts decides whether a member is to blame. */
import type { Probe } from '../../cluster/service-probes.ts';
import type { NodeId } from '../../raft/types.ts';
import { afterRepeat, type Result, showsIgnoredArp, suspectsIn, type Trial } from './comparison.ts';
import { type Group, type ProbedVip, probeOf } from './groups.ts';

/**
 * These numbers keep a healthy node from being blamed by chance, when broken pods make each SYN
 * fail at random. Each of two probers sends 13 SYNs through the suspected node: the first one, and
 * 3 confirmations of 4 each. The chance that a healthy node loses all 26, while another node
 * answers all 13 from one prober, is below 2e-11, whatever the share of broken pods.
 */
const CONFIRMATIONS = 3;
const SYNS_PER_CONFIRMATION = 4;
const ARP_ATTEMPTS = 5;
/** How many nodes a holder probes to show that a spread Service admits it. */
const CONTROL_NODES = 3;

/** Runs probes on a member. Never rejects. */
export type RunProbes = (prober: NodeId, probes: readonly Probe[]) => Promise<readonly Result[]>;

export interface Probers {
  readonly ids: readonly NodeId[];
  readonly run: RunProbes;
}

/** Has every prober run each probe, except that a member never probes itself. */
export async function fromAll({ ids, run }: Probers, probes: readonly Probe[]): Promise<Result[]> {
  const batches = ids.map((id) =>
    run(
      id,
      probes.filter(({ target }) => target !== id),
    ),
  );
  return (await Promise.all(batches)).flat();
}

/** Like `run`, but a spread VIP's holder repeats each `relayed` SYN; see {@link afterRepeat}. */
export function withRepeats(run: RunProbes, { vips }: Group): RunProbes {
  return async (prober, probes) => {
    const byVip = Map.groupBy(await run(prober, probes), ({ outcome, address }) => {
      const vip = vips.get(address);
      return outcome === 'relayed' && vip?.spread !== undefined ? vip : null;
    });
    const batches = [...byVip].map(async ([vip, results]) => {
      if (vip === null || vip.holder === null) return results;
      const again = results.map(({ prober: _prober, outcome: _outcome, ...probe }) => probe);
      const others = (vip.spread?.nodes ?? []).filter(({ id }) => id !== vip.holder);
      const controls = others.slice(0, CONTROL_NODES).map(({ id }) => probeOf('syn', vip, id));
      return afterRepeat(results, await run(vip.holder, [...again, ...controls]));
    });
    return (await Promise.all(batches)).flat();
  };
}

/** Adds rounds to a trial to rule out chance, and returns the members that are to blame. */
export async function confirm(probers: Probers, vip: ProbedVip, trial: Trial): Promise<NodeId[]> {
  const suspects = suspectsIn(trial);
  if (suspects.length === 0 || trial.rounds.length > CONFIRMATIONS)
    return suspects.map(({ id }) => id);
  const targets = new Set(suspects.flatMap(({ id, reference }) => [id, reference.target]));
  const probes = [...targets].flatMap((id) =>
    Array.from({ length: SYNS_PER_CONFIRMATION }, () => probeOf('syn', vip, id)),
  );
  const round = await fromAll(probers, probes);
  return confirm(probers, vip, { ...trial, rounds: [...trial.rounds, round] });
}

/** Whether the holder keeps ignoring ARP or NDP requests from probers on the VIP's link. */
export async function ignoresArp(
  probers: Probers,
  vip: ProbedVip,
  holder: NodeId,
): Promise<boolean> {
  const controls = [...new Set([holder, ...probers.ids])]
    .filter((id) => vip.selectedMembers?.includes(id) !== false)
    .flatMap((id) => [probeOf('neighbor', vip, id), probeOf('syn', vip, id)]);
  for (let attempt = 0; attempt < ARP_ATTEMPTS; attempt++) {
    const [held, results] = await Promise.all([
      probers.run(holder, [probeOf('held', vip, holder)]),
      fromAll(probers, [probeOf('arp', vip, holder), ...controls]),
    ]);
    if (!showsIgnoredArp(held, results)) return false;
  }
  return true;
}
