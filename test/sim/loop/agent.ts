/** One agent with its Service control loop, wired to the simulated network and Kubernetes. */
import type { ClusterMemberDeps } from '../../../src/agent/cluster-member.ts';
import { type LocalSources, localFacts } from '../../../src/agent/facts.ts';
import { ServiceControl } from '../../../src/agent/service-control.ts';
import { defined } from '../../../src/base/assert.ts';
import type { Millis } from '../../../src/base/clock.ts';
import { OperatingError } from '../../../src/base/errors.ts';
import { LATE_REPLY_MS } from '../../../src/base/silence.ts';
import { type ControlPorts, createControl } from '../../../src/cluster/control.ts';
import { HostReports } from '../../../src/cluster/findings/host-reports.ts';
import { hostSettingFaults } from '../../../src/cluster/findings/host-settings.ts';
import { FindingsSender } from '../../../src/cluster/findings/sender.ts';
import type { Operations } from '../../../src/cluster/operations.ts';
import { Observations } from '../../../src/cluster/status/observations.ts';
import { hostFindings } from '../../../src/cluster/status/warnings.ts';
import { call, operationsBy } from '../../../src/rpc/admin/operations.ts';
import type { PeerView } from '../../../src/rpc/raft/transport.ts';
import { parseProxySettings } from '../../../src/services/avoidance/proxy-settings.ts';
import { Reachability } from '../../../src/vip/agent/reachability.ts';
import { pacedLink } from '../../../src/vip/paced-link.ts';
import type { AnnounceLink } from '../../../src/vip/ports.ts';
import { NodeBrain } from '../brain.ts';
import type { SimProcess } from '../process.ts';
import type { Surroundings } from '../program.ts';
import { traceLogger } from '../trace-logger.ts';
import { startController, tokens } from './controller.ts';
import { addressOn, type Machine } from './machine.ts';
import type { Site } from './site.ts';

const CONNECT_TIMEOUT_MS: Millis = 1_000;
const CALL_TIMEOUT_MS: Millis = 10_000;
/** How often an agent sends its findings to the leader. */
const FINDINGS_MS: Millis = 5_000;

const proxyConfig = '{"kubeproxy.config.k8s.io":{"mode":"iptables","clusterCIDR":"10.244.0.0/16"}}';

/** The kernel settings that `status` checks. None of them is ever wrong. */
const soundKernel = {
  holdsControlPlaneVip: () => false,
  heldServiceVips: () => [],
  linkOf: () => null,
  hasKubeIpvsDevice: () => false,
  leftoverIpvsAddresses: () => null,
  sysctl: () => 0,
  conntrack: () => null,
  reversePath: () => [],
  podBridge: () => null,
  tunnels: () => [],
};

export class Agent {
  readonly process: SimProcess;
  readonly startedAt: Millis;
  readonly brain: NodeBrain;
  /** Handles an administrator's commands. */
  readonly control: Operations;
  /** Handles the calls of other members. */
  readonly #forwarded: Operations;
  readonly #site: Site;
  readonly #self: Machine;
  readonly #services: ServiceControl;
  readonly #reachability: Reachability;
  readonly #clients = new Map<string, Operations>();

  constructor(site: Site, self: Machine, around: Surroundings) {
    const { clock, kernel, note } = around;
    this.process = clock;
    this.startedAt = site.world.now;
    this.#site = site;
    this.#self = self;
    self.listeners.clear();
    const link = pacedLink({ clock, wire: site.network.wireOf(self, clock), vipCount: () => 0 });
    this.brain = new NodeBrain(around, site.options, this.#memberPorts(link));
    const { member } = this.brain;
    const { node, vips, serviceVips } = member;
    const reports = new HostReports();
    this.#services = this.#wireServices(around, link, reports);
    this.#reachability = new Reachability({
      clock,
      log: traceLogger(note),
      link,
      node,
      vips: () => vips.exclusive(),
      links: () => kernel.links(),
      connect: async () => null,
      onHeld: (address) => vips.noteHeld(address),
      report: async (report) => this.#operationsOf(node.view().leader ?? '').observe(report),
    });
    const sources: LocalSources = {
      name: self.name,
      version: '',
      node,
      serviceVips,
      vip: vips,
      fence: kernel,
      proxyWatch: member.proxyWatch,
      lb: { view: () => [] },
      peers: () => this.#peers(),
      placed: () => vips.placed(),
      eligibility: () => node.eligibility(),
      observed: (address) => this.#reachability.seen(address),
      unreached: () => member.unreached.reason,
      alarms: () => [
        ...this.#services.alarms(),
        ...vips.alarms(),
        ...serviceVips.alarms(),
        ...hostSettingFaults(node.view(), {
          ...soundKernel,
          serviceProblems: () => serviceVips.problems(),
        }),
      ],
    };
    const ports = {
      node,
      clock,
      kubernetes: this.#services.kubernetes,
      serviceProbes: this.#services.probes,
      grantor: member.grants.grantor,
      hostReports: reports,
      localFacts: () => localFacts(sources),
      peer: (id) => this.#operationsOf(id),
      findUsed: (added) => vips.findUsed(added),
      unsupportedDataPath: () => null,
      observations: new Observations((report) =>
        member.unreached.note(report, () => new Set(vips.exclusive().map((it) => it.address))),
      ),
      // The other ports serve operations on certificates, events and frontends, which no step uses.
    } satisfies Partial<ControlPorts> as Partial<ControlPorts> as ControlPorts;
    this.control = createControl(ports);
    this.#forwarded = createControl({ ...ports, peer: null });
    this.#services.start();
    this.#reachability.start();
    this.#sendFindings(sources);
    this.brain.onStop = {
      first: () => {
        this.#services.stop();
        this.#reachability.stop();
      },
      last: () => serviceVips.stop(),
    };
  }

  #memberPorts(link: AnnounceLink): Partial<ClusterMemberDeps> {
    const [{ network, kubernetes }, self, process] = [this.#site, this.#self, this.process];
    const probe = (address: string, port: number) =>
      network.connect(self, process, { address, port }, LATE_REPLY_MS);
    // The member starts before `#services` exists.
    const deadNodes = () => (this.#services as ServiceControl | undefined)?.kubernetes.deadNodes;
    return {
      link,
      ipOf,
      source: network.claimSourceOf(self, process),
      openClaimSource: () => network.claimSourceOf(self, process),
      responders: self.responders(defined(self.boot, 'a boot')),
      recentFile: self.recentFile,
      httpGet: async (_host, port, path) => kubernetes.proxyAnswer(self, port, path),
      probeAgent: probe,
      probePort: (address, port) => probe(address, port).then(asHandshake),
      refusingIds: () => this.#peers().flatMap(({ id, isRefused }) => (isRefused ? id : [])),
      avoidedIds: () => deadNodes()?.avoidedIds() ?? [],
      onLease: () => deadNodes()?.checkMembers(),
    };
  }

  #wireServices(around: Surroundings, link: AnnounceLink, reports: HostReports): ServiceControl {
    const [{ network, kubernetes }, self] = [this.#site, this.#self];
    const { clock, kernel, rng, note } = around;
    const boot = defined(self.boot, 'a boot');
    const unused = (): never => {
      throw new Error('the simulator has no speakers that join');
    };
    return new ServiceControl({
      clock,
      rng,
      link,
      reports,
      tokens,
      ipOf,
      log: traceLogger(note),
      selfId: self.name,
      member: this.brain.member,
      local: { name: self.name },
      folder: '/nonexistent',
      bootId: `${boot.at}`,
      operationsOf: (id) => this.#operationsOf(id),
      startController: (deps) =>
        startController(deps, (own) => kubernetes.api.connect(own, () => self.isAttached())),
      links: () => kernel.links(),
      openSocket: () => network.probeSocketOf(self),
      connect: (target, waitMs) => network.connect(self, clock, target, waitMs).then(asHandshake),
      kernel: async () => ({
        async apply(rules, lifeMs) {
          boot.avoidance = { rules, until: clock.time + lifeMs };
          around.exercise('avoided node');
        },
        async remove() {
          boot.avoidance = null;
        },
      }),
      proxyKind: () => ({ kind: self.runsKubernetes ? 'rules' : 'none', hasCilium: false }),
      proxySettings: async (address) => parseProxySettings(proxyConfig, address),
      endTranslated: async () => undefined,
      isIpvsMode: () => false,
      lacksStrictArp: () => false,
      caHash: unused,
      newSpeakerToken: unused,
      ownOperations: unused,
    });
  }

  #sendFindings(sources: LocalSources): void {
    const { node } = this.brain.member;
    const sender = new FindingsSender({
      view: () => node.view(),
      send: (report) => this.#operationsOf(node.view().leader ?? '').reportFindings(report),
      onError: () => undefined,
    });
    const check = (): void => {
      sender.check(() => hostFindings({ name: sources.name, alarms: sources.alarms() }));
      this.process.after(FINDINGS_MS, check);
    };
    check();
  }

  #peers(): PeerView[] {
    const others = this.#site.machines.filter((it) => it !== this.#self);
    return others.map((it) => {
      const isOpen = this.#site.network.connects(this.#self, it);
      const [connected, isRefused] = [isOpen && it.host.isUp, isOpen && !it.host.isUp];
      return { id: it.name, address: it.name, connected, isRefused, lastHeardMs: 0 };
    });
  }

  #operationsOf(id: string): Operations {
    if (id === this.#self.name) return this.#forwarded;
    const client =
      this.#clients.get(id) ??
      operationsBy((name, args) => this.#send(id, (peer) => call(peer, name, args)));
    this.#clients.set(id, client);
    return client;
  }

  /** Runs `act` in the process of another member, and its continuation in this one. */
  #send<T>(id: string, act: (peer: Operations) => Promise<T>): Promise<T> {
    const { machines, network } = this.#site;
    const to = machines.find(({ name }) => name === id);
    const isOpen = to !== undefined && network.connects(this.#self, to);
    const peer = isOpen ? to.agent : null;
    return new Promise((resolve, reject) => {
      const timeoutMs = peer ? CALL_TIMEOUT_MS : isOpen ? 1 : CONNECT_TIMEOUT_MS;
      const timer = this.process.after(timeoutMs, () =>
        reject(new OperatingError({ code: 'peer-unreachable', message: `cannot reach ${id}` })),
      );
      const reply = (settle: () => void): void => {
        if (!peer?.process.alive || !to || !network.connects(to, this.#self)) return;
        timer.cancel();
        this.process.post('io', settle);
      };
      peer?.process.after(1, () => {
        act(peer.#forwarded).then(
          (result) => reply(() => resolve(result)),
          (error: unknown) => reply(() => reject(error)),
        );
      });
    });
  }
}

function ipOf(host: string): string {
  return host.startsWith('n') ? addressOn(0, host) : host;
}

function asHandshake<T extends string>(answer: T): Exclude<T, 'responds'> | 'accepts' {
  return answer === 'responds' ? 'accepts' : (answer as Exclude<T, 'responds'>);
}
