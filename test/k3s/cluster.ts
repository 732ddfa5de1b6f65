/** Hosts for k3s with Holdfast's package and image at hand, and what an operator does on them. */
import { copyFileSync, cpSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { basename, dirname, join } from 'node:path';
import { root } from '../../packaging/bundle.ts';
import { buildOciImage } from '../../packaging/image/build.ts';
import { deb } from '../../packaging/packages/formats.ts';
import { pack } from '../../packaging/packages/pack.ts';
import { defined } from '../../src/base/assert.ts';
import { defaultImage } from '../../src/cli/manifest/image.ts';
import type { StatusDocument } from '../../src/cluster/status/document.ts';
import { binary, debianLayer } from '../kubernetes/binaries.ts';
import { archiveImage } from '../kubernetes/image.ts';
import { ServiceTraffic } from '../kubernetes/service-traffic.ts';
import { until } from '../lab/harness/clock.ts';
import { createLab, type Lab } from '../lab/harness/lab.ts';
import { inNamespace } from '../lab/harness/namespace.ts';
import { must } from '../lab/harness/shell.ts';
import { architecture, statusOn } from '../packages/debian.ts';
import { type TypedLine, Typist, withLabAddresses } from '../packages/typed.ts';
import { brought } from './directory.ts';
import { exportPath, K3sNode, slowly } from './node.ts';

export const recipe = 'docs/recipes/k3s.md';
/** k3s applies the files in this directory, and does so again at each start. */
export const manifests = '/var/lib/rancher/k3s/server/manifests';
/** The port in the manual's `kubectl expose` commands. */
const WEB_PORT = 80;
const pauseImage = 'rancher/mirrored-pause:3.6';

export interface Shape {
  /** The hosts that the manual calls node1, node2 and so on. */
  readonly servers: number;
  /** Adds a last host, which the manual calls worker1. */
  readonly hasWorker?: boolean;
  readonly ipv6?: boolean;
  /** The archives in the directory's `images` that every node imports, without `.tar`. */
  readonly images?: readonly string[];
}

/** The text below a page's heading, up to the next heading. */
export function section(page: string, heading: string): string {
  const [, below] = readFileSync(join(root, page), 'utf8').split(`# ${heading}\n`);
  return defined(below?.split(/^##+ /m)[0], `"${heading}" in ${page}`);
}

/** A section's first block in this language, with the lab's addresses. */
export function block(page: string, heading: string, language = 'sh'): string {
  const pattern = new RegExp(`\`\`\`${language}\n(.*?)\`\`\``, 's');
  return withLabAddresses(defined(pattern.exec(section(page, heading))?.[1], heading));
}

async function shareK3s(shared: string, images: readonly string[]): Promise<void> {
  const target = join(shared, 'k3s');
  const archives = images.map((name) => `images/${name}.tar`);
  for (const name of ['k3s', 'install.sh', 'flannel', 'debs', 'charts', ...archives])
    cpSync(brought(name), join(target, name), { recursive: true, dereference: true });
  copyFileSync(join(import.meta.dirname, 'launcher.sh'), join(target, 'launcher.sh'));
  copyFileSync(join(root, 'test/kubernetes/service-pod.ts'), join(shared, 'service-pod.mts'));
  const pause = join(shared, 'pause');
  for (const path of [join(pause, 'root'), join(target, 'images')])
    mkdirSync(path, { recursive: true });
  copyFileSync(join(debianLayer, 'bin/busybox'), join(pause, 'root/sleep'));
  copyFileSync(await archiveImage(pause, [pauseImage]), join(target, 'images/pause.tar'));
}

export class K3sCluster implements AsyncDisposable {
  readonly lab: Lab;
  readonly nodes: readonly K3sNode[];
  readonly servers: readonly K3sNode[];
  /** The only directory of this machine that the nodes see. It has the package and the image. */
  readonly shared: string;
  readonly #typist: Typist;

  private constructor(lab: Lab, nodes: readonly K3sNode[], shared: string, shape: Shape) {
    this.lab = lab;
    this.nodes = nodes;
    this.servers = nodes.slice(0, shape.servers);
    this.shared = shared;
    const systems = this.servers.map(({ system }) => system);
    this.#typist = new Typist(systems, shared, nodes[shape.servers]?.system);
  }

  /** Boots the hosts, and packs the current bundle. Nothing is installed yet. */
  static async boot(shape: Shape): Promise<K3sCluster> {
    const { servers, hasWorker = false, ipv6 = false, images = [] } = shape;
    process.umask(0o022);
    const lab = await createLab({ hosts: servers + Number(hasWorker), ipv6 });
    try {
      const target = join(lab.directory, 'shared');
      await shareK3s(target, images);
      const [nodes] = await Promise.all([
        Promise.all(lab.hosts.map((host) => K3sNode.boot(lab, host, target))),
        pack({ architecture, formats: [deb], target, quick: true }),
        hasWorker && buildOciImage({ architectures: [architecture], target, quick: true }),
      ]);
      return new K3sCluster(lab, nodes, target, shape);
    } catch (error) {
      await lab.close();
      throw error;
    }
  }

  get first(): K3sNode {
    return this.node('n1');
  }

  get worker(): K3sNode {
    return defined(this.nodes[this.servers.length], 'a worker');
  }

  node(name: string): K3sNode {
    return defined(
      this.nodes.find((node) => node.name === name),
      `the node ${name}`,
    );
  }

  /** Runs the manual's lines in turn, with the secrets filled in. Returns what the last printed. */
  async type(...lines: readonly TypedLine[]): Promise<string> {
    let printed = '';
    for (const { host, line } of lines) {
      const token = line.includes('K3S_TOKEN=…')
        ? await this.first.sh('cat /var/lib/rancher/k3s/server/token')
        : '';
      const filled = line.replace('K3S_TOKEN=…', `K3S_TOKEN=${token.trim()}`);
      printed = await this.#typist.type({ host, line: `${exportPath} && ${filled}` }, slowly);
    }
    return printed;
  }

  /** Gives the client host the administrator's kubeconfig, with this address of the API. */
  async useKubeconfig(address = this.lab.vip): Promise<void> {
    const own = await this.first.sh('cat /etc/rancher/k3s/k3s.yaml');
    const path = join(this.lab.directory, 'admin.conf');
    writeFileSync(path, own.replace('127.0.0.1', address), { mode: 0o600 });
  }

  /** Runs a script on the client host, in the project's root, with kubectl and Helm. */
  shell(script: string, input = ''): Promise<string> {
    const { directory, client } = this.lab;
    const path = [`${root}/bin`, dirname(binary('kubectl')), '/usr/bin'].join(':');
    // An empty environment keeps the caller's proxy settings and Helm plugins out.
    const env = ['env', '-i', `HOME=${directory}`, `KUBECONFIG=${directory}/admin.conf`];
    const whole = `export PATH=${path}; helm() { ${binary('helm')} "$@"; }\n${script}`;
    const argv = inNamespace(client.namespace, [...env, 'sh', '-ec', whole]);
    return must(argv, { ...slowly, input, cwd: root });
  }

  kubectl(...words: readonly string[]): Promise<string> {
    return this.shell(`kubectl ${words.join(' ')}`);
  }

  /** Repeats the command until it succeeds and prints something. */
  untilKubectl(line: string): Promise<string> {
    return until(async () => (await this.kubectl(line)) || false, {
      everyMs: 1_000,
      what: `kubectl ${line}`,
    });
  }

  async apply(object: object): Promise<void> {
    await this.shell('kubectl apply -f -', JSON.stringify(object));
  }

  /** Copies Holdfast's image to a node as the recipe says, and waits until k3s has imported it. */
  async importImage(node: K3sNode, directory = this.shared): Promise<void> {
    await node.sh(`cd ${directory}; ${block(recipe, 'Health checks and Services')}`);
    const archive = (await node.sh(`ls ${directory}/holdfast-*.oci.tar`)).trim();
    const tag = basename(archive, '.oci.tar').replace('-', ':');
    const list = 'ctr -a /run/k3s/containerd/containerd.sock -n k8s.io images ls -q';
    await until(async () => (await node.sh(list)).includes(tag), {
      everyMs: 1_000,
      what: `${node.name} to import ${tag}`,
    });
  }

  /**
   * Runs service-pod.ts on the worker, as the manual's Deployment `web`. It needs the image.
   * The pod has no probe, because a kubelet that restarts reports such a pod as not ready for a
   * moment, and kube-proxy then refuses the Service's clients.
   */
  async runWeb(): Promise<void> {
    const path = join(this.shared, 'service-pod.mts');
    const host = this.lab.client.address6 === null ? '0.0.0.0' : '::';
    const nodeName = this.worker.name;
    const container = {
      name: 'web',
      image: defaultImage,
      command: ['/usr/lib/holdfast/bin/node', '/web.mts', nodeName, `${WEB_PORT}`, '81', host],
      volumeMounts: [{ name: 'program', mountPath: '/web.mts' }],
      // Without a request, the pod would starve while its node is busy.
      resources: { requests: { cpu: '100m' } },
    };
    const volumes = [{ name: 'program', hostPath: { path } }];
    const labels = { app: 'web' };
    const template = { metadata: { labels }, spec: { nodeName, containers: [container], volumes } };
    const spec = { selector: { matchLabels: labels }, template };
    await this.apply({
      apiVersion: 'apps/v1',
      kind: 'Deployment',
      metadata: { name: 'web' },
      spec,
    });
    await this.untilKubectl('rollout status deployment/web --timeout=30s');
  }

  /** Waits until the Service has addresses. */
  async addressesOf(service: string): Promise<readonly string[]> {
    const line = `get service ${service} -o 'jsonpath={.status.loadBalancer.ingress[*].ip}'`;
    return (await this.untilKubectl(line)).split(' ');
  }

  /** Starts clients with new and long-lived connections. The report begins once all are served. */
  async traffic(addresses: readonly string[]): Promise<ServiceTraffic> {
    const options = { port: WEB_PORT, everyMs: 100, bindsFirst: true };
    const early = await ServiceTraffic.start(this.lab, addresses, options);
    await early[Symbol.asyncDispose]();
    return ServiceTraffic.start(this.lab, addresses, options);
  }

  /** Waits until the status on a server gives something other than false. */
  untilStatus<T>(
    what: string,
    look: (status: StatusDocument) => T | undefined | false,
    { system } = this.first,
  ): Promise<T> {
    let status: StatusDocument | undefined;
    return until(
      async () => {
        status = await statusOn(system);
        return look(status);
      },
      { everyMs: 1_000, what, saw: () => [status?.verdict, status?.warnings] },
    );
  }

  /** Returns the holder of the control-plane VIP, once the verdict is HEALTHY on every server. */
  async untilHealthy(): Promise<K3sNode> {
    let holder = '';
    for (const server of this.servers) {
      holder = await this.untilStatus(
        `HEALTHY on ${server.name}`,
        ({ verdict, vips }) => verdict === 'healthy' && (vips[0]?.holder ?? false),
        server,
      );
    }
    return this.node(holder);
  }

  /** The pods, and each node's status and latest logs, for a failure report. */
  async diagnostics(): Promise<string> {
    const script = `holdfast status; journalctl -n 25 -o cat -u k3s -u k3s-agent | cut -c-300
      tail -n 8 /var/log/pods/*/*/* | cut -c-300`;
    const reports = this.nodes
      .filter(({ system }) => system.isOn)
      .map(async ({ name, system }) => `--- ${name}\n${await system.sh(script).catch(String)}`);
    const pods = this.kubectl('get pods,services -A -o wide --request-timeout=5s').catch(String);
    return (await Promise.all([pods, ...reports])).join('');
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.lab.close();
  }
}
