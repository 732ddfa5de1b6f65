/** Reads MetalLB's advertisements for one pool, and translates those for BGP. Pure. */
import { parseCommunity } from '../../base/community.ts';
import { unalignedRanges } from '../../cluster/spec/aggregation.ts';
import { isAggregated } from '../../cluster/spec/pools.ts';
import {
  type Announcement,
  announcementOf,
  type BgpPeerSpec,
  type FamilyName,
  MAX_UINT32,
} from '../../cluster/spec/routing.ts';
import { blocker, note, type Remark, refused } from '../source.ts';
import { type Advertisement, selectionKey } from './advertisements.ts';
import {
  type Field,
  integerOf,
  labelSelectorOf,
  objectName,
  renderedText,
  selects,
} from './manifest.ts';
import type { OfKind, Peers } from './metallb-peers.ts';

const poolChoice = ['ipAddressPools', 'ipAddressPoolSelectors'];
const lengthFields = [
  { key: 'aggregationLength', family: 'ipv4', bits: 32 },
  { key: 'aggregationLengthV6', family: 'ipv6', bits: 128 },
] as const;
const commonFields = [...poolChoice, 'nodeSelectors', 'serviceSelectors'];
const knownFields = {
  L2Advertisement: [...commonFields, 'interfaces', 'preferredNodeSelectors'],
  BGPAdvertisement: [
    ...commonFields,
    ...lengthFields.map(({ key }) => key),
    ...['localPref', 'communities', 'peers'],
  ],
};

export interface OldPool {
  readonly object: Field;
  readonly addresses: readonly string[];
}

export function unknownFieldFindings(ofKind: OfKind): Remark[] {
  return Object.entries(knownFields).flatMap(([kind, known]) =>
    ofKind(kind).flatMap((each) => each.at('spec').others(known)),
  );
}

/** The advertisements that apply to a pool, except for a BGPAdvertisement that reaches no peer. */
export function advertisementsOf(
  pool: OldPool,
  ofKind: OfKind,
  { objectNames }: Peers,
): Advertisement[] {
  const own = (kind: string): Pick<Advertisement, 'object' | 'services' | 'nodes'>[] =>
    ofKind(kind)
      .filter((object) => advertises(object.at('spec'), pool.object))
      .map((object) => ({
        object,
        services: object.at('spec', 'serviceSelectors').items.map(labelSelectorOf),
        nodes: object.at('spec', 'nodeSelectors').items.map(labelSelectorOf),
      }));
  const onLinks = own('L2Advertisement').map((each) => ({
    ...each,
    interfaces: each.object.at('spec', 'interfaces').items.map(renderedText),
  }));
  const routed = own('BGPAdvertisement').flatMap((each): Advertisement[] => {
    const spec = each.object.at('spec');
    const wanted = spec.at('peers');
    const peers = [...objectNames]
      .filter(([, names]) => !wanted.isSet || wanted.texts.some((name) => names.includes(name)))
      .map(([{ name = '', nodeSelectors = [] }]) => [name, nodeSelectors] as const);
    if (peers.length === 0) return [];
    const lengths = lengthFields.map(({ key, family, bits }) =>
      hasFamily(pool, family) ? integerOf(spec.at(key), bits, bits) : bits,
    );
    const routes = { lengths, attributes: attributesOf([spec], ofKind) };
    return [{ ...each, peers: new Map(peers), routes }];
  });
  return [...onLinks, ...routed];
}

function advertises(spec: Field, pool: Field): boolean {
  return (
    poolChoice.every((key) => !spec.at(key).isSet) ||
    spec.at('ipAddressPools').texts.includes(objectName(pool)) ||
    spec.at('ipAddressPoolSelectors').items.some((selector) => selects(selector, pool))
  );
}

function hasFamily({ addresses }: OldPool, family: FamilyName): boolean {
  return addresses.some((range) => range.includes(':') === (family === 'ipv6'));
}

function communitiesOf(specs: readonly Field[], ofKind: OfKind): string[] {
  const aliases = new Map(
    ofKind('Community')
      .flatMap((each) => each.at('spec', 'communities').items)
      .map((each) => [each.at('name').text, each.at('value').text]),
  );
  const all = specs
    .flatMap((spec) => spec.at('communities').items)
    .map((each) => {
      const community = (aliases.get(each.text) ?? each.text).replace(/^large:/, '');
      if (parseCommunity(community) !== null) return community;
      throw refused(
        each,
        'this community is neither numeric nor defined by a Community in the file',
      );
    });
  return [...new Set(all)];
}

function preferencesOf(specs: readonly Field[]): Field[] {
  return specs.map((spec) => spec.at('localPref')).filter(({ isSet }) => isSet);
}

function attributesOf(specs: readonly Field[], ofKind: OfKind): string {
  const all = [...communitiesOf(specs, ofKind), ...preferencesOf(specs).map(({ text }) => text)];
  return [...new Set(all)].sort().join();
}

function specsOf(advertisements: readonly Advertisement[]): Field[] {
  return advertisements.map(({ object }) => object.at('spec'));
}

/** The pool's BGP settings in the spec. Empty unless one of the advertisements is for BGP. */
export function announcementFrom(
  pool: OldPool,
  advertisements: readonly Advertisement[],
  ofKind: OfKind,
  { peers }: Peers,
  remarks: Remark[],
): Announcement {
  const routed = advertisements.filter((each) => each.peers);
  const [first] = routed;
  if (first === undefined) return {};
  const specs = specsOf(routed);
  const forPeer = ({ name = '' }: BgpPeerSpec): Advertisement[] =>
    routed.filter((each) => each.peers?.has(name));
  const chosen = peers.filter((peer) => forPeer(peer).length > 0);
  const differ = (groups: Iterable<readonly Advertisement[]>): boolean =>
    new Set([...groups].map((group) => attributesOf(specsOf(group), ofKind))).size > 1;
  const block = (key: string, why: string): void => {
    for (const field of specs.map((spec) => spec.at(key)).filter(({ isSet }) => isSet))
      remarks.push(blocker(field, key, why));
  };
  if (differ(chosen.map(forPeer))) block('peers', 'all peers of a pool get the same attributes');
  else if (differ(Map.groupBy(routed, ({ nodes }) => selectionKey(nodes)).values()))
    block('nodeSelectors', 'all nodes announce a pool with the same attributes');
  // The pool refers to a peer by address where it can, because that also works if the spec already
  // has the peer under another name. It uses the name only if several peers share the address.
  const referenceTo = ({ name, address }: BgpPeerSpec): string =>
    peers.filter((peer) => peer.address === address).length === 1 ? address : (name ?? address);
  const [preference, ...others] = preferencesOf(specs);
  for (const other of others.filter(({ text }) => text !== preference?.text))
    remarks.push(blocker(other, other.key, 'a pool has one local preference; the first is used'));
  remarks.push(...familyFindings(pool, chosen));
  return announcementOf({
    announce: 'bgp',
    ecmp: true,
    arp: routed.length < advertisements.length,
    peers: chosen.length === peers.length ? [] : chosen.map(referenceTo),
    communities: communitiesOf(specs, ofKind),
    localPreference: preference && integerOf(preference, MAX_UINT32),
    ...aggregationOf(pool, first, remarks),
  });
}

function aggregationOf(
  { addresses }: OldPool,
  { object, routes }: Advertisement,
  remarks: Remark[],
): Announcement {
  const kept = lengthFields.flatMap(({ key, bits }, at) => {
    const [field, length] = [object.at('spec', key), routes?.lengths[at] ?? bits];
    const aggregation = announcementOf({ [key]: length });
    if (!isAggregated(aggregation)) return [];
    const [range] = unalignedRanges({ addresses, ...aggregation });
    if (length === 0 || range !== undefined) {
      const why = `host routes are announced instead: a prefix would cover more than ${range}`;
      remarks.push(blocker(field, field.key, why));
      return [];
    }
    const why = 'Services with externalTrafficPolicy Local cannot use an aggregated pool';
    remarks.push(note(field, field.key, why));
    return [[key, length] as const];
  });
  return Object.fromEntries(kept);
}

/**
 * Reports an address family of the pool that no peer receives. This may surprise the user, because
 * before 0.15, MetalLB's FRR modes sent both families over every session.
 */
function familyFindings(pool: OldPool, peers: readonly BgpPeerSpec[]): Remark[] {
  return lengthFields
    .filter(({ family }) => hasFamily(pool, family))
    .filter(({ family }) => peers.every(({ families }) => families?.includes(family) === false))
    .map(({ family }) =>
      note(
        pool.object,
        `IPAddressPool ${objectName(pool.object)}`,
        `no peer gets its ${family.replace('ip', 'IP')} routes, as in MetalLB since 0.15; ` +
          'to send both families, set dualStackAddressFamily',
      ),
    );
}
