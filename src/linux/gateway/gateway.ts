/**
 * Sets up this host for pools that have their own gateway: the packet marks that identify a pool's
 * traffic, the routing rules that send it through the gateway, and the sysctls that this needs.
 */

import { existsSync } from 'node:fs';
import { describeError, errorCode } from '../../base/errors.ts';
import type { GatewayKernel, GatewayRoute, RouteFacts } from '../../vip/gateway.ts';
import { setLooseRpFilter } from '../host/reverse-path.ts';
import { changeSetting, readSetting } from '../host/sysctls.ts';
import { confirmNeighbor, neighborState, resolveNeighbor } from '../netlink/neighbors.ts';
import { NETLINK_ROUTE } from '../netlink/rtnetlink.ts';
import { NetlinkSocket } from '../netlink/socket.ts';
import { nftPatiently } from '../nftables/nft.ts';
import { deleteTable } from '../nftables/removal.ts';
import { keepTable } from '../nftables/table-keeper.ts';
import { setPolicyRouting } from './policy-routing.ts';
import { GATEWAY_TABLE, gatewayScript } from './rules.ts';

const tableFamilies = ['inet', 'arp'] as const;

/** Removes any agent's rules. Returns descriptions of what was removed. */
export function removeGateways(): string[] {
  const tables = tableFamilies.flatMap((family) => deleteTable(family, GATEWAY_TABLE));
  using socket = openSocket();
  const hadRouting = setPolicyRouting(socket, [], true).removeStaleRules();
  return [...tables, ...(hadRouting ? ["routing rules of the pools' gateways"] : [])];
}

function openSocket(): NetlinkSocket {
  const socket = new NetlinkSocket(NETLINK_ROUTE);
  socket.filter();
  return socket;
}

export class LinuxGateways implements GatewayKernel {
  readonly #abort = new AbortController();
  #socket: NetlinkSocket | null = null;
  readonly #run = (text: string): Promise<void> => nftPatiently(text, this.#abort.signal);
  readonly #keepMarks = keepTable('inet', GATEWAY_TABLE, this.#run);
  readonly #keepArp = keepTable('arp', GATEWAY_TABLE, this.#run);
  #hasArpFamily = true;
  #slots: readonly number[] = [];

  async apply(routes: readonly GatewayRoute[]): Promise<readonly RouteFacts[]> {
    this.#socket ??= openSocket();
    const slots = routes.map(({ slot }) => slot);
    const change = setPolicyRouting(
      this.#socket,
      routes,
      this.#slots.some((slot) => !slots.includes(slot)),
    );
    this.#slots = slots;
    await this.#keepMarks(gatewayScript('inet', routes));
    this.#abort.signal.throwIfAborted();
    change.removeStaleRules();
    if (routes.length === 0) this.#closeSocket();
    for (const route of routes) if (route.family === 4) admitRoutedClients(route);
    if (this.#hasArpFamily) await this.#writeArp(routes);
    return change.facts;
  }

  answers({ index, gateway }: GatewayRoute, confirms = false): boolean {
    this.#socket ??= openSocket();
    const state = neighborState(this.#socket, index, gateway);
    if (state === 'unresolved') resolveNeighbor(this.#socket, index, gateway);
    if (state === 'learned' && confirms) confirmNeighbor(this.#socket, index, gateway);
    return state !== 'unresolved';
  }

  close(): void {
    this.#abort.abort();
    this.#closeSocket();
  }

  #closeSocket(): void {
    this.#socket?.close();
    this.#socket = null;
  }

  /**
   * Writes the table that clears the sender address of ARP requests (rules.ts), if the kernel
   * supports that table. Only a gateway that filters ARP by sender needs it. So missing support is
   * no error here: if the gateway does filter, it is later reported as not answering.
   */
  async #writeArp(routes: readonly GatewayRoute[]): Promise<void> {
    try {
      await this.#keepArp(gatewayScript('arp', routes));
    } catch (error) {
      // Without NF_TABLES_ARP, the kernel refuses the table or, if it is older, the chain.
      const isUnsupported = /not supported|No such file/.test(describeError(error));
      if (errorCode(error) !== 'nft-failed' || !isUnsupported) throw error;
      this.#hasArpFamily = false;
    }
  }
}

/**
 * Keeps `rp_filter` from dropping clients behind the pool's gateway. The filter finds the route
 * through the gateway only if it uses the packet's mark, which `src_valid_mark` turns on.
 */
function admitRoutedClients({ interface: link, gateway, isNodeLink }: GatewayRoute): void {
  if (!existsSync(`/proc/sys/net/ipv4/conf/${link}`)) return;
  const isOn = (name: string): boolean =>
    ['all', link].some((each) => readSetting(`net/ipv4/conf/${each}/${name}`) !== '0');
  if (!isOn('rp_filter')) return;
  if (!isOn('src_valid_mark')) changeSetting(`net/ipv4/conf/${link}/src_valid_mark`, '1');
  // Our routing rules tell a client's request from the kernel's reverse-path check of it by their
  // input interfaces. If pods are reached over the gateway's link, those interfaces are the same,
  // so `rp_filter` must be loose instead.
  if (isNodeLink) setLooseRpFilter([{ address: gateway, interface: link }], true);
}
