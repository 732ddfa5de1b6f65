/**
 * Compares the interfaces on which the agent will place the VIPs on this host with those on which
 * keepalived has them.
 */

import { ipFamily } from '../../base/ip.ts';
import { manualPath } from '../../base/manual.ts';
import type { Spec } from '../../cluster/spec/spec.ts';
import { readAgentConfigIfThere } from '../../config/agent-file.ts';
import { hostLinks } from '../../prepare/host.ts';
import { type PlacedVip, placeVips } from '../../vip/agent/placement.ts';
import { isNear } from '../../vip/interface-choice.ts';
import type { Link, VipPlacement } from '../../vip/ports.ts';
import type { VrrpInstance } from '../keepalived.ts';
import type { KubeVip } from '../kube-vip.ts';
import { blocker, type Remark } from '../source.ts';
import { type MigrationDeps, refusal } from './deps.ts';

export interface Interfaces {
  readonly placements: readonly VipPlacement[];
  readonly remarks: readonly Remark[];
}

export async function inspectInterfaces(
  { clock, paths }: MigrationDeps,
  { vips }: Spec,
  instances: readonly VrrpInstance[],
): Promise<Interfaces> {
  const moving = new Set(vips.map(({ address }) => address));
  // The agent chooses a VIP's interface by the subnets of the host's addresses. Leave out the VIPs
  // that keepalived has put on the interfaces, because those addresses disappear when keepalived
  // stops.
  const links = hostLinks(clock).map((link) => {
    return { ...link, addresses: link.addresses.filter(({ address }) => !moving.has(address)) };
  });
  const config = await readAgentConfigIfThere(paths.config);
  const local = config ?? { interface: null, interfaces: {} };
  const placements = placeVips(vips, links, local).map(usable);
  return { placements, remarks: interfaceFindings(instances, placements, links) };
}

function usable({ address, interface: name, problem }: PlacedVip): VipPlacement {
  if (name !== null && problem === null) return { address, interface: name };
  throw refusal(
    `this host cannot hold ${address}: ${problem}`,
    `set \`interfaces\` in agent.yaml on each member; see ${manualPath('guides/vips.md')}`,
  );
}

export function kubeVipFindings(
  kubeVip: KubeVip | null,
  placements: readonly VipPlacement[],
): readonly Remark[] {
  const from = kubeVip?.interface && kubeVip.installation?.settings.get('vip_interface');
  if (!from) return [];
  return placements
    .filter((each) => each.interface !== from.text)
    .map(({ address, interface: to }) =>
      blocker(from, address, `moves from ${from.text} to ${to}: set interfaces in agent.yaml`),
    );
}

export function interfaceFindings(
  instances: readonly VrrpInstance[],
  placements: readonly VipPlacement[],
  links: readonly Pick<Link, 'addresses'>[],
): readonly Remark[] {
  const chosen = new Map(placements.map((each) => [each.address, each.interface]));
  return instances.flatMap((instance) =>
    [...instance.addresses, ...instance.excluded].flatMap(({ address, prefixLength, ...old }) => {
      const [from, to] = [old.interface ?? instance.interface, chosen.get(address)];
      const isHostRoute = prefixLength === (ipFamily(address) === 4 ? 32 : 128);
      const reasons: string[] = [];
      if (from !== to) reasons.push(`moves from ${from} to ${to}: set interfaces in agent.yaml`);
      if (!isHostRoute && !links.some((link) => isNear(address, link))) {
        reasons.push(`the route to its /${prefixLength} subnet disappears: add it to the hosts`);
      }
      return reasons.map((why) => blocker(instance, address, why));
    }),
  );
}
