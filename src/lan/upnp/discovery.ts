/** Finds the UPnP gateway of one interface by SSDP. */
import { createSocket } from 'node:dgram';
import { once } from 'node:events';
import { type Clock, type Millis, sleep } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import { isNear } from '../../vip/interface-choice.ts';
import type { Link } from '../../vip/ports.ts';
import { ipv4Subnets } from '../links.ts';
import { Gateway } from './gateway.ts';
import { locationOf, searchRequest, ssdpGroup } from './messages.ts';

const SEARCHES = 3;
const WAIT_MS: Millis = 1_100;
const MAX_DEVICES = 4;

/** @param router the next hop of the interface's default route, which is preferred */
export async function findGateway(
  clock: Clock,
  link: Link,
  router: string | null,
): Promise<Gateway> {
  const locations = await search(clock, link, router);
  const preferred = locations.filter(({ hostname }) => hostname === router);
  let failure = `no UPnP gateway replied on ${link.name}; check the router and the host firewall`;
  for (const location of preferred.length > 0 ? preferred : locations) {
    try {
      return await Gateway.at(location);
    } catch (error) {
      failure = `cannot use the gateway ${location.hostname}: ${describeError(error)}`;
    }
  }
  throw new Error(failure);
}

async function search(clock: Clock, link: Link, router: string | null): Promise<URL[]> {
  const [own] = ipv4Subnets(link);
  if (own === undefined) throw new Error(`${link.name} has no IPv4 address`);
  const found = new Map<string, URL>();
  const socket = createSocket('udp4', (reply, { address }) => {
    const isNeighbor =
      isNear(address, link) && !link.addresses.some((it) => it.address === address);
    if (!isNeighbor || (found.size >= MAX_DEVICES && address !== router)) return;
    const location = locationOf(reply, address);
    if (location !== null) found.set(address, location);
  });
  try {
    await once(socket.bind(0, own.address), 'listening');
    // Socket errors are ignored. A search that could not be sent fails for lack of a reply.
    socket.on('error', () => undefined);
    socket.setMulticastInterface(own.address);
    for (let round = 0; round < SEARCHES && found.size === 0; round++) {
      socket.send(searchRequest, ssdpGroup.port, ssdpGroup.address);
      await sleep(clock, WAIT_MS);
    }
    return [...found.values()];
  } finally {
    socket.close();
  }
}
