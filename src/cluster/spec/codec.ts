/**
 * Converts a spec to protobuf and back. Fields that have their default value are stored too, so
 * that a stored spec keeps its meaning if a later version changes a default.
 */

import * as pb from '../../../proto/gen/state.ts';
import { assert, defined } from '../../base/assert.ts';
import { credentialsOf } from './credentials.ts';
import { FrontendCache } from './frontend-cache.ts';
import { checkOptionsOf } from './frontend-options.ts';
import type { Resources } from './ownership.ts';
import { selectionFromProto, selectionToProto } from './pool-selection.ts';
import {
  announcementFromProto,
  announcementToProto,
  routingFromProto,
  routingToProto,
} from './routing-codec.ts';
import type {
  FrontendSpec,
  HealthCheckSpec,
  HttpSpec,
  PoolSpec,
  Spec,
  StaticBackend,
  TimingProfile,
  VipSpec,
} from './spec.ts';

/** Maps names to protobuf enum values. */
export type EnumValues<T extends string> = Readonly<Record<T, number>>;

/** The name of an enum value. An unknown value is an error. */
export function enumName<T extends string>(words: EnumValues<T>, value: number, what: string): T {
  const found = (Object.keys(words) as T[]).find((word) => words[word] === value);
  assert(found !== undefined, `${what} ${value} is not known`);
  return found;
}

const profiles = {
  auto: pb.TimingProfile.AUTO,
  lan: pb.TimingProfile.LAN,
  balanced: pb.TimingProfile.BALANCED,
  wan: pb.TimingProfile.WAN,
} as const satisfies EnumValues<TimingProfile>;

const conflictPolicies = {
  defend: pb.OnConflict.DEFEND,
  yield: pb.OnConflict.YIELD,
} as const satisfies EnumValues<VipSpec['onConflict']>;

const protocols = {
  tcp: pb.Protocol.TCP,
  udp: pb.Protocol.UDP,
} as const satisfies EnumValues<FrontendSpec['protocol']>;

const dataPaths = {
  auto: pb.DataPath.AUTO,
  nftables: pb.DataPath.NFTABLES,
  ipvs: pb.DataPath.IPVS,
  proxy: pb.DataPath.PROXY,
  http: pb.DataPath.HTTP,
  none: pb.DataPath.NONE,
  relay: pb.DataPath.RELAY,
} as const satisfies EnumValues<FrontendSpec['dataPath']>;

const schedulers = {
  'round-robin': pb.Scheduler.ROUND_ROBIN,
  weighted: pb.Scheduler.WEIGHTED,
  'least-connections': pb.Scheduler.LEAST_CONNECTIONS,
  'source-hash': pb.Scheduler.SOURCE_HASH,
} as const satisfies EnumValues<FrontendSpec['scheduler']>;

const forwardModes = {
  masquerade: pb.ForwardMode.MASQUERADE,
  direct: pb.ForwardMode.DIRECT,
  tunnel: pb.ForwardMode.TUNNEL,
} as const satisfies EnumValues<StaticBackend['mode']>;

const proxyVersions = { v1: 1, v2: 2 } as const;

const checkTypes = {
  tcp: pb.HealthCheckType.TCP,
  http: pb.HealthCheckType.HTTP,
  https: pb.HealthCheckType.HTTPS,
  none: pb.HealthCheckType.NONE,
} as const satisfies EnumValues<HealthCheckSpec['type']>;

export const frontendCache = new FrontendCache({
  encode: (frontend) => pb.Frontend.encode(frontendToProto(frontend)).finish(),
  decode: (bytes) => frontendFromProto(pb.Frontend.decode(bytes)),
});

export function specToProto(spec: Spec): pb.Spec {
  return {
    timing:
      typeof spec.timing === 'string'
        ? { $case: 'profile', value: profiles[spec.timing] }
        : { $case: 'values', value: { ...spec.timing } },
    ...routingToProto(spec),
    memberRepair: spec.memberRepair,
    pools: (spec.pools ?? []).map(poolToProto),
    vips: spec.vips.map((vip) => ({
      address: vip.address,
      interface: vip.interface ?? '',
      announcement: announcementToProto(vip),
      onConflict: conflictPolicies[vip.onConflict],
      dnsName: vip.dnsName ?? '',
      services: [...(vip.services ?? [])],
      dhcpClientId: vip.dhcp?.clientId ?? '',
    })),
    frontends: frontendCache.encode(spec.frontends),
  };
}

export function resourcesToProto({ pools, peers }: Resources): pb.SetResources {
  return { pools: pools.map(poolToProto), peers: routingToProto({ bgp: { peers } }).bgpPeers };
}

export function resourcesFromProto({ pools, peers }: pb.SetResources): Resources {
  const { bgp } = routingFromProto({ bgpPeers: peers, routes: undefined });
  return { pools: pools.map(poolFromProto), peers: bgp?.peers ?? [] };
}

function poolToProto(pool: PoolSpec): pb.Pool {
  return {
    ...pool,
    addresses: [...pool.addresses],
    namespaces: [...pool.namespaces],
    interface: pool.interface ?? '',
    interfaces: [...(pool.interfaces ?? [])],
    gateway: [...(pool.gateway ?? [])],
    dhcp: pool.dhcp === true,
    upnp: pool.upnp === true,
    onQuorumLoss: pool.onQuorumLoss ?? '',
    spread: pool.spread === true,
    noProbe: pool.probe === false,
    noRebalance: pool.rebalance === false,
    noEgress: pool.egress === false,
    shared: pool.shared ?? '',
    announcement: announcementToProto(pool),
    selection: selectionToProto(pool),
    ownedByKubernetes: pool.owner === 'kubernetes',
    deleted: pool.deleted === true,
  };
}

function poolFromProto(wire: pb.Pool): PoolSpec {
  const {
    dhcp,
    upnp,
    onQuorumLoss,
    spread,
    noProbe,
    noRebalance,
    noEgress,
    shared,
    announcement,
    selection,
    ownedByKubernetes,
    deleted,
    interfaces,
    gateway,
    ...pool
  } = wire;
  return {
    ...pool,
    ...selectionFromProto(selection),
    ...announcementFromProto(announcement),
    interface: pool.interface || null,
    ...(interfaces.length > 0 && { interfaces }),
    ...(gateway.length > 0 && { gateway }),
    ...(dhcp && { dhcp }),
    ...(upnp && { upnp }),
    ...(deleted && { deleted }),
    ...(onQuorumLoss !== '' && { onQuorumLoss: onQuorumLoss === 'keep' ? 'keep' : 'release' }),
    ...(spread && { spread }),
    ...(noProbe && { probe: false }),
    ...(noRebalance && { rebalance: false }),
    ...(noEgress && { egress: false }),
    ...(shared !== '' && { shared: shared === 'primary' ? 'primary' : 'standby' }),
    ...(ownedByKubernetes && { owner: 'kubernetes' }),
  };
}

function frontendToProto(frontend: FrontendSpec): pb.Frontend {
  return {
    name: frontend.name,
    vip: frontend.vip,
    port: frontend.port,
    protocol: protocols[frontend.protocol],
    dataPath: dataPaths[frontend.dataPath],
    scheduler: schedulers[frontend.scheduler],
    prefersLocal: frontend.prefer === 'local',
    proxyProtocol: frontend.proxyProtocol ? proxyVersions[frontend.proxyProtocol] : 0,
    allowedSources: [...(frontend.allowedSources ?? [])],
    allBackups: frontend.backends.allBackups === true,
    membersPort: frontend.backends.members?.port ?? 0,
    drainedMembers: [...frontend.backends.drainedMembers],
    staticBackends: frontend.backends.static.map((backend) => ({
      ...backend,
      mode: forwardModes[backend.mode],
      backup: backend.backup === true,
    })),
    healthCheck: {
      ...frontend.healthCheck,
      type: checkTypes[frontend.healthCheck.type],
      caFile: frontend.healthCheck.caFile ?? '',
      certFile: frontend.healthCheck.certFile ?? '',
      keyFile: frontend.healthCheck.keyFile ?? '',
      tokenFile: frontend.healthCheck.tokenFile ?? '',
      serverName: frontend.healthCheck.serverName ?? '',
    },
    http: frontend.http === null ? undefined : httpToProto(frontend.http),
  };
}

export function specFromProto(spec: pb.Spec): Spec {
  return {
    timing: timingFromProto(defined(spec.timing, 'timing')),
    ...routingFromProto(spec),
    ...(spec.memberRepair && { memberRepair: spec.memberRepair }),
    ...(spec.pools.length > 0 && { pools: spec.pools.map(poolFromProto) }),
    vips: spec.vips.map((vip) => ({
      address: vip.address,
      interface: vip.interface || null,
      ...announcementFromProto(vip.announcement),
      onConflict:
        vip.onConflict === pb.OnConflict.UNSPECIFIED
          ? 'defend'
          : enumName(conflictPolicies, vip.onConflict, 'conflict policy'),
      ...(vip.services.length > 0 && { services: vip.services }),
      ...(vip.dnsName !== '' && { dnsName: vip.dnsName }),
      ...(vip.dhcpClientId !== '' && { dhcp: { clientId: vip.dhcpClientId } }),
    })),
    frontends: frontendCache.decode(spec.frontends),
  };
}

function frontendFromProto(frontend: pb.Frontend): FrontendSpec {
  return {
    name: frontend.name,
    vip: frontend.vip,
    port: frontend.port,
    protocol: enumName(protocols, frontend.protocol, 'protocol'),
    dataPath: enumName(dataPaths, frontend.dataPath, 'data path'),
    scheduler: enumName(schedulers, frontend.scheduler, 'scheduler'),
    prefer: frontend.prefersLocal ? 'local' : 'any',
    ...(frontend.proxyProtocol !== 0 && {
      proxyProtocol: enumName(proxyVersions, frontend.proxyProtocol, 'PROXY protocol version'),
    }),
    ...(frontend.allowedSources.length > 0 && { allowedSources: frontend.allowedSources }),
    backends: {
      members: frontend.membersPort === 0 ? null : { port: frontend.membersPort },
      drainedMembers: frontend.drainedMembers,
      static: frontend.staticBackends.map(({ address, port, weight, draining, mode, backup }) => ({
        address,
        port,
        weight,
        draining,
        mode:
          mode === pb.ForwardMode.UNSPECIFIED
            ? 'masquerade'
            : enumName(forwardModes, mode, 'forward mode'),
        ...(backup && { backup }),
      })),
      ...(frontend.allBackups && { allBackups: true }),
    },
    healthCheck: checkFromProto(defined(frontend.healthCheck, 'health check')),
    http: frontend.http === undefined ? null : httpFromProto(frontend.http),
  };
}

function httpToProto({ tls, backendTls, terminateKubernetesApi }: HttpSpec): pb.Http {
  return {
    tls: tls === null ? undefined : { ...tls },
    backendTls:
      backendTls === null
        ? undefined
        : {
            caFile: backendTls.caFile ?? '',
            systemTrust: backendTls.systemTrust,
            serverName: backendTls.serverName ?? '',
          },
    terminateKubernetesApi,
  };
}

function httpFromProto({ tls, backendTls, terminateKubernetesApi }: pb.Http): HttpSpec {
  return {
    tls: tls === undefined ? null : { certFile: tls.certFile, keyFile: tls.keyFile },
    backendTls:
      backendTls === undefined
        ? null
        : {
            caFile: backendTls.caFile || null,
            systemTrust: backendTls.systemTrust,
            serverName: backendTls.serverName || null,
          },
    terminateKubernetesApi,
  };
}

function timingFromProto(timing: Exclude<pb.Spec['timing'], undefined>): Spec['timing'] {
  if (timing.$case === 'profile') return enumName(profiles, timing.value, 'timing profile');
  const { heartbeatMs, promiseMs, jitterMs } = timing.value;
  return { heartbeatMs, promiseMs, jitterMs };
}

function checkFromProto(check: pb.HealthCheck): HealthCheckSpec {
  const { path, intervalMs, timeoutMs, rise, fall, expectStatus, systemTrust } = check;
  return {
    type: enumName(checkTypes, check.type, 'health check type'),
    path,
    intervalMs,
    timeoutMs,
    rise,
    fall,
    expectStatus,
    caFile: check.caFile || null,
    systemTrust,
    serverName: check.serverName || null,
    ...credentialsOf(check),
    ...checkOptionsOf(check),
  };
}
