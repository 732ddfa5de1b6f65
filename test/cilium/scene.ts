/**
 * A dual-stack kubeadm cluster with Cilium in place of kube-proxy. n1 is the control plane, and
 * each of the three workers has a pod of service-pod.ts.
 */
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { defined } from '../../src/base/assert.ts';
import type { StatusDocument } from '../../src/cluster/status/document.ts';
import { ports } from '../kubernetes/exposed-pods.ts';
import { HelmRelease } from '../kubernetes/helm-release.ts';
import { PlainCluster } from '../kubernetes/plain-cluster.ts';
import { pidInPod } from '../kubernetes/power-loss.ts';
import { ServiceTraffic } from '../kubernetes/service-traffic.ts';
import type { TrafficConfig } from '../kubernetes/service-traffic-child.ts';
import { unifiedRoot } from '../lab/harness/cgroups.ts';
import { until } from '../lab/harness/clock.ts';
import type { Pod } from '../lab/harness/pods.ts';
import { must, run } from '../lab/harness/shell.ts';
import { Cilium } from './cilium.ts';
import type { CiliumDirectory } from './directory.ts';
import { AddedSpeakers, Chart, type Installation, Packages } from './installations.ts';

export const workers = ['n2', 'n3', 'n4'] as const;

/** The Services of every installation, with their `externalTrafficPolicy`. */
const services = { cluster: 'Cluster', local: 'Local', spread: 'Local' } as const;
export type ServiceName = keyof typeof services;
export const serviceNames = Object.keys(services) as readonly ServiceName[];

export type InstallationName = 'packages' | 'add-speakers' | 'chart';

export class Scene implements AsyncDisposable {
  readonly cluster: PlainCluster;
  readonly release: HelmRelease;
  readonly packages: Packages;
  readonly #directory: CiliumDirectory;
  readonly #installations: Readonly<Record<InstallationName, Installation>>;
  /** The Helm values that Cilium runs with. */
  values: readonly string[];
  installed: InstallationName | null = null;
  printedAtInstall = '';

  constructor(release: HelmRelease, directory: CiliumDirectory, values: readonly string[]) {
    this.cluster = release.cluster;
    this.release = release;
    this.packages = new Packages(this.cluster);
    this.#installations = {
      packages: this.packages,
      'add-speakers': new AddedSpeakers(release),
      chart: new Chart(release),
    };
    this.#directory = directory;
    this.values = values;
  }

  /** Boots the cluster, still without Holdfast. */
  static async start(directory: CiliumDirectory, values: readonly string[]): Promise<Scene> {
    const cluster = await PlainCluster.start(4, undefined, new Cilium(directory, values));
    await using onFailure = new AsyncDisposableStack();
    onFailure.use(cluster);
    await cluster.join(...workers);
    await cluster.runWebDaemonSet('web');
    const scene = new Scene(await HelmRelease.prepare(cluster), directory, values);
    onFailure.move();
    return scene;
  }

  /** Changes Cilium's values and the installation where they differ, and adds the Services. */
  async use(values: readonly string[], installation: InstallationName): Promise<void> {
    // Uninstalling needs every node, and the test before may have powered one off.
    if (this.cluster.nodes.some(({ system }) => !system.isOn)) await this.restore();
    if (this.installed !== installation) await this.uninstall();
    await this.configureCilium(values);
    if (this.installed === null) await this.install(installation);
    for (const [name, externalTrafficPolicy] of Object.entries(services)) {
      const annotations = { 'holdfast/spread': String(name === 'spread') };
      await this.expose({ name, annotations }, { externalTrafficPolicy });
    }
    await this.untilWhole();
  }

  async configureCilium(values: readonly string[]): Promise<void> {
    if (values.join() === this.values.join()) return;
    await new Cilium(this.#directory, values).reconfigure(this.cluster);
    this.values = values;
  }

  async install(installation: InstallationName): Promise<void> {
    this.installed = installation;
    this.printedAtInstall = await this.installation.install();
  }

  async uninstall(): Promise<void> {
    if (this.installed === null) return;
    await this.cluster.kubectl(`delete service --ignore-not-found ${serviceNames.join(' ')}`);
    await this.installation.remove();
    this.installed = null;
  }

  get installation(): Installation {
    return this.#installations[defined(this.installed, 'an installation')];
  }

  /** Creates a dual-stack LoadBalancer Service for the pods. */
  async expose(metadata: object, fields: object = {}): Promise<void> {
    const spec = {
      type: 'LoadBalancer',
      ipFamilyPolicy: 'RequireDualStack',
      selector: { app: 'web' },
      ports: [{ port: ports.tcp }],
      ...fields,
    };
    await this.cluster.apply(JSON.stringify({ apiVersion: 'v1', kind: 'Service', metadata, spec }));
  }

  /** The IPv4 and the IPv6 address of each Service. */
  async vipsOf(...names: readonly string[]): Promise<readonly string[]> {
    const addresses = await Promise.all(names.map((name) => this.release.addressOf(name)));
    return addresses.flatMap((each) => each.split(' '));
  }

  /** Waits until the status on n1 gives something other than false. */
  untilStatus<T>(
    what: string,
    look: (status: StatusDocument) => T | undefined | false,
  ): Promise<T> {
    let status: StatusDocument | undefined;
    return until(
      async () => {
        // The command fails unless the cluster is healthy, but prints the status all the same.
        const printed = await this.installation.holdfast('status -o json').catch(String);
        status = JSON.parse(/^\{$.*^\}$/ms.exec(printed)?.[0] ?? printed) as StatusDocument;
        return look(status);
      },
      {
        everyMs: 1_000,
        what,
        saw: () => [status?.verdict, status?.warnings, status?.services?.vips],
      },
    );
  }

  /** Waits until `status` names a holder that `accept` wants. */
  holderOf(vip: string, accept: (name: string) => boolean = () => true): Promise<string> {
    return this.untilStatus(`a holder of ${vip}`, ({ services }) => {
      const { state, holder } = services?.vips.find(({ address }) => address === vip) ?? {};
      return state === 'held' && typeof holder === 'string' && accept(holder) && holder;
    });
  }

  /** Drains one holder after the other until a node that `accept` wants holds the VIP. */
  async move(vip: string, accept: (name: string) => boolean): Promise<string> {
    const drained: string[] = [];
    let holder = await this.holderOf(vip);
    while (!accept(holder)) {
      drained.push(holder);
      await this.installation.holdfast(`member drain ${holder}`);
      holder = await this.holderOf(vip, (name) => !drained.includes(name));
    }
    for (const name of drained) await this.installation.holdfast(`member undrain ${name}`);
    return holder;
  }

  /** Waits until every pod is ready, every node forwards and every VIP is held. */
  async untilWhole(): Promise<void> {
    await this.cluster.untilKubectl('wait --for=condition=Ready pods --all --all-namespaces');
    await this.untilStatus(
      'a healthy cluster that holds every VIP',
      ({ verdict, members, services }) =>
        verdict === 'healthy' &&
        members.filter(({ reachable }) => reachable !== false).length === 4 &&
        services?.impaired?.length === 0 &&
        services.vipCount >= 2 * serviceNames.length &&
        services.states.held === services.vipCount,
    );
  }

  /** Starts a client, by default on the LAN. */
  traffic(
    addresses: readonly string[],
    options: Partial<TrafficConfig> = {},
    client: Pod = this.cluster.lab.client,
  ): Promise<ServiceTraffic> {
    const { logFile } = this.cluster.lab;
    const config = { bindsFirst: true, everyMs: 100, ...options };
    return ServiceTraffic.start({ logFile, client }, addresses, config);
  }

  /**
   * A place for clients in the pod on a worker. Cilium translates cluster IPs in programs that are
   * attached to the node's cgroup, so each client also joins the pod's cgroup.
   */
  async podOn(name: string): Promise<Pod> {
    const { host } = this.cluster.node(name);
    const pid = await pidInPod(this.cluster.node(name));
    const namespace = `${host.namespace}pod`;
    await run(['ip', 'netns', 'del', namespace]);
    await must(['ip', 'netns', 'attach', namespace, pid]);
    const [, cgroup = ''] = /^0::(.*)/m.exec(readFileSync(`/proc/${pid}/cgroup`, 'utf8')) ?? [];
    return {
      name: `the pod on ${name}`,
      namespace,
      directory: host.directory,
      adopt(child) {
        writeFileSync(join(unifiedRoot() ?? '', cgroup, 'cgroup.procs'), `${child.pid}`);
        host.adopt(child);
      },
    };
  }

  /** Boots the nodes that are off, and waits until they serve again. */
  async restore(): Promise<void> {
    for (const node of this.cluster.nodes.filter(({ system }) => !system.isOn)) {
      await node.powerOn();
      // Until then, Kubernetes can still show the node's pods as they were.
      await until(() => node.system.sh("pgrep -f 'service-pod[.]mts'"), {
        everyMs: 1_000,
        what: `the pod on ${node.name} to run again`,
      });
    }
    await this.untilWhole();
  }

  /** Holdfast's status and latest events, for a failure report. */
  async diagnostics(): Promise<string> {
    const lines = this.installed === null ? [] : ['status', 'service list', 'events'];
    const reports = lines.map((line) => this.installation.holdfast(line).catch(String));
    return (await Promise.all([...reports, this.cluster.diagnostics().catch(String)])).join('\n');
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.cluster[Symbol.asyncDispose]();
  }
}
