/**
 * Redirects this host's connections to a VIP to a loopback listener. The dedicated table sees only
 * locally generated packets.
 */
import { ipFamily } from '../../base/ip.ts';
import { runTool } from '../process/tool.ts';

const TABLE = 'holdfast_local';
/** Before kube-proxy and others translate (dstnat, -100). */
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

/** @throws OperatingError where nft is missing or refuses */
export async function catchVips(ports: readonly CaughtPort[]): Promise<void> {
  // As an argument: nftables 0.9.8 cannot read standard input from Node's pipes.
  await runTool('nft', [caughtVipRules(ports)]);
}

/**
 * Removes the redirection; idempotent. It uses netlink instead of nft, which may be missing or
 * fail: a redirection that outlived its listener would refuse the kubelet's connections.
 */
export async function releaseVips(): Promise<void> {
  // Imported only here, because it loads native code, which is not available on Windows and which
  // the local proxy does not need while it runs.
  const { deleteTable } = await import('./removal.ts');
  deleteTable('inet', TABLE);
}
