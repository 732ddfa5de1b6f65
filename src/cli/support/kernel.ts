/** The kernel state that affects VIPs: Holdfast's in full, other programs' in summary. */
import { readFileSync } from 'node:fs';
import { OperatingError } from '../../base/errors.ts';
import type { Paths } from '../../config/paths.ts';
import { isOurs, sysctl } from '../../linux/host/inspection.ts';
import { programsOn } from '../../linux/host/link-programs.ts';
import { runTool } from '../../linux/process/tool.ts';
import type { Part } from './bundle.ts';
import { command, type Question, sections } from './sections.ts';

/** Where a VIP belongs on this host. */
export interface Place {
  readonly address: string;
  readonly interface: string | null;
}

type Places = () => Promise<readonly Place[]>;

const SETTINGS = [
  'net/ipv4/ip_forward',
  'net/ipv4/vs/conntrack',
  'net/ipv4/vs/expire_nodest_conn',
  'net/netfilter/nf_conntrack_count',
  'net/netfilter/nf_conntrack_max',
  'net/netfilter/nf_conntrack_tcp_timeout_established',
  'net/bridge/bridge-nf-call-iptables',
  'net/bridge/bridge-nf-call-ip6tables',
];
const SETTINGS_OF_LINKS = {
  ipv4: [
    'arp_announce',
    'arp_filter',
    'arp_ignore',
    'forwarding',
    'promote_secondaries',
    'rp_filter',
    'send_redirects',
  ],
  ipv6: ['accept_ra', 'disable_ipv6', 'forwarding'],
} as const;

export function kernelDeps(places: Places, paths: Paths): readonly Part[] {
  return [
    {
      name: 'addresses.txt',
      what: 'host addresses and VIP interfaces',
      read: async () => {
        const links = linksOf(await places()).map((link) =>
          command('ip', '-s', '-d', 'link', 'show', 'dev', link),
        );
        return sections([command('ip', 'address'), ...links]);
      },
    },
    {
      name: 'routes.txt',
      what: 'routes and routing rules',
      read: () =>
        sections([
          command('ip', 'rule'),
          command('ip', '-4', 'route', 'show', 'table', 'all'),
          command('ip', '-6', 'rule'),
          command('ip', '-6', 'route', 'show', 'table', 'all'),
        ]),
    },
    {
      // The name keeps its British spelling, because released versions use it.
      name: 'neighbours.txt',
      what: 'neighbor entries for the VIPs',
      read: async () => {
        const vips = (await places()).map(({ address }) => address);
        if (vips.length === 0) throw noVips();
        return sections(vips.map((vip) => command('ip', 'neighbour', 'show', 'to', vip)));
      },
    },
    {
      name: 'nftables.txt',
      what: "Holdfast's tables, and other chains without their rules",
      read: readRuleset,
    },
    {
      name: 'programs.txt',
      what: 'traffic control and BPF programs on the links of the VIPs',
      read: async () => {
        const links = linksOf(await places());
        if (links.length === 0) throw noVips();
        return sections([
          ['TCX', () => programsOn(links).join('\n')],
          ...links.flatMap((link) => [
            command('tc', 'qdisc', 'show', 'dev', link),
            command('tc', 'filter', 'show', 'dev', link, 'ingress'),
            command('tc', 'filter', 'show', 'dev', link, 'egress'),
          ]),
        ]);
      },
    },
    {
      name: 'sysctls.txt',
      what: 'relevant sysctls, and those that Holdfast changed',
      read: async () => readSettings(linksOf(await places()), paths),
    },
  ];
}

function linksOf(places: readonly Place[]): readonly string[] {
  return [...new Set(places.flatMap(({ interface: link }) => (link === null ? [] : [link])))];
}

function noVips(): OperatingError {
  return new OperatingError({ code: 'no-vips', message: 'no VIP is known here' });
}

async function readRuleset(): Promise<string> {
  const tables = (await runTool('nft', ['list', 'tables'])).trim().split('\n');
  const ours = tables.flatMap((line): readonly Question[] => {
    const [, family = '', name = ''] = line.split(' ');
    return isOurs(name) ? [command('nft', 'list', 'table', family, name)] : [];
  });
  return sections([...ours, command('nft', 'list', 'chains')]);
}

function readSettings(links: readonly string[], { hostSettings }: Paths): Promise<string> {
  const ofLinks = ['all', ...links].flatMap((link) =>
    Object.entries(SETTINGS_OF_LINKS).flatMap(([family, names]) =>
      names.map((name) => `net/${family}/conf/${link}/${name}`),
    ),
  );
  const lines = [...SETTINGS, ...ofLinks].map((name) => {
    return `${name} = ${sysctl(name.split('/')) ?? 'unavailable'}`;
  });
  return sections([
    ['now', () => lines.join('\n')],
    ['changed by Holdfast, with the previous values', () => readFileSync(hostSettings, 'utf8')],
  ]);
}
