/** The routing fields of the spec ⇄ protobuf. */
import type * as pb from '../../../proto/gen/state.ts';
import { assert } from '../../base/assert.ts';
import { selectorFromProto, selectorToProto } from './pool-selection.ts';
import {
  type Announcement,
  announcementOf,
  familiesField,
  familyNames,
  type RoutingSpec,
} from './routing.ts';

type RoutingProto = Pick<pb.Spec, 'bgpPeers' | 'routes'>;

export function announcementToProto(spec: Announcement): pb.Announcement | undefined {
  const { announce, ecmp = false, communities = [], localPreference, med } = spec;
  const lists = { communities: [...communities], peers: [...(spec.peers ?? [])] };
  const { aggregationLength, aggregationLengthV6 } = spec;
  const numbers = { localPreference, med, aggregationLength, aggregationLengthV6 };
  return announce && { announce, ecmp, arp: spec.arp === true, ...lists, ...numbers };
}

export function announcementFromProto(wire: pb.Announcement | undefined): Announcement {
  if (wire === undefined) return {};
  const { announce } = wire;
  assert(announce === 'bgp' || announce === 'route', `announcement ${announce} is not known`);
  return announcementOf({ ...wire, announce });
}

export function routingToProto({ bgp, routes }: RoutingSpec): RoutingProto {
  const unset = { name: '', sourceAddress: '', routerId: '', passwordFile: '', bfd: undefined };
  const bgpPeers =
    bgp?.peers.map((peer) => ({
      ...unset,
      ...peer,
      hosts: [...peer.hosts],
      nodeSelectors: (peer.nodeSelectors ?? []).map(selectorToProto),
      ownedByKubernetes: peer.owner === 'kubernetes',
      passwordSecret: peer.passwordSecret,
      gracefulRestart: peer.gracefulRestart === true,
      families: [...(peer.families ?? [])],
    })) ?? [];
  return { bgpPeers, routes };
}

export function routingFromProto({ bgpPeers, routes }: RoutingProto): RoutingSpec {
  const peers = bgpPeers.map(
    ({
      name,
      sourceAddress,
      routerId,
      passwordFile,
      bfd,
      gracefulRestart,
      families,
      ownedByKubernetes,
      passwordSecret,
      nodeSelectors,
      ...peer
    }) => ({
      ...(name && { name }),
      ...peer,
      ...(nodeSelectors.length > 0 && { nodeSelectors: nodeSelectors.map(selectorFromProto) }),
      ...(sourceAddress && { sourceAddress }),
      ...(routerId && { routerId }),
      ...(passwordFile && { passwordFile }),
      ...(passwordSecret && { passwordSecret }),
      ...(ownedByKubernetes && { owner: 'kubernetes' as const }),
      ...(bfd && { bfd }),
      ...(gracefulRestart && { gracefulRestart }),
      ...familiesField(familyNames.filter((each) => families.includes(each))),
    }),
  );
  return { ...(peers.length > 0 && { bgp: { peers } }), ...(routes && { routes }) };
}
