/** Renders Services, pools and holders for a terminal. Pure. */
import { abridged } from '../base/words.ts';
import { table } from '../cli-common/table.ts';
import { connectionsText } from '../cluster/status/counts.ts';
import type { ServicesStatus, ServiceVipStatus } from '../cluster/status/document.ts';
import { servicesSummary } from '../cluster/status/words.ts';

/**
 * The section on Services in `status`. It lists only the first few VIPs, so that it stays short
 * however many Services there are.
 */
export function servicesText(services: ServicesStatus): string {
  const { vips, vipCount } = services;
  const omitted = vipCount - vips.length;
  return [
    `${servicesSummary(services).join('\n')}\n`,
    vips.length === 0 ? '' : serviceTable(vips),
    omitted === 0 ? '' : `… and ${omitted} more: \`holdfast service list\`\n`,
  ].join('');
}

/**
 * A table of the nodes that share the connections of each VIP with the option `spread`. It begins
 * with an empty line. The text is empty if there is no such VIP.
 */
export function spreadTable(vips: readonly ServiceVipStatus[]): string {
  const rows = vips.flatMap(({ address, spread = [] }) =>
    spread.map((it) => [address, it.name, `${it.endpoints}`, connectionsText(it), it.reason]),
  );
  const header = ['spread vip', 'node', 'endpoints', 'connections', 'left out because'];
  return rows.length === 0 ? '' : `\n${table(header, rows)}`;
}

/** @param shown the most Services and ports to name for one address */
export function serviceTable(vips: readonly ServiceVipStatus[], shown = 2): string {
  return table(
    ['service', 'vip', 'ports', 'pool', 'policy', 'holder', 'reason'],
    vips.map((vip) => [
      abridged(vip.services, shown),
      vip.address,
      abridged(vip.ports, shown),
      vip.pool,
      vip.policy,
      vip.holder ?? '',
      vip.reason,
    ]),
  );
}
