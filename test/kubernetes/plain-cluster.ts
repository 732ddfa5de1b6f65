/**
 * A kubeadm cluster as a Helm user has it: no Holdfast package and no control-plane VIP. n1 is the
 * control plane, and the other hosts can join as workers. Every node has the Holdfast image.
 */
import { readFileSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { stringify } from 'yaml';
import { root } from '../../packaging/bundle.ts';
import { buildOciImage } from '../../packaging/image/build.ts';
import { defined } from '../../src/base/assert.ts';
import { defaultImage } from '../../src/cli/manifest/image.ts';
import { patienceMs, until } from '../lab/harness/clock.ts';
import { createLab, type Lab } from '../lab/harness/lab.ts';
import { inNamespace } from '../lab/harness/namespace.ts';
import { must } from '../lab/harness/shell.ts';
import { architecture } from '../packages/debian.ts';
import { binary } from './binaries.ts';
import { ports } from './exposed-pods.ts';
import { buildImage } from './image.ts';
import { KubernetesNode } from './node.ts';
import { kubeadmConfig, preflight } from './recipe.ts';

const slowly = { timeoutMs: 5 * patienceMs };
const patches = '/root/patches';

function sharedDirectory(lab: Lab): string {
  return join(lab.directory, 'images');
}

/** Also copies the program to the nodes. */
export async function webPodSpec(nodes: readonly KubernetesNode[]): Promise<object> {
  const listenOn = nodes.some(({ host }) => host.address6 !== null) ? ['::'] : [];
  const path = '/srv/service-pod.mts';
  const program = readFileSync(new URL('service-pod.ts', import.meta.url), 'utf8');
  for (const node of nodes) await node.write(path, program);
  const container = {
    name: 'web',
    image: defaultImage,
    command: [
      '/usr/lib/holdfast/bin/node',
      path,
      '$(NODE)',
      `${ports.tcp}`,
      `${ports.udp}`,
      ...listenOn,
    ],
    env: [{ name: 'NODE', valueFrom: { fieldRef: { fieldPath: 'spec.nodeName' } } }],
    volumeMounts: [{ name: 'program', mountPath: path }],
    // Without a request, the pod would starve while its node is busy.
    resources: { requests: { cpu: '100m' } },
    startupProbe: { tcpSocket: { port: ports.tcp }, periodSeconds: 1, failureThreshold: 300 },
  };
  return { containers: [container], volumes: [{ name: 'program', hostPath: { path } }] };
}

/** What connects the pods, and forwards the traffic of Services. */
export interface ClusterNetwork {
  readonly ipv6: boolean;
  /** Fields of kubeadm's ClusterConfiguration. */
  readonly kubeadm: object;
  /** The DaemonSet in kube-system that a node needs to forward. */
  readonly daemonSet: string;
  /** Runs on the booted nodes, before kubeadm. */
  prepare?(cluster: PlainCluster): Promise<void>;
  /** Runs once the API is up. */
  install(cluster: PlainCluster): Promise<void>;
}

/** Gives kube-proxy its programs from the node, as the control plane gets them. */
export function kubeProxyPatch(): object {
  const paths = { programs: '/usr', alternatives: '/etc/alternatives' };
  const volumes = Object.entries(paths).map(([name, path]) => ({ name, hostPath: { path } }));
  const volumeMounts = Object.entries(paths).map(([name, mountPath]) => ({ name, mountPath }));
  const spec = { containers: [{ name: 'kube-proxy', volumeMounts }], volumes };
  return { spec: { template: { spec } } };
}

/** The bridge that every node has, and kube-proxy. */
const withKubeProxy: ClusterNetwork = {
  ipv6: false,
  kubeadm: {},
  daemonSet: 'kube-proxy',
  async install(cluster) {
    const patch = JSON.stringify(kubeProxyPatch());
    await cluster.kubectl(`-n kube-system patch daemonset kube-proxy --patch ${patch}`);
  },
};

export class PlainCluster implements AsyncDisposable {
  readonly lab: Lab;
  /** All booted hosts, whether or not they have joined. */
  readonly nodes: readonly KubernetesNode[];
  /** The administrator's file. */
  readonly kubeconfig: string;
  /** The only directory of this machine that the nodes see. */
  readonly shared: string;
  readonly #network: ClusterNetwork;

  private constructor(lab: Lab, nodes: readonly KubernetesNode[], network: ClusterNetwork) {
    this.#network = network;
    this.shared = sharedDirectory(lab);
    this.lab = lab;
    this.nodes = nodes;
    this.kubeconfig = join(lab.directory, 'admin.conf');
  }

  /**
   * Builds the image from the current bundle. Resolves when n1, the only node, is Ready.
   *
   * @param rewire changes the network before the hosts boot
   */
  static async start(
    hosts: number,
    rewire?: (lab: Lab) => Promise<void>,
    network = withKubeProxy,
  ): Promise<PlainCluster> {
    binary('helm');
    process.umask(0o022);
    const lab = await createLab({ hosts, ipv6: network.ipv6 });
    try {
      await rewire?.(lab);
      const target = sharedDirectory(lab);
      const labImage = await buildImage(target);
      const [archive, nodes] = await Promise.all([
        buildOciImage({ architectures: [architecture], target, quick: true }),
        Promise.all(lab.hosts.map((host) => KubernetesNode.boot(lab, host, target, labImage))),
      ]);
      await Promise.all(nodes.map((node) => node.shareProgramsOnlyThrough(patches)));
      const cluster = new PlainCluster(lab, nodes, network);
      await network.prepare?.(cluster);
      await Promise.all([
        cluster.#init(),
        ...nodes.map(({ system }) => system.sh(`ctr -n k8s.io images import ${archive}`)),
      ]);
      return cluster;
    } catch (error) {
      await lab.close();
      throw error;
    }
  }

  node(name: string): KubernetesNode {
    return defined(
      this.nodes.find((node) => node.name === name),
      `the node ${name}`,
    );
  }

  async #init(): Promise<void> {
    const node = this.node('n1');
    const settings = {
      apiVersion: 'kubeadm.k8s.io/v1beta4',
      kind: 'InitConfiguration',
      patches: { directory: patches },
    };
    const documents = [
      kubeadmConfig(`${node.host.address}:6443`, this.#network.kubeadm),
      stringify(settings),
    ];
    await node.write('/root/kubeadm.yaml', documents.join('---\n'));
    await node.system.must(
      `kubeadm init --config /root/kubeadm.yaml ${preflight}`.split(' '),
      slowly,
    );
    const admin = await node.system.sh('cat /etc/kubernetes/admin.conf');
    writeFileSync(this.kubeconfig, admin, { mode: 0o600 });
    await this.#network.install(this);
    await this.#untilReady(['n1']);
  }

  /** Runs `kubeadm join`, and resolves when the workers are Ready. */
  async join(...names: readonly string[]): Promise<void> {
    const line = await this.node('n1').system.sh('kubeadm token create --print-join-command');
    const argv = `${line.trim()} ${preflight}`.split(/ +/);
    await Promise.all(names.map((name) => this.node(name).system.must(argv, slowly)));
    await this.#untilReady(names);
  }

  async #untilReady(names: readonly string[]): Promise<void> {
    await this.untilKubectl(`wait --for=condition=Ready node ${names.join(' ')}`);
    const { daemonSet } = this.#network;
    await this.untilKubectl(`-n kube-system rollout status --timeout=30s daemonset/${daemonSet}`);
  }

  /** Starts service-pod.ts on a node, on the Node.js of the Holdfast image, as `web-NODE`. */
  async runWebPod(nodeName: string): Promise<void> {
    const name = `web-${nodeName}`;
    const metadata = { name, labels: { app: 'web' } };
    const spec = { nodeName, ...(await webPodSpec([this.node(nodeName)])) };
    await this.untilKubectl('get serviceaccount default');
    await this.apply(JSON.stringify({ apiVersion: 'v1', kind: 'Pod', metadata, spec }));
    await this.untilKubectl(`wait --for=condition=Ready pod/${name}`);
  }

  /** The same on every worker, with the label `app=NAME`. */
  async runWebDaemonSet(name: string): Promise<void> {
    const labels = { app: name };
    const pod = { ...(await webPodSpec(this.nodes)), terminationGracePeriodSeconds: 1 };
    const spec = {
      selector: { matchLabels: labels },
      template: { metadata: { labels }, spec: pod },
    };
    await this.apply(
      JSON.stringify({ apiVersion: 'apps/v1', kind: 'DaemonSet', metadata: { name }, spec }),
    );
    await this.kubectl(`rollout status daemonset/${name} --timeout=4m`);
  }

  /** Runs kubectl on the client host. Arguments are separated by spaces. */
  kubectl(line: string, input = ''): Promise<string> {
    return this.#onClient([binary('kubectl'), ...line.split(' ')], input);
  }

  apply(manifest: string): Promise<string> {
    return this.kubectl('apply --warnings-as-errors -f -', manifest);
  }

  async untilKubectl(line: string): Promise<void> {
    await until(() => this.kubectl(line), { everyMs: 1_000, what: `kubectl ${line}` });
  }

  helm(line: string): Promise<string> {
    return this.#onClient([binary('helm'), ...line.split(' ')], '');
  }

  /** Runs a script on the client host, in its home directory, with Helm and `holdfast`. */
  shell(script: string): Promise<string> {
    const helm = `helm() { ${binary('helm')} "$@"; }`;
    const path = `PATH=${dirname(process.execPath)}:$PATH:/usr/sbin`;
    return this.#onClient(['sh', '-ec', `cd; ${helm}; ${path}\n${script}`], '');
  }

  #onClient(argv: readonly string[], input: string): Promise<string> {
    // An empty environment keeps the caller's proxy settings and Helm plugins out.
    const env = ['env', '-i', `HOME=${this.lab.directory}`, `KUBECONFIG=${this.kubeconfig}`];
    env.push(`PATH=${root}/bin:${dirname(binary('kubectl'))}:/usr/bin:/bin`);
    return must(inNamespace(this.lab.client.namespace, [...env, ...argv]), { ...slowly, input });
  }

  /** The pods, and the recent logs of Holdfast on every node, for a failure report. */
  async diagnostics(): Promise<string> {
    const script = 'tail -n 25 /var/log/pods/*holdfast*/*/* | cut -c-400';
    const reports = this.nodes
      .filter(({ system }) => system.isOn)
      .map(async ({ name, system }) => `--- ${name}\n${await system.sh(script)}`);
    const pods = this.kubectl('get pods -A -o wide --request-timeout=10s').catch(String);
    return (await Promise.all([pods, ...reports])).join('');
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.lab.close();
  }
}
