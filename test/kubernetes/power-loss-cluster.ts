/**
 * The kubeadm cluster as a new user has it: default settings, a pod on each of the three nodes
 * that run everything, and one Service for them. Chooses and restores the node that loses power.
 */
import { defined } from '../../src/base/assert.ts';
import { until } from '../lab/harness/clock.ts';
import { statusOn } from '../packages/debian.ts';
import type { KubernetesCluster } from './cluster.ts';
import { type ExposedPods, ports } from './exposed-pods.ts';
import type { KubernetesNode } from './node.ts';
import { exposeDns, type PowerLoss } from './power-loss.ts';

type Addresses = Pick<PowerLoss, 'vip' | 'clusterIp' | 'dnsIp'>;

const [service, selector] = ['power', 'plane=control'];

/** What the node that loses power has, besides a pod. */
export const victimKinds = {
  holder: "the VIP's holder",
  leader: 'the leader, with the active controller manager',
  other: 'a node that is neither',
} as const;

export type VictimKind = keyof typeof victimKinds;

export class PowerLossCluster {
  readonly #cluster: KubernetesCluster;
  readonly #pods: ExposedPods;
  readonly #addresses: Addresses;

  private constructor(cluster: KubernetesCluster, pods: ExposedPods, addresses: Addresses) {
    this.#cluster = cluster;
    this.#pods = pods;
    this.#addresses = addresses;
  }

  /** Creates the Services. Needs a pool, and a pod `web-NODE` on each control-plane node. */
  static async expose(cluster: KubernetesCluster, pods: ExposedPods): Promise<PowerLossCluster> {
    const names = cluster.controlPlane.map(({ name }) => `web-${name}`);
    await cluster.kubectl('label', 'pod', ...names, selector);
    const dnsIp = await cluster.kubectl(...exposeDns('web-n2', selector));
    const vip = await pods.expose(service, selector);
    const output = '--output=jsonpath={.spec.clusterIP}';
    const clusterIp = await cluster.kubectl('get', 'service', service, output);
    return new PowerLossCluster(cluster, pods, { vip, clusterIp, dnsIp });
  }

  async deleteServices(): Promise<void> {
    await this.#cluster.kubectl('delete', 'service', service, 'dns');
  }

  /** Arranges that one node is of this kind and of no other. */
  async prepare(kind: VictimKind): Promise<Omit<PowerLoss, 'timeoutMs' | 'during'>> {
    const { lab, controlPlane } = this.#cluster;
    await this.#untilWhole();
    const leader = await this.#controllerManager();
    const [holder, other] = controlPlane.filter((node) => node !== leader) as [
      KubernetesNode,
      KubernetesNode,
    ];
    const holdfast = (line: string): Promise<string> => leader.system.sh(`holdfast ${line}`);
    const drained = this.#cluster.nodes.filter((node) => node !== holder);
    const { members } = await statusOn(leader.system);
    const names = drained.flatMap(({ name }) =>
      members.some((it) => it.name === name) ? name : [],
    );
    for (const name of names) await holdfast(`member drain ${name}`);
    await this.#pods.observer.waitForHolder(this.#addresses.vip, (name) => name === holder.name);
    for (const name of names) await holdfast(`member undrain ${name}`);
    await until(
      async () => {
        await holdfast(`transfer ${leader.name}`).catch(() => undefined);
        return (await this.#cluster.settled()) === leader;
      },
      { everyMs: 500, what: `${leader.name} to be the leader` },
    );
    await this.#untilWhole();
    const victim = { holder, leader, other }[kind];
    const witness = kind === 'other' ? leader : other;
    return { lab, victim, witness, ...this.#addresses };
  }

  async restore(victim: KubernetesNode): Promise<void> {
    await victim.powerOn();
    await until(() => victim.system.sh("pgrep -f 'service-pod[.]mts'"), {
      everyMs: 1_000,
      what: `the pod on ${victim.name} to run again`,
    });
  }

  /** Every member is healthy, and every node forwards to every pod. */
  async #untilWhole(): Promise<void> {
    const { controlPlane } = this.#cluster;
    for (const node of controlPlane) {
      await this.#pods.untilReply(this.#addresses.vip, new RegExp(`^${node.name} `));
      let seen: unknown;
      await until(
        async () => {
          const { verdict, warnings, services } = await statusOn(node.system);
          const rules = await node.system.sh('iptables-save -t nat');
          const endpoints = rules.match(
            new RegExp(`default/${service}\\b.*--to-destination \\S+:${ports.tcp}`, 'g'),
          );
          seen = [warnings, endpoints];
          return (
            verdict === 'healthy' &&
            services?.impaired?.length === 0 &&
            (endpoints?.length ?? 0) >= controlPlane.length
          );
        },
        { everyMs: 1_000, what: `${node.name} to be healthy and forward`, saw: () => seen },
      );
    }
  }

  /** The holder of its Lease, once that has been renewed: a dead holder keeps it for a while. */
  async #controllerManager(): Promise<KubernetesNode> {
    const output = '--output=jsonpath={.spec.holderIdentity} {.spec.renewTime}';
    const read = (): Promise<string> =>
      this.#cluster.kubectl('-n', 'kube-system', 'get', 'lease', 'kube-controller-manager', output);
    const first = await until(read, { everyMs: 500, what: 'the Lease of the controller manager' });
    const renewed = await until(
      async () => {
        const lease = await read();
        return lease !== first && lease;
      },
      { everyMs: 500, what: 'an active controller manager' },
    );
    return this.#cluster.node(defined(renewed.split('_')[0], 'the holder of the Lease'));
  }
}
