/** Translates the BGP and routing-table modes of kube-vip, with kube-vip's defaults. */
import { canonicalIp } from '../../base/ip.ts';
import {
  type Announcement,
  type BgpPeerSpec,
  MAX_UINT32,
  peerDefaults,
  type RoutingSpec,
} from '../../cluster/spec/routing.ts';
import { blocker, type Remark, refused } from '../source.ts';
import { isTrue, type Settings } from './kube-vip-settings.ts';
import { integerOf, type Setting } from './manifest.ts';
import { addPeer, passwordFileFor } from './services.ts';

const DEFAULT_AS = 65_000;
const UNICAST_ROUTE = 1;

export interface Mode {
  readonly announce: Announcement['announce'];
  readonly routing: RoutingSpec;
}

export function modeOf(settings: Settings, remarks: Remark[]): Mode {
  const [mode, second] = ['bgp_enable', 'vip_routingtable', 'vip_arp'].filter((key) =>
    settings.isOn(key),
  );
  if (mode === undefined || mode === 'vip_arp') return { announce: undefined, routing: {} };
  if (second !== undefined)
    remarks.push(
      blocker(
        settings.get(second),
        second,
        `a VIP is announced in one way only, here as by ${mode}`,
      ),
    );
  if (settings.isOn('cp_enable')) {
    const why = 'translated, but clients can fail until `migrate run` has completed on every host';
    remarks.push(blocker(settings.get(mode), mode, why));
  }
  if (mode === 'bgp_enable')
    return { announce: 'bgp', routing: { bgp: { peers: peersOf(settings, remarks) } } };
  const type = settings.get('vip_routingtabletype');
  if (integerOf(type, 255, UNICAST_ROUTE) > UNICAST_ROUTE)
    remarks.push(
      blocker(type, type.key, 'the route type cannot be chosen; check your export filter'),
    );
  const table = integerOf(settings.get('vip_routingtableid'), MAX_UINT32, 198);
  const protocol = integerOf(settings.get('vip_routingprotocol'), 255, 248);
  return { announce: 'route', routing: { routes: { table, protocol } } };
}

type Peer = Omit<BgpPeerSpec, 'localAs' | 'holdTimeMs'>;

function peersOf(settings: Settings, remarks: Remark[]): BgpPeerSpec[] {
  const localAs = integerOf(settings.get('bgp_as'), MAX_UINT32, DEFAULT_AS);
  const holdTimeMs = 1_000 * integerOf(settings.get('bgp_hold_time'), 3_600, 30);
  const list = settings.get('bgp_peers');
  const peers: BgpPeerSpec[] = [];
  for (const text of list.text.split(',').filter(Boolean))
    addPeer(peers, { ...listedPeer({ ...list, text }, remarks), localAs, holdTimeMs }, list);
  for (const peer of singlePeer(settings, remarks))
    addPeer(peers, { ...peer, localAs, holdTimeMs }, settings.get('bgp_peeraddress'));
  if (peers.length > 0) return peers;
  const hint = 'node annotations are not read; add bgp_peers to a copy of the file';
  throw refused(settings.get('bgp_enable'), 'bgp_enable is set, but no peer is named', hint);
}

function singlePeer(settings: Settings, remarks: Remark[]): Peer[] {
  const named = settings.get('bgp_peeraddress');
  const password = settings.lookUp('bgp_peerpass');
  const peerAs = integerOf(settings.get('bgp_peeras'), MAX_UINT32, DEFAULT_AS);
  const multihop = settings.isOn('bgp_multihop');
  if (named.text === '') return [];
  const address = canonicalIp(named.text);
  if (address === null) throw refused(named, 'bgp_peeraddress must be an IP address');
  const peer = { ...peerDefaults, address, peerAs, multihop };
  if (password.text === '' && !password.isIndirect) return [peer];
  return [{ ...peer, passwordFile: passwordFileFor(address, password, remarks) }];
}

/**
 * Parses one entry of `bgp_peers`, which has the form
 * `ADDRESS:AS:PASSWORD:MULTIHOP:PORT:MP-BGP:BFD`. Some versions of kube-vip put the MP-BGP part
 * after a slash.
 */
function listedPeer(setting: Setting, remarks: Remark[]): Peer {
  const [text = '', slashed] = setting.text.trim().split('/mpbgp_');
  const [, v6, v4, rest = ''] = /^(?:\[([^\]]*)\]|([^:]*)):(.*)$/s.exec(text) ?? [];
  const address = canonicalIp(v6 ?? v4 ?? '');
  if (address === null) throw refused(setting, 'each of bgp_peers must begin with ADDRESS:AS');
  const [as, password, multihop = '', port, mpBgp, bfd = ''] = rest.split(':');
  const [hasBfd = '', receiveMs, transmitMs, multiplier] = bfd.split(';');
  const integer = (part: string | undefined, fallback?: number): number =>
    integerOf({ ...setting, key: 'a number in bgp_peers', text: part ?? '' }, MAX_UINT32, fallback);
  if (slashed || mpBgp)
    remarks.push(blocker(setting, setting.key, `the MP-BGP next hop for ${address} cannot be set`));
  return {
    address,
    hosts: [],
    peerAs: integer(as),
    port: integer(port, peerDefaults.port),
    multihop: isTrue(multihop),
    ...(password && { passwordFile: passwordFileFor(address, setting, remarks) }),
    ...(isTrue(hasBfd) && {
      bfd: {
        intervalMs: Math.max(integer(receiveMs, 300), integer(transmitMs, 300)),
        multiplier: integer(multiplier, 3),
      },
    }),
  };
}
