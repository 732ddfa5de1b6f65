/**
 * Decides whether a member is to blame for unanswered probes. Pure. Silence alone proves nothing:
 * the Service may admit only certain clients, its pods may be broken, or the prober may be cut off.
 * So in every rule of this file, silence counts only while a control probe is answered.
 *
 * The same prober sends the same SYN to several members. Say n1 and n3 get no reply through n2, but
 * n1 gets one through n4. Then n2 is a suspect, and n4 is its reference. n2 is blamed only if it
 * stays silent in the further rounds of the trial (trials.ts), while n4 answers all of n1's.
 */
import type { Probe, ProbeOutcome } from '../../cluster/service-probes.ts';
import type { NodeId } from '../../raft/types.ts';

export interface Result extends Probe {
  readonly prober: NodeId;
  readonly outcome: ProbeOutcome;
}

/** The SYN probes for one VIP that have been run so far. */
export interface Trial {
  /** The first round probes all members. The others probe the suspects and their references. */
  readonly rounds: readonly (readonly Result[])[];
  readonly proberCount: number;
  /**
   * Whether there are only two members, which probe each other. The two results that are compared
   * then come from different probers. So set this only if the Service's answer cannot depend on the
   * client's address.
   */
  readonly isPair: boolean;
  /** The members whose failure for this VIP is known already, and needs no trial. */
  readonly knownIds: readonly NodeId[];
}

/** A member that does not answer a probe, although another member answers the same probe. */
export interface Suspect {
  readonly id: NodeId;
  readonly reference: Result;
}

/**
 * Whether a probe has succeeded. A TCP reset counts too: it shows that the node has forwarded the
 * SYN, or has a rule for it.
 */
export function passes({ outcome }: Result): boolean {
  return outcome === 'answered' || outcome === 'refused';
}

/** Whether at least `witnesses` probers got no answer, and no prober got one. */
function isSilent(results: readonly Result[], witnesses = 2): boolean {
  const sent = results.filter(({ outcome }) => outcome !== 'unknown');
  return (
    sent.every(({ outcome }) => outcome === 'silent') &&
    new Set(sent.map(({ prober }) => prober)).size >= witnesses
  );
}

/** The members that have answered in no round of the trial, while their reference always has. */
export function suspectsIn({ rounds, proberCount, isPair, knownIds }: Trial): Suspect[] {
  const [first = new Map<NodeId, Result[]>(), ...later] = rounds.map((results) =>
    Map.groupBy(results, ({ target }) => target),
  );
  const passed = rounds[0]?.filter(passes) ?? [];
  return [...first].flatMap(([id, own]) => {
    if (knownIds.includes(id) || !isSilent(own, isPair ? 1 : 2)) return [];
    const [reference] = own
      .filter(({ outcome }) => outcome === 'silent')
      .flatMap(({ prober }) => passed.filter((it) => isPair || it.prober === prober));
    if (reference === undefined) return [];
    const isConfirmed = later.every(
      (round) =>
        isSilent(round.get(id) ?? [], Math.min(2, proberCount - 1)) &&
        round.get(reference.target)?.every((it) => it.prober !== reference.prober || passes(it)),
    );
    return isConfirmed ? [{ id, reference }] : [];
  });
}

/**
 * The results that count for `relayed` SYNs of a spread VIP, once its holder has sent them again.
 *
 * Suppose that n4 has lost kube-proxy's rules. It routes the SYN on to the holder, which answers.
 * For other VIPs that proves nothing, because some service proxies do let the node with the pod
 * reply in place of the node that got the SYN. But each node of a spread VIP has a pod of its
 * own, and must answer itself. The prober sees the same, however, if n4 does answer, and its
 * route to the prober leads through the holder. Only then is the holder's own SYN answered.
 *
 * The holder's SYN may also get no answer because source ranges or a NetworkPolicy exclude the
 * holder. So the holder tries other nodes too, and its results count only if any node answers.
 *
 * @param repeat the holder's results: one for each of `relayed`, and then those of the other nodes
 */
export function afterRepeat(relayed: readonly Result[], repeat: readonly Result[]): Result[] {
  if (!repeat.some(passes)) return [...relayed];
  return relayed.map((result, at) => ({ ...result, outcome: repeat[at]?.outcome ?? 'unknown' }));
}

/**
 * Whether one round shows that a holder ignores ARP or NDP requests. Silence counts only while the
 * holder confirms that it holds the VIP, which rules out a move. Some other probe from the probers
 * must also be answered, which rules out that they are cut off.
 */
export function showsIgnoredArp(held: readonly Result[], results: readonly Result[]): boolean {
  const requests = results.filter(({ kind }) => kind === 'arp');
  return held.some(passes) && results.some(passes) && isSilent(requests);
}
