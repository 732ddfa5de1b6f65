/** The flags that choose how a VIP or pool is announced, and that add BGP peers. */
import { isDeepStrictEqual } from 'node:util';
import type { Command } from 'commander';
import {
  type Announcement,
  announcementOf,
  type BgpPeerSpec,
  defaultBfd,
  familiesField,
  familyNames,
  holdTimeRangeMs,
  MAX_UINT32,
  parsePeerAddress,
  peerAddressForms,
  peerDefaults,
} from '../cluster/spec/routing.ts';
import type { Spec } from '../cluster/spec/spec.ts';
import { UsageError } from './usage.ts';
import { choiceValue, durationValue, integerValue, joined, quoted } from './values.ts';

export interface PeerOptions {
  readonly bgpAs?: string;
  readonly bgpPeerAs?: string;
  readonly bgpPasswordFile?: string;
  readonly bgpMultihop?: boolean;
  readonly bgpHoldTime?: string;
  readonly bgpFamily?: string;
  readonly bgpGracefulRestart?: boolean;
  readonly bfd?: boolean;
}

export interface RoutingOptions extends PeerOptions {
  readonly announce?: string;
  readonly ecmp?: boolean;
  readonly community?: string;
  readonly localPreference?: string;
  readonly med?: string;
  readonly bgpPeer?: string;
}

export interface RoutingRequest {
  readonly announcement: Announcement;
  readonly peers: readonly BgpPeerSpec[];
}

export function withPeerFlags(command: Command): Command {
  return command
    .option('--bgp-as <number>', "the hosts' AS number")
    .option('--bgp-peer-as <number>', "the router's AS number")
    .option('--bgp-password-file <file>', 'file on each host with the TCP MD5 password')
    .option('--bgp-multihop', 'the router is not on a connected subnet')
    .option('--bgp-hold-time <duration>', 'proposed hold time, 3s to 1h (default: 9s)')
    .option('--bgp-family <family>', 'announce only ipv4 or ipv6 (default: both)', joined)
    .option('--bgp-graceful-restart', "keep ECMP pools' routes while an agent restarts")
    .option('--bfd', 'detect failures with BFD');
}

export function withRoutingFlags(command: Command): Command {
  command
    .option('--announce <method>', 'arp, bgp or route (default: arp; bgp with --bgp-peer)')
    .option('--ecmp', 'announce from every ready member')
    .option('--community <community>', 'BGP community; repeatable', joined)
    .option('--local-preference <number>', 'BGP local preference, for iBGP')
    .option('--med <number>', 'BGP multi-exit discriminator')
    .option(
      '--bgp-peer <address>',
      'address, gateway, gateway6 or interface:NAME; repeatable',
      joined,
    );
  return withPeerFlags(command);
}

/**
 * Parses the routing flags. Whether they may be combined is checked later, when the spec is
 * validated.
 */
export function routingRequest(options: RoutingOptions): RoutingRequest {
  const peers = peersFrom(items(options.bgpPeer), options);
  const { announce = peers.length > 0 ? 'bgp' : 'arp', ecmp, localPreference, med } = options;
  const metric = (flag: string, text?: string): number | undefined =>
    text === undefined ? undefined : integerValue(flag, text, 0, MAX_UINT32);
  const announcement = announcementOf({
    announce: choiceValue('--announce', announce, ['arp', 'bgp', 'route'] as const),
    ecmp,
    communities: items(options.community),
    localPreference: metric('--local-preference', localPreference),
    med: metric('--med', med),
  });
  return { announcement, peers };
}

export function peersFrom(addresses: readonly string[], options: PeerOptions): BgpPeerSpec[] {
  const { bgpAs, bgpPeerAs, bgpPasswordFile, bgpMultihop, bgpHoldTime, bgpFamily, bfd } = options;
  if (addresses.length === 0) {
    const flags = [bgpAs, bgpPeerAs, bgpPasswordFile, bgpMultihop, bgpHoldTime, bgpFamily, bfd];
    if ([...flags, options.bgpGracefulRestart].every((value) => value === undefined)) return [];
    throw new UsageError('--bfd and the --bgp-* flags describe a peer: add --bgp-peer');
  }
  if (bgpAs === undefined || bgpPeerAs === undefined) {
    throw new UsageError('a BGP peer needs --bgp-as and --bgp-peer-as');
  }
  // The error does not repeat the value, because the user may have given the password itself.
  if (bgpPasswordFile?.startsWith('/') === false) {
    throw new UsageError('--bgp-password-file must be the absolute path of a file on each host');
  }
  return addresses.map((text) => ({
    address: peerAddressValue(text),
    ...peerDefaults,
    peerAs: integerValue('--bgp-peer-as', bgpPeerAs, 1, MAX_UINT32),
    localAs: integerValue('--bgp-as', bgpAs, 1, MAX_UINT32),
    multihop: bgpMultihop === true,
    ...(bgpHoldTime !== undefined && { holdTimeMs: holdTimeValue(bgpHoldTime) }),
    ...familiesField(items(bgpFamily).map((it) => choiceValue('--bgp-family', it, familyNames))),
    ...(bgpPasswordFile && { passwordFile: bgpPasswordFile }),
    ...(bfd && { bfd: defaultBfd }),
    ...(options.bgpGracefulRestart && { gracefulRestart: true }),
  }));
}

export function peerAddressValue(text: string): string {
  const address = parsePeerAddress(text);
  if (address !== null) return address;
  throw new UsageError(`a BGP peer must be ${peerAddressForms}, got ${quoted(text)}`);
}

function holdTimeValue(text: string): number {
  const ms = durationValue('--bgp-hold-time', text);
  const [minMs, maxMs] = holdTimeRangeMs;
  if (ms >= minMs && ms <= maxMs) return ms;
  throw new UsageError(`--bgp-hold-time must be 3s to 1h, got ${quoted(text)}`);
}

/** Adds the peers that the spec does not have yet. */
export function withPeers(spec: Spec, peers: readonly BgpPeerSpec[]): Spec {
  const known = spec.bgp?.peers ?? [];
  const added = peers.filter((peer) => !known.some((each) => isDeepStrictEqual(each, peer)));
  return added.length === 0 ? spec : { ...spec, bgp: { peers: [...known, ...added] } };
}

export function announcementText(announcement: Announcement): string {
  const { announce, ecmp, arp, peers, aggregationLength, aggregationLengthV6 } = announcement;
  const lengths = [aggregationLength, aggregationLengthV6].map((it) => (it ? `, /${it}` : ''));
  const to = peers === undefined ? '' : ` to ${peers.join()}`;
  return `${announce ?? 'arp'}${to}${ecmp ? ', ECMP' : ''}${arp ? ', arp' : ''}${lengths.join('')}`;
}

function items(list: string | undefined): readonly string[] {
  return list?.split(',').map((text) => text.trim()) ?? [];
}
