/**
 * The *service proxy* forwards a Service's packets to its pods. It is usually kube-proxy. This file
 * raises the alarms for the problems that arise with another proxy, such as Cilium. Pure.
 */
import type { Alarm } from '../../base/alarm.ts';
import { count } from '../../base/words.ts';
import { firstAddresses } from '../../cluster/spec/pools.ts';
import { nodeStateOf } from '../../cluster/state/kubernetes.ts';
import { type ClusterState, memberById } from '../../cluster/state/state.ts';
import type { NodeId } from '../../raft/types.ts';
import type { PoolInterfaces } from './pool-interfaces.ts';
import type { ProxyKind } from './proxy-watch.ts';

export interface ProxyFacts {
  readonly state: ClusterState;
  readonly selfId: NodeId;
  /** Which service proxy runs on this host; undefined until the first probe. */
  readonly kind: ProxyKind | undefined;
  /** If the proxy is Cilium and the agent cannot list its connections, the reason. */
  readonly whyUnreadable: string | null;
  readonly places: () => Pick<PoolInterfaces, 'place' | 'links'>;
  /**
   * Whether an eBPF program other than Holdfast's handles the packets that arrive on the interface.
   */
  readonly hasForeignProgram: (link: string) => boolean;
}

export function proxyAlarms(
  facts: ProxyFacts,
): readonly Alarm<'cordon-keeps-vips' | 'cilium-device-missing' | 'cilium-table-unreadable'>[] {
  if (facts.kind === undefined || facts.kind === 'kube-proxy') return [];
  if (facts.kind === 'unknown') return keptVips(facts);
  const unlisted = facts.whyUnreadable === null ? [] : [...keptVips(facts), unreadableTable(facts)];
  return [...unlisted, ...missingDevices(facts)];
}

function unreadableTable(facts: ProxyFacts): Alarm<'cilium-table-unreadable'> {
  const name = memberById(facts.state, facts.selfId)?.name ?? facts.selfId;
  const message =
    `${name} cannot list Cilium's connections, so a restart of the agents can reset connections ` +
    `to Services: ${facts.whyUnreadable}`;
  return { code: 'cilium-table-unreadable', subject: name, message };
}

/**
 * VIPs normally leave a cordoned Node before it reboots. They stay if the agent cannot list the
 * proxy's connections, because the move might reset some. The alarm tells the operator so.
 */
function keptVips({ state, selfId, kind }: ProxyFacts): Alarm<'cordon-keeps-vips'>[] {
  const { kubernetes, services } = state;
  if (services === undefined || nodeStateOf(kubernetes, selfId) !== 'cordoned') return [];
  const hasSuccessor = services.nodeIds.some((id) => nodeStateOf(kubernetes, id) !== 'cordoned');
  const held = [...services.assignments.values()].filter(
    (it) => it.owner === selfId && !it.revoked,
  );
  if (!hasSuccessor || held.length === 0) return [];
  const name = memberById(state, selfId)?.name ?? selfId;
  const why =
    kind === 'cilium'
      ? "its agent cannot list Cilium's connections"
      : "kube-proxy's metrics do not answer at 127.0.0.1:10249";
  const message =
    `${name} is cordoned but keeps ${count(held.length, 'Service VIP')}: ${why}, so a move ` +
    'might reset connections';
  return [{ code: 'cordon-keeps-vips', subject: name, message }];
}

/**
 * Cilium attaches no program to an interface without addresses or routes, unless its `devices`
 * setting names the interface. Packets for a VIP on such an interface arrive, but never reach a
 * pod.
 */
function missingDevices(facts: ProxyFacts): Alarm<'cilium-device-missing'>[] {
  const { state, hasForeignProgram } = facts;
  const places = facts.places();
  const uplink = places.links.find(({ defaultRouteOf }) => defaultRouteOf.length > 0)?.name;
  const names = (state.spec.pools ?? []).flatMap((pool) =>
    firstAddresses(pool)
      .map((address) => places.place(address, pool.name))
      .flatMap((place) => (place.problem === null && !place.isRouted && place.interface) || []),
  );
  const others = [...new Set(names)].filter((name) => name !== uplink);
  // If even the default route's interface has no program, Cilium is still starting, or leaves
  // Services to kube-proxy. A missing program on another interface then means nothing.
  if (uplink === undefined || others.length === 0 || !hasForeignProgram(uplink)) return [];
  return others
    .filter((name) => !hasForeignProgram(name))
    .map((name) => ({
      code: 'cilium-device-missing',
      subject: name,
      message: `Cilium has no program on ${name}, so it does not forward the Service VIPs there`,
    }));
}
