/** The alarms that `status` shows about the Service VIPs that this host holds. Pure. */
import type { Alarm } from '../../base/alarm.ts';
import { ipFamily } from '../../base/ip.ts';
import { gatewaysOf } from '../../cluster/spec/pool-gateway.ts';
import {
  firstAddresses,
  poolContains,
  poolOverlapsSubnet,
  subnetOf,
} from '../../cluster/spec/pools.ts';
import type { PoolSpec } from '../../cluster/spec/spec.ts';
import type { ClusterState } from '../../cluster/state/state.ts';
import { isNear } from '../../vip/interface-choice.ts';
import type { PoolInterfaces } from './pool-interfaces.ts';

/** The most alarms of one kind. A single cause can affect hundreds of VIPs. */
const MAX_ALARMS = 5;

export type HolderAlarm = Alarm<
  'service-vip-conflict' | 'service-link-down' | 'service-off-network' | 'service-egress-failing'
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
  return [...conflictAlarms(facts), ...linkAlarms(facts), ...offNetworkAlarms(facts), ...egress];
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

/**
 * Suppose that a pool moves from eth0 to eth1, and gets a range of eth1's subnet. Its Services
 * retain their addresses, which this host now announces on eth1, where no client asks for them. A
 * router may still bring them to that link, so the host goes on holding them. If the alarm's
 * subject names the subnet, the controller renumbers the Services that accept another address
 * (cluster/status/unserved.ts). Otherwise the operator must decide.
 */
function offNetworkAlarms({ state, places, held }: AlarmFacts): readonly HolderAlarm[] {
  const alarms = new Map<string, HolderAlarm>();
  for (const address of held()) {
    const vip = state.services?.allocations.get(address);
    const pool = vip?.retainedFor && state.spec.pools?.find(({ name }) => name === vip.pool);
    if (!pool || places === null || pool.dhcp) continue;
    const subnet = subnetAround(address, pool, places);
    // The pool's own range or gateway shows that the pool is still on that subnet.
    const addresses = [...pool.addresses, ...gatewaysOf(pool).map((it) => it.address)];
    if (poolOverlapsSubnet({ addresses }, subnet) || isAnswered(address, pool, places)) continue;
    const subject = isStranded(address, pool, places) ? `${subnet} of ${pool.name}` : pool.name;
    const message = `pool ${pool.name} has left ${subnet}, so clients may not reach ${address}`;
    alarms.set(subject, { code: 'service-off-network', subject, message });
  }
  return [...alarms.values()].slice(0, MAX_ALARMS);
}

/**
 * Whether the pool's link is known not to be where the address belongs: the address is in another
 * link's subnet, or the pool's ranges are in the subnets of its link or gateway. If a pool relies
 * on routers or on a link without addresses, its old range may work, and its new one be the slip.
 */
function isStranded(address: string, pool: PoolSpec, places: PoolInterfaces): boolean {
  if (pool.announce !== undefined) return false;
  if (places.links.some((it) => it.mac !== null && isNear(address, it))) return true;
  const addresses = gatewaysOf(pool).map((it) => subnetAround(it.address, pool, places));
  const isOnLink = (it: string): boolean =>
    isAnswered(it, pool, places) || poolContains({ addresses }, it);
  const ranges = firstAddresses(pool).filter((it) => ipFamily(it) === ipFamily(address));
  return ranges.length > 0 && ranges.every(isOnLink);
}

/**
 * Whether this host answers ARP or NDP for the address on a link of the address's subnet. A routed
 * address needs that only if the host has such a link.
 */
function isAnswered(address: string, pool: PoolSpec, places: PoolInterfaces): boolean {
  const near = places.links.filter((it) => it.mac !== null && isNear(address, it));
  if (near.length === 0) return pool.announce !== undefined;
  const { interface: own, isRouted } = places.place(address, pool.name);
  const others = places.otherLinks(address, pool.name).map(({ name }) => name);
  const names = [own, ...others, ...places.failedLinks(address, pool.name)];
  return (!isRouted || pool.arp === true) && near.some(({ name }) => names.includes(name));
}

/** The address's subnet by this host's links or the pool's gateway, or else its /24 or /64. */
function subnetAround(address: string, pool: PoolSpec, places: PoolInterfaces): string {
  const own = places.links.flatMap(({ mac, addresses }) => (mac === null ? [] : addresses));
  const known = [...own, ...gatewaysOf(pool)]
    .flatMap((it) => (it.prefixLength && subnetOf(it.address, it.prefixLength)) || [])
    .find((subnet) => poolContains({ addresses: [subnet] }, address));
  return known ?? subnetOf(address, address.includes(':') ? 64 : 24) ?? address;
}
