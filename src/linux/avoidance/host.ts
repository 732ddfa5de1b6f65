/** What every agent needs of this directory. The rest is loaded when a node dies. */
import { hasKubeIpvsDevice } from '../ipvs/kube-proxy.ts';
import { interfaceIndex } from '../libc.ts';
import { hasLegacyTable } from '../nftables/legacy-tables.ts';
import { hasChain, nftSync, querySocket, removeTable, tableExists } from '../nftables/nft.ts';
import { AVOID_TABLE } from './rules.ts';

/** Removes any agent's tables. Returns descriptions of what was removed. */
export function removeAvoidance(): string[] {
  return (['netdev', 'inet'] as const)
    .filter((family) => tableExists(family, AVOID_TABLE))
    .map((family) => {
      nftSync(removeTable(family, AVOID_TABLE));
      return `nft table ${family} ${AVOID_TABLE}`;
    });
}

/** Why dropping a packet would not make this host's service proxy choose again, or null. */
export function proxyProblem(): string | null {
  // kube-router binds the addresses of its IPVS services to the second device.
  if (hasKubeIpvsDevice() || interfaceIndex('kube-dummy-if') !== 0)
    return 'the service proxy uses IPVS';
  const hasRules =
    (['ip', 'ip6'] as const).some(
      (family) =>
        tableExists(family, 'kube-proxy') ||
        hasChain(querySocket(), family, 'nat', 'KUBE-SERVICES'),
    ) || hasLegacyTable('nat');
  return hasRules ? null : 'kube-proxy has no iptables or nftables rules';
}
