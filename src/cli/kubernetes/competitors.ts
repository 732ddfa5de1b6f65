/** Recognizes other implementations of LoadBalancer Services, by their objects. Pure. */
import type { V1Node, V1Pod } from '@kubernetes/client-node';
import { printable } from '../../base/words.ts';
import type { KubernetesSettings } from '../../cluster/state/kubernetes.ts';
import {
  defaultClass,
  isTrue,
  kubeVipContainer,
  Settings,
} from '../../migration/kubernetes/kube-vip-settings.ts';
import { Field } from '../../migration/kubernetes/manifest.ts';
import {
  type CiliumConfig,
  ciliumClasses,
  lbIpamName,
  lbIpamRemedy,
} from '../../services/controller/cilium.ts';
import { runsServiceLb } from '../../services/controller/node-args.ts';
import { serviceLbRemedy } from '../../services/controller/service-lb.ts';

type Scope = Pick<KubernetesSettings, 'loadBalancerClass' | 'isDefault'>;

export interface Competitor extends Scope {
  readonly name: 'ServiceLB' | 'MetalLB' | 'kube-vip' | typeof lbIpamName;
  /** Where it was found, such as `the pod NAMESPACE/NAME`. */
  readonly evidence: string;
}

export const serviceLb = { name: 'ServiceLB', loadBalancerClass: '', isDefault: true } as const;
const serviceLbLabel = /^svccontroller\.(?:k3s|rke2)\.cattle\.io\/svcname$/;
const metalLbImage = /(?:^|\/)metallb[/-](?:.*[/-])?controller(?:[:@]|$)/;
const takeOver = 'to take over its addresses, use `holdfast migrate`';

const remedies: Readonly<Record<Competitor['name'], string>> = {
  ServiceLB: serviceLbRemedy,
  [lbIpamName]: `delete its pools, or ${lbIpamRemedy}`,
  MetalLB: takeOver,
  'kube-vip': takeOver,
};

/**
 * Detects ServiceLB, the load balancer of k3s and RKE2. It has no pods until a Service exists, but
 * the Node of a k3s or RKE2 server lists the server's arguments, which show whether ServiceLB is
 * on.
 */
export function competitorOnNode(node: V1Node): Competitor | null {
  return runsServiceLb(node) ? { ...serviceLb, evidence: `the Node ${node.metadata?.name}` } : null;
}

/**
 * Detects LB-IPAM, Cilium's allocator of Service addresses, which is dormant until it has a pool.
 * Returns one competitor for each loadBalancerClass that it serves.
 */
export function lbIpamCompetitors(
  pools: readonly string[],
  configs: readonly CiliumConfig[],
): Competitor[] {
  const [pool] = pools;
  const { hasLbIpam = true, isDefaultIpam: isDefault = true } =
    configs.find(({ namespace }) => namespace === 'kube-system') ?? configs[0] ?? {};
  if (pool === undefined || !hasLbIpam) return [];
  const evidence = `the CiliumLoadBalancerIPPool ${pool}`;
  return ciliumClasses.map((it) => ({
    name: lbIpamName,
    evidence,
    loadBalancerClass: it,
    isDefault,
  }));
}

export function competitorInPod(pod: V1Pod): Competitor | null {
  const { metadata, spec, status } = pod;
  if (metadata?.deletionTimestamp || ['Succeeded', 'Failed'].includes(status?.phase ?? ''))
    return null;
  const evidence = `the pod ${metadata?.namespace}/${metadata?.name}`;
  if (Object.keys(metadata?.labels ?? {}).some((key) => serviceLbLabel.test(key)))
    return { ...serviceLb, evidence };
  const metalLb = spec?.containers.find(({ image = '' }) => metalLbImage.test(image));
  if (metalLb !== undefined) {
    const [, own = ''] = /--lb-class[= ](\S+)/.exec(metalLb.args?.join(' ') ?? '') ?? [];
    return { name: 'MetalLB', evidence, loadBalancerClass: own, isDefault: own === '' };
  }
  const kubeVip = kubeVipContainer(new Field(pod, evidence));
  if (kubeVip === undefined) return null;
  const settings = Settings.ofContainer(kubeVip);
  const text = (key: string): string => settings.lookUp(key).text;
  if (!isTrue(text('svc_enable'))) return null;
  return {
    name: 'kube-vip',
    evidence,
    loadBalancerClass: text('lb_class_name') || defaultClass,
    isDefault: !isTrue(text('lb_class_only')) && isTrue(text('lb_class_legacy_handling') || 'true'),
  };
}

export interface Conflict {
  readonly name: Competitor['name'];
  readonly message: string;
  readonly hint: string;
}

/**
 * Returns one conflict for each other load balancer that would serve the same Services as Holdfast.
 */
export function conflictsWith(own: Scope, found: readonly Competitor[]): readonly Conflict[] {
  const conflicts = found.flatMap(
    ({ name, evidence, loadBalancerClass, isDefault }): Conflict[] => {
      const sharesClass = loadBalancerClass === own.loadBalancerClass;
      if (!sharesClass && !(isDefault && own.isDefault)) return [];
      const which = sharesClass ? `of the class ${loadBalancerClass}` : 'without a class';
      const flags = sharesClass ? 'another --class, and --class-only' : '--class-only';
      const message = `${name} also serves the Services ${which} (see ${printable(evidence, 200)})`;
      return [{ name, message, hint: `${remedies[name]}; to run both, connect with ${flags}` }];
    },
  );
  return conflicts.filter(({ name }, at) => conflicts.findIndex((it) => it.name === name) === at);
}
