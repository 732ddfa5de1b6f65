/** The routing fields of the spec document: their schema, their contradictions and their text. */
import * as z from 'zod';
import { parseCommunity } from '../../base/community.ts';
import { canonicalIp, ipFamily } from '../../base/ip.ts';
import { aggregationProblems } from './aggregation.ts';
import { formatDuration, parseDuration } from './duration.ts';
import { selectorOf } from './label-selector.ts';
import {
  type AnnouncementDraft,
  announcementOf,
  type BgpPeerSpec,
  defaultBfd,
  defaultRoutes,
  familiesField,
  familyNames,
  holdTimeRangeMs,
  isAmong,
  MAX_PEERS,
  MAX_UINT32,
  parsePeerAddress,
  peerAddressForms,
  peerDefaults,
  peerInterface,
  peerScope,
  type RoutingSpec,
  transportFamily,
  withoutAnnouncement,
} from './routing.ts';
import { matching, parsed } from './schema-strings.ts';
import { selectors } from './selection-schema.ts';

const MAX_HOSTS_PER_PEER = 256;
const MAX_COMMUNITIES = 32;
const LOCAL_TABLE = 255;

function integer(min: number, max: number) {
  const error = `${min} to ${max}`;
  return z.int().min(min, { error }).max(max, { error });
}

function duration(minMs: number, maxMs: number) {
  return parsed(`a duration of ${formatDuration(minMs)} to ${formatDuration(maxMs)}`, (text) => {
    const ms = parseDuration(text);
    return ms !== null && ms >= minMs && ms <= maxMs ? ms : null;
  });
}

const community = parsed('a community like 65000:100, 65000:1:2 or no-export', (text) =>
  parseCommunity(text) === null ? null : text,
);

export const announcementFields = {
  announce: z.enum(['arp', 'bgp', 'route']).default('arp'),
  ecmp: z.boolean().default(false),
  communities: z.array(community).max(MAX_COMMUNITIES).default([]),
  localPreference: integer(0, MAX_UINT32).optional(),
  med: integer(0, MAX_UINT32).optional(),
};

const namePattern = /^[a-zA-Z0-9][\w.-]{0,62}$/;
const peerName = matching(namePattern, 'be 1 to 63 letters, digits, dots, dashes');
const peerReference = parsed(
  'the name or address of a BGP peer',
  (text) => parsePeerAddress(text) ?? (namePattern.test(text) ? text : null),
);

export const poolAnnouncementFields = {
  ...announcementFields,
  arp: z.boolean().default(false),
  peers: z.array(peerReference).max(MAX_PEERS).default([]),
  aggregationLength: integer(1, 32).optional(),
  aggregationLengthV6: integer(1, 128).optional(),
};

const peerSchema = z.strictObject({
  name: peerName.optional(),
  address: parsed(peerAddressForms, parsePeerAddress),
  port: integer(1, 65535).default(peerDefaults.port),
  peerAs: integer(1, MAX_UINT32),
  localAs: integer(1, MAX_UINT32),
  hosts: z
    .array(parsed('a member name', (text) => (/^[\w.-]{1,63}$/.test(text) ? text : null)))
    .max(MAX_HOSTS_PER_PEER)
    .default([]),
  nodeSelectors: selectors,
  multihop: z.boolean().default(false),
  holdTime: duration(...holdTimeRangeMs).default(peerDefaults.holdTimeMs),
  families: z.array(z.enum(familyNames)).min(1).max(familyNames.length).optional(),
  sourceAddress: parsed('an IP address', canonicalIp).optional(),
  routerId: parsed('a non-zero IPv4 address', (text) =>
    ipFamily(text) === 4 && text !== '0.0.0.0' ? text : null,
  ).optional(),
  // The error does not repeat the value, because a user may have put the password itself here.
  passwordFile: z
    .string()
    .regex(/^\/[^\0]{1,1024}$/, { error: 'must be the absolute path of a file on each host' })
    .optional(),
  bfd: z
    .strictObject({
      interval: duration(10, 60_000).default(defaultBfd.intervalMs),
      multiplier: integer(2, 255).default(defaultBfd.multiplier),
    })
    .optional(),
  gracefulRestart: z.boolean().default(false),
});

export const routingSchema = z.object({
  bgp: z.strictObject({ peers: z.array(peerSchema).max(MAX_PEERS).default([]) }).optional(),
  routes: z
    .strictObject({
      table: integer(1, MAX_UINT32)
        .refine((table) => table !== LOCAL_TABLE, { error: 'must not be the local table' })
        .default(defaultRoutes.table),
      protocol: integer(3, 255).default(defaultRoutes.protocol),
    })
    .optional(),
});

type RoutingDraft = z.output<typeof routingSchema>;

export function completeRouting({ bgp, routes }: RoutingDraft): RoutingSpec {
  const peers = (bgp?.peers ?? []).map(
    ({
      name,
      holdTime,
      families,
      sourceAddress,
      routerId,
      passwordFile,
      bfd,
      gracefulRestart,
      nodeSelectors = [],
      ...peer
    }): BgpPeerSpec => ({
      ...(name && { name }),
      ...peer,
      ...(nodeSelectors.length > 0 && { nodeSelectors: nodeSelectors.map(selectorOf) }),
      holdTimeMs: holdTime,
      ...familiesField(families),
      ...(sourceAddress && { sourceAddress }),
      ...(routerId && { routerId }),
      ...(passwordFile && { passwordFile }),
      ...(bfd && { bfd: { intervalMs: bfd.interval, multiplier: bfd.multiplier } }),
      ...(gracefulRestart && { gracefulRestart }),
    }),
  );
  return { ...(peers.length > 0 && { bgp: { peers } }), ...(routes && { routes }) };
}

/** A VIP or pool without the announcement fields that have their default value. */
export function completeAnnouncement<T extends AnnouncementDraft>(draft: T) {
  return { ...withoutAnnouncement(draft), ...announcementOf(draft) };
}

export function routingBody({ bgp, routes }: RoutingSpec): Readonly<Record<string, unknown>> {
  const peers = bgp?.peers.map(({ holdTimeMs, bfd, ...peer }) => ({
    ...peer,
    holdTime: formatDuration(holdTimeMs),
    ...(bfd && { bfd: { interval: formatDuration(bfd.intervalMs), multiplier: bfd.multiplier } }),
  }));
  return { ...(peers && { bgp: { peers } }), ...(routes && { routes }) };
}

interface AnnouncedDrafts {
  readonly vips: readonly (AnnouncementDraft & { readonly address: string })[];
  readonly pools: readonly (AnnouncementDraft & { readonly addresses: readonly string[] })[];
}

export function routingProblems(draft: RoutingDraft & AnnouncedDrafts): string[] {
  const peers = completeRouting(draft).bgp?.peers ?? [];
  const announced = (['vips', 'pools'] as const).flatMap((list) =>
    draft[list].flatMap((each, at) => announcementProblems(`spec.${list}[${at}]`, each, peers)),
  );
  const vips = draft.vips.map(({ address }) => address);
  const aggregated = draft.pools.flatMap((pool, at) =>
    aggregationProblems(`spec.pools[${at}]`, completeAnnouncement(pool), vips),
  );
  return [...announced, ...aggregated, ...bootstrapProblems(draft, peers), ...peerProblems(peers)];
}

/**
 * Refuses to announce a control-plane VIP by BGP if every peer chooses its hosts only by Node
 * labels. The labels are read from Kubernetes, which may itself need that VIP to start, so each
 * would wait for the other.
 */
function bootstrapProblems({ vips }: AnnouncedDrafts, peers: readonly BgpPeerSpec[]): string[] {
  const at = vips.findIndex(({ announce }) => announce === 'bgp');
  const needsLabels = ({ hosts, nodeSelectors }: BgpPeerSpec): boolean =>
    hosts.length === 0 && nodeSelectors !== undefined;
  if (at < 0 || peers.length === 0 || !peers.every(needsLabels)) return [];
  return [
    `spec.vips[${at}].announce: bgp needs a peer that works without Kubernetes; ` +
      "add the voters to their peers' hosts",
  ];
}

function announcementProblems(
  path: string,
  draft: AnnouncementDraft,
  peers: readonly BgpPeerSpec[],
): string[] {
  const { announce, ecmp, arp, ...attributes } = announcementOf(draft);
  if (announce === 'bgp') {
    if (peers.length === 0)
      return [`${path}.announce: bgp needs a peer in spec.bgp.peers (--bgp-peer)`];
    return (attributes.peers ?? [])
      .filter((wanted) => !peers.some((peer) => isAmong([wanted], peer)))
      .map(
        (wanted) =>
          `${path}.peers: ${wanted} is not the name or address of a peer in spec.bgp.peers`,
      );
  }
  return [
    ...(ecmp && announce === undefined ? [`${path}.ecmp: needs announce: bgp or route`] : []),
    ...(arp && announce === undefined ? [`${path}.arp: needs announce: bgp or route`] : []),
    ...Object.keys(attributes).map((key) => `${path}.${key}: needs announce: bgp`),
  ];
}

function peerProblems(peers: readonly BgpPeerSpec[]): string[] {
  const problems: string[] = [];
  /** An empty set stands for all hosts. */
  const hostsByAddress = new Map<string, Set<string>>();
  for (const [at, each] of peers.entries()) {
    const { name, address, sourceAddress, routerId, multihop, nodeSelectors } = each;
    const hosts = peerScope(each);
    const path = `spec.bgp.peers[${at}]`;
    if (name !== undefined && peers.findIndex((peer) => peer.name === name) < at) {
      problems.push(`${path}.name: an earlier peer is also named ${name}`);
    }
    const taken = hostsByAddress.get(address);
    if (taken && (taken.size === 0 || hosts.length === 0 || hosts.some((it) => taken.has(it)))) {
      problems.push(`${path}.address: an earlier peer already connects a host to ${address}`);
    }
    const all = taken ?? new Set<string>();
    for (const host of hosts) all.add(host);
    hostsByAddress.set(address, all);
    if (peerInterface(address) !== null && (multihop || sourceAddress !== undefined)) {
      problems.push(`${path}.address: a peer on an interface excludes multihop and sourceAddress`);
    }
    const family = transportFamily(address);
    if (sourceAddress !== undefined && ipFamily(sourceAddress) !== family) {
      problems.push(`${path}.sourceAddress: must be an IPv${family} address, like the peer`);
    }
    if ((sourceAddress ?? routerId) !== undefined && hosts.length !== 1) {
      problems.push(`${path}.hosts: must name one host if sourceAddress or routerId is set`);
    } else if ((sourceAddress ?? routerId) !== undefined && nodeSelectors !== undefined) {
      problems.push(`${path}.nodeSelectors: excludes sourceAddress and routerId; use hosts`);
    }
  }
  return problems;
}
