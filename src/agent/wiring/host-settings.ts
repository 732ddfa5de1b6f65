/** Connects the periodic check of this host's settings to the kernel. */
import { hostOf } from '../../cluster/assign.ts';
import type { HostSettings } from '../../cluster/findings/host-settings.ts';
import { firstAddresses } from '../../cluster/spec/pools.ts';
import { bridgeBeforePods } from '../../linux/host/bridge-filter.ts';
import { conntrackUsage, linkSysctl } from '../../linux/host/inspection.ts';
import { hasKubeIpvsDevice } from '../../linux/ipvs/kube-proxy.ts';
import { reversePathProblems } from '../../services/probe/reverse-path.ts';
import { inTunnel, type Tunnel } from '../../vip/interface-choice.ts';
import type { Components } from './components.ts';

export function wireHostSettings(c: Components): HostSettings {
  const state = () => c.node.view().state;
  const places = () => c.member.serviceVips.places();
  return {
    holdsControlPlaneVip: () => state().spec.vips.some(({ address }) => c.vips.holds(address)),
    heldServiceVips: () => c.member.serviceVips.held(),
    linkOf: ({ address, pool }) => {
      const place = places().place(address, pool);
      return place.isRouted ? null : place.interface;
    },
    serviceProblems: () => c.member.serviceVips.problems(),
    hasKubeIpvsDevice,
    leftoverIpvsAddresses: () => {
      if (!c.member.proxyWatch.hasLeftIpvsMode()) return null;
      const device = c.table.links().find(({ name }) => name === 'kube-ipvs0');
      return device?.addresses.map(({ address }) => address) ?? [];
    },
    sysctl: (link, name) => linkSysctl('ipv4', link, name),
    conntrack: conntrackUsage,
    reversePath: () =>
      reversePathProblems(state(), places(), (link) => linkSysctl('ipv4', link, 'rp_filter')),
    tunnels: () => [
      ...c.vips
        .placed()
        .flatMap(({ address, tunnel }) =>
          tunnel ? { address, ...described(`the VIP ${address}`, tunnel) } : [],
        ),
      ...(state().spec.pools ?? []).flatMap((pool) => {
        const placed = firstAddresses(pool).map((it) => places().place(it, pool.name));
        const tunnel = placed.find((it) => it.tunnel)?.tunnel;
        return tunnel ? { pool, ...described(`the pool ${pool.name}`, tunnel) } : [];
      }),
    ],
    podBridge: () => {
      // A bridge on this host may drop the traffic for other nodes' pods. Finding that out means
      // reading the routing table, which is large on a Kubernetes node. So the table is read only
      // if the interface with this member's address may be a bridge, which means that it sits on
      // top of other interfaces.
      const nodes = state().members.map(({ address }) => hostOf(address));
      const mayBeBridged = places().links.some(
        ({ carriers, addresses }) =>
          carriers.length > 0 && addresses.some(({ address }) => nodes.includes(address)),
      );
      return mayBeBridged ? bridgeBeforePods(nodes) : null;
    },
  };
}

function described(what: string, tunnel: Tunnel): { message: string; isWide: boolean } {
  return { message: inTunnel(what, tunnel), isWide: tunnel.isWide };
}
