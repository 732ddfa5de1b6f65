/** Wires the check of kube-proxy's pod range. */
import { hostOf } from '../../cluster/assign.ts';
import { findVip } from '../../cluster/spec/vip-index.ts';
import { memberById } from '../../cluster/state/state.ts';
import { vipsWithServices } from '../../cluster/state/vip-services.ts';
import { parseProxySettings } from '../../services/avoidance/proxy-settings.ts';
import { PodRange } from '../../services/holder/pod-range.ts';
import { httpGet, readProxyConfig } from '../../services/holder/proxy-probes.ts';
import type { Components } from './components.ts';

export function wirePodRange(c: Components): PodRange {
  const ownAddress = (): string => {
    const { state, selfId } = c.node.view();
    const host = hostOf(memberById(state, selfId)?.address ?? '');
    return c.addresses.ipOf(host) ?? host;
  };
  return new PodRange({
    clock: c.deps.clock,
    ownAddress,
    held: () => {
      const { state } = c.node.view();
      const { serviceVips, proxyWatch } = c.member;
      if (proxyWatch.kind() === undefined || proxyWatch.kind() === 'cilium') return [];
      return [
        ...serviceVips.held().flatMap((address) => state.services?.allocations.get(address) ?? []),
        ...vipsWithServices(state).filter(({ address }) => c.vips.holds(address)),
      ];
    },
    places: () => c.member.serviceVips.places(),
    isAnnounced: (address) =>
      findVip(c.node.view().state.spec.vips, address)?.announce !== undefined,
    readSettings: async () =>
      parseProxySettings(await readProxyConfig(httpGet, ownAddress()), ownAddress()),
    endpointMap: () => c.services.kubernetes.deadNodes.endpointMap,
  });
}
