/**
 * Uses nftables to redirect connections for VIP:port to the port of a proxy on this host. The code
 * calls this *steering*. The redirection happens before the kernel looks for a listening socket, so
 * the proxy gets these connections even if an API server listens on the VIP's port on all
 * addresses. The rules have a table of their own, which is always replaced as a whole.
 *
 * The rules are installed on every member and match only on the holder (`fib daddr type local`), so
 * no rule changes when a VIP moves. Only the port is translated, so the proxy still sees which VIP
 * a connection was for.
 */
import { hostPort, ipFamily } from '../../base/ip.ts';
import type { Redirect, Steering } from '../../lb/ports.ts';
import { replaceTable, TABLE } from './nft.ts';
import { keepTable, type TableScript } from './table-keeper.ts';

/**
 * The redirection runs before `dstnat` (-100), where kube-proxy and others translate, because only
 * a connection's first translation takes effect.
 */
const NAT_PRIORITY = -110;
/**
 * Our filter chain runs before the host's own firewall, which has priority 0. A packet that our
 * chain drops stays dropped, even if that firewall would accept it.
 */
const FILTER_PRIORITY = -10;

/** Creates the nftables implementation of steering, for the caller's network namespace. */
export function createNftSteering(): Steering {
  const keep = keepTable('inet', TABLE);
  return { set: (redirects) => keep(scriptOf(redirects)), clear: () => keep(null) };
}

function scriptOf(redirects: readonly Redirect[]): TableScript | null {
  if (redirects.length === 0) return null;
  const ruleCount = 2 * redirects.length + proxyMatches(redirects).length;
  return { text: replaceTable('inet', steeringRules(redirects)), ruleCount };
}

function proxyMatches(redirects: readonly Redirect[]): readonly string[] {
  return [...new Set(redirects.map(({ protocol, toPort }) => `${protocol} dport ${toPort}`))];
}

/** The body of the table for these redirects; empty for none. */
export function steeringRules(redirects: readonly Redirect[]): string {
  if (redirects.length === 0) return '';
  const translate = redirects.map(({ address, port, protocol, toPort }) => {
    const family = ipFamily(address) === 4 ? 'ip' : 'ip6';
    const match = `${family} daddr ${address} ${protocol} dport ${port}`;
    // Only the port changes, but nft 0.9.8 requires an address, so the VIP is repeated.
    return `    ${match} fib daddr type local dnat ${family} to ${hostPort(address, toPort)}\n`;
  });
  // Only redirected connections may reach the proxies' own ports.
  const protect = proxyMatches(redirects).map(
    (match) => `    ${match} ct state new ct status & dnat != dnat drop\n`,
  );
  return `  chain arriving {
    type nat hook prerouting priority ${NAT_PRIORITY}; policy accept;
${translate.join('')}  }
  chain leaving {
    type nat hook output priority ${NAT_PRIORITY}; policy accept;
${translate.join('')}  }
  chain unasked {
    type filter hook input priority ${FILTER_PRIORITY}; policy accept;
${protect.join('')}  }
`;
}
