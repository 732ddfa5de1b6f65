/** The commands that give further VIPs a frontend for the Kubernetes API. Pure. */
import { isKubernetesApi, KUBERNETES_PORT } from './defaults.ts';
import type { FrontendSpec, Spec } from './spec.ts';

/**
 * Whether a frontend serves the Kubernetes API. After a migration from HAProxy, the API's frontend
 * may have neither the usual name nor the usual port. So a frontend also counts if its backends use
 * the API's port.
 */
export function servesApi(frontend: FrontendSpec): boolean {
  const { members, static: servers } = frontend.backends;
  return isKubernetesApi(frontend) || (members ?? servers[0])?.port === KUBERNETES_PORT;
}

/** One command for each VIP, with the ports and the check of the API's present frontend. */
export function frontendCommands({ frontends }: Spec, vips: readonly string[]): string[] {
  const model = frontends.find(servesApi);
  const port = model?.port ?? KUBERNETES_PORT;
  const memberPort = (model?.backends.members ?? model?.backends.static[0])?.port ?? port;
  const ports = `--port ${port}${memberPort === port ? '' : ` --member-port ${memberPort}`}`;
  const check = model?.healthCheck.type === 'tcp' ? 'tcp' : 'https';
  const taken = new Set(frontends.map(({ name }) => name));
  return vips.map((vip) => {
    let name = 'kube-apiserver';
    for (let number = 2; taken.has(name); number++) name = `kube-apiserver-${number}`;
    taken.add(name);
    return `holdfast frontend add ${name} --vip ${vip} ${ports} --check ${check}`;
  });
}
