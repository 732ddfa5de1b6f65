/** What every agent needs of this directory. The rest is loaded when a node dies. */

import { hasKubeIpvsDevice } from '../ipvs/kube-proxy.ts';
import { interfaceIndex } from '../libc.ts';
import { hasLegacyTable } from '../nftables/legacy-tables.ts';
import { hasChain, querySocket, tableExists } from '../nftables/nft.ts';
import { deleteTable } from '../nftables/removal.ts';
import { endRecorded } from './redirected.ts';
import { AVOID_TABLE } from './rules.ts';

/** Removes the table, and the netdev table of 0.7.0. Returns descriptions of what was removed. */
export function removeAvoidance(): string[] {
  endRecorded();
  return [...deleteTable('netdev', AVOID_TABLE), ...deleteTable('inet', AVOID_TABLE)];
}

/** What translates the addresses of Services on this host. */
export function proxyKind(): { kind: 'rules' | 'ipvs' | 'none'; hasCilium: boolean } {
  const hasCilium = interfaceIndex('cilium_host') !== 0;
  if (hasKubeIpvsDevice()) return { kind: 'ipvs', hasCilium };
  // kube-router, which has NAT rules too, binds the addresses of its IPVS services to this device.
  if (interfaceIndex('kube-dummy-if') !== 0) return { kind: 'none', hasCilium };
  const hasRules =
    (['ip', 'ip6'] as const).some(
      (family) =>
        tableExists(family, 'kube-proxy') ||
        hasChain(querySocket(), family, 'nat', 'KUBE-SERVICES'),
    ) || hasLegacyTable('nat');
  return { kind: hasRules ? 'rules' : 'none', hasCilium };
}
