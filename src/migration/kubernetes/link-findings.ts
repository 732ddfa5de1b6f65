/**
 * Reports the pools that lie outside all known subnets, because Holdfast cannot tell on which link
 * to announce them. Such a pool can work in MetalLB and Cilium, which answer on all links, even on
 * one where the nodes have no address. Pure.
 */
import { autoInterface } from '../../base/interface-selector.ts';
import { ipFamily } from '../../base/ip.ts';
import { abridged } from '../../base/words.ts';
import { poolContains, rangesOutside, subnetsAround } from '../../cluster/spec/pools.ts';
import { blocker, note } from '../source.ts';
import type { KubernetesTool } from './services.ts';

export interface KnownSubnets {
  readonly cidrs: readonly string[];
  /** Whose subnets these are, such as "this host", as the finding prints it. */
  readonly owner: string;
}

/** @param hostAddresses with their prefix lengths */
export function hostSubnets(hostAddresses: readonly string[]): KnownSubnets {
  return { cidrs: subnetsAround(hostAddresses), owner: 'this host' };
}

/**
 * The subnets of the Nodes. Kubernetes records no prefix lengths, so a Node's subnet is known only
 * if this host is in it too. Otherwise it is taken to be a /24 or a /64.
 */
export function nodeSubnets(
  nodeAddresses: readonly string[],
  hostAddresses: readonly string[],
): KnownSubnets {
  const own = subnetsAround(hostAddresses);
  const isNode = hostAddresses.some((it) => nodeAddresses.includes(it.split('/')[0] ?? ''));
  const around = nodeAddresses.flatMap(
    (address) =>
      own.find((subnet) => poolContains({ addresses: [subnet] }, address)) ??
      subnetsAround([`${address}/${ipFamily(address) === 4 ? 24 : 64}`]),
  );
  const cidrs = [...new Set([...around, ...(isNode ? own : [])])];
  return { cidrs, owner: `the Nodes (taken to be ${abridged(cidrs)})` };
}

/** @param subnets null if the subnets are unknown. The findings then do not block the migration. */
export function withLinkFindings<T extends KubernetesTool>(
  tool: T,
  subnets: KnownSubnets | null,
): T {
  const { services } = tool;
  if (services === null) return tool;
  const consequence =
    "it would be announced only on the default route's interface, not on all; for another one, " +
    'such as a VLAN, list it under `interfaces` in the advertisement';
  const findings = services.pools.flatMap(({ name, addresses, interface: link }) => {
    const outside = rangesOutside({ addresses, interface: null }, subnets?.cidrs ?? []);
    if (link !== autoInterface || outside.length === 0) return [];
    const what = `pool ${name}`;
    const fact = `no subnet of ${subnets?.owner ?? 'the Nodes'} contains ${abridged(outside)}`;
    return subnets === null
      ? note(services, what, `if ${fact}, ${consequence}`)
      : blocker(services, what, `${fact}, so ${consequence}`);
  });
  return { ...tool, remarks: [...tool.remarks, ...findings] };
}
