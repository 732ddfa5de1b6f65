/**
 * The Kubernetes of a lane: a real API server that outlives the scenarios, because it takes longer
 * to start than one of them. It stands in for the EndpointSlice controller.
 */

import { Host } from '../harness/host.ts';
import { KubeApi } from '../harness/kube-api.ts';
import { addNode } from '../harness/kube-node.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { addPodObject } from '../harness/partner.ts';
import { must } from '../harness/shell.ts';
import { addressOf, workloads } from './ingress.ts';
import { type Configuration, type ServicePlan, vipsOf } from './scenario.ts';
import { KUBELET_PORT, POD_PORT } from './sockets.ts';
import { SERVICE_PORT } from './traffic.ts';

const services = '/api/v1/namespaces/default/services';
const slices = '/apis/discovery.k8s.io/v1/namespaces/default/endpointslices';
const labels = { scenario: 'true' };
/** Higher than that of any host or client of a scenario. */
const HOST_NUMBER = 9;

export const podNetworks = ['10.244.0.0/16', 'fd44::/16'];
const linkNetworks = ['10.77.0.0/24', 'fd77::/64', '10.78.0.0/24', 'fd78::/64'];
const routerNetworks = ['10.79.0.0/16', 'fd79::/16'];
const sourceRanges: Readonly<Record<ServicePlan['sourceRanges'], readonly string[]>> = {
  none: [],
  'all-clients': [...linkNetworks, ...podNetworks, ...routerNetworks],
  router: routerNetworks,
};

/** The endpoints of a Service, besides its ready pods. */
export interface OtherEndpoints {
  /** They keep serving for the rest of the scenario. */
  readonly terminating: readonly string[];
  readonly dead: readonly string[];
}

export class Kubernetes {
  readonly api: KubeApi;
  /** How often each node's pod has been replaced. */
  readonly #generations = new Map<string, number>();

  private constructor(api: KubeApi) {
    this.api = api;
  }

  /** It ends with this process. */
  static async start(): Promise<Kubernetes> {
    const { switchNamespace, directory } = await createLab({ hosts: 0 });
    const footprint = { prefix: switchNamespace, directory };
    const host = new Host(footprint, 'api', HOST_NUMBER, { ipv6: true });
    await must(['ip', 'netns', 'add', host.namespace]);
    await must(['ip', '-n', host.namespace, 'link', 'set', 'lo', 'up']);
    const api = await KubeApi.start(host);
    for (const number of [1, 2, 3, 4]) {
      const [node, addresses] = [`n${number}`, [`10.244.${number}.2`, `fd44:${number}::2`]];
      await addPodObject(api, { name: `pod-${number}`, node, addresses });
    }
    return new Kubernetes(api);
  }

  /** Deletes the previous scenario's objects, and moves the server's cable to this lab. */
  async moveTo({ switchNamespace }: Lab): Promise<void> {
    const { host } = this.api;
    for (const path of [services, slices]) {
      await this.api.call('DELETE', `${path}?labelSelector=scenario`);
    }
    await this.api.call('DELETE', '/api/v1/nodes');
    // The old cable goes with the previous lab's switch, but not at once.
    await host.exec(['ip', 'link', 'del', 'eth0']);
    const input = `link add api type veth peer name eth0 address ${host.mac} netns ${host.namespace}
      link set api master br0 up\n`;
    await must(['ip', '-n', switchNamespace, '-batch', '-'], { input });
    await host.configure();
  }

  /** With its kubelet's port, as a real kubelet registers it. */
  async addNode(host: Host): Promise<void> {
    await addNode(this.api, host);
    const status = { daemonEndpoints: { kubeletEndpoint: { Port: KUBELET_PORT } } };
    await this.api.call('PATCH', `/api/v1/nodes/${host.name}/status`, { status });
  }

  async setReady(node: string, isReady: boolean): Promise<void> {
    const status = { conditions: [{ type: 'Ready', status: isReady ? 'True' : 'Unknown' }] };
    await this.api.call('PATCH', `/api/v1/nodes/${node}/status`, { status });
  }

  /** A real pod has a new address after a reboot. Here, its next endpoints have a new UID. */
  replacePod(node: string): void {
    this.#generations.set(node, (this.#generations.get(node) ?? 0) + 1);
  }

  async createService(service: ServicePlan): Promise<void> {
    const { name, families, protocols } = service;
    for (const family of families) {
      await this.api.call('POST', slices, {
        metadata: {
          name: `${name}-${family}`,
          labels: { ...labels, 'kubernetes.io/service-name': name },
        },
        addressType: `IPv${family}`,
        ports: portsOf(protocols, POD_PORT),
      });
    }
    await this.setEndpoints(service, { terminating: [], dead: [] });
    const { metadata, spec } = policyOf(service);
    const annotations = {
      ...metadata.annotations,
      'holdfast/addresses': vipsOf(service).join(),
      ...(service.egress && { 'holdfast/egress': 'true' }),
    };
    await this.api.call('POST', services, {
      metadata: { name, labels, annotations },
      spec: {
        ...spec,
        type: 'LoadBalancer',
        allocateLoadBalancerNodePorts: false,
        ipFamilyPolicy: families.length > 1 ? 'RequireDualStack' : 'SingleStack',
        ipFamilies: families.map((family) => `IPv${family}`),
        ports: portsOf(protocols, SERVICE_PORT),
        loadBalancerSourceRanges: sourceRanges[service.sourceRanges],
      },
    });
  }

  /** The Services of ingress.ts. The ingress is of another class, so that it gets no VIP. */
  async createWorkloads(configuration: Configuration): Promise<void> {
    for (const name of workloads) {
      const owner = {
        'kubernetes.io/service-name': name,
        'endpointslice.kubernetes.io/managed-by': 'endpointslice-controller.k8s.io',
      };
      for (const family of [4, 6]) {
        await this.api.call('POST', slices, {
          metadata: { name: `${name}-${family}`, labels: { ...labels, ...owner } },
          addressType: `IPv${family}`,
          ports: portsOf(['tcp'], POD_PORT),
        });
      }
      await this.api.call('POST', services, {
        metadata: { name, labels: { ...labels, app: name } },
        spec: {
          ipFamilyPolicy: 'RequireDualStack',
          ports: portsOf(['tcp'], SERVICE_PORT),
          ...(name === 'ingress' && {
            type: 'LoadBalancer',
            loadBalancerClass: 'example.com/other',
          }),
        },
      });
    }
    await this.setWorkloads(configuration, []);
  }

  async setWorkloads({ hosts, clientNode }: Configuration, dead: readonly string[]): Promise<void> {
    const nodes = hosts.filter(({ isNode }) => isNode).map(({ name }) => name);
    for (const name of workloads) {
      for (const family of [4, 6] as const) {
        const endpoints = (name === 'ingress' ? [clientNode] : nodes).map((nodeName) => ({
          nodeName,
          targetRef: { uid: `${nodeName}-${this.#generations.get(nodeName) ?? 0}` },
          addresses: [addressOf(name, nodeName, family)],
          conditions: { ready: !dead.includes(nodeName) },
        }));
        await this.api.call('PATCH', `${slices}/${name}-${family}`, { endpoints });
      }
    }
  }

  async setPolicy(service: ServicePlan): Promise<void> {
    await this.api.call('PATCH', `${services}/${service.name}`, policyOf(service));
  }

  /** The new port has no endpoints and no clients. */
  async addPort({ name, protocols }: ServicePlan): Promise<void> {
    const ports = [...portsOf(protocols, SERVICE_PORT), { name: 'new', port: SERVICE_PORT + 1 }];
    await this.api.call('PATCH', `${services}/${name}`, { spec: { ports } });
  }

  async setEndpoints(service: ServicePlan, others: OtherEndpoints): Promise<void> {
    const { name, families, pods } = service;
    for (const family of families) {
      const endpoints = [...new Set([...pods, ...others.terminating])].map((nodeName) => {
        const [terminating, serving] = [!pods.includes(nodeName), !others.dead.includes(nodeName)];
        const uid = `${nodeName}-${this.#generations.get(nodeName) ?? 0}`;
        return {
          nodeName,
          targetRef: { kind: 'Pod', namespace: 'default', name: `pod-${nodeName[1]}`, uid },
          addresses: [family === 4 ? `10.244.${nodeName[1]}.2` : `fd44:${nodeName[1]}::2`],
          conditions: { ready: serving && !terminating, serving, terminating },
        };
      });
      await this.api.call('PATCH', `${slices}/${name}-${family}`, { endpoints });
    }
  }
}

function portsOf(protocols: ServicePlan['protocols'], port: number): object[] {
  return protocols.map((name) => ({ name, protocol: name.toUpperCase(), port }));
}

function policyOf({ policy }: ServicePlan) {
  return {
    metadata: { annotations: { 'holdfast/spread': `${policy === 'spread'}` } },
    spec: { externalTrafficPolicy: policy === 'Cluster' ? 'Cluster' : 'Local' },
  };
}
