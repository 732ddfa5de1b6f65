/**
 * Converts a spec to the document that `get spec` prints, with explicit defaults, which can be
 * applied again unchanged. Also builds the initial spec of `init`.
 */

import { atOnce, mapping, type Work } from '../../base/slices.ts';
import type { SpecDocument } from '../operations.ts';
import { credentialsOf } from './credentials.ts';
import { memberFrontend } from './defaults.ts';
import { formatDuration } from './duration.ts';
import { checkOptionsOf } from './frontend-options.ts';
import { withoutResources } from './ownership.ts';
import { announcementOf } from './routing.ts';
import { routingBody } from './routing-document.ts';
import { apiVersion } from './schema.ts';
import type {
  FrontendSpec,
  HealthCheckSpec,
  HttpSpec,
  Spec,
  TlsTrustSpec,
  VersionedSpec,
} from './spec.ts';

/** The whole document, with the revision it was read at. */
export function specToDocument(versioned: VersionedSpec): SpecDocument {
  return atOnce(buildingDocument(versioned));
}

export function* buildingDocument(versioned: VersionedSpec): Work<SpecDocument> {
  const frontends = yield* mapping(versioned.spec.frontends, frontendBody);
  return {
    apiVersion,
    kind: 'Cluster',
    metadata: { name: versioned.clusterName, revision: versioned.revision },
    spec: { ...specBody({ ...withoutResources(versioned.spec), frontends: [] }), frontends },
  };
}

/** The `spec:` part of the document. */
export function specBody(spec: Spec): Readonly<Record<string, unknown>> {
  return {
    timing:
      typeof spec.timing === 'string'
        ? spec.timing
        : {
            heartbeat: formatDuration(spec.timing.heartbeatMs),
            promise: formatDuration(spec.timing.promiseMs),
            jitter: formatDuration(spec.timing.jitterMs),
          },
    vips: spec.vips.map((vip) => ({
      address: vip.address,
      ...(vip.interface === null ? {} : { interface: vip.interface }),
      onConflict: vip.onConflict,
      ...(vip.dnsName && { dnsName: vip.dnsName }),
      ...(vip.dhcp && { dhcp: vip.dhcp }),
      ...(vip.services && { services: vip.services }),
      ...announcementOf(vip),
    })),
    ...(spec.memberRepair && {
      memberRepair: {
        enabled: spec.memberRepair.enabled,
        delay: formatDuration(spec.memberRepair.delayMs),
      },
    }),
    ...routingBody(spec),
    frontends: spec.frontends.map(frontendBody),
    ...(spec.pools && {
      pools: spec.pools.map(({ interface: link, ...pool }) =>
        link === null ? pool : { ...pool, interface: link },
      ),
    }),
  };
}

export function frontendBody(frontend: FrontendSpec): Readonly<Record<string, unknown>> {
  const { members, drainedMembers, static: fixed } = frontend.backends;
  return {
    name: frontend.name,
    vip: frontend.vip,
    port: frontend.port,
    protocol: frontend.protocol,
    dataPath: frontend.dataPath,
    scheduler: frontend.scheduler,
    ...(frontend.prefer === 'any' ? {} : { prefer: frontend.prefer }),
    ...(frontend.proxyProtocol && { proxyProtocol: frontend.proxyProtocol }),
    ...(frontend.allowedSources && { allowedSources: frontend.allowedSources }),
    backends: {
      ...(members === null ? {} : { members: { port: members.port } }),
      ...(drainedMembers.length === 0 ? {} : { drainedMembers }),
      ...(frontend.backends.allBackups === true && { allBackups: true }),
      static: fixed.map(({ draining, mode, ...backend }) => ({
        ...backend,
        ...(draining ? { draining } : {}),
        ...(mode === 'masquerade' ? {} : { mode }),
      })),
    },
    healthCheck: healthCheckBody(frontend.healthCheck),
    ...(frontend.http === null ? {} : { http: httpBody(frontend.http) }),
  };
}

function httpBody({
  tls,
  backendTls,
  terminateKubernetesApi,
}: HttpSpec): Readonly<Record<string, unknown>> {
  return {
    ...(tls === null ? {} : { tls }),
    ...(backendTls === null ? {} : { backendTls: trustBody(backendTls) }),
    ...(terminateKubernetesApi ? { terminateKubernetesApi } : {}),
  };
}

/**
 * The fields that say how a health check verifies the server's certificate. If there is no CA file,
 * the field `trust` is always written out.
 */
function trustBody({
  caFile,
  systemTrust,
  serverName,
}: TlsTrustSpec): Readonly<Record<string, unknown>> {
  return {
    ...(caFile === null ? { trust: systemTrust ? 'system' : 'none' } : { caFile }),
    ...(serverName === null ? {} : { serverName }),
  };
}

function healthCheckBody(check: HealthCheckSpec): Readonly<Record<string, unknown>> {
  const common = {
    ...checkOptionsOf(check),
    interval: formatDuration(check.intervalMs),
    timeout: formatDuration(check.timeoutMs),
    rise: check.rise,
    fall: check.fall,
  };
  if (check.type === 'tcp' || check.type === 'none') return { type: check.type, ...common };
  return {
    type: check.type,
    path: check.path,
    expectStatus: check.expectStatus,
    ...(check.type === 'https' ? trustBody(check) : {}),
    ...credentialsOf(check),
    ...common,
  };
}

/** A further port (`--frontend 8443:tcp`), served by the same port of every member. */
export interface ExtraFrontend {
  readonly port: number;
  readonly check: 'tcp' | 'https';
  /** If set, `check` is ignored, and a member counts as healthy when its API server is. */
  readonly followsApi?: boolean;
}

export interface DefaultSpecInit {
  /** Canonical addresses. */
  readonly vips: readonly { readonly address: string; readonly interface: string | null }[];
  readonly vipPort: number;
  readonly backendPort: number;
  readonly frontends: readonly ExtraFrontend[];
}

/** The spec of `init`: on each VIP, the API server's frontend and the additional ports. */
export function defaultSpec(init: DefaultSpecInit): Spec {
  return {
    timing: 'auto',
    vips: init.vips.map((vip) => ({ ...vip, onConflict: 'defend' })),
    frontends: init.vips.flatMap(({ address: vip }, index) => {
      const suffix = index === 0 ? '' : `-${index + 1}`;
      const api = { name: `kube-apiserver${suffix}`, vip, port: init.vipPort };
      const extras = init.frontends.map(({ port, check, followsApi }) =>
        memberFrontend(
          { name: `port-${port}${suffix}`, vip, port },
          port,
          followsApi ? { type: 'https', port: init.backendPort } : { type: check },
        ),
      );
      return [memberFrontend(api, init.backendPort), ...extras];
    }),
  };
}
