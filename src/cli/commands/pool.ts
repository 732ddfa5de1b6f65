/** `holdfast pool add|list|remove|release`: the addresses for Services of type LoadBalancer. */

import { Option } from 'commander';
import { nowhere } from '../../base/interface-selector.ts';
import { abridged, count } from '../../base/words.ts';
import {
  type Context,
  type OutputOptions,
  print,
  type Register,
  withAgent,
  withOutput,
} from '../../cli-common/context.ts';
import {
  announcementText,
  type RoutingOptions,
  routingRequest,
  withPeers,
  withRoutingFlags,
} from '../../cli-common/routing-flags.ts';
import { type EditOptions, editSpec, localSpec } from '../../cli-common/spec-change.ts';
import { addPool, removePool } from '../../cli-common/spec-edit.ts';
import { table } from '../../cli-common/table.ts';
import { UsageError } from '../../cli-common/usage.ts';
import {
  integerValue,
  interfaceValue,
  joined,
  listed,
  namesValue,
} from '../../cli-common/values.ts';
import { formatSelectors } from '../../cluster/spec/label-selector.ts';
import { gatewayProblem, gatewayWarnings } from '../../cluster/spec/pool-gateway.ts';
import { interfaceFields } from '../../cluster/spec/pool-interfaces.ts';
import {
  MAX_PREFERENCE_WEIGHT,
  MAX_PRIORITY,
  type NodePreference,
  type PoolSelection,
  selectionOf,
} from '../../cluster/spec/pool-selection.ts';
import {
  rangeProblem,
  rangesOutside,
  splitRanges,
  subnetsAround,
} from '../../cluster/spec/pools.ts';
import { type AnnouncementDraft, announcementOf } from '../../cluster/spec/routing.ts';
import {
  type PoolSpec,
  type QuorumLossPolicy,
  quorumLossPolicies,
  type SharedRole,
  sharedRoles,
} from '../../cluster/spec/spec.ts';
import { selectorValues } from '../selector-flags.ts';

interface AddOptions extends EditOptions, RoutingOptions {
  readonly namespace?: string;
  readonly namespaceSelector?: readonly string[];
  readonly serviceSelector?: readonly string[];
  readonly nodeSelector?: readonly string[];
  readonly preferredNodeSelector?: readonly string[];
  readonly spread?: true;
  readonly probe?: boolean;
  readonly rebalance?: boolean;
  readonly egress?: boolean;
  readonly shared?: SharedRole;
  readonly priority?: string;
  readonly arp?: true;
  readonly toPeer?: string;
  readonly aggregationLength?: string;
  readonly aggregationLengthV6?: string;
  readonly interface?: readonly string[] | undefined;
  readonly gateway?: string | undefined;
  readonly autoAssign: boolean;
  readonly upnp?: true;
  readonly onQuorumLoss?: QuorumLossPolicy;
}

export const gatewayFlag = [
  '--gateway <address>',
  'reply to routed clients through this router; one per IP family',
] as const;

export const registerPool: Register = (program, context) => {
  const pool = program
    .command('pool')
    .description('manage address pools for Services: add, remove, release, list');

  const add = withOutput(pool.command('add').description('add an address pool'))
    .argument('<name>')
    .argument('<addresses...>', 'CIDRs, ranges (FIRST-LAST), single addresses, or just dhcp')
    .option('--namespace <name>', 'only for this namespace; repeatable (default: all)', joined)
    .option(
      '--namespace-selector <selector>',
      'for namespaces with these labels; repeatable',
      listed,
    )
    .option(
      '--service-selector <selector>',
      'only for Services with these labels; repeatable',
      listed,
    )
    .option('--node-selector <selector>', 'only on Nodes with these labels; repeatable', listed)
    .option(
      '--preferred-node-selector <selector>',
      'prefer these Nodes, as [WEIGHT:]SELECTOR; repeatable',
      listed,
    )
    .option('--no-probe', 'do not test the nodes with SYN and ARP probes')
    .option('--no-rebalance', 'do not even out its VIPs over the members automatically')
    .option('--no-egress', 'do not let pods connect out from its VIPs')
    .option('--spread', 'spread Local Services over all nodes with endpoints')
    .addOption(
      new Option('--shared <role>', 'share its addresses with another cluster').choices(
        sharedRoles,
      ),
    )
    .option('--priority <number>', 'lower numbers are tried first (default: last)')
    .option('--interface <name>', 'repeatable; none only assigns (default: by subnet)', listed)
    .option(...gatewayFlag, joined)
    .option('--no-auto-assign', 'only for Services that request the pool or an address in it')
    .option('--upnp', 'let annotated Services open their ports on the UPnP gateway')
    .addOption(
      new Option('--on-quorum-loss <policy>', 'whether its VIPs stay up (default: keep)').choices(
        quorumLossPolicies,
      ),
    )
    .option('--dry-run', 'show what would change, and change nothing');
  withRoutingFlags(add)
    .option('--arp', 'with bgp or route: also announce by ARP and NDP')
    .option('--aggregation-length <bits>', 'with --ecmp: announce IPv4 prefixes of this length')
    .option('--aggregation-length-v6 <bits>', 'the same for IPv6')
    .option(
      '--to-peer <peer>',
      'only to the BGP peer with this name or address; repeatable',
      joined,
    )
    .action(async (name: string, addresses: string[], options: AddOptions) => {
      const { announcement, peers } = routingRequest(options);
      const wanted = {
        ...poolFrom(name, addresses, options),
        ...selectionFrom(options),
        ...announcementOf({
          ...announcement,
          arp: options.arp,
          peers: options.toPeer?.split(','),
          ...aggregationFrom(options),
        }),
      };
      const add = addPool(wanted, { onQuorumLoss: 'keep' });
      await editSpec(context, options, (spec) => withPeers(add(spec), peers));
      await warnOfPool(context, wanted);
    });

  withOutput(pool.command('remove').description('remove an address pool'))
    .argument('<name>')
    .option('--yes', 'confirm: its Services lose their addresses')
    .option('--dry-run', 'show what would change, and change nothing')
    .action(async (name: string, options: EditOptions) => {
      await editSpec(context, options, removePool(name));
    });

  withOutput(pool.command('release').description('free retained and reserved addresses'))
    .argument('<name>', 'a pool, or one address')
    .option('--yes', 'confirm: its Services lose their addresses')
    .action(async (name: string, options: EditOptions) => {
      const request = { name, yes: options.yes === true };
      const result = await withAgent(context, options, (agent) => agent.releasePool(request));
      const { services, reservations } = result;
      const lines = [
        services.length > 0 && `released the addresses of ${count(services.length, 'Service')}\n`,
        reservations.length > 0 && `ended the reservation of ${abridged(reservations)}\n`,
      ];
      print(context, options, result, lines.filter(Boolean).join(''));
    });

  withOutput(pool.command('list').description('list the pools as this node knows them')).action(
    async (options: OutputOptions) => {
      const [spec, { services }] = await withAgent(context, options, (agent) =>
        Promise.all([localSpec(agent), agent.status({ linearizable: false, allServices: true })]),
      );
      const pools = [...(spec.pools ?? []), ...(services?.addressPools ?? [])];
      print(context, options, { pools }, poolTable(pools));
      for (const { name, emptyBecause } of services?.pools ?? []) {
        if (emptyBecause) context.terminal.err(`warning: pool ${name} is empty: ${emptyBecause}\n`);
      }
    },
  );
};

export async function warnOfPool(
  { terminal, hostAddresses }: Context,
  pool: PoolSpec,
): Promise<void> {
  const own = await hostAddresses();
  for (const warning of gatewayWarnings(pool, own)) terminal.err(`warning: ${warning}\n`);
  const outside = rangesOutside(pool, subnetsAround(own));
  if (outside.length === 0) return;
  const flag = pool.gateway ? "`--interface` for the gateway's link" : '`--interface route:auto`';
  terminal.err(
    `warning: no subnet of this host contains ${abridged(outside)}. Only members with such a ` +
      'subnet, or with `interface` in agent.yaml, can hold these addresses. To use all members, ' +
      `remove the pool and add it with ${flag}\n`,
  );
}

export function poolFrom(name: string, given: readonly string[], options: AddOptions): PoolSpec {
  const dhcp = given.join() === 'dhcp';
  const addresses = dhcp ? [] : splitRanges(given.join(' '));
  if (!dhcp && addresses.length === 0) throw new UsageError('give at least one address, or dhcp');
  for (const text of addresses) {
    const problem = rangeProblem(text);
    if (problem !== null) throw new UsageError(`${JSON.stringify(text.slice(0, 100))} ${problem}`);
  }
  const { namespace, interface: links = [], autoAssign } = options;
  return {
    name,
    addresses,
    namespaces: namespace === undefined ? [] : namesValue('--namespace', namespace),
    ...interfaceFields(links.map((link) => interfaceValue('--interface', link))),
    ...(options.gateway !== undefined && { gateway: gatewayValues(options.gateway) }),
    autoAssign,
    ...(dhcp && { dhcp }),
    ...(options.upnp && { upnp: true }),
    ...(options.onQuorumLoss && { onQuorumLoss: options.onQuorumLoss }),
    ...(options.spread && { spread: true }),
    ...(options.probe === false && { probe: false }),
    ...(options.rebalance === false && { rebalance: false }),
    ...(options.egress === false && { egress: false }),
    ...(options.shared && { shared: options.shared }),
  };
}

function gatewayValues(list: string): readonly string[] {
  return list.split(',').map((text) => {
    const problem = gatewayProblem(text);
    if (problem === null) return text.trim();
    throw new UsageError(`--gateway: ${JSON.stringify(text.slice(0, 100))} ${problem}`);
  });
}

function aggregationFrom(options: AddOptions): AnnouncementDraft {
  const length = (flag: string, text: string | undefined, max: number): number =>
    text === undefined ? max : integerValue(flag, text.replace(/^\//, ''), 1, max);
  return {
    aggregationLength: length('--aggregation-length', options.aggregationLength, 32),
    aggregationLengthV6: length('--aggregation-length-v6', options.aggregationLengthV6, 128),
  };
}

function selectionFrom(options: AddOptions): PoolSelection {
  const preferences = (text: string): NodePreference[] => {
    const flag = '--preferred-node-selector';
    const [, digits = '1', selector = text] = /^(\d+):(.*)$/.exec(text) ?? [];
    const weight = integerValue(`the weight of ${flag}`, digits, 1, MAX_PREFERENCE_WEIGHT);
    return selectorValues(flag, [selector]).map((preference) => ({ weight, preference }));
  };
  const { priority } = options;
  return selectionOf({
    namespaceSelectors: selectorValues('--namespace-selector', options.namespaceSelector),
    serviceSelectors: selectorValues('--service-selector', options.serviceSelector),
    nodeSelectors: selectorValues('--node-selector', options.nodeSelector),
    preferredNodeSelectors: options.preferredNodeSelector?.flatMap(preferences),
    priority:
      priority === undefined ? undefined : integerValue('--priority', priority, 1, MAX_PRIORITY),
  });
}

function selectionText(pool: PoolSpec): string {
  const { priority, serviceSelectors, nodeSelectors, preferredNodeSelectors = [] } = pool;
  return [
    ...(priority === undefined ? [] : [`priority ${priority}`]),
    ...(serviceSelectors ? [`Services: ${formatSelectors(serviceSelectors)}`] : []),
    ...(nodeSelectors ? [`Nodes: ${formatSelectors(nodeSelectors)}`] : []),
    ...preferredNodeSelectors.map(
      ({ weight, preference }) => `prefers ${weight}:${formatSelectors([preference])}`,
    ),
  ].join('; ');
}

function namespacesText({ namespaces, namespaceSelectors }: PoolSpec): string {
  const byLabel = namespaceSelectors ? [`labeled ${formatSelectors(namespaceSelectors)}`] : [];
  return [...namespaces, ...byLabel].join(', ') || 'all';
}

function linkText({ interface: link, interfaces, gateway }: PoolSpec): string {
  const via = gateway && `via ${gateway.join(', ')}`;
  return [link ?? interfaces?.join(', '), via].filter(Boolean).join(' ');
}

function poolTable(pools: readonly PoolSpec[]): string {
  return table(
    [
      'pool',
      'source',
      'addresses',
      'namespaces',
      'interface',
      'auto-assign',
      'upnp',
      'announce',
      'on quorum loss',
      'selection',
    ],
    pools.map((pool) => [
      pool.name,
      pool.owner === undefined ? 'spec' : `AddressPool${pool.deleted ? ' (deleted)' : ''}`,
      pool.dhcp ? 'dhcp' : pool.addresses.join(', '),
      namespacesText(pool),
      linkText(pool),
      pool.autoAssign ? 'yes' : 'no',
      pool.upnp ? 'yes' : 'no',
      [
        pool.interface === nowhere ? 'no' : announcementText(pool),
        pool.spread && 'spread',
        pool.shared,
      ]
        .filter(Boolean)
        .join(', '),
      pool.onQuorumLoss ?? 'release',
      selectionText(pool),
    ]),
  );
}
