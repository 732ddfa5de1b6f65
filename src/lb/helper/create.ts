/** Wires up the forwarder of one nftables table, or of IPVS and its table. */

import type { Clock } from '../../base/clock.ts';
import { ipFamily } from '../../base/ip.ts';
import { inSlices } from '../../base/slices.ts';
import type { HostForwarding } from '../../linux/host/ip-forwarding.ts';
import { IpvsForwarder } from '../../linux/ipvs/forwarder.ts';
import { IPVS_TABLE } from '../../linux/ipvs/rules.ts';
import { turnOnSettings } from '../../linux/ipvs/settings.ts';
import { NftForwarder } from '../../linux/nftables/forwarder.ts';
import { FORWARD_TABLE } from '../../linux/nftables/forwarding-rules.ts';
import { unwatchTable, watchTable } from '../../linux/nftables/watched-tables.ts';
import { RELAY_TABLE, relayTable } from '../../linux/relay/rules.ts';
import { entryPath } from '../../process/entries.ts';
import { processHost } from '../../process/process-host.ts';
import { slotsOf } from '../kernel/slots.ts';
import { OffloadedForwarder } from './offloaded.ts';
import type { TableName } from './protocol.ts';

const TABLES: Readonly<Record<TableName, string>> = {
  forward: FORWARD_TABLE,
  relay: RELAY_TABLE,
  ipvs: IPVS_TABLE,
};

export function createTableForwarder(
  table: TableName,
  clock: Clock,
  host: HostForwarding,
): OffloadedForwarder {
  const forwarder: OffloadedForwarder = new OffloadedForwarder({
    clock,
    table,
    local:
      table === 'ipvs'
        ? new IpvsForwarder()
        : new NftForwarder(slotsOf, table === 'relay' ? relayTable : undefined),
    helpers: processHost(entryPath('nftables')),
    prepareHost: async (plans) => {
      const ipv4 = plans.filter(({ address }) => ipFamily(address) === 4);
      await inSlices(clock, host.stopRedirects(ipv4));
      if (table === 'ipvs' && plans.length > 0) turnOnSettings();
    },
    onPlans: (plans) => {
      // A firewall reload can bring back an outdated copy of a table. While a table is in use, the
      // load balancer notices that. Otherwise linux/nftables/watched-tables.ts must watch it. The
      // relay's table is always watched, because it keeps plans for open connections after its last
      // frontend has left the relay, when the load balancer no longer checks it.
      if (plans.length > 0 && table !== 'relay') unwatchTable('inet', TABLES[table]);
      else watchTable('inet', TABLES[table], () => forwarder.set(plans));
    },
  });
  return forwarder;
}
