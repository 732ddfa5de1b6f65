/** A `kubectl get -w` and a `kubectl exec` through the VIP. Neither of them ever reconnects. */
import type { Child } from '../lab/harness/children.ts';
import { until } from '../lab/harness/clock.ts';
import type { KubernetesCluster } from './cluster.ts';

const pod = 'shell';

export class KubectlSessions implements AsyncDisposable {
  readonly watch: Child;
  readonly exec: Child;
  readonly #cluster: KubernetesCluster;

  private constructor(cluster: KubernetesCluster) {
    this.#cluster = cluster;
    this.watch = cluster.spawnKubectl('get', 'configmaps', '-w', '-o', 'name');
    const count = 'for i in $(seq 900); do echo tick $i; sleep 1; done';
    this.exec = cluster.spawnKubectl('exec', pod, '--', 'sh', '-c', count);
  }

  static async open(cluster: KubernetesCluster): Promise<KubectlSessions> {
    await cluster.runPod(pod);
    const sessions = new KubectlSessions(cluster);
    await sessions.verify('listed');
    // The first ConfigMap may have come from the initial list, before the watch began.
    await sessions.verify('watched');
    return sessions;
  }

  /** Creates a ConfigMap; waits for it in the watch, and for new output from the pod. */
  async verify(name: string): Promise<void> {
    await this.#cluster.kubectl('create', 'configmap', name);
    const ticks = this.exec.log().match(/^tick /gm)?.length ?? 0;
    await printed(this.watch, `configmap/${name}`);
    await printed(this.exec, `tick ${ticks + 1}`);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all([this.watch.stop(), this.exec.stop()]);
  }
}

async function printed(kubectl: Child, line: string): Promise<void> {
  const tail = (): string => kubectl.log().slice(-1_000);
  await until(() => !kubectl.alive || kubectl.log().includes(`${line}\n`), {
    what: `kubectl to print "${line}"`,
    saw: tail,
  });
  if (!kubectl.alive) throw new Error(`kubectl exited:\n${tail()}`);
}
