/** Keeps the marks, the routing rules and the sysctls of the pools' gateways in step. */
import { existsSync } from 'node:fs';
import { sameData } from '../../base/same-data.ts';
import type { GatewayKernel, GatewayRoute } from '../../vip/gateway.ts';
import { setLooseRpFilter } from '../host/reverse-path.ts';
import { changeSetting, readSetting } from '../host/settings.ts';
import { neighborState, resolveNeighbor } from '../netlink/neighbors.ts';
import { NETLINK_ROUTE } from '../netlink/rtnetlink.ts';
import { NetlinkSocket } from '../netlink/socket.ts';
import {
  countRules,
  nftPatiently,
  nftSync,
  querySocket,
  removeTable,
  tableExists,
} from '../nftables/nft.ts';
import { setPolicyRouting } from './policy-routing.ts';
import { GATEWAY_TABLE, type GatewayScript, gatewayScript } from './rules.ts';

const tableFamilies = ['inet', 'arp'] as const;

/** Removes any agent's rules. Returns descriptions of what was removed. */
export function removeGateways(): string[] {
  const tables = tableFamilies.filter((family) => tableExists(family, GATEWAY_TABLE));
  for (const family of tables) nftSync(removeTable(family, GATEWAY_TABLE));
  const socket = openSocket();
  try {
    return [
      ...tables.map((family) => `nft table ${family} ${GATEWAY_TABLE}`),
      ...(setPolicyRouting(socket, [], true) ? ["routing rules of the pools' gateways"] : []),
    ];
  } finally {
    socket.close();
  }
}

function openSocket(): NetlinkSocket {
  const socket = new NetlinkSocket(NETLINK_ROUTE);
  socket.filter();
  return socket;
}

export class LinuxGateways implements GatewayKernel {
  readonly #abort = new AbortController();
  #socket: NetlinkSocket | null = null;
  /** Null while the tables' contents are unknown. */
  #written: GatewayScript | null = null;
  #slots: readonly number[] = [];

  async apply(routes: readonly GatewayRoute[]): Promise<void> {
    this.#socket ??= openSocket();
    const slots = routes.map(({ slot }) => slot);
    setPolicyRouting(
      this.#socket,
      routes,
      this.#slots.some((slot) => !slots.includes(slot)),
    );
    this.#slots = slots;
    if (routes.length === 0) this.#closeSocket();
    await this.#write(gatewayScript(routes));
    for (const route of routes) if (route.family === 4) admitRoutedClients(route);
  }

  answers({ index, gateway }: GatewayRoute): boolean | null {
    this.#socket ??= openSocket();
    const state = neighborState(this.#socket, index, gateway);
    if (state === 'absent' || state === 'failed') resolveNeighbor(this.#socket, index, gateway);
    return state === 'valid' ? true : state === 'failed' ? false : null;
  }

  close(): void {
    this.#abort.abort();
    this.#closeSocket();
  }

  #closeSocket(): void {
    this.#socket?.close();
    this.#socket = null;
  }

  async #write(script: GatewayScript): Promise<void> {
    const isKnown = script.ruleCounts.inet === 0 || sameData(script, this.#written);
    if (isKnown && hasRules(script)) return;
    this.#written = null;
    await nftPatiently(script.text, this.#abort.signal);
    this.#written = script;
  }
}

function hasRules({ ruleCounts }: GatewayScript): boolean {
  try {
    return tableFamilies.every((family) =>
      ruleCounts[family] === 0
        ? !tableExists(family, GATEWAY_TABLE)
        : countRules(querySocket(), family, GATEWAY_TABLE) === ruleCounts[family],
    );
  } catch {
    // Another program's transaction can interrupt the dump.
    return false;
  }
}

/** `rp_filter` finds the route through the gateway only if it uses the packet's mark. */
function admitRoutedClients({ interface: link, gateway, isNodeLink }: GatewayRoute): void {
  if (!existsSync(`/proc/sys/net/ipv4/conf/${link}`)) return;
  const isOn = (name: string): boolean =>
    ['all', link].some((each) => readSetting(`net/ipv4/conf/${each}/${name}`) !== '0');
  if (!isOn('rp_filter')) return;
  if (!isOn('src_valid_mark')) changeSetting(`net/ipv4/conf/${link}/src_valid_mark`, '1');
  // With a pod behind the same link, no rule can tell a request from its reverse-path check.
  if (isNodeLink) setLooseRpFilter([{ address: gateway, interface: link }]);
}
