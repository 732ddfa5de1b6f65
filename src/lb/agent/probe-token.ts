/** Gives the API servers' health checks the token that `kubernetes connect` has obtained. Pure. */
import { startsWithKubernetes } from '../../cluster/distributions.ts';
import { isKubernetesApi } from '../../cluster/spec/defaults.ts';
import { isAnonymousCheck } from '../../cluster/spec/frontend-options.ts';
import type { FrontendSpec, Spec } from '../../cluster/spec/spec.ts';
import type { DesiredFrontend, HealthCheck } from '../ports.ts';

export type ProbeFiles = Required<Pick<HealthCheck, 'caFile' | 'tokenFile' | 'serverName'>>;

/**
 * Adds the credential files to the health checks of the API servers on members. Two kinds of check
 * get no credentials: one that has TLS settings of its own, and one whose frontend has only static
 * backends, because those servers may belong to another Kubernetes cluster.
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
  // RKE2 has a second frontend, through which nodes join. Its health check asks the API server's
  // port, so it needs the token too.
  const followsApi = (frontend: FrontendSpec): boolean =>
    startsWithKubernetes(frontend) && apiPorts.has(frontend.healthCheck.port);
  const names = new Set(
    onMembers.filter((it) => isKubernetesApi(it) || followsApi(it)).map(({ name }) => name),
  );
  return frontends.map((frontend) =>
    names.has(frontend.name) && isAnonymousCheck(frontend.healthCheck)
      ? { ...frontend, healthCheck: { ...frontend.healthCheck, ...files } }
      : frontend,
  );
}
