/** Carries out the operations and faults of a scenario on its site. */
import { askStatus, withAgentOf } from '../harness/agent-view.ts';
import { lasting, until } from '../harness/clock.ts';
import { addClosedConnections } from '../harness/closed-connections.ts';
import type { Host } from '../harness/host.ts';
import { unplugSecondLink } from '../harness/second-network.ts';
import { currentState, type History } from './history.ts';
import {
  clientsOf,
  type Fault,
  membersOf,
  type Operation,
  type ServicePlan,
  type State,
  type Target,
  vipsOf,
} from './scenario.ts';
import type { PoolDocument, Site } from './site.ts';
import { TURN_WITHIN_MS } from './stop-rule.ts';
import { SERVICE_PORT, type Traffic } from './traffic.ts';

/** As long as a new pod of its DaemonSet takes. */
const PROXY_DOWNTIME_MS = 3_000;
/** Until kubelet and the EndpointSlice controller have reacted. */
const POD_DEATH_NOTICED_MS = 1_500;
/** A kernel answers without any process for this long, so that rule 7 judges that time too. */
const KERNEL_ONLY_MS = 9_000;
/** Without power, after that. */
const OFF_MS = 4_000;
/** Until the kernel answers again. With the lab's timing, the host is gone by then. */
const REBOOT_MS = 15_000;
/** Kubernetes takes 50 s, in which clients fail as with any load balancer. */
const HANG_NOTICED_MS = 2_000;
/** A backend's late response is awaited for 30 s. */
const HUNG_MS = 35_000;
/** systemd's default. */
const STOP_TIMEOUT_MS = 90_000;

/** A part of an operation, after which an operator would wait for HEALTHY. */
export interface Action {
  readonly hosts: readonly string[];
  readonly run: () => Promise<unknown>;
}

export interface Injection extends Action {
  readonly heal: () => Promise<unknown>;
}

/** The cluster has declined an operation, and nothing has changed. */
export class Refusal extends Error {}

function orRefused<T>(request: Promise<T>): Promise<T> {
  return request.catch((error: Error) => {
    throw new Refusal(error.message);
  });
}

export class Steps {
  readonly #site: Site;
  readonly #history: History;
  readonly #traffic: Traffic;
  readonly #program: string;
  readonly #terminating = new Map<string, readonly string[]>();

  /** @param program the launcher that restarted agents run */
  constructor(site: Site, history: History, traffic: Traffic, program: string) {
    this.#site = site;
    this.#history = history;
    this.#traffic = traffic;
    this.#program = program;
  }

  actionsOf(operation: Operation): readonly Action[] {
    const on = (host: Host, run: () => Promise<unknown>): Action => ({ hosts: [host.name], run });
    const once = (run: () => Promise<unknown>): Action[] => [{ hosts: [], run }];
    switch (operation.kind) {
      case 'drain':
        return this.#hosts(operation.host).map((host) => on(host, () => this.#drain(host, true)));
      case 'undrain':
        return this.#hosts(...this.#state.drained).map((host) =>
          on(host, () => this.#drain(host, false)),
        );
      case 'restart-agent':
        return this.#hosts(operation.host).map((host) => on(host, () => this.#restart(host)));
      case 'restart-agents':
      case 'upgrade':
        return this.#hosts(...membersOf(this.#state).toReversed()).map((host) =>
          on(host, () => this.#restart(host)),
        );
      case 'restart-kube-proxy':
        return this.#hosts(operation.host).map((host) => on(host, () => this.#restartProxy(host)));
      case 'silence':
        return this.#hosts(operation.host).map((host) =>
          on(host, () => this.#site.silence(host, operation.forMs)),
        );
      case 'closed-connections':
        return this.#hosts(operation.host).map((host) => on(host, () => this.#load(host)));
      case 'stale-announcement':
        return once(async () => this.#announceStale());
      case 'promote':
        return this.#toPromote().map((host) => on(host, () => this.#promote(host)));
      case 'transfer':
        return once(() => orRefused(withAgentOf(this.#voter(), (agent) => agent.transfer(null))));
      case 'rebalance':
        return once(() =>
          orRefused(withAgentOf(this.#voter(), (it) => it.rebalanceServices({ dryRun: false }))),
        );
      case 'edit-pool':
        return once(() => this.#editPool(operation.field));
      case 'scale':
        return once(() => this.#scale(operation.service, operation.pods));
      case 'set-policy':
        return once(() =>
          this.#site.kubernetes.setPolicy(this.#edit(operation.service, { policy: operation.to })),
        );
      case 'add-port':
        return once(() => this.#site.kubernetes.addPort(this.#edit(operation.service, {})));
    }
  }

  injectionOf({ kind, host: target }: Fault): Injection {
    const site = this.#site;
    const host = this.#resolve(target);
    const hosts = [host.name];
    /** Its clients are offline, which is no fault of Holdfast's. */
    const disconnecting = (disconnected: Promise<void>): Promise<void> => {
      if (host.name === this.#state.clientNode) this.#traffic.abandon(['node', 'pod']);
      return disconnected;
    };
    const plans = this.#state.hosts.filter(({ name }) => name === host.name);
    const start = async (): Promise<void> => {
      await Promise.all(plans.map((plan) => site.startProcesses(plan)));
      site.kubernetes.replacePod(host.name);
      await this.#publishEndpoints();
    };
    const boot = () => site.powerOn(host).then(start);
    switch (kind) {
      case 'power':
        return { hosts, run: () => disconnecting(site.powerOff(host)), heal: boot };
      case 'switched-off': {
        const heal = () => this.#requestTurn(host).then(boot);
        return { hosts, run: () => disconnecting(site.powerOff(host)), heal };
      }
      case 'shutdown':
        return { hosts, run: () => disconnecting(this.#shutDown(host)), heal: boot };
      case 'quick-reboot':
        return { hosts, run: () => disconnecting(this.#reset(host)), heal: start };
      case 'hung-host': {
        const heal = async (): Promise<void> => {
          await site.powerOff(host);
          await boot();
          await this.#setReady(host, true);
        };
        return { hosts, run: () => disconnecting(this.#hang(host)), heal };
      }
      case 'cable': {
        const heal = () => site.setCable(host, 'up');
        return { hosts, run: () => disconnecting(site.setCable(host, 'down')), heal };
      }
      case 'recreated-link':
        return {
          hosts,
          run: () => unplugSecondLink(site.lab, host),
          heal: () => site.plugSecondLink(host),
        };
      case 'hung-agent':
        return { hosts, run: async () => host.pauseAgent(), heal: async () => host.resumeAgent() };
      case 'stopped-agent':
        return { hosts, run: () => host.stopAgent(STOP_TIMEOUT_MS), heal: () => host.startAgent() };
      case 'unready-backend':
      case 'hung-backend': {
        const mode = kind === 'hung-backend' ? 'hang' : 'etcd-down';
        const heal = () => site.setApiServerMode(host, 'ok');
        return { hosts, run: () => site.setApiServerMode(host, mode), heal };
      }
      case 'dead-backend': {
        const heal = () => site.startApiServers([host]);
        return { hosts, run: () => site.killApiServer(host), heal };
      }
      case 'no-forwarding': {
        const heal = () => site.setForwarding(host, true);
        return { hosts, run: () => site.setForwarding(host, false), heal };
      }
      case 'full-disk':
        return { hosts, run: async () => host.disk.fill(), heal: async () => host.disk.makeRoom() };
      case 'read-only-disk':
        return { hosts, run: async () => host.disk.turnReadOnly(), heal: () => this.#repair(host) };
      case 'allowed-stop':
        return { hosts, run: () => this.#stopIfAllowed(host), heal: () => host.startAgent() };
      case 'dead-pod':
        return { hosts, run: () => this.#killPod(host), heal: () => this.#revivePod(host) };
      case 'deleted-node': {
        const isNode = this.#state.hosts.some((it) => it.name === host.name && it.isNode);
        if (!isNode) return { hosts, run: async () => undefined, heal: async () => undefined };
        const run = () => Promise.all([disconnecting(site.deleteNode(host)), this.#killPod(host)]);
        return { hosts, run, heal: () => site.restoreNode(host).then(() => this.#revivePod(host)) };
      }
      case 'lost-quorum': {
        const voters = this.#voters().toSorted((a, b) => Number(a === host) - Number(b === host));
        const victims = voters.slice(0, Math.floor(voters.length / 2) + 1);
        return {
          hosts: victims.map(({ name }) => name),
          run: () => Promise.all(victims.map((victim) => victim.killAgent())),
          heal: () => Promise.all(victims.map((victim) => victim.startAgent())),
        };
      }
    }
  }

  /** The hosts that a fault is affecting. */
  get faulty(): readonly string[] {
    return this.#history.periods.filter(({ to }) => to === null).flatMap(({ hosts }) => hosts);
  }

  get #state(): State {
    return currentState(this.#history);
  }

  #change(change: Partial<State>): void {
    this.#history.states.push({ at: this.#history.now, state: { ...this.#state, ...change } });
  }

  #hosts(...targets: readonly Target[]): readonly Host[] {
    return targets.map((target) => this.#resolve(target));
  }

  /** By the latest status that names a leader. Without a holder, `holder` is the leader. */
  #resolve(target: Target): Host {
    const { lab } = this.#site;
    if (target === 'same-host') return this.#resolve(this.faulty.at(-1) ?? 'holder');
    if (target === 'follower') {
      const taken = [this.#resolve('leader').name, ...this.faulty];
      return this.#voters().find(({ name }) => !taken.includes(name)) ?? lab.host('n1');
    }
    if (target !== 'leader' && target !== 'holder') return lab.host(target);
    const sample = this.#history.samples.findLast(({ leader }) => leader !== null);
    const [vip = ''] = this.#state.services.flatMap(vipsOf);
    return lab.host((target === 'holder' ? sample?.holders[vip] : null) ?? sample?.leader ?? 'n1');
  }

  #voters(): readonly Host[] {
    const voters = this.#state.hosts.filter(({ role }) => role === 'voter');
    return this.#hosts(...voters.map(({ name }) => name));
  }

  #voter(): Host {
    const { faulty } = this;
    return this.#voters().find(({ name }) => !faulty.includes(name)) ?? this.#resolve('n1');
  }

  async #drain({ name }: Host, draining: boolean): Promise<void> {
    const request = { name, draining, priority: null, address: null, force: false };
    const others = this.#state.drained.filter((other) => other !== name);
    await orRefused(withAgentOf(this.#voter(), (agent) => agent.setMember(request)));
    this.#change({ drained: draining ? [...others, name] : others });
  }

  async #editPool(field: keyof typeof poolEdits): Promise<void> {
    await orRefused(this.#site.editPool(this.#voter(), poolEdits[field]));
    const { onQuorumLoss, probe } = this.#state;
    if (field === 'probe') this.#change({ probe: !probe });
    if (field === 'onQuorumLoss')
      this.#change({ onQuorumLoss: onQuorumLoss === 'keep' ? 'release' : 'keep' });
  }

  async #restart(host: Host): Promise<void> {
    await host.stopAgent(STOP_TIMEOUT_MS);
    host.program = this.#program;
    await host.startAgent();
  }

  async #load({ namespace }: Host): Promise<void> {
    const [address] = this.#state.services.flatMap(vipsOf);
    if (address === undefined) throw new Refusal('there is no Service');
    await addClosedConnections(namespace, { address, port: SERVICE_PORT });
  }

  async #repair(host: Host): Promise<void> {
    await host.stopAgent(STOP_TIMEOUT_MS);
    host.disk.repair();
    await host.startAgent();
  }

  async #stopIfAllowed(host: Host): Promise<void> {
    const { ok, reason } = await orRefused(withAgentOf(host, (agent) => agent.canStop(null)));
    if (!ok) throw new Refusal(reason);
    await host.stopAgent(STOP_TIMEOUT_MS);
  }

  /** Asks as `can-stop --reserve` does, preferably for the member that has taken a VIP over. */
  async #requestTurn(absent: Host): Promise<void> {
    const history = this.#history;
    const running = this.#hosts('holder', ...membersOf(this.#state)).filter((it) => it !== absent);
    for (const host of new Set(running)) {
      const since = history.now;
      const agrees = async (): Promise<boolean> => {
        const verdict = await withAgentOf(host, (it) => it.canStop(null)).catch(() => null);
        if (verdict?.ok !== true) return true;
        const { name } = host;
        const { ok, reason } = await withAgentOf(host, (it) => it.requestStopTurn({ name }));
        history.turns.push({ member: name, since, at: history.now, refusal: ok ? null : reason });
        return ok || history.now - since >= TURN_WITHIN_MS;
      };
      await until(agrees, { everyMs: 1_000, what: `an answer for ${host.name}` });
      if (history.turns.length > 0) return;
    }
  }

  async #shutDown(host: Host): Promise<void> {
    await Promise.all([this.#site.shutDown(host), lasting(KERNEL_ONLY_MS)]);
    await this.#site.powerOff(host);
    await lasting(OFF_MS);
  }

  async #reset(host: Host): Promise<void> {
    await this.#site.powerOff(host);
    await lasting(REBOOT_MS);
    await this.#site.powerOn(host);
    await lasting(KERNEL_ONLY_MS);
  }

  async #hang(host: Host): Promise<void> {
    this.#site.hang(host);
    await lasting(HANG_NOTICED_MS);
    await this.#setReady(host, false);
    await lasting(HUNG_MS);
  }

  /** Of its Node, if it has one, and of its pod. */
  async #setReady({ name }: Host, isReady: boolean): Promise<void> {
    if (!this.#state.hosts.some((it) => it.name === name && it.isNode)) return;
    const others = this.#state.deadPods.filter((it) => it !== name);
    this.#change({ deadPods: isReady ? others : [...others, name] });
    await this.#site.kubernetes.setReady(name, isReady);
    await this.#publishEndpoints();
  }

  #announceStale(): void {
    const members = this.#hosts(...membersOf(this.#state));
    // A sole voter has no predecessor that could resume, and releases at any member's claim (R12).
    const isSole = this.#voters().length < 3;
    const clients = clientsOf(this.#state).filter(({ service }) => service !== null || !isSole);
    for (const vip of new Set(clients.map((it) => it.vip))) {
      const holders = this.#history.answers.findLast((it) => it.vip === vip)?.hosts ?? [];
      const host = members.find(({ name }) => ![...holders, ...this.faulty].includes(name));
      if (host !== undefined) this.#site.announce(host, vip);
    }
  }

  async #restartProxy(host: Host): Promise<void> {
    if (!(await this.#site.stopProxy(host))) throw new Refusal(`${host.name} is no Node`);
    await lasting(PROXY_DOWNTIME_MS);
    await this.#site.startProxy(host);
  }

  /** Two speakers for a single voter, as `status` advises, and otherwise one. */
  #toPromote(): readonly Host[] {
    const speakers = this.#state.hosts.filter(({ role }) => role === 'speaker');
    const count = this.#voters().length === 1 ? 2 : 1;
    return this.#hosts(...speakers.slice(0, count).map(({ name }) => name));
  }

  /** As docs/guides/roles.md#operation describes it. */
  async #promote(host: Host): Promise<void> {
    if (this.faulty.some((name) => name !== host.name)) throw new Refusal('a fault is active');
    await host.stopAgent(STOP_TIMEOUT_MS);
    await host.must(['reset', '--yes']);
    await this.#site.startApiServers([host]);
    const isMissed = async (): Promise<boolean> => {
      const { members } = await askStatus(this.#resolve('leader'));
      return members.some(({ name, reachable }) => name === host.name && reachable === false);
    };
    await until(isMissed, { everyMs: 250, what: `the leader to miss ${host.name}` });
    await this.#site.join(host, 'voter', ['--replace', host.name]);
    const { hosts, drained } = this.#state;
    this.#change({
      hosts: hosts.map((plan) => (plan.name === host.name ? { ...plan, role: 'voter' } : plan)),
      drained: drained.filter((name) => name !== host.name),
    });
  }

  #edit(name: string, change: Partial<ServicePlan>): ServicePlan {
    const before = this.#state.services.find((service) => service.name === name);
    if (before === undefined) throw new Error(`the scenario has no Service ${name}`);
    const after = { ...before, ...change };
    this.#change({ services: this.#state.services.map((it) => (it === before ? after : it)) });
    return after;
  }

  #scale(name: string, pods: readonly string[]): Promise<void> {
    const former = this.#state.services.flatMap((it) => (it.name === name ? it.pods : []));
    this.#terminating.set(name, [...(this.#terminating.get(name) ?? []), ...former]);
    // No pod starts on a host that has failed.
    const { faulty } = this;
    const started = pods.filter((node) => former.includes(node) || !faulty.includes(node));
    this.#edit(name, { pods: started.length > 0 ? started : former });
    return this.#publishEndpoints();
  }

  async #killPod(host: Host): Promise<void> {
    this.#site.killPod(host);
    this.#change({ deadPods: [...this.#state.deadPods, host.name] });
    await lasting(POD_DEATH_NOTICED_MS);
    await this.#publishEndpoints();
  }

  #revivePod(host: Host): Promise<void> {
    this.#site.startPod(host);
    this.#change({ deadPods: this.#state.deadPods.filter((name) => name !== host.name) });
    return this.#publishEndpoints();
  }

  async #publishEndpoints(): Promise<void> {
    const { services, deadPods: dead } = this.#state;
    await this.#site.kubernetes.setWorkloads(this.#state, dead);
    for (const service of services) {
      const terminating = this.#terminating.get(service.name) ?? [];
      await this.#site.kubernetes.setEndpoints(service, { terminating, dead });
    }
  }
}

type PoolEdit = (pool?: PoolDocument) => Partial<PoolDocument>;

const poolEdits: Readonly<Record<'addresses' | 'onQuorumLoss' | 'probe', PoolEdit>> = {
  addresses: (pool) => ({
    addresses: [...new Set(pool?.addresses).add('10.77.0.220-10.77.0.229')],
  }),
  onQuorumLoss: (pool) => ({ onQuorumLoss: pool?.onQuorumLoss === 'keep' ? 'release' : 'keep' }),
  probe: (pool) => ({ probe: pool?.probe === false }),
};
