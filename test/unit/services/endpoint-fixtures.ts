/** Services, slices and endpoint maps of four nodes, for the tests of dead-node avoidance. */
import assert from 'node:assert/strict';
import type { V1Endpoint, V1EndpointSlice, V1Service } from '@kubernetes/client-node';
import type { MemberKubelet } from '../../../src/cluster/avoidance.ts';
import { endpointMap } from '../../../src/services/avoidance/endpoint-map.ts';
import { encodeMap } from '../../../src/services/avoidance/map-codec.ts';
import type { ProxySettings } from '../../../src/services/avoidance/proxy-settings.ts';
import { serviceSummary, sliceSummary } from '../../../src/services/avoidance/summaries.ts';

export function kubeletOf(at: number): MemberKubelet {
  return { id: `n${at}`, node: `n${at}`, address: `10.0.0.${at}`, port: 10_250 };
}

export const kubelets = [1, 2, 3, 4].map(kubeletOf);

export const kubeadmProxy: ProxySettings = {
  mark: 0x4000,
  isIpvs: false,
  masqueradesAll: false,
  podNetworks: ['10.244.0.0/16'],
  hasPrimaryNodePorts: true,
};

export function pod(at: number, more: object = {}): V1Endpoint {
  return { addresses: [`10.244.${at}.2`], nodeName: `n${at}`, ...more };
}

/** @param key `namespace/name`, or a name in the namespace `a` */
function metadataOf(key: string): { namespace: string; name: string } {
  const [name = '', namespace = 'a'] = key.split('/').reverse();
  return { namespace, name };
}

export function service(key: string, spec: object = {}, metadata: object = {}): V1Service {
  return {
    metadata: { ...metadataOf(key), ...metadata },
    spec: { clusterIPs: ['10.96.0.9'], ports: [{ name: 'http', port: 80 }], ...spec },
  };
}

export function slice(key: string, endpoints: V1Endpoint[], more: object = {}): V1EndpointSlice {
  const { namespace, name } = metadataOf(key);
  const labels = {
    'kubernetes.io/service-name': name,
    'endpointslice.kubernetes.io/managed-by': 'endpointslice-controller.k8s.io',
  };
  const ports = [{ name: 'http', port: 8080 }];
  return { metadata: { namespace, labels }, addressType: 'IPv4', endpoints, ports, ...more };
}

export function mapOf(
  services: readonly V1Service[],
  slices: readonly V1EndpointSlice[],
  withdrawn: ReadonlyMap<string, readonly string[]> = new Map(),
): Buffer {
  const map = endpointMap({
    services: services.map(serviceSummary),
    slices: slices.flatMap((it) => sliceSummary(it) ?? []),
    hosts: new Map(kubelets.map(({ address, node }) => [address, node])),
    listsPods: true,
    withdrawn,
  });
  return encodeMap(map) ?? assert.fail('the map is too large');
}
