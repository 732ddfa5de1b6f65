/**
 * Decides whether a member is to blame for unanswered probes. Silence alone proves nothing: the
 * Service may admit only certain clients, its pods may be broken, or the prober may be cut off.
 *
 * So the same prober sends the same SYN to several members. Say n1 and n3 get no reply through n2,
 * but n1 gets one through n4. Then n2 is a suspect, and n4 is its reference. n2 is blamed only if
 * it stays silent for twelve more SYNs from each prober, while n4 answers all of n1's.
 */
import type { Probe, ProbeOutcome } from '../../cluster/service-probes.ts';
import type { NodeId } from '../../raft/types.ts';
import { type ProbedVip, probeOf } from './groups.ts';

/**
 * These numbers keep a healthy node from being blamed by chance, when broken pods make each SYN
 * fail at random. Each of two probers sends 13 SYNs through the suspected node: the first one, and
 * 3 confirmations of 4 each. The chance that a healthy node loses all 26, while another node
 * answers all 13 from one prober, is below 2e-11, whatever the share of broken pods.
 */
const CONFIRMATIONS = 3;
const SYNS_PER_CONFIRMATION = 4;
const ARP_ATTEMPTS = 5;

export interface Result extends Probe {
  readonly prober: NodeId;
  readonly outcome: ProbeOutcome;
}

/** Runs probes on a member. Never rejects. */
export type RunProbes = (prober: NodeId, probes: readonly Probe[]) => Promise<readonly Result[]>;

export interface Probers {
  readonly ids: readonly NodeId[];
  readonly run: RunProbes;
}

/**
 * Whether a probe has succeeded. A TCP reset counts too: it shows that the node has forwarded the
 * SYN, or has a rule for it.
 */
export function passes({ outcome }: Result): boolean {
  return outcome === 'answered' || outcome === 'refused';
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

/** Whether at least `witnesses` probers got no answer, and no prober got one. */
function isSilent(results: readonly Result[], witnesses = 2): boolean {
  const sent = results.filter(({ outcome }) => outcome !== 'unknown');
  return (
    sent.every(({ outcome }) => outcome === 'silent') &&
    new Set(sent.map(({ prober }) => prober)).size >= witnesses
  );
}

/** A member that does not answer a probe, although another member answers the same probe. */
export interface Suspect {
  readonly failed: Result;
  readonly reference: Result;
}

/**
 * Finds the members that did not answer a probe which another member answered.
 *
 * @param results the results of SYN probes for one VIP
 * @param isPair whether there are only two members, which probe each other. The two results that
 *   are compared then come from different probers. So set this only if the Service's answer cannot
 *   depend on the client's address.
 */
export function suspectsIn(results: readonly Result[], isPair: boolean): Suspect[] {
  const passed = results.filter(passes);
  return [...Map.groupBy(results, ({ target }) => target).values()]
    .filter((own) => isSilent(own, isPair ? 1 : 2))
    .flatMap((own) =>
      own
        .flatMap((failed) => {
          const reference = passed.find(({ prober }) => isPair || prober === failed.prober);
          return failed.outcome === 'silent' && reference ? [{ failed, reference }] : [];
        })
        .slice(0, 1),
    );
}

/**
 * Repeats the probes to rule out chance. A suspect is returned only if it answers none of them,
 * while its reference member answers all.
 */
export async function confirm(
  probers: Probers,
  vip: ProbedVip,
  suspects: readonly Suspect[],
): Promise<NodeId[]> {
  let left = suspects;
  for (let round = 0; round < CONFIRMATIONS && left.length > 0; round++) {
    const targets = new Set(
      left.flatMap(({ failed, reference }) => [failed.target, reference.target]),
    );
    const probes = [...targets].flatMap((id) =>
      Array.from({ length: SYNS_PER_CONFIRMATION }, () => probeOf('syn', vip, id)),
    );
    const results = Map.groupBy(await fromAll(probers, probes), ({ target }) => target);
    left = left.filter(
      ({ failed, reference }) =>
        isSilent(results.get(failed.target) ?? [], Math.min(2, probers.ids.length - 1)) &&
        results.get(reference.target)?.every((it) => it.prober !== reference.prober || passes(it)),
    );
  }
  return left.map(({ failed }) => failed.target);
}

/**
 * Whether the holder keeps ignoring ARP or NDP requests from probers on the VIP's link. Silence
 * counts only while the holder confirms that it holds the VIP, which rules out a move. Some other
 * probe from the probers must also be answered, which rules out that they are cut off.
 */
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
    if (!held.some(passes) || !results.some(passes)) return false;
    if (!isSilent(results.filter(({ kind }) => kind === 'arp'))) return false;
  }
  return true;
}
