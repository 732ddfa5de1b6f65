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
import type { PowerLoss } from './power-loss.ts';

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
  readonly #service: string;
  readonly #vip: string;

  /** @param service selects a pod on each control-plane node */
  constructor(cluster: KubernetesCluster, pods: ExposedPods, service: string, vip: string) {
    this.#cluster = cluster;
    this.#pods = pods;
    this.#service = service;
    this.#vip = vip;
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
    await this.#pods.observer.waitForHolder(this.#vip, (name) => name === holder.name);
    for (const name of names) await holdfast(`member undrain ${name}`);
    await until(
      async () => {
        await holdfast(`transfer ${leader.name}`).catch(() => undefined);
        return (await this.#cluster.settled()) === leader;
      },
      { everyMs: 500, what: `${leader.name} to be the leader` },
    );
    await this.#untilWhole();
    const clusterIp = await this.#cluster.kubectl(
      ...['get', 'service', this.#service, '--output=jsonpath={.spec.clusterIP}'],
    );
    const victim = { holder, leader, other }[kind];
    const witness = kind === 'other' ? leader : other;
    return { lab, victim, witness, vip: this.#vip, clusterIp };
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
      await this.#pods.untilReply(this.#vip, new RegExp(`^${node.name} `));
      let seen: unknown;
      await until(
        async () => {
          const { verdict, warnings, services } = await statusOn(node.system);
          const rules = await node.system.sh('iptables-save -t nat');
          const endpoints = rules.match(
            new RegExp(`default/${this.#service}\\b.*--to-destination \\S+:${ports.tcp}`, 'g'),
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
