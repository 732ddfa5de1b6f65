/** A {@link ProxiedCluster} with three speakers, and a pool that spreads `Local` Services. */
import { defined } from '../../../src/base/assert.ts';
import { until } from './clock.ts';
import type { Host } from './host.ts';
import type { Lab } from './lab.ts';
import { ProxiedCluster, shell } from './proxied-cluster.ts';
import { SAMPLE_PORT, startServicePod } from './sampler.ts';
import { scan } from './seeded-services.ts';

const slices = '/apis/discovery.k8s.io/v1/namespaces/default/endpointslices';
export const POD_PORT = 8090;
/** Forwarded to the same port of the pods, where a benchmark may run a web server. */
export const HTTP_PORT = 8070;
const ports = [
  { name: 'tcp', protocol: 'TCP', port: SAMPLE_PORT, target: POD_PORT },
  { name: 'udp', protocol: 'UDP', port: SAMPLE_PORT, target: POD_PORT },
  { name: 'http', protocol: 'TCP', port: HTTP_PORT, target: HTTP_PORT },
];

/** By node: its number of ready endpoints, at most 4, or one that is terminating. */
export type Endpoints = Readonly<Record<string, number | 'terminating'>>;

export const podOf = ({ namespace }: Host): Pick<Host, 'namespace'> => ({
  namespace: `${namespace}pod`,
});

function podAddress(node: string, family: number, at: number): string {
  return family === 4 ? `10.244.${node[1]}.${2 + at}` : `fd44:${node[1]}::${2 + at}`;
}

export class SpreadCluster {
  readonly base: ProxiedCluster;
  readonly workers: readonly Host[];

  private constructor(base: ProxiedCluster) {
    this.base = base;
    this.workers = base.lab.hosts.slice(1);
  }

  /**
   * @param lab has four hosts and IPv6
   * @param role of n2 and n3
   */
  static async form(
    lab: Lab,
    poolFlags: readonly string[] = [],
    role?: 'speaker' | 'voter',
  ): Promise<SpreadCluster> {
    const base = await ProxiedCluster.form(lab, role);
    const [n1, n4] = [lab.host('n1'), lab.host('n4')];
    const line = await n1.must('token create --role speaker --print-join-command'.split(' '));
    const join = defined(/holdfast (join .*)/.exec(line)?.[1], 'a join command');
    await n4.must([...join.split(' '), '--name', n4.name]);
    await n4.startAgent();
    await base.addNodes();
    const addresses = [n4.address, n4.address6].map((address) => ({ type: 'InternalIP', address }));
    await base.api.call('POST', '/api/v1/nodes', {
      metadata: { name: 'n4' },
      status: { addresses },
    });
    base.startProxy(n4);
    const ranges = ['10.77.0.230-10.77.0.239', 'fd77::230-fd77::239'];
    await n1.must(['pool', 'add', 'wide', ...ranges, '--spread', ...poolFlags]);
    const cluster = new SpreadCluster(base);
    for (const host of cluster.workers) {
      const more = [1, 2, 3].flatMap((at) => [
        `ip addr add ${podAddress(host.name, 4, at)} dev eth0`,
        `ip addr add ${podAddress(host.name, 6, at)} dev eth0 nodad preferred_lft 0`,
      ]);
      await shell(podOf(host), more.join('\n'));
      startServicePod(host, podOf(host).namespace, POD_PORT);
    }
    return cluster;
  }

  /** Creates a dual-stack `Local` Service with one endpoint on each worker. */
  async expose(
    name: string,
    vips: readonly string[],
    { spec = {}, annotations = {} }: { spec?: object; annotations?: object } = {},
  ): Promise<void> {
    for (const family of [4, 6]) {
      await this.base.api.call('POST', slices, {
        metadata: { name: `${name}-${family}`, labels: { 'kubernetes.io/service-name': name } },
        addressType: `IPv${family}`,
        ports: ports.map(({ target, ...port }) => ({ ...port, port: target })),
      });
    }
    await this.scale(name, { n2: 1, n3: 1, n4: 1 });
    await this.base.api.createService(
      name,
      {
        ipFamilyPolicy: 'RequireDualStack',
        externalTrafficPolicy: 'Local',
        ports: ports.map(({ target: _, ...port }) => port),
        ...spec,
      },
      { 'holdfast/addresses': vips.join(), ...annotations },
    );
    // A SYN that precedes kube-proxy's rules leaves a conntrack entry without DNAT, which would
    // fail a later connection from the same port.
    for (const host of this.workers) {
      const hasRules = async (): Promise<boolean> => {
        const rules = await shell(host, 'nft list ruleset; iptables-save; ip6tables-save');
        return vips.every((vip) => rules.includes(vip));
      };
      await until(hasRules, { everyMs: 200, what: `kube-proxy's rules on ${host.name}` });
    }
  }

  async scale(name: string, byNode: Endpoints): Promise<void> {
    for (const family of [4, 6]) {
      const endpoints = Object.entries(byNode).flatMap(([nodeName, count]) => {
        const terminating = count === 'terminating';
        return Array.from({ length: terminating ? 1 : count }, (_, at) => ({
          nodeName,
          addresses: [podAddress(nodeName, family, at)],
          conditions: { ready: !terminating, serving: true, terminating },
        }));
      });
      await this.base.api.call('PATCH', `${slices}/${name}-${family}`, { endpoints });
    }
  }

  /** Waits until exactly one worker answers for the VIP. */
  holderOf(vip: string, link = 'eth0'): Promise<Host> {
    return until(
      async () => {
        const name = (await scan(this.base.lab, [vip], link)).get(vip);
        return this.workers.find((host) => host.name === name) ?? false;
      },
      { everyMs: 200, what: `a holder of ${vip}` },
    );
  }
}
