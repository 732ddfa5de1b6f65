/** The alarms that `status` shows about the Service VIPs that this host holds. Pure. */
import type { Alarm } from '../../base/alarm.ts';
import type { ClusterState } from '../../cluster/state/state.ts';
import type { PoolInterfaces } from './pool-interfaces.ts';

/** The most alarms of one kind. A single cause can affect hundreds of VIPs. */
const MAX_ALARMS = 5;

export type HolderAlarm = Alarm<
  'service-vip-conflict' | 'service-link-down' | 'service-egress-failing'
>;

export interface AlarmFacts {
  readonly state: ClusterState;
  /** The interfaces for each pool; null while this host cannot hold any Service VIP. */
  readonly places: PoolInterfaces | null;
  readonly held: () => readonly string[];
  /** The held VIPs that a non-member has recently answered for too, each with that device's MAC. */
  readonly contested: readonly { readonly address: string; readonly mac: string }[];
  /** Why the NAT rules by which pods connect out from their VIPs are not in effect, or null. */
  readonly egressProblem: string | null;
}

export function holderAlarms(facts: AlarmFacts): readonly HolderAlarm[] {
  const { egressProblem } = facts;
  const message = `pods may not connect out from their Service VIPs: ${egressProblem}`;
  const egress = egressProblem ? [{ code: 'service-egress-failing', message } as const] : [];
  return [...conflictAlarms(facts), ...linkAlarms(facts), ...egress];
}

function conflictAlarms({ state, places, contested }: AlarmFacts): readonly HolderAlarm[] {
  const remedy = (address: string): string | undefined =>
    places?.sharedRole(state.services?.allocations.get(address)?.pool ?? '')
      ? 'if that host is in the other cluster, set `shared: standby` on one of the two pools'
      : undefined;
  return contested.slice(0, MAX_ALARMS).map(({ address, mac }) => ({
    code: 'service-vip-conflict',
    subject: address,
    message: `Service VIP ${address} is also in use by ${mac}, which is not a member`,
    remedy: remedy(address),
  }));
}

/**
 * If a pool lists the interfaces eth0 and eth1, and eth1 goes down, this host keeps the pool's VIPs
 * because eth0 still works. The clients on eth1 then cannot reach them, which this alarm reports.
 */
function linkAlarms({ state, places, held }: AlarmFacts): readonly HolderAlarm[] {
  if (places === null || places.listedLinks.size === 0) return [];
  const alarms = held().flatMap((address) => {
    const pool = state.services?.allocations.get(address)?.pool ?? '';
    return places.failedLinks(address, pool).map(
      (name): HolderAlarm => ({
        code: 'service-link-down',
        subject: `${name} of ${pool}`,
        message:
          `interface ${name} is down, so its clients cannot reach ` +
          `the VIPs of pool ${pool} on this host`,
      }),
    );
  });
  return [...new Map(alarms.map((it) => [it.subject, it])).values()].slice(0, MAX_ALARMS);
}
