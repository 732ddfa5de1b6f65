/** The loss of one node under the application: the faults, the client, and a record of both. */
import { join } from 'node:path';
import { root } from '../../../packaging/bundle.ts';
import { lasting, monotonicMs, until } from '../../lab/harness/clock.ts';
import { Station } from '../../lab/harness/station.ts';
import type { KubernetesNode } from '../node.ts';
import type { ClientConfig, Request } from './client-child.ts';
import type { ApplicationCluster, Endpoint } from './cluster.ts';
import { type Evidence, saveEvidence, traceRequest } from './evidence.ts';
import { AgentPod, avoidanceTable, type PodLog, podLogs, proxiedAddresses } from './node-view.ts';
import { Timeline } from './timeline.ts';

const REQUEST_EVERY_MS = 200;
const REQUEST_TIMEOUT_MS = 10_000;
/** Enough for each Traefik pod to have a keep-alive connection to each pod of the application. */
const WARM_UP_REQUESTS = 20;

export class Outage implements AsyncDisposable {
  readonly application: ApplicationCluster;
  readonly victim: KubernetesNode;
  readonly survivors: readonly KubernetesNode[];
  /** The victim's, before the fault. */
  readonly endpoints: readonly Endpoint[];
  readonly timeline = new Timeline();
  /** Where {@link finish} saves the evidence. */
  readonly directory: string;
  readonly #client: Station;
  readonly #startedAt = monotonicMs();
  #faultAt: number | null = null;
  #victimLogs: readonly PodLog[] = [];
  #evidence: Promise<Evidence> | null = null;

  private constructor(
    scene: Pick<Outage, 'application' | 'victim' | 'endpoints' | 'directory'>,
    client: Station,
  ) {
    this.application = scene.application;
    this.victim = scene.victim;
    this.survivors = scene.application.cluster.nodes.filter((node) => node !== scene.victim);
    this.endpoints = scene.endpoints;
    this.directory = scene.directory;
    this.#client = client;
  }

  /** Resolves when the victim holds a VIP and the client has warmed up. */
  static async prepare(
    application: ApplicationCluster,
    node: string,
    name: string,
  ): Promise<Outage> {
    const { cluster } = application;
    const { vips, observer } = application.balancer;
    const victim = cluster.node(node);
    await application.untilHealthy();
    await application.moveVipTo(victim);
    await observer.forget();
    const endpoints = (await application.endpoints()).filter((it) => it.node === node);
    const config: ClientConfig = { vips, everyMs: REQUEST_EVERY_MS, timeoutMs: REQUEST_TIMEOUT_MS };
    const client = await Station.start({
      namespace: cluster.lab.client.namespace,
      program: new URL('client-child.ts', import.meta.url),
      config,
      logFile: cluster.lab.logFile('application-client'),
    });
    cluster.lab.client.adopt(client.child);
    const directory = join(root, '.cache/application', name);
    const outage = new Outage({ application, victim, endpoints, directory }, client);
    try {
      await outage.#record();
      await outage.untilRequests(WARM_UP_REQUESTS);
      return outage;
    } catch (error) {
      await outage.finish();
      throw error;
    }
  }

  async #record(): Promise<void> {
    const { application, timeline } = this;
    for (const vip of application.balancer.vips) {
      timeline.poll(
        `holder ${vip}`,
        50,
        async () => application.balancer.observer.holder(vip) ?? '',
      );
    }
    timeline.poll('EndpointSlices', 1_000, async () => {
      const lines = (await application.endpoints()).map(
        (it) => `\n${it.service} ${it.node} ${it.address} ${it.isReady ? 'ready' : 'not ready'}`,
      );
      return lines.sort().join('');
    });
    for (const node of application.cluster.nodes) {
      timeline.poll(`table ${node.name}`, 500, () => avoidanceTable(node));
      timeline.poll(
        `kube-proxy ${node.name}`,
        1_000,
        async () => `${await proxiedAddresses(node)}`,
      );
    }
    for (const node of application.balancer.isHoldfast ? this.survivors : []) {
      const agent = await AgentPod.on(node);
      timeline.poll(`status ${node.name}`, 500, async () => {
        const { verdict, warnings } = await agent.status();
        return [verdict, ...warnings].join('\n');
      });
    }
  }

  async #requests(): Promise<readonly Request[]> {
    return (await this.#client.request('requests', null)) as Request[];
  }

  /** Waits until this many further requests have started and ended, with any outcome. */
  async untilRequests(count: number): Promise<void> {
    const since = monotonicMs();
    const isNew = ({ startedAt, endedAt }: Request): boolean =>
      startedAt > since && endedAt !== null;
    await until(async () => (await this.#requests()).filter(isNew).length >= count, {
      everyMs: 250,
      what: `${count} requests`,
    });
  }

  #noteFault(step: string): void {
    this.#faultAt ??= monotonicMs();
    this.timeline.note(this.victim.name, step);
  }

  /** To the other hosts, this is the same as {@link cutPower}. */
  async unplug(): Promise<void> {
    this.#noteFault('loses its link');
    await this.application.cluster.lab.switch.unplug(this.victim.name);
  }

  /** Drops the victim's frames for a while. */
  async partition(forMs: number): Promise<void> {
    const { lab } = this.application.cluster;
    this.#noteFault('is cut off');
    await lab.switch.cut(this.victim.name);
    await lasting(forMs);
    await lab.switch.heal();
    await this.application.untilHealthy();
    this.timeline.note(this.victim.name, 'has recovered');
  }

  async cutPower(): Promise<void> {
    this.#noteFault('loses power');
    await this.victim.powerOff();
    this.#victimLogs = podLogs(this.victim);
  }

  /**
   * Runs `poweroff` without a drain. systemd stops the kubelet and all containers, and the kernel
   * refuses connections until {@link cutPower}.
   */
  async shutDown(): Promise<void> {
    this.#noteFault('shuts down');
    await this.victim.system.must(['systemctl', 'poweroff']);
  }

  /** The kernel answers, but no pod runs until {@link recover}. */
  async boot(): Promise<void> {
    this.timeline.note(this.victim.name, 'boots');
    await this.victim.powerOn({ kubelet: false });
  }

  async recover(): Promise<void> {
    if (!this.victim.system.isOn) await this.boot();
    this.timeline.note(this.victim.name, 'starts its kubelet');
    await this.victim.startKubelet();
    await this.application.untilHealthy(this.endpoints);
    this.timeline.note(this.victim.name, 'has recovered');
  }

  async stopRequests(): Promise<void> {
    await this.#client.request('stop', null);
  }

  /** Stops the client, waits for the outcome of each request, and saves the evidence. */
  finish(): Promise<Evidence> {
    this.#evidence ??= this.#collect();
    return this.#evidence;
  }

  async #collect(): Promise<Evidence> {
    let requests: readonly Request[] = [];
    try {
      await this.stopRequests();
      const haveEnded = async (): Promise<boolean> => {
        requests = await this.#requests();
        return requests.every(({ endedAt }) => endedAt !== null);
      };
      await until(haveEnded, { everyMs: 250, what: 'an outcome for each request' });
    } finally {
      await Promise.all([this.#client.stop(), this.timeline.stop()]);
    }
    const current = this.application.cluster.nodes.flatMap(podLogs);
    const deleted = this.#victimLogs.filter(
      ({ lines }) => !current.some((log) => log.lines[0] === lines[0]),
    );
    const logs = [...deleted, ...current];
    const lost = requests.filter(({ error }) => error !== null).map((it) => traceRequest(it, logs));
    const faultAt = this.#faultAt ?? this.#startedAt;
    const evidence = { faultAt, requests, lost, logs, changes: this.timeline.changes };
    saveEvidence(this.directory, evidence);
    return evidence;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.finish();
  }
}
