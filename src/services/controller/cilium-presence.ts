/**
 * Finds out whether a cluster runs Cilium. Holdfast cannot steer Cilium's connections away from a
 * dead node, so a new connection to such a cluster marks that node's pods as not ready instead.
 */
import { ciliumConfigName, summarizeCiliumAgent } from './cilium.ts';
import { ApiError } from './client.ts';
import { mirror } from './reflector.ts';
import { withKubeconfig } from './setup.ts';

/**
 * The answer adds a permission to the controller, so only objects that an ordinary user cannot
 * create count: Cilium's settings in `kube-system`, or one of its agents in any namespace.
 */
export function runsCilium(kubeconfig: string): Promise<boolean> {
  return withKubeconfig(kubeconfig, 'look for Cilium', async (api) => {
    const config = `/api/v1/namespaces/kube-system/configmaps/${ciliumConfigName}`;
    if ((await api.call('GET', config).catch(nullIfUnreadable)) !== null) return true;
    const agents = await mirror(api, {
      path: '/api/v1/pods',
      query: { labelSelector: 'k8s-app=cilium' },
      summarize: summarizeCiliumAgent,
    }).catch(nullIfUnreadable);
    return agents !== null && agents.items.size > 0;
  });
}

function nullIfUnreadable(error: unknown): null {
  if (error instanceof ApiError && [403, 404].includes(error.status)) return null;
  throw error;
}
