/** Finds the Services through which clients reach the Kubernetes API. Pure. */
import { blocker, type Remark } from '../source.ts';
import { type Field, kindOf, namespaceOf, objectName } from './manifest.ts';
import type { OldServices } from './services.ts';

const apiServerPort = '6443';
const why =
  'it appears to be the control-plane endpoint: stopping the old tool cuts off kubectl and the ' +
  'kubelets. Point them at a control-plane VIP or an API server first';

/** @param serverHost the host in the kubeconfig, if the cluster was read */
export function apiServiceFindings(
  objects: readonly Field[],
  { loadBalancerClass, isDefault }: OldServices,
  serverHost?: string,
): Remark[] {
  return objects.flatMap((object) => {
    const spec = object.at('spec');
    if (kindOf(object) !== 'Service' || spec.at('type').text !== 'LoadBalancer') return [];
    const ownClass = spec.at('loadBalancerClass').text;
    if (ownClass === '' ? !isDefault : ownClass !== loadBalancerClass) return [];
    const key = `${namespaceOf(object) || 'default'}/${objectName(object)}`;
    const ingress = object.at('status', 'loadBalancer', 'ingress').items;
    const isEndpoint =
      key === 'default/kubernetes' ||
      leadsToApiServers(spec) ||
      ingress.some((each) => each.at('ip').text === serverHost);
    return isEndpoint ? [blocker(object, `Service ${key}`, why)] : [];
  });
}

/**
 * Whether a Service appears to lead to the API servers. Either it selects kubeadm's static pods, or
 * it has no selector and uses port 6443, as when its endpoints are copied from
 * `default/kubernetes`.
 */
function leadsToApiServers(spec: Field): boolean {
  const selector = spec.at('selector');
  if (selector.isSet) return selector.at('component').text === 'kube-apiserver';
  return spec
    .at('ports')
    .items.some((each) => ['port', 'targetPort'].some((it) => each.at(it).text === apiServerPort));
}
