/** One control-plane node and three workers, with the README's Helm command and the application. */
import assert from 'node:assert/strict';
import { copyFileSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { transformSync } from 'esbuild';
import { chartDirectory } from '../../../packaging/chart/files.ts';
import { defaultImage } from '../../../src/cli/manifest/image.ts';
import { until } from '../../lab/harness/clock.ts';
import type { Observer } from '../../lab/harness/observer.ts';
import { pool } from '../exposed-pods.ts';
import { HelmRelease } from '../helm-release.ts';
import type { KubernetesNode } from '../node.ts';
import { PlainCluster } from '../plain-cluster.ts';
import { corefile, ingressServices, manifests, workers, workloads } from './manifests.ts';
import { AgentPod, proxiedAddresses } from './node-view.ts';
import { applicationPrograms } from './programs.ts';

export interface Endpoint {
  readonly service: string;
  readonly node: string;
  readonly address: string;
  readonly isReady: boolean;
}

interface EndpointSlice {
  readonly metadata: { readonly labels: { readonly 'kubernetes.io/service-name': string } };
  readonly endpoints:
    | readonly { addresses: [string]; nodeName?: string; conditions: { ready: boolean } }[]
    | null;
}

/** What serves the VIPs. */
export interface Balancer {
  /** Those of {@link ingressServices}. */
  readonly vips: readonly [string, string];
  /** n2 holds it. */
  readonly steadyVip: string;
  readonly observer: Observer;
  readonly isHoldfast: boolean;
}

const readmeValues = `--set addressRange=${pool[0]}-${pool[1]} --set spread=true`;

export class ApplicationCluster implements AsyncDisposable {
  readonly cluster: PlainCluster;
  readonly release: HelmRelease;
  /** A benchmark can replace it. */
  balancer: Balancer;

  private constructor(release: HelmRelease, balancer: Balancer) {
    this.cluster = release.cluster;
    this.release = release;
    this.balancer = balancer;
  }

  static async start(): Promise<ApplicationCluster> {
    const programs = await applicationPrograms();
    const cluster = await PlainCluster.start(1 + workers.length);
    try {
      // The nodes share this directory.
      const directory = join(cluster.lab.directory, 'images/application');
      mkdirSync(directory);
      for (const { name, path } of programs) copyFileSync(path, join(directory, name));
      writeFileSync(join(directory, 'Corefile'), corefile);
      const source = readFileSync(new URL('server-pod.ts', import.meta.url), 'utf8');
      writeFileSync(
        join(directory, 'server-pod.mjs'),
        transformSync(source, { loader: 'ts' }).code,
      );

      const release = await HelmRelease.prepare(cluster);
      await Promise.all([release.install(readmeValues), cluster.join(...workers)]);
      const steadyVip = pool[2] ?? '';
      await cluster.apply(
        manifests({ directory, steadyVip, apiServer: cluster.node('n1').host.address }),
      );
      const vipOf = (name: string): Promise<string> => release.addressOf(`-n traefik ${name}`);
      const vips = [await vipOf(ingressServices[0]), await vipOf(ingressServices[1])] as const;
      const application = new ApplicationCluster(release, {
        vips,
        steadyVip,
        observer: release.observer,
        isHoldfast: true,
      });
      await application.untilHealthy();
      return application;
    } catch (error) {
      console.error(await cluster.diagnostics().catch(String));
      await cluster[Symbol.asyncDispose]();
      throw error;
    }
  }

  /** Upgrades the release to the README's values and this one, such as `spread=false`. */
  async set(value: string): Promise<void> {
    await this.release.upgradeTo(chartDirectory, `${readmeValues} --set ${value}`, defaultImage);
  }

  /** The pods in all EndpointSlices. */
  async endpoints(): Promise<readonly Endpoint[]> {
    const line = 'get --request-timeout=3s --raw /apis/discovery.k8s.io/v1/endpointslices';
    const { items } = JSON.parse(await this.cluster.kubectl(line)) as { items: EndpointSlice[] };
    return items.flatMap(({ metadata, endpoints }) =>
      (endpoints ?? []).flatMap(({ addresses: [address], nodeName: node, conditions }) => {
        const service = metadata.labels['kubernetes.io/service-name'];
        return node === undefined ? [] : { service, node, address, isReady: conditions.ready };
      }),
    );
  }

  /**
   * Waits until all pods are ready, all nodes forward to them, and all agents report HEALTHY.
   * @param former the endpoints from before a reboot, which gives each pod a new address
   */
  async untilHealthy(former: readonly Endpoint[] = []): Promise<void> {
    const { vips, steadyVip, observer, isHoldfast } = this.balancer;
    const check = async (): Promise<boolean> => {
      const ready = (await this.endpoints()).filter(
        ({ isReady, address }) => isReady && !former.some((it) => it.address === address),
      );
      for (const { name, nodes } of workloads) {
        const found = ready.filter(({ service }) => service === name).map(({ node }) => node);
        assert.deepEqual(found.sort(), nodes, `${name} is ready only on [${found}]`);
      }
      for (const node of this.cluster.nodes) {
        const proxied = await proxiedAddresses(node);
        const isCurrent = ready.every(({ address }) => proxied.includes(address));
        assert.ok(isCurrent, `kube-proxy on ${node.name} forwards only to ${proxied}`);
        if (!isHoldfast) continue;
        const { verdict, warnings, services } = await (await AgentPod.on(node)).status();
        assert.equal(verdict, 'healthy', `${node.name} is ${verdict}: ${warnings}`);
        assert.deepEqual(services?.impaired ?? [], []);
      }
      return [...vips, steadyVip].every((vip) => observer.holder(vip) !== null);
    };
    await until(check, { everyMs: 500, what: 'the application and Holdfast to be healthy' });
  }

  /** Moves the first VIP to a node, so that its loss is the worst case. */
  async moveVipTo({ name }: KubernetesNode): Promise<void> {
    const { vips, steadyVip, observer, isHoldfast } = this.balancer;
    // While the drains leave the node with several VIPs, rebalancing can take the first one away.
    const isPlaced = async (): Promise<boolean> => {
      if (isHoldfast) await this.#drainUntilOn(name);
      await observer.waitForHolder(steadyVip, (it) => it === 'n2');
      return observer.holder(vips[0]) === name;
    };
    await until(isPlaced, { what: `${name} to hold ${vips[0]}` });
  }

  async #drainUntilOn(name: string): Promise<void> {
    const { vips, observer } = this.balancer;
    const voter = await AgentPod.on(this.cluster.node('n1'));
    const drained: string[] = [];
    for (;;) {
      const holder = await observer.waitForHolder(vips[0], (it) => !drained.includes(it));
      if (holder === name) break;
      await voter.holdfast(`member drain ${holder}`);
      drained.push(holder);
    }
    await Promise.all(drained.map((member) => voter.holdfast(`member undrain ${member}`)));
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.cluster[Symbol.asyncDispose]();
  }
}
