/**
 * Lists the features that all members must understand before the cluster uses them. Each member
 * reports a *state format*: the version number of the replicated state that its release
 * understands. The table gives the format that introduced each feature, and a feature is used only
 * once every member reports at least that format. `state/command-format.ts` enforces this for
 * replicated commands. Pure.
 */

const formats = [
  { format: 6, release: '0.2.0', features: ['relay'] },
  { format: 7, release: '0.3.0', features: ['dns-names', 'endorsements', 'standby-thread'] },
  {
    format: 8,
    release: '0.4.0',
    features: [
      'forwarding-faults',
      'health-check-ports',
      'member-repair',
      'node-states',
      'planned-moves',
      'resources',
      'route-ranks',
    ],
  },
  {
    format: 9,
    release: '0.5.0',
    features: [
      'controller-findings',
      'deleted-pools',
      'former-addresses',
      'handover-renewal',
      'placement-facts',
      'projected-token',
      'service-probes',
      'shared-pools',
      'spread',
    ],
  },
  {
    format: 10,
    release: '0.6.0',
    features: [
      'dhcp-hostnames',
      'egress',
      'link-test',
      'node-findings',
      'probe-token',
      'recent-faults',
      'same-host-rejoin',
      'selector-hashes',
      'short-grants',
    ],
  },
  {
    format: 11,
    release: '0.7.0',
    features: [
      'avoidance',
      'egress-faults',
      'egress-placement',
      'host-ids',
      'ipvs-finding',
      'pool-macs',
      'unattended-vips',
    ],
  },
  { format: 12, release: '0.11.0', features: ['unrouted-vips'] },
  { format: 13, release: '0.14.0', features: ['address-ownership'] },
] as const;

export type Feature = (typeof formats)[number]['features'][number];

const firstFormats = Object.fromEntries(
  formats.flatMap(({ format, features }) => features.map((feature) => [feature, format])),
) as Readonly<Record<Feature, number>>;

export function supports(format: number, feature: Feature): boolean {
  return format >= firstFormats[feature];
}

/** The first release with this format, for messages. */
export function releaseOf(format: number): string {
  return formats.find((it) => it.format >= format)?.release ?? 'a newer version';
}
