/** A real kubeadm cluster behind the packaged Holdfast: three control-plane nodes and a worker. */
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { deb } from '../../packaging/packages/formats.ts';
import { pack } from '../../packaging/packages/pack.ts';
import { defined } from '../../src/base/assert.ts';
import type { StatusDocument } from '../../src/cluster/status/document.ts';
import type { Child } from '../lab/harness/children.ts';
import { patienceMs, until } from '../lab/harness/clock.ts';
import { createLab, type Lab } from '../lab/harness/lab.ts';
import { inNamespace } from '../lab/harness/namespace.ts';
import { must } from '../lab/harness/shell.ts';
import { architecture, holderAmong, statusOn } from '../packages/debian.ts';
import { binary } from './binaries.ts';
import { buildImage, pauseImage } from './image.ts';
import { KubernetesNode } from './node.ts';
import { followRecipe, type RecipeOptions } from './recipe.ts';

type ControlPlane = readonly [KubernetesNode, KubernetesNode, KubernetesNode];
type Nodes = readonly [...ControlPlane, KubernetesNode];
type OnProgress = (step: string) => void;
type Recipe = (options: RecipeOptions) => Promise<void>;

/** Stops the API server as `crictl stop --timeout 3` does, and waits for its replacement. */
const restartApiServer = `pid=$(pidof -s kube-apiserver) && kill $pid || exit 1
timeout 3 tail -s 0.1 --pid $pid -f /dev/null || kill -KILL $pid
until pidof -o $pid kube-apiserver; do sleep 0.2; done`;

export class KubernetesCluster implements AsyncDisposable {
  readonly lab: Lab;
  readonly controlPlane: ControlPlane;
  readonly worker: KubernetesNode;
  readonly #kubeconfig: string;
  #spawned = 0;

  private constructor(lab: Lab, [first, second, third, worker]: Nodes) {
    this.lab = lab;
    this.controlPlane = [first, second, third];
    this.worker = worker;
    this.#kubeconfig = join(lab.directory, 'admin.conf');
  }

  /** Packs the current build and follows the recipe. Resolves when all nodes are Ready. */
  static async start(
    onProgress: OnProgress,
    recipe: Recipe = followRecipe,
  ): Promise<KubernetesCluster> {
    binary('kubeadm');
    process.umask(0o022);
    const lab = await createLab({ hosts: 4 });
    try {
      onProgress('booting four Debian hosts with containerd, kubelet and kubeadm');
      const packages = join(lab.directory, 'packages');
      const image = await buildImage(packages);
      const [nodes] = await Promise.all([
        Promise.all(lab.hosts.map((host) => KubernetesNode.boot(lab, host, packages, image))),
        pack({ architecture, formats: [deb], target: packages, quick: true }),
      ]);
      const cluster = new KubernetesCluster(lab, nodes as [...Nodes]);
      await cluster.#install(recipe, packages, onProgress).catch(async (error: unknown) => {
        throw new Error(`${String(error)}\n${await cluster.diagnostics()}`);
      });
      return cluster;
    } catch (error) {
      await lab.close();
      throw error;
    }
  }

  get nodes(): readonly KubernetesNode[] {
    return [...this.controlPlane, this.worker];
  }

  node(name: string): KubernetesNode {
    return defined(
      this.nodes.find((node) => node.name === name),
      `the node ${name}`,
    );
  }

  async #install(recipe: Recipe, packages: string, onProgress: OnProgress): Promise<void> {
    const { controlPlane, worker } = this;
    await recipe({ controlPlane, worker, packages, onProgress });
    const admin = await controlPlane[0].system.sh('cat /etc/kubernetes/admin.conf');
    writeFileSync(this.#kubeconfig, admin, { mode: 0o600 });
    await this.waitUntilReady('nodes', '--all');
    await this.settled();
  }

  async waitUntilReady(...objects: readonly string[]): Promise<void> {
    await until(() => this.kubectl('wait', '--for=condition=Ready', ...objects), {
      everyMs: 1_000,
      what: `${objects.join(' ')} to be Ready`,
    });
  }

  #kubectlArgv(args: readonly string[]): readonly string[] {
    const cache = join(this.lab.directory, 'kubectl');
    const options = ['--kubeconfig', this.#kubeconfig, '--cache-dir', cache];
    // An empty environment keeps the caller's proxy settings out.
    return ['env', '-i', binary('kubectl'), ...options, ...args];
  }

  /** Runs kubectl on the client host, through the VIP. */
  kubectl(...args: readonly string[]): Promise<string> {
    return must(inNamespace(this.lab.client.namespace, this.#kubectlArgv(args)));
  }

  /** Starts a long-running kubectl; its output is the child's log. */
  spawnKubectl(...args: readonly string[]): Child {
    return this.lab.client.spawn(this.#kubectlArgv(args), { log: `kubectl-${++this.#spawned}` });
  }

  /** Starts an idle pod, which the scheduler can only place on the worker. */
  async runPod(name: string): Promise<void> {
    await this.kubectl('run', name, '--image', pauseImage);
    await this.waitUntilReady(`pod/${name}`);
  }

  /** The status of each member. */
  statuses(): Promise<readonly StatusDocument[]> {
    return Promise.all(this.controlPlane.map(({ system }) => statusOn(system)));
  }

  /** Returns the holder, once all members agree on it and see every API server up. */
  async settled(): Promise<KubernetesNode> {
    let pending: readonly unknown[] = [];
    await until(
      async () => {
        const backends = (await this.statuses()).flatMap((it) => it.frontends[0]?.backends ?? []);
        pending = backends.filter(({ state }) => state !== 'up');
        return backends.length === this.controlPlane.length ** 2 && pending.length === 0;
      },
      { everyMs: 500, what: 'all API servers to be up', saw: () => pending },
    );
    const systems = this.controlPlane.map(({ system }) => system);
    const name = await holderAmong(systems, systems.length);
    return this.node(name);
  }

  /** Restarts a node's API server under `holdfast maintain`. */
  async restartApiServer({ name, system }: KubernetesNode): Promise<void> {
    const maintain = ['holdfast', 'maintain', name, '--wait', '2s'];
    await system.must([...maintain, '--', 'sh', '-c', restartApiServer], {
      timeoutMs: 2 * patienceMs,
    });
  }

  /** Status and recent logs of every node, for a failure report. */
  async diagnostics(): Promise<string> {
    const script = `holdfast status
      for unit in 'holdfast*' kubelet; do journalctl -o cat -n 20 -u "$unit" | cut -c-400; done`;
    const reports = this.nodes.map(async ({ name, system }) => {
      if (!system.isOn) return `--- ${name} is powered off\n`;
      const { stdout } = await system.exec(['sh', '-c', script]);
      return `--- ${name}\n${stdout}`;
    });
    return (await Promise.all(reports)).join('');
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.lab.close();
  }
}
