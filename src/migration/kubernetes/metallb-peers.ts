/** Translates MetalLB's BGPPeer and BFDProfile, with MetalLB's defaults. */
import { canonicalIp } from '../../base/ip.ts';
import {
  type BfdSpec,
  type BgpPeerSpec,
  MAX_UINT32,
  parsePeerAddress,
  peerDefaults,
  transportFamily,
} from '../../cluster/spec/routing.ts';
import { blocker, note, type Remark, refused } from '../source.ts';
import { anyOf } from './advertisements.ts';
import {
  booleanOf,
  type Field,
  integerOf,
  labelSelectorOf,
  namespaceOf,
  objectName,
  renderedText,
  selects,
} from './manifest.ts';
import { addPeer, type PeerPassword, passwordFileFor } from './services.ts';

export type OfKind = (kind: string) => readonly Field[];

const known = `myASN peerASN peerAddress peerPort sourceAddress routerID holdTime keepaliveTime
  connectTime nodeSelectors password passwordSecret bfdProfile ebgpMultiHop disableMP interface
  dualStackAddressFamily enableGracefulRestart vrf`.split(/\s+/);
const hostLabel = 'kubernetes.io/hostname';

export interface Peers {
  readonly peers: readonly BgpPeerSpec[];
  /**
   * For each peer, the names of the BGPPeers that it came from. Identical BGPPeers become one peer.
   */
  readonly objectNames: ReadonlyMap<BgpPeerSpec, readonly string[]>;
  readonly passwords: readonly PeerPassword[];
}

export function peersOf(ofKind: OfKind, remarks: Remark[]): Peers {
  const peers: BgpPeerSpec[] = [];
  const objectNames = new Map<BgpPeerSpec, readonly string[]>();
  const passwords: PeerPassword[] = [];
  for (const peer of ofKind('BGPPeer')) {
    const spec = peer.at('spec');
    remarks.push(...spec.others(known));
    const address = addressOf(spec);
    if (address === null || !spec.at('peerASN').isSet)
      throw refused(peer, 'a BGPPeer needs peerASN, and a valid peerAddress or interface');
    // Holdfast supports no VRFs. Outside its VRF, the session would be in another network, so the
    // peer is left out.
    if (spec.at('vrf').isSet) {
      remarks.push(blocker(spec.at('vrf'), 'vrf', 'the peer is left out: VRFs are not supported'));
      continue;
    }
    const selectors = spec.at('nodeSelectors');
    const isPerHost = spec.at('sourceAddress').isSet || spec.at('routerID').isSet;
    const hosts = isPerHost ? onlyHostOf(selectors, ofKind('Node'), remarks) : [];
    const nodeSelectors = hosts.length > 0 ? [] : anyOf([selectors.items.map(labelSelectorOf)]);
    const perHost = (key: string): string => {
      const field = spec.at(key);
      if (hosts.length === 1 || !field.isSet) return field.text;
      remarks.push(blocker(field, key, 'it can be set only for a peer of one host'));
      return '';
    };
    const [sourceAddress, routerId] = [perHost('sourceAddress'), perHost('routerID')];
    const password = [spec.at('password'), spec.at('passwordSecret')].find(({ isSet }) => isSet);
    const isSingleFamily =
      !booleanOf(spec.at('dualStackAddressFamily'), false) && !spec.at('interface').isSet;
    const isUsable = /^[a-z0-9][a-z0-9.-]{0,62}$/.test(objectName(peer));
    const name = isUsable ? objectName(peer) : `peer-${peers.length + 1}`;
    const translated: BgpPeerSpec = {
      name,
      address,
      hosts,
      ...(nodeSelectors.length > 0 && { nodeSelectors }),
      port: integerOf(spec.at('peerPort'), 65_535, peerDefaults.port),
      peerAs: integerOf(spec.at('peerASN'), MAX_UINT32),
      localAs: integerOf(spec.at('myASN'), MAX_UINT32),
      multihop: booleanOf(spec.at('ebgpMultiHop'), false),
      holdTimeMs: durationMs(spec.at('holdTime')) || 90_000,
      ...(isSingleFamily && { families: [`ipv${transportFamily(address)}`] }),
      ...(sourceAddress && { sourceAddress }),
      ...(routerId && { routerId }),
      ...(password && { passwordFile: passwordFileFor(address, password, remarks) }),
      ...(spec.at('bfdProfile').isSet && { bfd: bfdOf(spec.at('bfdProfile'), ofKind, remarks) }),
      ...(booleanOf(spec.at('enableGracefulRestart'), false) && { gracefulRestart: true }),
    };
    if (translated.bfd === undefined && translated.holdTimeMs > peerDefaults.holdTimeMs) {
      const text =
        `without BFD, the router sends clients to a dead node for up to ` +
        `${translated.holdTimeMs / 1_000} s, as with MetalLB; lower holdTime or add bfd`;
      remarks.push(note(spec.at('holdTime').isSet ? spec.at('holdTime') : peer, 'holdTime', text));
    }
    const added = addPeer(peers, translated, peer);
    objectNames.set(added, [...(objectNames.get(added) ?? []), objectName(peer)]);
    if (password === undefined) continue;
    // MetalLB reads Secrets only from its own namespace.
    const namespace = namespaceOf(peer) || password.at('namespace').text || 'metallb-system';
    const secret = { namespace, name: password.at('name').text };
    passwords.push({ ...password.place, peer: name, ...(secret.name !== '' && { secret }) });
  }
  return { peers, objectNames, passwords };
}

function addressOf(spec: Field): string | null {
  const link = spec.at('interface');
  if (!link.isSet) return canonicalIp(spec.at('peerAddress').text);
  return parsePeerAddress(`interface:${renderedText(link)}`);
}

/**
 * If the selectors are known to match exactly one node, returns a list of that node's name. In any
 * other case, returns an empty list.
 */
function onlyHostOf(selectors: Field, nodes: readonly Field[], remarks: Remark[]): string[] {
  const hostsOf = (selector: Field): readonly (string | null)[] => {
    if (nodes.length > 0) return nodes.filter((node) => selects(selector, node)).map(objectName);
    const { matchLabels = {}, matchExpressions = [] } = labelSelectorOf(selector);
    const rule = matchExpressions.find(
      ({ key, operator }) => key === hostLabel && operator === 'In',
    );
    return rule?.values ?? [matchLabels[hostLabel] ?? null];
  };
  const [host, second] = new Set(selectors.items.flatMap(hostsOf));
  if (host == null || second !== undefined) return [];
  remarks.push(
    note(selectors, selectors.key, `now the host ${host}, which must be a member's name`),
  );
  return [host];
}

function bfdOf(name: Field, ofKind: OfKind, remarks: Remark[]): BfdSpec {
  const spec = ofKind('BFDProfile')
    .find((each) => objectName(each) === name.text)
    ?.at('spec');
  if (spec === undefined) throw refused(name, 'this BFDProfile is not in the file');
  const intervals = ['receiveInterval', 'transmitInterval'];
  remarks.push(...spec.others([...intervals, 'detectMultiplier', 'echoInterval']));
  return {
    intervalMs: Math.max(...intervals.map((key) => integerOf(spec.at(key), 60_000, 300))),
    multiplier: integerOf(spec.at('detectMultiplier'), 255, 3),
  };
}

/** Parses a duration in Go's format, such as `1m30s`. Returns 0 if the field is missing. */
function durationMs(field: Field): number {
  const match = /^(?:(\d{1,9})h)?(?:(\d{1,9})m)?(?:(\d{1,9})s)?$/.exec(field.text);
  if (match === null) throw refused(field, `${field.key} must be a duration like 90s or 1m30s`);
  return 1_000 * match.slice(1).reduce((seconds, part) => seconds * 60 + Number(part ?? 0), 0);
}
