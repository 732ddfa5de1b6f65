/**
 * A voter that is excluded from load balancers, as with kubeadm, and three workers on one link. FRR
 * and BIRD each route a client to them, with a plain hash. The API server and kube-proxy are real.
 */
import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { ApiServer } from '../harness/api-server.ts';
import {
  BgpRouter,
  HOST_ASN,
  ROUTER_ASN,
  type RouterKind,
  withoutPassword,
} from '../harness/bgp-router.ts';
import type { Child } from '../harness/children.ts';
import { until } from '../harness/clock.ts';
import type { Host } from '../harness/host.ts';
import { type Lab, logTails } from '../harness/lab.ts';
import { inNamespace } from '../harness/namespace.ts';
import { shell } from '../harness/proxied-cluster.ts';
import { addRouter, defaultRoute, type Router } from '../harness/router.ts';
import { untilStatus } from '../harness/service.ts';
import { HTTP_PORT, podOf, SpreadCluster } from '../harness/spread-cluster.ts';
import { Streams } from '../harness/streams.ts';

export interface Edge extends Router {
  readonly daemon: BgpRouter;
  /** Logs each change of a route. */
  readonly monitor: Child;
}

export const workers = ['n2', 'n3', 'n4'];
/** Of the pool `routed`. */
export const vipsAt = (at: number): readonly string[] => [`10.77.1.${at}`, `fd77:1::${at}`];
export const clusterPolicy = { spec: { externalTrafficPolicy: 'Cluster' } };

/** Over a veth, policy 1 would use the client socket's hash, which changes when it retransmits. */
export async function hashByHeaders(router: Pick<Router, 'namespace'>): Promise<void> {
  for (const family of [4, 6]) {
    const prefix = `net.ipv${family}.fib_multipath_hash`;
    await shell(router, `sysctl -qw ${prefix}_fields=0x37 ${prefix}_policy=3`);
  }
}

/** Logs each change of a route. */
export function monitorRoutes(lab: Lab, { namespace, kind }: BgpRouter): Child {
  const watch = inNamespace(namespace, ['ip', '-o', '-ts', 'monitor', 'route']);
  return lab.client.spawn(watch, { log: `${kind}-routes` });
}

/** Waits until the router has had End-of-RIB on this many sessions, which are all that it has. */
export async function restartsEnded(daemon: BgpRouter, sessions: number): Promise<void> {
  let text = '';
  const hasEnded = async (): Promise<boolean> => {
    if (daemon.kind === 'bird') {
      text = await daemon.command('show protocols all');
      return !/graceful restart active/.test(text);
    }
    text = await daemon.command('show bgp neighbors');
    return text.match(/End-of-RIB received: IPv4/g)?.length === sessions;
  };
  await until(hasEnded, { everyMs: 200, what: 'End-of-RIB', saw: () => text });
}

export async function addEdge(lab: Lab, kind: RouterKind, number: number): Promise<Edge> {
  const router = await addRouter(lab, number, {
    bridge: 'br0',
    address: `10.77.0.25${number}/24`,
    address6: `fd77::25${number}/64`,
  });
  await hashByHeaders(router);
  for (const host of lab.hosts) {
    await shell(host, `ip route add ${router.subnet} via ${router.address}`);
    if (host.address6 !== null)
      await shell(host, `ip route add ${router.subnet6} via ${router.address6}`);
    await defaultRoute(host, router);
  }
  const forEachHost = (line: string): string =>
    lab.hosts.map((it) => line.replace('node1', it.name).replace('10.78.1.2', it.address)).join('');
  const daemon = new BgpRouter(lab, kind, { name: 'edge', namespace: router.namespace });
  await daemon.start((config) =>
    withoutPassword(config)
      .replaceAll('fd77::/64', 'fd77:1::/64')
      .replace(/^.*10\.78\.[23]\.2.*\n/gm, '')
      .replace(/^.*10\.78\.1\.2.*\n/m, forEachHost),
  );
  return { ...router, daemon, monitor: monitorRoutes(lab, daemon) };
}

export class RoutedSite {
  readonly lab: Lab;
  readonly cluster: SpreadCluster;
  readonly edges: readonly Edge[];
  readonly voter: Host;

  private constructor(lab: Lab, cluster: SpreadCluster, edges: readonly Edge[]) {
    this.lab = lab;
    this.cluster = cluster;
    this.edges = edges;
    this.voter = lab.host('n1');
  }

  /** @param lab has four hosts and IPv6 */
  static async form(lab: Lab): Promise<RoutedSite> {
    const edges = [await addEdge(lab, 'frr', 1), await addEdge(lab, 'bird', 2)];
    const cluster = await SpreadCluster.form(lab);
    const labels = { 'node.kubernetes.io/exclude-from-external-load-balancers': '' };
    await cluster.base.api.call('PATCH', '/api/v1/nodes/n1', { metadata: { labels } });
    await ApiServer.startAll(cluster.workers, HTTP_PORT, undefined, (it) => podOf(it).namespace);
    return new RoutedSite(lab, cluster, edges);
  }

  /** Sets fields of the peers, and of the pool. */
  async configure(peer: object, pool: object = { ecmp: true }, edges = this.edges): Promise<void> {
    const { spec, ...rest } = (await this.voter.json(['get', 'spec'])) as { spec: object };
    const session = { localAs: HOST_ASN, peerAs: ROUTER_ASN, ...peer };
    const peers = edges.map(({ address }) => ({ address, ...session }));
    const addresses = ['10.77.1.0/24', 'fd77:1::/120'];
    const pools = [{ name: 'routed', addresses, announce: 'bgp', onQuorumLoss: 'keep', ...pool }];
    // With the lab's own timing, no grant would end in a short silence.
    const next = { ...spec, timing: 'balanced', pools, bgp: { peers } };
    const file = join(this.lab.directory, 'spec.json');
    writeFileSync(file, JSON.stringify({ ...rest, spec: next }));
    await this.voter.must(['apply', '-f', file, '--yes']);
  }

  /** Includes all BGP and BFD sessions. */
  async healthy(): Promise<void> {
    for (const host of this.lab.hosts)
      await untilStatus(host, 'HEALTHY', ({ verdict }) => verdict === 'healthy');
  }

  /** Waits until the routers' next hops, joined by commas, match. */
  async routedTo(
    vips: readonly string[],
    hosts: readonly string[] | RegExp,
    edges = this.edges,
  ): Promise<void> {
    const wanted = hosts instanceof RegExp ? hosts : new RegExp(`^${hosts}$`);
    let seen: readonly string[] = [];
    await until(
      async () => {
        seen = await Promise.all(edges.flatMap((it) => vips.map((vip) => this.nextHops(it, vip))));
        return seen.every((names) => wanted.test(names));
      },
      {
        everyMs: 200,
        what: `routes of ${vips} to ${hosts}`,
        saw: () => `${seen.join(' | ')}\n${this.logs()}`,
      },
    );
  }

  async nextHops(edge: Edge, vip: string): Promise<string> {
    const text = await shell(edge, `ip -${vip.includes(':') ? 6 : 4} route show ${vip}`);
    const isHop = ({ address, address6 }: Host): boolean =>
      [address, address6].some((it) => text.includes(`via ${it} `));
    return `${this.lab.hosts.filter(isHop).map(({ name }) => name)}`;
  }

  async streamsTo(vips: readonly string[]): Promise<Streams> {
    const clients = this.edges.map(({ daemon, client }) => [daemon.kind, client]);
    const streams = await Streams.start(Object.fromEntries(clients));
    await streams.open(vips, HTTP_PORT, 3);
    return streams;
  }

  /** Asserts that the event changes no route of these VIPs, and ends no connection. */
  async undisturbed(vips: readonly string[], event: () => Promise<void>): Promise<void> {
    await this.healthy();
    await using streams = await this.streamsTo(vips);
    const before = new Set(this.#changes(vips));
    assert.ok(before.size > 0, 'the monitors have seen the routes appear');
    await event();
    await this.healthy();
    const assertUnchanged = (): void => {
      const changes = this.#changes(vips).filter((line) => !before.has(line));
      assert.equal(changes.length, 0, `route changes:\n${changes.join('\n')}\n${this.logs()}`);
    };
    assertUnchanged();
    await streams.assertAlive('afterwards');
    assertUnchanged();
  }

  logs(): string {
    const routers = this.edges.map(({ daemon }) => daemon.log().slice(-1_500));
    return [logTails(this.lab, 3_000), ...routers].join('\n');
  }

  #changes(vips: readonly string[]): readonly string[] {
    return this.edges
      .flatMap(({ monitor }) => monitor.log().split('\n'))
      .filter((line) => vips.some((vip) => line.includes(` ${vip} `)));
  }
}
