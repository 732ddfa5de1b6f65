/** The machines of a scenario on its network, and what runs on them. */

import { defaultCompactionLimits } from '../../../src/cluster/node/compaction.ts';
import { carriedBy, withAgentOf } from '../harness/agent-view.ts';
import { ApiServer, apiServerPort } from '../harness/api-server.ts';
import { asUnit } from '../harness/as-unit.ts';
import type { Child } from '../harness/children.ts';
import { until } from '../harness/clock.ts';
import { Cluster } from '../harness/cluster.ts';
import { silencePorts } from '../harness/faults.ts';
import type { Host } from '../harness/host.ts';
import { startKubeProxy } from '../harness/kube-node.ts';
import type { Lab } from '../harness/lab.ts';
import { inNamespace } from '../harness/namespace.ts';
import { replaceNetworkStack } from '../harness/network-stack.ts';
import { Networks } from '../harness/networks.ts';
import { addPod, routeToPod } from '../harness/pods.ts';
import type { ApiServerMode } from '../harness/programs/api-server-child.ts';
import { addRouter, defaultRoute, type Router } from '../harness/router.ts';
import {
  addSecondSwitch,
  filterAtRouter,
  plugSecondLink,
  secondGateway,
  secondMacFor,
  secondPortOf,
  setSecondCable,
  setStrictArp,
  unplugSecondLink,
} from '../harness/second-network.ts';
import { must, run } from '../harness/shell.ts';
import { podOf } from '../harness/spread-cluster.ts';
import { sendStaleClaims } from '../harness/stale-claims.ts';
import { addWorkloadAddresses } from './ingress.ts';
import { type Kubernetes, podNetworks } from './kubernetes.ts';
import { callPartner } from './partner.ts';
import {
  controlPlaneVips,
  type HostPlan,
  type Place,
  prefixOf,
  type Scenario,
} from './scenario.ts';
import { POD_PORT, serveKubelet, servePod } from './sockets.ts';

const poolRanges = ['10.77.0.200-10.77.0.209', 'fd77::200-fd77::209'];
const secondPool = {
  addresses: ['10.78.0.200-10.78.0.209', 'fd78::200-fd78::209'],
  interface: 'eth1',
  gateway: [`${secondGateway[4]}/24`, `${secondGateway[6]}/64`],
};
const PATH_MTU = 1_300;
const LOSS_PERCENT = 1;
/** The control-plane VIP's port until a scenario with a history edits the spec. */
const FIRST_PORT = 7_000;

export interface PoolDocument {
  readonly addresses: readonly string[];
  readonly onQuorumLoss: string;
  readonly probe?: boolean;
}

export class Site {
  readonly lab: Lab;
  readonly kubernetes: Kubernetes;
  readonly #scenario: Scenario;
  readonly #networks: Networks;
  readonly #router: Router;
  readonly #proxies = new Map<Host, Child>();
  readonly #pods = new Map<Host, () => void>();
  readonly #kubelets = new Map<Host, () => void>();
  /** Hosts without power or without a cable. */
  readonly #offline = new Set<string>();
  /** Hosts whose Node is deleted. They have no pods, and their service proxy has stopped. */
  readonly #deleted = new Set<string>();
  readonly #hung = new Set<Host>();
  readonly #apiServers = new Map<Host, ApiServer>();
  /** The hosts whose API server has lost etcd. */
  readonly #unready = new Set<string>();
  #joinArgs: readonly string[] = [];

  constructor(lab: Lab, router: Router, kubernetes: Kubernetes, scenario: Scenario) {
    this.lab = lab;
    this.kubernetes = kubernetes;
    this.#router = router;
    this.#scenario = scenario;
    this.#networks = new Networks(lab);
  }

  static async on(lab: Lab, kubernetes: Kubernetes, scenario: Scenario): Promise<Site> {
    const [router] = await Promise.all([addRouter(lab), kubernetes.moveTo(lab)]);
    return new Site(lab, router, kubernetes, scenario);
  }

  /** Wires the network, starts Kubernetes' part and Holdfast, and connects the two. */
  async start(): Promise<void> {
    const { hosts, services, awaitsRelay } = this.#scenario.configuration;
    await this.#wireNetwork();
    for (const host of this.lab.hosts) await this.#configure(host);
    for (const host of this.#nodes) await this.#startNode(host);
    const { api } = this.kubernetes;
    for (const host of this.#nodes) await this.kubernetes.addNode(host);
    for (const service of services) await this.kubernetes.createService(service);
    await this.kubernetes.createWorkloads(this.#scenario.configuration);
    const voters = hosts.filter(({ role }) => role === 'voter');
    await settleAll([
      this.#formCluster(),
      this.startApiServers(voters.map(({ name }) => this.lab.host(name))),
      ...this.#nodes.map((host) => this.startProxy(host)),
    ]);
    // The API server outlives a scenario, so this cluster takes over the last one's account.
    const flags = ['--no-discovery', '--yes', '--kubeconfig', api.kubeconfig];
    const connect = ['kubernetes', 'connect', ...flags];
    await this.lab.host('n1').must(connect);
    if (awaitsRelay) for (const { name } of voters) await carriedBy(this.lab.host(name), 'relay');
  }

  namespaceOf(place: Place): string | null {
    if (place === 'link') return this.lab.client.namespace;
    if (place === 'router') return this.#router.client.namespace;
    const node = this.lab.host(this.#scenario.configuration.clientNode);
    if (this.#offline.has(node.name) || this.#deleted.has(node.name)) return null;
    return (place === 'pod' ? podOf(node) : node).namespace;
  }

  /** Of the client on the link and of the router. */
  async flushNeighbors(): Promise<void> {
    for (const { namespace } of [this.lab.client, this.#router]) {
      await run(['ip', '-n', namespace, 'neighbor', 'flush', 'all']);
    }
  }

  async join(host: Host, role: HostPlan['role'], flags: readonly string[] = []): Promise<void> {
    await host.must([
      'join',
      ...this.#joinArgs,
      '--name',
      host.name,
      '--role',
      `${role}`,
      ...flags,
    ]);
    await host.startAgent();
  }

  /** The backends of the control-plane VIP. */
  async startApiServers(hosts: readonly Host[]): Promise<void> {
    if (this.#scenario.configuration.controlPlane === null) return;
    for (const server of await ApiServer.startAll(hosts)) this.#apiServers.set(server.host, server);
  }

  async killApiServer(host: Host): Promise<void> {
    await this.#apiServers.get(host)?.stop();
  }

  async setApiServerMode(host: Host, mode: ApiServerMode): Promise<void> {
    this.#unready.delete(host.name);
    await this.#apiServers.get(host)?.setMode(mode);
    if (mode === 'etcd-down') this.#unready.add(host.name);
  }

  isUnready(server: string): boolean {
    return this.#unready.has(server);
  }

  /**
   * Drops only what the node's own kube-proxy has sent to a pod for an outside client. The other
   * nodes still reach its pod, so a fault that the members can route around fails no client.
   */
  async setForwarding(host: Host, forwards: boolean): Promise<void> {
    const input = forwards
      ? 'delete table inet fault\n'
      : `table inet fault {
          chain forward {
            type filter hook forward priority 0
            iifname != "pod0" ct state new ct status dnat th dport ${POD_PORT} drop
          }
        }\n`;
    await must(inNamespace(host.namespace, ['nft', '-f', '-']), { input });
  }

  editPool(on: Host, edit: (pool?: PoolDocument) => Partial<PoolDocument>): Promise<unknown> {
    return withAgentOf(on, async (agent) => {
      const document = await agent.getSpec({ local: false });
      const spec = document.spec as { readonly pools?: readonly PoolDocument[] };
      const [pool] = spec.pools ?? [];
      const pools = [{ name: 'main', ...pool, ...edit(pool) }];
      const edited = { ...document, spec: { ...spec, pools } };
      return agent.applySpec({ document: edited, dryRun: false, yes: false });
    });
  }

  /** Resolves once it has written its rules. */
  async startProxy(host: Host): Promise<void> {
    const { proxyMode } = this.#scenario.configuration;
    const flags = [`--proxy-mode=${proxyMode}`, `--cluster-cidr=${podNetworks}`];
    const proxy = startKubeProxy(this.kubernetes.api, host, flags);
    this.#proxies.set(host, proxy);
    const metrics = ['curl', '-s', '--noproxy', '*', 'http://127.0.0.1:10249/metrics'];
    const synchronized = /^kubeproxy_sync_proxy_rules_last_timestamp_seconds\S* [1-9]/m;
    await until(async () => synchronized.test((await host.exec(metrics)).stdout), {
      everyMs: 700,
      what: `kube-proxy on ${host.name}`,
      saw: () => proxy.log().slice(-1_000),
    });
  }

  /** False if the host runs none. */
  async stopProxy(host: Host): Promise<boolean> {
    return (await this.#proxies.get(host)?.stop()) !== undefined;
  }

  startPod(host: Host): void {
    const { namespace } = podOf(host);
    const hasEgress = this.#scenario.configuration.services.some(({ egress }) => egress);
    const ends = [
      servePod(namespace, host.name, POD_PORT, () => this.#hung.has(host)),
      ...(hasEgress ? [callPartner(namespace, host.name)] : []),
    ];
    this.#pods.set(host, () => {
      for (const end of ends) end();
    });
  }

  killPod(host: Host): void {
    this.#pods.get(host)?.();
    this.#pods.delete(host);
  }

  /** The host's clients stop before this returns its promise. */
  async setCable(host: Host, state: 'up' | 'down'): Promise<void> {
    if (state === 'down') this.#offline.add(host.name);
    await must(['ip', '-n', this.#networks.portNamespace(host), 'link', 'set', host.name, state]);
    if (this.#hasSecondLink) await setSecondCable(this.lab, host, state);
    if (state === 'up') this.#offline.delete(host.name);
  }

  async silence(host: Host, forMs: number): Promise<void> {
    // A second link implies a network on which both ports are in the switch.
    const ports = [host.name, secondPortOf(host)];
    await silencePorts(this.#networks.portNamespace(host), ports, forMs);
  }

  plugSecondLink(host: Host): Promise<void> {
    const hasAddresses = this.#scenario.configuration.secondLink === 'with-addresses';
    return plugSecondLink(this.lab, host, { hasAddresses, mac: secondMacFor(host) });
  }

  /** The host and its agent keep running. Its clients stop before this returns its promise. */
  async deleteNode(host: Host): Promise<void> {
    this.#deleted.add(host.name);
    await this.kubernetes.api.call('DELETE', `/api/v1/nodes/${host.name}`);
    await this.stopProxy(host);
  }

  /** As when its kubelet registers again. */
  async restoreNode(host: Host): Promise<void> {
    await this.kubernetes.addNode(host);
    await this.startProxy(host);
    this.#deleted.delete(host.name);
  }

  /** Stops all processes; the link stays up. Its clients stop before this returns its promise. */
  async shutDown(host: Host): Promise<void> {
    this.#offline.add(host.name);
    this.#stopNode(host);
    await Promise.all([host.stopAgent(), this.stopProxy(host)]);
    await host.killAll();
  }

  /** Until its power goes. Its clients stop at once. */
  hang(host: Host): void {
    this.#offline.add(host.name);
    this.#hung.add(host);
    host.signalAll('SIGSTOP');
  }

  announce(host: Host, vip: string): void {
    const isSecond = ([4, 6] as const).some((it) => vip.startsWith(prefixOf(it, true)));
    const second = { namespace: host.namespace, mac: secondMacFor(host), link: 'eth1' };
    sendStaleClaims(isSecond ? second : host, [vip]);
  }

  async powerOff(host: Host): Promise<void> {
    await this.setCable(host, 'down');
    this.#stopNode(host);
    this.#hung.delete(host);
    await host.killAll();
    if (this.#nodes.includes(host)) await must(['ip', 'netns', 'del', podOf(host).namespace]);
    if (this.#hasSecondLink) await unplugSecondLink(this.lab, host);
    await replaceNetworkStack(this.lab, host, this.#networks.portNamespace(host));
  }

  /** The kernel answers, but nothing runs or is forwarded until {@link startProcesses}. */
  async powerOn(host: Host): Promise<void> {
    await host.configure({ forwards: false });
    await this.#configure(host);
    for (const node of this.#nodes.filter((other) => other !== host)) {
      await routeToPod(host, node, numberOf(node));
    }
  }

  async startProcesses({ name, role, isNode }: HostPlan): Promise<void> {
    const host = this.lab.host(name);
    if (isNode) await this.#startNode(host);
    await settleAll([
      role !== null && host.startAgent(),
      role === 'voter' && this.startApiServers([host]),
      isNode && this.startProxy(host),
    ]);
    this.#offline.delete(name);
  }

  /** The sockets would keep the namespaces alive. */
  killPods(): void {
    for (const host of this.lab.hosts) this.#stopNode(host);
  }

  #stopNode(host: Host): void {
    this.killPod(host);
    this.#kubelets.get(host)?.();
    this.#kubelets.delete(host);
  }

  get #hasSecondLink(): boolean {
    return this.#scenario.configuration.secondLink !== undefined;
  }

  get #nodes(): readonly Host[] {
    const { hosts } = this.#scenario.configuration;
    return hosts.filter(({ isNode }) => isNode).map(({ name }) => this.lab.host(name));
  }

  /** The part of the network that is outside the hosts. */
  async #wireNetwork(): Promise<void> {
    const { network } = this.#scenario;
    const { hosts } = this.lab;
    if (this.#hasSecondLink) {
      await addSecondSwitch(this.lab, this.#router);
      await plugSecondLink(this.lab, this.lab.client, {});
      await filterAtRouter(this.#router);
    }
    if (network === 'stateful-firewall') {
      await this.#networks.addHypervisors();
      await this.#networks.statefulFirewall(hosts);
    } else if (network === 'anti-spoofing') {
      const vips = [...Object.values(controlPlaneVips), ...poolRanges, ...podNetworks];
      await this.#networks.antiSpoofing(hosts, { vips });
    } else if (network === 'packet-loss') {
      await this.#networks.loss(hosts, LOSS_PERCENT);
    } else if (network === 'small-path-mtu') {
      const { namespace, subnet, subnet6 } = this.#router;
      const input = `route replace ${subnet} dev far mtu lock ${PATH_MTU}
        route add ${subnet6} dev far metric 1 mtu lock ${PATH_MTU}\n`;
      await must(['ip', '-n', namespace, '-batch', '-'], { input });
    }
  }

  /** The part of the network that a host sets up at each boot. */
  async #configure(host: Host): Promise<void> {
    const { network } = this.#scenario;
    if (network === 'bridged-nics') await this.#networks.bridgeNics([host]);
    if (network === 'strict-rp-filter') await this.#networks.strictReversePath(this.lab.hosts);
    if (this.#scenario.configuration.strictArp) await setStrictArp([host]);
    if (this.#hasSecondLink) await this.plugSecondLink(host);
    await defaultRoute(host, this.#router);
  }

  async #startNode(host: Host): Promise<void> {
    const hosts = this.lab.hosts.filter(({ name }) => !this.#offline.has(name));
    await addPod({ ...this.lab, hosts }, host, numberOf(host));
    await addWorkloadAddresses(podOf(host).namespace, host.name);
    this.#kubelets.set(host, serveKubelet(host.namespace));
    this.startPod(host);
  }

  async #formCluster(): Promise<void> {
    const { hosts, controlPlane, onQuorumLoss, probe, timing, history } =
      this.#scenario.configuration;
    for (const host of this.lab.hosts) host.agentWrapper = asUnit([host.directory]);
    const first = this.lab.host('n1');
    const address = `${controlPlane === 6 ? `[${first.address6}]` : first.address}:7443`;
    const vips = controlPlane === null ? [] : [controlPlaneVips[controlPlane]];
    const flags = ['--advertise', address, ...(history ? ['--vip-port', `${FIRST_PORT}`] : [])];
    const { init } = await Cluster.initialise({ ...this.lab, vips }, first, flags);
    if (history === 'compacted') await compactLog(first);
    this.#joinArgs = [address, '--token', init.token, '--ca-hash', init.caHash];
    const others = hosts.slice(1).filter(({ role }) => role !== null);
    await settleAll(others.map(({ name, role }) => this.join(this.lab.host(name), role)));
    if (timing !== undefined) await editSpec(first, () => ({ timing }));
    if (history !== undefined) {
      await editSpec(first, ({ frontends }) => ({
        frontends: frontends.map((it) => ({ ...it, port: apiServerPort })),
      }));
    }
    await this.editPool(first, () => ({
      ...(this.#hasSecondLink ? secondPool : { addresses: poolRanges }),
      onQuorumLoss,
      ...(!probe && { probe }),
    }));
  }
}

interface SpecDocument {
  readonly timing: string;
  readonly frontends: readonly object[];
}

function editSpec(on: Host, edit: (spec: SpecDocument) => Partial<SpecDocument>): Promise<unknown> {
  return withAgentOf(on, async (agent) => {
    const document = await agent.getSpec({ local: false });
    const spec = document.spec as SpecDocument;
    const edited = { ...document, spec: { ...spec, ...edit(spec) } };
    return agent.applySpec({ document: edited, dryRun: false, yes: true });
  });
}

/** Writes enough entries for a compaction, and leaves the state as it was. */
function compactLog(on: Host): Promise<void> {
  const request = { name: on.name, draining: null, address: null, force: false };
  return withAgentOf(on, async (agent) => {
    for (let left = defaultCompactionLimits.maxEntries + 1; left >= 0; left--) {
      await agent.setMember({ ...request, priority: left % 2 });
    }
  });
}

const numberOf = ({ name }: Host): number => Number(name.slice(1));

/** Unlike `Promise.all`, lets no task start a process after the lab has been closed. */
async function settleAll(tasks: readonly unknown[]): Promise<void> {
  await Promise.allSettled(tasks);
  await Promise.all(tasks);
}
