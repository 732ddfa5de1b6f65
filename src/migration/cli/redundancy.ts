/** Refuses a migration after which the VIP would no longer survive the failure of a host. */
import { hostOf } from '../../cluster/assign.ts';
import { withoutSpeakers } from '../../cluster/state/roles.ts';
import type { StatusDocument } from '../../cluster/status/document.ts';
import type { OldTools, Plan } from '../plan.ts';
import { hasTaken, type MigrationDeps, refusal, waitUntil } from './deps.ts';

/** A host that has just joined as a learner becomes a voter within this time. */
const SETTLED_WITHIN_MS = 20_000;

export const witnessAdvice =
  'two hosts need a witness on a third machine: `holdfast join --role witness`';

export async function requireRedundancy(
  deps: MigrationDeps,
  status: StatusDocument,
  old: { readonly tools: OldTools; readonly plan: Plan },
): Promise<void> {
  const members = withoutSpeakers(status.members);
  const [sole] = members.length === 1 ? members : [];
  if (sole !== undefined && !hasPeers(old.tools, old.plan, hostOf(sole.address))) {
    deps.printLine(`warning: this is the only member; ${witnessAdvice}`);
    return;
  }
  if (members.length < 3) {
    throw refusal(
      'with fewer than three voters, the VIP would no longer survive the failure of a host',
      `nothing was changed; join every host of the old tool; ${witnessAdvice}`,
    );
  }
  // If Holdfast already holds the VIPs, migrating one more host can only add redundancy, so the
  // check below is skipped. With BGP the check could not count this host anyway, because it becomes
  // able to hold the VIP only once its old tool has stopped.
  if (
    hasTaken(
      status,
      old.plan.spec.vips.map(({ address }) => address),
    )
  )
    return;
  let reason = '';
  const survivesEach = async (): Promise<boolean> => {
    for (const { name } of members) {
      const verdict = await deps.agent.canStop(name);
      reason = verdict.reason;
      if (!verdict.ok) return false;
    }
    return true;
  };
  await waitUntil(deps.clock, survivesEach, {
    withinMs: SETTLED_WITHIN_MS,
    everyMs: 500,
    problem: () => `the VIP would not survive the failure of a host: ${reason}`,
    hint: 'nothing was changed; see `holdfast status`',
  });
}

/**
 * Whether the old tool also runs on other hosts. keepalived's file shows that only if it lists
 * unicast peers. Without such a list, the old tool is assumed to run on other hosts if a frontend
 * has several backend hosts and this host is one of them.
 */
function hasPeers({ keepalived }: OldTools, { spec }: Plan, own: string): boolean {
  if (keepalived?.instances.some(({ peers }) => peers.length > 0)) return true;
  return spec.frontends.some(({ backends }) => {
    const hosts = new Set(backends.static.map(({ address }) => address));
    return hosts.has(own) && hosts.size > 1;
  });
}
