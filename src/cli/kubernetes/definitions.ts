/**
 * Waits for the CRDs that `connect --crds` has created. An API server with `--apiserver-count`
 * above 1 serves a new CRD only after 5 s, and until then a script's next `kubectl apply` fails.
 */
import type { V1CustomResourceDefinition } from '@kubernetes/client-node';
import { type Millis, sleep } from '../../base/clock.ts';
import type { Context } from '../../cli-common/context.ts';
import { type AccountObject, collectionPath } from '../../services/controller/account.ts';
import { withKubeconfig } from '../../services/controller/setup.ts';

const POLL_MS: Millis = 250;

/**
 * Only warns if the wait fails, because the connection is made by now and works without the CRDs.
 * For example, the kubeconfig's user may be allowed to create CRDs but not to read them.
 */
export function untilEstablished(
  { clock, terminal }: Context,
  kubeconfig: string,
  definitions: readonly AccountObject[],
  timeoutMs: Millis,
): Promise<void> {
  const deadline = clock.now() + timeoutMs;
  return withKubeconfig(kubeconfig, 'read the CRDs', async (api) => {
    for (const definition of definitions) {
      const { name } = definition.metadata;
      const path = `${collectionPath(definition)}/${name}`;
      while (!isEstablished(await api.call<V1CustomResourceDefinition>('GET', path))) {
        if (clock.now() >= deadline) {
          terminal.err(`warning: Kubernetes does not serve ${name} yet; see \`kubectl get crd\`\n`);
          return;
        }
        await sleep(clock, POLL_MS);
      }
    }
  }).catch((error: unknown) => {
    const reason = error instanceof Error ? error.message : String(error);
    terminal.err(`warning: Kubernetes may not serve the CRDs yet: ${reason}\n`);
  });
}

function isEstablished({ status }: V1CustomResourceDefinition): boolean {
  return (status?.conditions ?? []).some((it) => it.type === 'Established' && it.status === 'True');
}
