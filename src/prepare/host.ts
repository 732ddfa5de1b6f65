/** Inspects this host for `init` and `join`: its interfaces, its address, and what is in use. */
import { createServer, type Server } from 'node:net';
import { hostname } from 'node:os';
import type { Clock } from '../base/clock.ts';
import { describeError, errorCode, OperatingError } from '../base/errors.ts';
import { inSubnet, ipFamily } from '../base/ip.ts';
import { UsageError } from '../cli-common/usage.ts';
import { namePattern, nameRule } from '../config/names.ts';
import { KernelError } from '../linux/libc.ts';
import { createAddressTable } from '../linux/netlink/address-table.ts';
import { NETLINK_ROUTE } from '../linux/netlink/rtnetlink.ts';
import { NetlinkSocket } from '../linux/netlink/socket.ts';
import { addClsact } from '../linux/netlink/traffic-control.ts';
import { createPacketLink } from '../linux/packets/packet-link.ts';
import { probeCodec } from '../vip/frames.ts';
import type { Link, VipPlacement } from '../vip/ports.ts';

/** Two probes, because one may be lost. A neighbor replies within milliseconds. */
const PROBE_ROUNDS = 2;
const PROBE_WAIT_MS = 300;
/**
 * How long {@link vipAnswers} waits for a reply. It is shorter than `PROBE_WAIT_MS`, because the
 * callers poll until a VIP is released, and the VIP is unserved during the last wait.
 */
const QUICK_ANSWER_MS = 15;

export function hostLinks(clock: Clock): readonly Link[] {
  using table = createAddressTable(clock);
  return table.links();
}

/**
 * Adds the `clsact` qdisc, to which the fence is attached. Adding it briefly pauses transmission on
 * the interface, so it is done before clients use this host. A failure is ignored here, because the
 * agent adds the qdisc itself if it is missing.
 */
export function readyLink({ index }: Link): void {
  using socket = new NetlinkSocket(NETLINK_ROUTE);
  try {
    addClsact(socket, index);
  } catch (error) {
    if (!(error instanceof KernelError)) throw error;
  }
}

/** The default name of this member, which is the host name. */
export function defaultNodeName(): string {
  const name = hostname();
  if (namePattern.test(name)) return name;
  throw new UsageError(`the host name ${JSON.stringify(name)} is not ${nameRule}: give --name`);
}

/**
 * This host's own address on the interface. An address in the VIP's subnet is preferred. Returns
 * null if the interface has no usable address.
 */
export function ownAddress(
  vip: string,
  interfaceName: string,
  links: readonly Link[],
): string | null {
  const link = links.find(({ name }) => name === interfaceName);
  const family = ipFamily(vip);
  const candidates = (link?.addresses ?? []).filter(
    ({ address }) =>
      ipFamily(address) === family && address !== vip && !inSubnet(address, 'fe80::', 10),
  );
  const near = candidates.find(
    ({ address, prefixLength }) => prefixLength < 32 && inSubnet(vip, address, prefixLength),
  );
  return (near ?? candidates[0])?.address ?? null;
}

/**
 * This host's main address: the one on the default route's interface or, failing that, the only
 * address that the host has. IPv4 is preferred to IPv6. Returns null if there is none.
 */
export function primaryAddress(links: readonly Link[]): string | null {
  for (const family of [4, 6] as const) {
    const addressesOf = (link: Link): string[] =>
      link.addresses
        .map(({ address }) => address)
        .filter((address) => ipFamily(address) === family && !inSubnet(address, 'fe80::', 10));
    const uplink = links.find(({ defaultRouteOf }) => defaultRouteOf.includes(family));
    const candidates = (uplink ? [uplink] : links.filter((it) => !it.loopback)).flatMap(
      addressesOf,
    );
    if (candidates[0] !== undefined && (uplink || candidates.length === 1)) return candidates[0];
  }
  return null;
}

export type VipUse =
  | { readonly by: 'nobody' }
  | { readonly by: 'non-member'; readonly mac: string }
  /** The probe could not tell whether the VIP is in use. */
  | { readonly by: 'unknown'; readonly why: string };

/** Whether another host on the VIP's link already replies for it. */
export async function vipUse(
  vip: VipPlacement,
  links: readonly Link[],
  clock: Clock,
): Promise<VipUse> {
  const link = links.find(({ name }) => name === vip.interface);
  if (link?.up === false) return { by: 'unknown', why: `${vip.interface} is down` };
  try {
    const mac = await vipAnswers(vip, clock, PROBE_WAIT_MS);
    return mac === null ? { by: 'nobody' } : { by: 'non-member', mac };
  } catch (error) {
    return { by: 'unknown', why: describeError(error) };
  }
}

/** The MAC that replies to a probe for the VIP within `waitMs`, or null. */
export async function vipAnswers(
  vip: VipPlacement,
  clock: Clock,
  waitMs = QUICK_ANSWER_MS,
): Promise<string | null> {
  const packets = createPacketLink(clock, probeCodec);
  for (let round = 0; round < PROBE_ROUNDS; round++) {
    const question = { addresses: [vip.address], waitMs };
    const [mac] = (await packets.probe(vip.interface, question)).get(vip.address) ?? [];
    if (mac !== undefined) return mac;
  }
  return null;
}

/**
 * The address to listen on for every address of this host: `::`, or `0.0.0.0` without IPv6.
 *
 * @throws OperatingError `port-in-use`
 */
export async function freeListenHost(port: number): Promise<string> {
  for (const host of ['::', '0.0.0.0']) {
    const code = await tryListen(host, port);
    if (code === null) return host;
    if (code === 'EAFNOSUPPORT' || code === 'EADDRNOTAVAIL') continue;
    throw new OperatingError({
      code: code === 'EADDRINUSE' ? 'port-in-use' : 'port-not-usable',
      message: `cannot listen on port ${port} (${code})`,
      hint: `find the process with \`ss -ltnp sport = :${port}\`, or use --advertise HOST:PORT`,
      podHint:
        `find the process with \`ss -ltnp sport = :${port}\`, or change ` +
        `the pod's port (the chart's value \`port\`)`,
    });
  }
  throw new OperatingError({
    code: 'no-network',
    message: 'this host has neither IPv4 nor IPv6',
    hint: 'configure its network first',
  });
}

/**
 * Tries to listen on the port. Resolves with null on success, and otherwise with the error code.
 */
function tryListen(host: string, port: number): Promise<string | null> {
  return new Promise((resolve) => {
    const server: Server = createServer();
    server.once('error', (error) => resolve(errorCode(error) ?? 'unknown error'));
    server.listen({ host, port }, () => server.close(() => resolve(null)));
  });
}
