/** Gives the API servers' health checks the token that `kubernetes connect` has obtained. Pure. */
import { startsWithKubernetes } from '../../cluster/distributions.ts';
import { isKubernetesApi } from '../../cluster/spec/defaults.ts';
import type { FrontendSpec, Spec } from '../../cluster/spec/spec.ts';
import type { DesiredFrontend, HealthCheck } from '../ports.ts';

export type ProbeFiles = Required<Pick<HealthCheck, 'caFile' | 'tokenFile' | 'serverName'>>;

/**
 * A check with TLS settings of its own stays as it is, and so does a frontend with only static
 * backends, which may be those of another cluster.
 */
export function withProbeCredentials(
  frontends: readonly DesiredFrontend[],
  spec: Pick<Spec, 'frontends'>,
  files: ProbeFiles | null,
): readonly DesiredFrontend[] {
  if (files === null) return frontends;
  const onMembers = spec.frontends.filter(({ backends }) => backends.members);
  const apiPorts = new Set(
    onMembers.filter(isKubernetesApi).map((it) => it.backends.members?.port),
  );
  // The check of RKE2's port for joins asks the API server.
  const followsApi = (frontend: FrontendSpec): boolean =>
    startsWithKubernetes(frontend) && apiPorts.has(frontend.healthCheck.port);
  const names = new Set(
    onMembers.filter((it) => isKubernetesApi(it) || followsApi(it)).map(({ name }) => name),
  );
  return frontends.map((frontend) =>
    names.has(frontend.name) && isAnonymous(frontend.healthCheck)
      ? { ...frontend, healthCheck: { ...frontend.healthCheck, ...files } }
      : frontend,
  );
}

/** Credentials require a CA, so a check without one has none. */
function isAnonymous({
  type,
  expectStatus,
  caFile,
  systemTrust,
  serverName,
}: HealthCheck): boolean {
  const hasTlsSettings = caFile !== null || systemTrust || serverName !== null;
  return type === 'https' && expectStatus === 200 && !hasTlsSettings;
}
