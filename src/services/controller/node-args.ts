/** Reads the arguments that a server of k3s or RKE2 lists on its Node. Pure. */

import type { V1Node } from '@kubernetes/client-node';
import { parseJson } from '../../base/json.ts';

/**
 * Whether the Node runs ServiceLB, the built-in load balancer of k3s and RKE2. Undefined for a Node
 * that is not a server of either.
 */
export function runsServiceLb({ metadata }: V1Node): boolean | undefined {
  const { annotations = {} } = metadata ?? {};
  const k3s = wordsOf(annotations['k3s.io/node-args']);
  if (k3s.includes('server')) {
    const disabled = k3s.flatMap((word, at) =>
      k3s[at - 1] === '--disable' ? word.split(',') : [],
    );
    return !disabled.some((name) => name.trim() === 'servicelb');
  }
  const rke2 = wordsOf(annotations['rke2.io/node-args']);
  if (!rke2.includes('server')) return undefined;
  const at = rke2.lastIndexOf('--enable-servicelb');
  if (at >= 0) return rke2[at + 1] !== 'false';
  return /"RKE2_ENABLE_SERVICELB":"[1tT]/.test(annotations['rke2.io/node-env'] ?? '');
}

/** On k3s and RKE2, the systemd units that run the kubelet, which has no unit of its own there. */
export function unitsOf({ metadata }: V1Node): string | undefined {
  if (metadata?.annotations?.['k3s.io/node-args']) return 'k3s or k3s-agent';
  return metadata?.annotations?.['rke2.io/node-args'] && 'rke2-server or rke2-agent';
}

function wordsOf(json = '[]'): string[] {
  const words = parseJson(json);
  return Array.isArray(words) ? words.map(String) : [];
}
