/**
 * Removes all of Holdfast's kernel objects, whichever agent created them and however it exited. It
 * recognizes them by the names and labels that they have in the kernel, and TCX programs also by
 * their recorded ids. It needs no configuration. It must not be used while an agent runs.
 */

import { existsSync, rmSync } from 'node:fs';
import { atOnce } from '../base/slices.ts';
import { removeAvoidance } from './avoidance/host.ts';
import { removeFromLinks } from './bpf/attachment.ts';
import { loadProgramIds } from './bpf/program-ids.ts';
import { removeNftFence } from './fence/fence-removal.ts';
import { removeGateways } from './gateway/gateway.ts';
import { abortStranded } from './host/local-clients.ts';
import { sysctlsInUse } from './host/shared-sysctls.ts';
import { restoreSettings } from './host/sysctls.ts';
import { notedUnmanaged, recordedUnmanaged } from './host/unmanaged-vips.ts';
import { removeVirtualServers } from './ipvs/forwarder.ts';
import { Errno, unless } from './libc.ts';
import { listOurs, listUnmanaged, removeAddresses } from './netlink/address-table.ts';
import { listLinks, NETLINK_ROUTE } from './netlink/rtnetlink.ts';
import { NetlinkSocket } from './netlink/socket.ts';
import {
  FENCE_FILTER,
  type Filter,
  interfacesWithClsact,
  RELAY_FILTER,
  removeIdleClsact,
} from './netlink/traffic-control.ts';
import { FORWARD_TABLE } from './nftables/forwarding-rules.ts';
import { nftFault } from './nftables/nft.ts';
import { deleteTable } from './nftables/removal.ts';
import { ACCESS_TABLE } from './nftables/source-filter.ts';
import { removeLinkTestRoutes } from './packets/link-test-socket.ts';
import { SELF_TEST_TABLE } from './packets/self-test.ts';
import { stopRetryingLocalClients } from './relay/local-retries.ts';
import { RELAY_TABLE } from './relay/rules.ts';
import { limitEgress } from './responder/egress.ts';
import { removeResponder } from './responder/responder.ts';
import { soleRecord } from './responder/sole-record.ts';
import { shouldGoOnSpreading } from './responder/spread-marker.ts';

export interface SweepOptions {
  /**
   * Keeps the fences. Set this if another program has configured a VIP on this host, because only
   * the fences then keep this host from answering for that VIP.
   */
  readonly fencesStay?: boolean;
  /**
   * Service VIPs that no other member can hold. If there are any, the responder, which answers ARP
   * and NDP for Service VIPs in the kernel, stays in place.
   */
  readonly kept?: readonly string[];
  /**
   * Keeps the responder even without such VIPs. Set this if a killed agent was spreading
   * connections. Until its VIPs have moved, clients still send this host the packets of other
   * nodes' connections, and the service proxy would reset them unless the responder passes them on.
   * The responder expires by itself (`has_expired` in responder.bpf.c).
   */
  readonly isSpreading?: boolean;
}

/** Returns descriptions of what was removed. Addresses are removed before their fence. */
export function sweep(options: SweepOptions = {}): string[] {
  const { fencesStay = false, kept = [], isSpreading = false } = options;
  removeLinkTestRoutes();
  return [
    ...sweepAddresses(),
    ...(kept.length > 0 || isSpreading ? limitEgress(kept) : removeResponder()),
    ...(fencesStay ? [] : [...sweepProgram(FENCE_FILTER, 'fence'), ...removeNftFence()]),
    // The table of the `arp` family blocks ARP requests for VIPs on other links. That makes it part
    // of the fence, so it stays if the fences do.
    ...deleteTable('inet'),
    ...(fencesStay ? [] : deleteTable('arp')),
    ...removeForwarding(),
    ...removeAvoidance(),
    ...removeVirtualServers(),
  ];
}

export interface Swept {
  readonly removed: readonly string[];
  /** The host settings that were restored, such as `net.ipv4.conf.all.arp_announce=0`. */
  readonly restored?: readonly string[];
  /** The host settings that could not be restored. */
  readonly failed?: readonly string[];
  /** The host settings that were not restored, because other programs rely on them. */
  readonly inUse?: readonly string[];
  /** VIPs that another program configured on this host, and that remain fenced. */
  readonly mute?: readonly string[];
  /** Service VIPs that no other member can hold, and that the kernel still serves. */
  readonly kept?: readonly string[];
  /** Set if the responder stays because it passes the connections of spread Services on. */
  readonly isSpreading?: true;
}

/**
 * Cleans up after each agent exit. If another program has configured a VIP on this host, the fences
 * stay, because without them this host would answer for that VIP alongside its holder.
 */
export function sweepAfterAgent(dataDir: string): Swept {
  loadProgramIds(dataDir);
  const vips = sweepAddresses();
  const mute = recordedUnmanaged(dataDir);
  const kept = soleRecord(dataDir).left();
  const isSpreading = shouldGoOnSpreading(dataDir);
  const swept = sweep({ fencesStay: mute.length > 0, kept, isSpreading });
  const removed = [...vips, ...swept, ...stopRetryingLocalClients()];
  return {
    removed,
    ...(mute.length > 0 && { mute }),
    ...(kept.length > 0 && { kept }),
    ...(isSpreading && { isSpreading }),
  };
}

/**
 * Runs when an agent starts. Removes leftovers of a killed agent that the new agent might never
 * replace. If the `nft` program does not work, it also removes the load balancer's tables: the new
 * agent then falls back to the proxy, and the old tables would divert clients from that proxy.
 */
export function sweepBeforeAgent(): void {
  removeAvoidance();
  removeForwarding([SELF_TEST_TABLE]);
  if (nftFault() === null) return;
  deleteTable('inet');
  removeForwarding();
  removeVirtualServers();
  // An agent without eBPF may not even list programs.
  unless([Errno.EPERM], sweepRelay);
}

/**
 * An agent that stops leaves some Service VIPs up for the next agent on this host. This removes
 * them if `isLast` says that no agent will follow.
 */
export async function sweepAfterLastAgent(
  dataDir: string,
  isLast: () => Promise<boolean>,
): Promise<void> {
  if (soleRecord(dataDir).left().length > 0 && (await isLast())) removeResponder();
}

/** Undoes all of the agent's changes to this host, except for the node's data. */
export function sweepHost(places: {
  readonly hostSettings: string;
  readonly cache: string | null;
  readonly dataDir?: string;
}): Swept {
  if (places.dataDir !== undefined) loadProgramIds(places.dataDir);
  // Remove the VIPs that another program has configured here. Another member may hold them, and
  // this host is about to lose the fence that blocks them.
  const unmanaged =
    places.dataDir === undefined ? [] : sweepUnmanaged(notedUnmanaged(places.dataDir));
  const removed = [...unmanaged, ...sweep(), ...sweepRelay(), ...removeGateways(), ...sweepIdle()];
  const settings = restoreSettings(places.hostSettings, sysctlsInUse());
  const { cache } = places;
  if (cache === null || !existsSync(cache)) return { removed, ...settings };
  rmSync(cache, { recursive: true, force: true });
  return { removed: [...removed, cache], ...settings };
}

/**
 * Removes the relay. The cleanup after an agent's exit does not do this, because relayed
 * connections to the local backend keep working without an agent.
 */
function sweepRelay(): string[] {
  // The relay's eBPF program is removed after its tables, because until then it must block the
  // clients that mistake this host for the holder.
  return [...removeForwarding([RELAY_TABLE, ACCESS_TABLE]), ...sweepProgram(RELAY_FILTER, 'relay')];
}

/** Removes these addresses, regardless of what configured them. */
function sweepUnmanaged(addresses: readonly string[]): string[] {
  const found = listUnmanaged(addresses);
  using socket = new NetlinkSocket(NETLINK_ROUTE);
  removeAddresses(socket, found);
  return found.map((address) => `address ${address}, which was configured outside Holdfast`);
}

/**
 * Removes the objects that {@link sweep} leaves in place because their removal briefly disrupts
 * traffic. These include empty clsact qdiscs. A qdisc does not show who created it, so the empty
 * ones of other programs are removed too.
 */
export function sweepIdle(): string[] {
  using socket = new NetlinkSocket(NETLINK_ROUTE);
  const names = new Map(listLinks(socket).map((link) => [link.index, link.name]));
  return interfacesWithClsact(socket)
    .filter((index) => removeIdleClsact(socket, index))
    .map((index) => `empty clsact on ${names.get(index)}`);
}

function sweepAddresses(): string[] {
  using socket = new NetlinkSocket(NETLINK_ROUTE);
  const ours = listOurs(socket);
  const addresses = ours.map(({ address }) => address);
  removeAddresses(socket, addresses);
  // The kernel may have been built without the means to list or abort sockets.
  unless([Errno.ENOENT, Errno.EOPNOTSUPP], () => atOnce(abortStranded(addresses)));
  return ours.map((vip) => `address ${vip.address} of ${vip.interface}`);
}

function sweepProgram(filter: Filter, what: string): string[] {
  using socket = new NetlinkSocket(NETLINK_ROUTE);
  return removeFromLinks(socket, filter).map((link) => `${what} on ${link}`);
}

function removeForwarding(tables = [FORWARD_TABLE, SELF_TEST_TABLE]): string[] {
  return tables.flatMap((name) => deleteTable('inet', name));
}
