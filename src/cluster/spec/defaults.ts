/** The spec's defaults and limits. */
import type { FrontendSpec, HealthCheckSpec } from './spec.ts';

export const MAX_VIPS = 1_024;
export const MAX_FRONTENDS = 1_024;
/** The static backends of all frontends together. */
export const MAX_BACKENDS = 16_384;
/** Per frontend. */
export const MAX_STATIC_BACKENDS = 256;
export const MAX_ALLOWED_SOURCES = 1_024;

/** This check works without further settings on kubeadm, k3s, RKE2 and Talos. */
export const defaultHealthCheck: HealthCheckSpec = {
  type: 'https',
  path: '/readyz',
  intervalMs: 1000,
  timeoutMs: 1000,
  rise: 2,
  fall: 2,
  expectStatus: 200,
  caFile: null,
  systemTrust: false,
  serverName: null,
};

/**
 * The health check's default path in releases up to state format 6. That path ignores etcd, so an
 * API server whose etcd member hung kept getting connections.
 */
const formerDefaultPath = '/readyz?exclude=etcd&exclude=etcd-readiness';

/**
 * The health check to run, given the one in the spec. If the spec has the former default path, the
 * present default is used instead. The replacement is made at run time and the stored spec stays as
 * it is. Each host thus uses the new path as soon as it is upgraded, even if someone applies a spec
 * that was exported earlier.
 */
export function effectiveHealthCheck(check: HealthCheckSpec): HealthCheckSpec {
  return check.path === formerDefaultPath ? { ...check, path: defaultHealthCheck.path } : check;
}

export const KUBERNETES_PORT = 6443;

/** Whether a frontend serves the Kubernetes API, judging by its name or its port. */
export function isKubernetesApi({
  name,
  port,
}: {
  readonly name: string;
  readonly port: number;
}): boolean {
  return /^kube-apiserver(-\d+)?$/.test(name) || port === KUBERNETES_PORT;
}

/** A TCP frontend with the default settings, whose backends are the members at `memberPort`. */
export function memberFrontend(
  at: Pick<FrontendSpec, 'name' | 'vip' | 'port'>,
  memberPort: number,
  check: Partial<HealthCheckSpec> = {},
): FrontendSpec {
  return {
    ...at,
    protocol: 'tcp',
    dataPath: 'auto',
    scheduler: 'round-robin',
    prefer: 'any',
    backends: { members: { port: memberPort }, drainedMembers: [], static: [] },
    healthCheck: { ...defaultHealthCheck, ...check },
    http: null,
  };
}
