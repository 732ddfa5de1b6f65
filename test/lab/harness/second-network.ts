/** A second switch in a lab: every host, and a router, get another cable and another subnet. */
import type { Host } from './host.ts';
import type { Lab } from './lab.ts';
import { inNamespace } from './namespace.ts';
import type { Router } from './router.ts';
import { must } from './shell.ts';

/** The router's addresses in the second subnets. */
export const secondGateway = { 4: '10.78.0.254', 6: 'fd78::254' } as const;

export const SECOND_BRIDGE = 'br1';

export interface SecondLink {
  /** Whether the host has addresses in the second subnets. Default: true. */
  readonly hasAddresses?: boolean;
  /** Default: a random one. */
  readonly mac?: string;
}

/** `eth1` of each host in 10.78.0.0/24 and fd78::/64, with the last number of its first address. */
export async function addSecondNetwork(
  lab: Lab,
  router: Router,
  link: SecondLink = {},
): Promise<void> {
  await addSecondSwitch(lab, router);
  for (const host of lab.hosts) await plugSecondLink(lab, host, link);
}

/** With only the router on it. */
export async function addSecondSwitch(lab: Lab, router: Router): Promise<void> {
  await batch(lab.switchNamespace, [`link add ${SECOND_BRIDGE} up type bridge forward_delay 0`]);
  await plug(lab, router.namespace, 'second', 254, {});
}

export function plugSecondLink(lab: Lab, host: Host, link: SecondLink): Promise<void> {
  return plug(lab, host.namespace, 'eth1', lastOf(host), link);
}

/** Deletes the host's `eth1`. */
export function unplugSecondLink({ switchNamespace }: Lab, host: Host): Promise<void> {
  return batch(switchNamespace, [`link delete second${lastOf(host)}`]);
}

export function setSecondCable(lab: Lab, host: Host, state: 'up' | 'down'): Promise<void> {
  return batch(lab.switchNamespace, [`link set ${secondPortOf(host)} ${state}`]);
}

/** The switch port of the host's `eth1`. */
export const secondPortOf = (host: Host): string => `second${lastOf(host)}`;

/** A fixed MAC for the host's `eth1`. */
export const secondMacFor = ({ mac }: Host): string => mac.replace(':4d:', ':4e:');

/** Deletes the host's `eth1` and creates it again, as a network manager does with a VLAN. */
export async function recreateSecondLink(lab: Lab, host: Host, link: SecondLink): Promise<void> {
  await unplugSecondLink(lab, host);
  await plugSecondLink(lab, host, link);
}

export async function secondMac({ namespace }: Host): Promise<string> {
  const text = await must(['ip', '-n', namespace, 'link', 'show', 'eth1']);
  return /(?<=ether )\S+/.exec(text)?.[0] ?? '';
}

/** What kube-proxy's `strictARP` sets. */
export async function setStrictArp(hosts: readonly Host[]): Promise<void> {
  const settings = ['net.ipv4.conf.all.arp_ignore=1', 'net.ipv4.conf.all.arp_announce=2'];
  for (const { namespace } of hosts)
    await must(inNamespace(namespace, ['sysctl', '-qw', ...settings]));
}

/** Makes the router a firewall that drops a source from the wrong link, and half a connection. */
export async function filterAtRouter({ namespace }: Router): Promise<void> {
  await must(inNamespace(namespace, ['sysctl', '-qw', 'net.ipv4.conf.all.rp_filter=1']));
  const input = `table inet firewall { chain forward {
    type filter hook forward priority 0
    fib saddr . iif oif missing counter drop
    ct state invalid counter drop
  }; }`;
  await must(inNamespace(namespace, ['nft', input]));
}

const lastOf = ({ address }: Host): number => Number(address.split('.').at(-1));

async function plug(
  { switchNamespace }: Lab,
  namespace: string,
  name: string,
  last: number,
  { hasAddresses = true, mac }: SecondLink,
): Promise<void> {
  const peer = `${name}${mac === undefined ? '' : ` address ${mac}`} netns ${namespace}`;
  await batch(switchNamespace, [
    `link add second${last} type veth peer name ${peer}`,
    `link set second${last} master ${SECOND_BRIDGE} up`,
  ]);
  const addresses = [`10.78.0.${last}/24 dev ${name}`, `fd78::${last}/64 dev ${name} nodad`];
  await batch(namespace, [
    ...(hasAddresses ? addresses.map((address) => `addr add ${address}`) : []),
    `link set ${name} up`,
  ]);
}

async function batch(namespace: string, lines: readonly string[]): Promise<void> {
  await must(['ip', '-n', namespace, '-batch', '-'], { input: `${lines.join('\n')}\n` });
}
