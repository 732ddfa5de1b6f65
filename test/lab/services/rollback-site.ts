/** Services with a client and the wire observer, for tests of rollbacks and restores. */
import assert from 'node:assert/strict';
import { cpSync, readdirSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import type { V1ServiceList } from '@kubernetes/client-node';
import { defined } from '../../../src/base/assert.ts';
import { until } from '../harness/clock.ts';
import type { Host } from '../harness/host.ts';
import type { Lab } from '../harness/lab.ts';
import { Observer } from '../harness/observer.ts';
import { ProxiedCluster, shell } from '../harness/proxied-cluster.ts';

/** Few addresses, so that the observer can watch them all. */
const addresses = [200, 201, 202, 203].map((at) => `10.77.0.${at}`);
const slices = '/apis/discovery.k8s.io/v1/namespaces/default/endpointslices';

export function journalOf({ dataDir }: Host): string {
  const folder = join(dataDir, 'raft/log');
  const journals = readdirSync(folder).filter((name) => name.endsWith('.log'));
  return join(folder, defined(journals.sort().at(-1), 'a LevelDB journal'));
}

/** Copies the Raft log of a running agent, and returns what puts the copy back. */
export function copyLog(host: Host): () => void {
  const [raft, copy] = [join(host.dataDir, 'raft'), join(host.directory, 'raft-copy')];
  host.pauseAgent();
  rmSync(copy, { recursive: true, force: true });
  cpSync(raft, copy, { recursive: true });
  host.resumeAgent();
  return () => {
    rmSync(raft, { recursive: true });
    cpSync(copy, raft, { recursive: true });
  };
}

export class RollbackSite {
  readonly cluster: ProxiedCluster;
  readonly observer: Observer;

  private constructor(cluster: ProxiedCluster, observer: Observer) {
    this.cluster = cluster;
    this.observer = observer;
  }

  static async form(lab: Lab, role: 'speaker' | 'voter'): Promise<RollbackSite> {
    const cluster = await ProxiedCluster.form(lab, role);
    await cluster.addNodes();
    return new RollbackSite(cluster, await Observer.start(lab, [lab.vip, ...addresses], 20));
  }

  /** Creates a `Local` Service, whose VIPs thus follow the pod on the host with this number. */
  async exposeLocal(name: string, pod: number, annotations: object = {}): Promise<void> {
    const spec = { externalTrafficPolicy: 'Local' };
    await this.cluster.expose(name, [pod], { spec, annotations });
    await this.untilServed({ [name]: `n${pod}` });
  }

  async movePod(name: string, to: number): Promise<void> {
    for (const [family, address] of Object.entries({ 4: `10.244.${to}.2`, 6: `fd44:${to}::2` })) {
      const endpoints = [{ addresses: [address], nodeName: `n${to}` }];
      await this.cluster.api.call('PATCH', `${slices}/${name}-${family}`, { endpoints });
    }
    await this.untilServed({ [name]: `n${to}` });
  }

  /** The addresses in each Service's status, IPv4 first. */
  async published(): Promise<Record<string, string[]>> {
    const { items } = await this.cluster.api.call<V1ServiceList>('GET', '/api/v1/services');
    return Object.fromEntries(
      items.map(({ metadata, status }) => [
        metadata?.name,
        status?.loadBalancer?.ingress?.map(({ ip }) => ip) ?? [],
      ]),
    );
  }

  /** Until only a matching host answers for each Service, and a new client reaches both VIPs. */
  async untilServed(holders: Readonly<Record<string, string>>): Promise<void> {
    const { cluster, observer } = this;
    for (const [name, expected] of Object.entries(holders)) {
      await until(
        async () => {
          const vips = (await this.published())[name] ?? [];
          assert.equal(vips.length, 2);
          const holder = await observer.waitForQuiet(defined(vips[0], 'the IPv4 VIP'));
          assert.match(holder, new RegExp(`^${expected}$`));
          await shell(cluster.lab.client, 'ip neigh flush all');
          for (const vip of vips) assert.notEqual(await cluster.get(vip), null, vip);
          return true;
        },
        { everyMs: 100, what: `${expected} alone to serve ${name}` },
      );
    }
  }
}
