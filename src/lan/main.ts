/** Entry point of the LAN client, the child of the leader's agent that speaks DHCP and UPnP. */

import { type Millis, sleep, systemClock, within } from '../base/clock.ts';
import { createAddressTable } from '../linux/netlink/address-table.ts';
import { openDhcpSocket } from '../linux/packets/dhcp-socket.ts';
import { createPacketLink } from '../linux/packets/packet-link.ts';
import { dropOomProtection, ignoreStopSignals, parentChannel } from '../process/parent.ts';
import { probeCodec } from '../vip/frames.ts';
import type { Link } from '../vip/ports.ts';
import { nextChange } from './changes.ts';
import { DhcpClient } from './dhcp/client.ts';
import { Leases } from './dhcp/leases.ts';
import { requireLink, selectorOf } from './links.ts';
import type { FromLanClient, LanConfig, ToLanClient } from './protocol.ts';
import { findGateway } from './upnp/discovery.ts';
import { Mappings } from './upnp/mappings.ts';

/**
 * The pause after each round of the main loop. It bounds the rate of Raft entries, and of requests
 * to DHCP servers and gateways.
 */
const PAUSE_MS: Millis = 50;
const TICK_MS: Millis = 1_000;

const parent = parentChannel<ToLanClient, FromLanClient>();

async function main(): Promise<never> {
  const clock = systemClock();
  const table = createAddressTable(clock);
  let config: LanConfig;
  let changed = Promise.withResolvers<void>();
  let done = Promise.withResolvers<void>();
  parent.onMessage((message) => {
    if (message.kind === 'config') config = message.config;
    (message.kind === 'config' ? changed : done).resolve();
  });
  parent.send({ kind: 'heartbeat', isIdle: false });
  await changed.promise;

  const linkOf = (wanted: Parameters<typeof selectorOf>[0]): Link => {
    const links = table.links();
    return requireLink(links, selectorOf(wanted, config, links), wanted.address);
  };
  const deps = { clock, config: () => config, onChange: () => changed.resolve() };
  const ports = { clock, open: openDhcpSocket, arp: createPacketLink(clock, probeCodec) };
  const leases = new Leases({
    ...deps,
    connect: (request) =>
      new DhcpClient(ports, linkOf(request), request.clientId, request.hostname),
  });
  const mappings = new Mappings({
    ...deps,
    linkOf: ({ address, pool }) => {
      const named = config.pools.find(({ name }) => name === pool)?.interface ?? '';
      return linkOf({ address, pool, interface: named });
    },
    findGateway: (link) =>
      findGateway(clock, link, table.defaultRoute(4, link.name)?.gateway ?? null),
  });

  for (;;) {
    changed = Promise.withResolvers();
    leases.step();
    mappings.step();
    const actual = { leases: leases.records(), mappings: mappings.records() };
    const change = nextChange(deps.config().committed, actual);
    if (change === null) parent.send({ kind: 'heartbeat', isIdle: leases.isIdle });
    else {
      done = Promise.withResolvers();
      parent.send({ kind: 'change', change });
      await done.promise;
    }
    await sleep(clock, PAUSE_MS);
    await within(clock, TICK_MS, changed.promise);
  }
}

process.on('disconnect', () => process.exit(0));
ignoreStopSignals();
dropOomProtection();
await main();
