/** Explains what a service proxy other than kube-proxy keeps this host from doing. Pure. */
import type { Alarm } from '../../base/alarm.ts';
import { count } from '../../base/words.ts';
import { firstAddresses } from '../../cluster/spec/pools.ts';
import { nodeStateOf } from '../../cluster/state/kubernetes.ts';
import { type ClusterState, memberById } from '../../cluster/state/state.ts';
import type { NodeId } from '../../raft/types.ts';
import type { PoolPlaces } from './pool-places.ts';
import type { ProxyKind } from './proxy-watch.ts';

export interface ProxyFacts {
  readonly state: ClusterState;
  readonly selfId: NodeId;
  /** Undefined until it has been probed. */
  readonly kind: ProxyKind | undefined;
  readonly places: () => Pick<PoolPlaces, 'place' | 'links'>;
  /** Whether another program than Holdfast's runs at the interface's ingress. */
  readonly hasForeignProgram: (link: string) => boolean;
}

export function proxyAlarms(
  facts: ProxyFacts,
): readonly Alarm<'cordon-keeps-vips' | 'cilium-device-missing'>[] {
  if (facts.kind === undefined || facts.kind === 'kube-proxy') return [];
  return [...keptVips(facts), ...(facts.kind === 'cilium' ? missingDevices(facts) : [])];
}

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
      ? "Cilium's connections are not in the conntrack table"
      : "kube-proxy's metrics do not answer at 127.0.0.1:10249";
  const message =
    `${name} is cordoned but keeps ${count(held.length, 'Service VIP')}: ${why}, so a move ` +
    'might reset connections';
  return [{ code: 'cordon-keeps-vips', subject: name, message }];
}

/** Cilium skips an interface without addresses or routes, unless its `devices` names it. */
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
  // Without a program on the uplink, Cilium is starting, or leaves Services to kube-proxy.
  if (uplink === undefined || others.length === 0 || !hasForeignProgram(uplink)) return [];
  return others
    .filter((name) => !hasForeignProgram(name))
    .map((name) => ({
      code: 'cilium-device-missing',
      subject: name,
      message: `Cilium has no program on ${name}, so it does not forward the Service VIPs there`,
    }));
}
