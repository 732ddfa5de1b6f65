/**
 * A dual-stack Service cluster with a real API server and kube-proxy: the voter n1, the speakers n2
 * and n3, and n4, which is no member. Each host has a pod with an HTTP server.
 */
import type { ServiceCheck } from '../../../src/cluster/service-probes.ts';
import type { ServiceVipStatus } from '../../../src/cluster/status/document.ts';
import { kubernetesMinor } from '../../kubernetes/binaries.ts';
import { ApiServer } from './api-server.ts';
import { asUnit } from './as-unit.ts';
import type { Child } from './children.ts';
import { until } from './clock.ts';
import { Cluster } from './cluster.ts';
import type { Host } from './host.ts';
import { KubeApi } from './kube-api.ts';
import { addNode, startKubeProxy } from './kube-node.ts';
import { type Lab, logTails } from './lab.ts';
import { inNamespace } from './namespace.ts';
import { addPod } from './pods.ts';
import { must } from './shell.ts';

const slices = '/apis/discovery.k8s.io/v1/namespaces/default/endpointslices';
/** Replies with the number of connections that it has accepted. */
const server = `let count = 0;
require('http').createServer((_, reply) => reply.end(String(count)))
  .on('connection', () => count++).listen(8080)`;

/** The UDP port exempts a VIP from automatic rebalancing, so that only a fault moves it. */
const ports = [
  { name: 'http', port: 80 },
  { name: 'unused', port: 80, protocol: 'UDP' },
];

type Place = Pick<Host, 'namespace'>;

export function shell({ namespace }: Place, script: string): Promise<string> {
  return must(inNamespace(namespace, ['sh', '-ec', script]));
}

export class ProxiedCluster {
  readonly lab: Lab;
  readonly api: KubeApi;
  readonly raft: Cluster;
  readonly members: readonly Host[];
  readonly proxies = new Map<Host, Child>();

  private constructor(lab: Lab, api: KubeApi, raft: Cluster) {
    this.lab = lab;
    this.api = api;
    this.raft = raft;
    this.members = lab.hosts.slice(0, 3);
  }

  /** Without Nodes and kube-proxy. @param lab has four hosts and IPv6 */
  static async form(lab: Lab, role: 'speaker' | 'voter' = 'speaker'): Promise<ProxiedCluster> {
    const n1 = lab.host('n1');
    for (const [at, host] of lab.hosts.entries()) {
      host.agentWrapper = asUnit([host.directory]);
      const pod = await addPod(lab, host, at + 1);
      host.spawn(inNamespace(pod.namespace, [process.execPath, '-e', server]), { log: 'pod' });
    }
    const [api, cluster] = await Promise.all([
      KubeApi.start(lab.client),
      Cluster.initialise(lab, n1),
      ApiServer.startAll(lab.hosts.slice(0, role === 'voter' ? 3 : 1)),
    ]);
    await Promise.all(
      ['n2', 'n3'].map((name) => cluster.join(lab.host(name), n1, ['--role', role])),
    );
    if (role === 'voter') await cluster.settled();
    await n1.must(['pool', 'add', 'main', '10.77.0.200-10.77.0.220', 'fd77::200-fd77::220']);
    await n1.must(['kubernetes', 'connect', '--no-discovery', '--kubeconfig', api.kubeconfig]);
    return new ProxiedCluster(lab, api, cluster);
  }

  async addNodes(): Promise<void> {
    for (const host of this.members) {
      await addNode(this.api, host);
      this.startProxy(host);
    }
  }

  startProxy(host: Host): void {
    // Before Kubernetes 1.31, the nftables mode is alpha and switched off.
    const mode = host.name === 'n2' || kubernetesMinor < 31 ? 'iptables' : 'nftables';
    this.proxies.set(host, startKubeProxy(this.api, host, [`--proxy-mode=${mode}`]));
  }

  /** Creates a dual-stack Service for the pods on the hosts with these numbers. */
  async expose(
    name: string,
    pods: readonly number[],
    {
      spec = {},
      annotations = {},
      targetPort = 8080,
    }: { spec?: object; annotations?: object; targetPort?: number } = {},
  ): Promise<void> {
    for (const family of [4, 6]) {
      await this.api.call('POST', slices, {
        metadata: { name: `${name}-${family}`, labels: { 'kubernetes.io/service-name': name } },
        addressType: `IPv${family}`,
        endpoints: pods.map((at) => ({
          addresses: [family === 4 ? `10.244.${at}.2` : `fd44:${at}::2`],
          nodeName: `n${at}`,
        })),
        ports: [{ name: 'http', port: targetPort }],
      });
    }
    await this.api.createService(
      name,
      { ipFamilyPolicy: 'RequireDualStack', ports, ...spec },
      annotations,
    );
  }

  async remove(...names: string[]): Promise<void> {
    for (const name of names)
      await this.api.call('DELETE', `/api/v1/namespaces/default/services/${name}`);
  }

  async vips(...names: string[]): Promise<ServiceVipStatus[]> {
    const { vips } = (await this.lab.host('n1').json(['service', 'list'])) as {
      vips: ServiceVipStatus[];
    };
    return vips.filter(({ services }) => names.some((it) => services.includes(`default/${it}`)));
  }

  /** The pod's reply, or null. */
  get(address: string, from: Place = this.lab.client, seconds = 1): Promise<string | null> {
    const host = address.includes(':') ? `[${address}]` : address;
    return shell(from, `curl -gs --noproxy '*' --max-time ${seconds} 'http://${host}/'`).catch(
      () => null,
    );
  }

  /** Waits until a client with an empty neighbor cache reaches both VIPs of each Service. */
  served(names: readonly string[], from: Place = this.lab.client): Promise<ServiceVipStatus[]> {
    let vips: ServiceVipStatus[] = [];
    return until(
      async () => {
        vips = await this.vips(...names);
        if (vips.filter(({ holder }) => holder !== null).length < 2 * names.length) return false;
        await shell(from, 'ip neigh flush all');
        const replies = await Promise.all(vips.map(({ address }) => this.get(address, from)));
        return !replies.includes(null) && this.vips(...names);
      },
      {
        everyMs: 500,
        what: `replies from ${names}`,
        saw: () => `${JSON.stringify(vips)}\n${logTails(this.lab)}`,
      },
    );
  }

  /** Runs on a speaker. */
  async check(name: string): Promise<ServiceCheck> {
    return JSON.parse(
      (await this.lab.host('n3').cli(['service', 'check', name, '-o', 'json'])).stdout,
    );
  }

  /** Adds or deletes a host's routes to the pod on n4. */
  async podRoutes(host: Host, action: 'add' | 'del'): Promise<void> {
    const { address, address6 } = this.lab.host('n4');
    await shell(
      host,
      `ip route ${action} 10.244.4.0/24 via ${address}; ` +
        `ip route ${action} fd44:4::/64 via ${address6}`,
    );
  }
}
