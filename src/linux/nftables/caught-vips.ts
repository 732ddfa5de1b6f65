/**
 * Redirects the connections that this host's processes open to a VIP, so that they reach the local
 * proxy's listener on loopback instead. The rules have an nftables table of their own, which sees
 * only packets that this host generates.
 */
import { ipFamily } from '../../base/ip.ts';
import { runTool } from '../process/tool.ts';

const TABLE = 'holdfast_local';
/** The redirection must run before the DNAT of kube-proxy and others, which has priority -100. */
const PRIORITY = -150;

export interface CaughtPort {
  readonly port: number;
  readonly vips: readonly string[];
}

const removal = `add table inet ${TABLE}\ndelete table inet ${TABLE}\n`;

/** The whole table as a script, which replaces what was there. */
function caughtVipRules(ports: readonly CaughtPort[]): string {
  const rules = ports.flatMap(({ port, vips }) =>
    vips.map((vip) => {
      const family = ipFamily(vip) === 6 ? 'ip6' : 'ip';
      return `    ${family} daddr ${vip} tcp dport ${port} redirect to :${port}\n`;
    }),
  );
  return (
    `${removal}table inet ${TABLE} {\n  chain output {\n` +
    `    type nat hook output priority ${PRIORITY};\n${rules.join('')}  }\n}\n`
  );
}

/**
 * Installs the redirection for these ports and their VIPs.
 *
 * @throws OperatingError if nft is missing or rejects the rules
 */
export async function catchVips(ports: readonly CaughtPort[]): Promise<void> {
  // The script is passed as an argument, because nftables 0.9.8 cannot read its standard input from
  // Node's pipes.
  await runTool('nft', [caughtVipRules(ports)]);
}

/**
 * Removes the redirection. Idempotent. This must work even if nft is missing or fails, so it uses
 * netlink directly. If the redirection stayed after its listener had closed, the kubelet's
 * connections to the VIP would be refused.
 */
export async function releaseVips(): Promise<void> {
  // Imported only here, because it loads native code, which is not available on Windows and which
  // the local proxy does not need while it runs.
  const { deleteTable } = await import('./removal.ts');
  deleteTable('inet', TABLE);
}
