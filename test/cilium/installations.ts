/** The ways to run Holdfast on the cluster, and how an operator upgrades and removes each. */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { root } from '../../packaging/bundle.ts';
import { deb } from '../../packaging/packages/formats.ts';
import { pack } from '../../packaging/packages/pack.ts';
import { defined } from '../../src/base/assert.ts';
import { defaultImage, localRepository } from '../../src/cli/manifest/image.ts';
import { type HelmRelease, namespace } from '../kubernetes/helm-release.ts';
import type { KubernetesNode } from '../kubernetes/node.ts';
import type { PlainCluster } from '../kubernetes/plain-cluster.ts';
import { untilPasses } from '../lab/harness/clock.ts';
import { architecture } from '../packages/debian.ts';

export const ranges = ['10.77.0.200-10.77.0.220', 'fd77::200-fd77::220'] as const;
const asAdmin = '--kubeconfig /etc/kubernetes/admin.conf';

export interface Installation {
  /**
   * Makes every node a member, with the default settings and a pool of {@link ranges}. Returns what
   * the last command printed.
   */
  install(): Promise<string>;
  /** What `doctor` prints on a node. */
  doctor(name: string): Promise<string>;
  /** Runs the CLI on n1, which no scenario powers off. */
  holdfast(line: string): Promise<string>;
  /** Replaces every agent, as docs/guides/upgrade.md says. */
  upgrade(): Promise<void>;
  remove(): Promise<void>;
}

/** One voter and three speakers. */
export class Chart implements Installation {
  readonly #release: HelmRelease;
  #upgrades = 0;

  constructor(release: HelmRelease) {
    this.#release = release;
  }

  /** Runs the README's command, with the lab's image and ranges. */
  install(): Promise<string> {
    const readme = readFileSync(join(root, 'README.md'), 'utf8').replaceAll('\\\n', '');
    const command = defined(/^helm install .*/m.exec(readme)?.[0], "the README's Helm command")
      .replace('charts/', `${root}/charts/`)
      .replace(/(?<=image\.repository=)\S+/, localRepository)
      .replace(/(?<=addressRange=)\S+/, `'${ranges.join('\\,')}'`);
    return this.#release.cluster.shell(command);
  }

  doctor(name: string): Promise<string> {
    return this.holdfast(`doctor --node ${name}`);
  }

  holdfast(line: string): Promise<string> {
    return this.#release.holdfast(line);
  }

  async upgrade(): Promise<void> {
    // An upgrade replaces all pods at once that have not been ready for `minReadySeconds`.
    await this.#release.kubectl('rollout status daemonset');
    await this.#release.upgrade(`${defaultImage.split(':').at(-1)}-${++this.#upgrades}`);
  }

  remove(): Promise<void> {
    return this.#release.uninstallAll();
  }
}

/** Three voters with a control-plane VIP, and n4 as a speaker. */
export class Packages implements Installation {
  readonly #cluster: PlainCluster;
  readonly #directory: string;
  /** The nodes that get the package. */
  readonly #nodes: readonly KubernetesNode[];

  constructor(cluster: PlainCluster, nodes = cluster.nodes) {
    this.#cluster = cluster;
    this.#nodes = nodes;
    this.#directory = join(cluster.shared, 'packages');
  }

  async install(): Promise<string> {
    const { lab } = this.#cluster;
    await pack({ architecture, formats: [deb], target: this.#directory, quick: true });
    await Promise.all(this.#nodes.map((node) => this.#installPackage(node)));
    await this.holdfast(`init --vip ${lab.vip} --for none --now`);
    // Only n1 has an API server, so the frontend's other backends would count as down.
    const api = `${lab.host('n1').address}:6443`;
    await this.holdfast('frontend remove kube-apiserver --yes');
    await this.holdfast('frontend add kube-apiserver --port 6443 --no-members');
    await this.holdfast(`backend add ${api}`);
    for (const { name } of this.#nodes.slice(1))
      await this.join(name, name === 'n4' ? 'speaker' : 'voter');
    const pools = ranges.map((range) => `--pool ${range}`).join(' ');
    return this.holdfast(`kubernetes connect --crds ${asAdmin} ${pools}`);
  }

  doctor(name: string): Promise<string> {
    return this.#cluster.node(name).system.sh('holdfast doctor');
  }

  async join(name: string, role: 'voter' | 'speaker'): Promise<void> {
    const command = await this.holdfast(`token create --role ${role} --print-join-command`);
    await this.#cluster.node(name).system.sh(`${command.trim()} --for none --now`);
  }

  async leave(name: string): Promise<void> {
    const { system } = this.#cluster.node(name);
    await untilPasses(() => system.sh('holdfast leave'));
    await system.sh('systemctl stop holdfast && holdfast reset --yes');
  }

  holdfast(line: string): Promise<string> {
    return this.#cluster.node('n1').system.sh(`holdfast ${line}`);
  }

  /** The package restarts the agent once the leader allows it. */
  async upgrade(): Promise<void> {
    for (const node of this.#nodes) await this.#installPackage(node);
  }

  async remove(): Promise<void> {
    await this.holdfast(`kubernetes disconnect --yes ${asAdmin}`);
    const purge = 'systemctl disable --now holdfast && holdfast reset --yes && dpkg -P holdfast';
    await Promise.all(this.#nodes.map(({ system }) => system.sh(purge)));
    await this.#cluster.kubectl('delete crd addresspools.holdfast.io bgppeers.holdfast.io');
  }

  async #installPackage({ system }: KubernetesNode): Promise<void> {
    await system.sh(`dpkg -i ${this.#directory}/holdfast_*.deb`);
  }
}

/** The README's second way: the package on the control plane, and a speaker pod on each worker. */
export class AddedSpeakers implements Installation {
  readonly #release: HelmRelease;
  readonly #voter: Packages;

  constructor(release: HelmRelease) {
    this.#release = release;
    this.#voter = new Packages(release.cluster, [release.cluster.node('n1')]);
  }

  async install(): Promise<string> {
    const connected = await this.#voter.install();
    const added = await this.holdfast(`kubernetes add-speakers --image ${defaultImage} ${asAdmin}`);
    return connected + added;
  }

  doctor(name: string): Promise<string> {
    return this.#release.holdfast(`doctor --node ${name}`);
  }

  holdfast(line: string): Promise<string> {
    return this.#voter.holdfast(line);
  }

  /** The speakers restart first, so that VIPs return to them when the voter restarts. */
  async upgrade(): Promise<void> {
    await this.#release.kubectl('rollout restart daemonset/holdfast-speaker');
    await this.#release.kubectl('rollout status daemonset --timeout=8m');
    await this.#voter.upgrade();
  }

  async remove(): Promise<void> {
    await this.holdfast(`kubernetes remove-speakers --yes ${asAdmin}`);
    await this.#release.cluster.kubectl(`delete namespace --ignore-not-found ${namespace}`);
    await this.#voter.remove();
  }
}
