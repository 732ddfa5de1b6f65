/**
 * This host's kernel data paths: what they forward, and whether self-tests and live traffic show
 * that they work. The caller decides which frontend takes which path.
 */

import type { Clock, Millis } from '../../base/clock.ts';
import type { Logger } from '../../base/log.ts';
import type { Prng } from '../../base/prng.ts';
import { awaitsLinkTest, type HostPaths, linkProblem, type Trust } from '../data-path.ts';
import type {
  Declined,
  DesiredFrontend,
  ForwardBackend,
  Forwarder,
  ForwardPlan,
  HandshakeSource,
  Handshakes,
  IpForwarding,
  ReturnProbe,
  SelfTest,
  SourceFilter,
} from '../ports.ts';
import { Access } from './access.ts';
import { Forwarding, type ForwardingDeps } from './forwarding.ts';
import { HandshakeMonitor } from './handshakes.ts';
import { type Candidate, SelfTests, type Target } from './self-tests.ts';

export interface KernelDeps {
  readonly forwarders: readonly Forwarder[];
  readonly selfTest: SelfTest;
  readonly ipForwarding?: IpForwarding;
  /** Why the program nft, which all kernel paths need, does not work now; or null. */
  readonly nftFault?: () => string | null;
  /**
   * Installs the frontends' lists of allowed sources. If it is absent, kernel paths refuse all
   * clients of a frontend that has such a list.
   */
  readonly sourceFilter?: SourceFilter;
  /** The relay's self-test and live counters; absent without a relay. */
  readonly relaySelfTest?: SelfTest<Declined> & { readonly returnsPackets: ReturnProbe };
  readonly handshakes?: HandshakeSource;
  /** The VIPs that the previous agent relayed, whose connections continue. */
  readonly formerlyRelayed?: ReadonlySet<string>;
  /** Whether a backend accepts a direct connection from this host. */
  readonly connects: (target: Target) => Promise<boolean>;
  /** Whether a socket listens for a backend on this host. */
  readonly listens?: ((target: Target) => Promise<boolean>) | undefined;
}

export interface KernelPathsDeps extends KernelDeps {
  readonly clock: Clock;
  readonly random: Prng;
  readonly log: Logger;
  /** The installed plans, the self-test results or their errors have changed. */
  readonly onChange: () => void;
  /** Only something that is reported has changed, such as a count. */
  readonly onCount: () => void;
  readonly onLed: ForwardingDeps['onLed'];
  readonly onRetried: ForwardingDeps['onRetried'];
}

type Kind = Forwarder['kind'];

const UNTRIED: Trust = { works: false, reason: 'the relay is not available on this host' };
const LINK_UNTESTED: Trust = { works: false, reason: 'the link self-test has not passed yet' };

/**
 * How long the answer of `unavailable` is cached. Kernel support rarely changes, and checking it
 * may spawn a process.
 */
const ASK_AGAIN_MS: Millis = 30_000;

export class KernelPaths implements HostPaths {
  readonly access: Access;
  readonly #deps: KernelPathsDeps;
  readonly #forwardings = new Map<Kind, Forwarding>();
  readonly #selfTests: SelfTests;
  readonly #relaySelfTests: SelfTests | null;
  readonly #handshakes: HandshakeMonitor | null;
  readonly #answers = new Map<Kind, { readonly until: Millis; readonly answer: string | null }>();

  constructor(deps: KernelPathsDeps) {
    const { clock, random, log, onChange, onCount, onLed, onRetried, nftFault } = deps;
    this.#deps = deps;
    this.access = new Access({
      ...deps,
      onChange: () => {
        for (const forwarding of this.#forwardings.values()) forwarding.check();
        onChange();
      },
    });
    for (const forwarder of deps.forwarders) {
      const common = { clock, random, log, onChange, onCount, onLed, onRetried, nftFault };
      const forwarding = new Forwarding({ ...common, forwarder, access: this.access });
      this.#forwardings.set(forwarder.kind, forwarding);
      // Check now whether the kernel supports this path. The check may block this thread, which
      // would later delay the renewal of the lease. The relay is the exception: its check allocates
      // eBPF maps, so it is put off until a frontend could use them.
      if (forwarder.kind !== 'relay') this.unavailable(forwarder.kind);
    }
    const { selfTest, relaySelfTest, handshakes, connects, listens } = deps;
    const common = { clock, log, connects, listens, onChange };
    this.#selfTests = new SelfTests({ ...common, selfTest });
    this.#relaySelfTests =
      relaySelfTest === undefined
        ? null
        : new SelfTests({ ...common, selfTest: this.#relayTest(relaySelfTest) });
    this.#handshakes =
      handshakes === undefined
        ? null
        : new HandshakeMonitor({
            ...common,
            source: handshakes,
            // On the other data paths, all replies leave through this host. So changing to one of
            // them helps only if the backend that fails to answer is on another host, and if this
            // host has a route to the client.
            fallbackHelps: ({ client, member }) =>
              selfTest.isRemote(member) && selfTest.hasRoute?.(client) !== false,
          });
  }

  /** The relay's probe together with the firewall inspection that all paths share. */
  #relayTest(probe: SelfTest<Declined>): SelfTest<Declined> {
    const { selfTest } = this.#deps;
    return {
      ...probe,
      run: async (backend, path) => {
        // The probe passes through this host's relay program, which may still be being installed.
        await this.#forwardings.get('relay')?.settled();
        return probe.run(backend, path);
      },
      keepsOut: async (vip, port) => selfTest.keepsOut?.(vip, port) ?? null,
      bypassesFirewall: async (vip, backend) => selfTest.bypassesFirewall?.(vip, backend) ?? null,
    };
  }

  nftFault(): string | null {
    return this.#deps.nftFault?.() ?? null;
  }

  missingSysctl(...nat: Parameters<IpForwarding['missingSysctl']>): string | null {
    return this.#deps.ipForwarding?.missingSysctl(...nat) ?? null;
  }

  /** Whether the relay may get clients on another interface, and cannot pass them on with NAT. */
  strandsClients({ address, backends }: DesiredFrontend): boolean {
    const host = this.#deps.ipForwarding;
    return host?.missingSysctl(address, backends) != null && host.isMultihomed();
  }

  unavailable(kind: Kind): string | null {
    const fault = this.nftFault();
    if (fault !== null) return fault;
    const now = this.#deps.clock.now();
    const known = this.#answers.get(kind);
    if (known !== undefined && now < known.until) return known.answer;
    const forwarding = this.#forwardings.get(kind);
    const answer =
      forwarding === undefined
        ? `${kind} is not available in this build`
        : forwarding.unavailable();
    this.#answers.set(kind, { until: now + ASK_AGAIN_MS, answer });
    return answer;
  }

  trust(frontend: DesiredFrontend, kind: Kind): Trust {
    const trust = this.#selfTestsOf(kind)?.trust(frontend.name) ?? UNTRIED;
    if (kind !== 'relay') return trust;
    const verdict = this.#handshakes?.verdict(frontend.name);
    const reason = linkProblem(frontend) ?? (verdict?.fallsBack ? verdict.reason : null);
    if (reason !== null) return { works: false, reason };
    return trust.works && awaitsLinkTest(frontend) ? LINK_UNTESTED : trust;
  }

  /**
   * Whether the first self-test of this path for this frontend is still pending, so that `auto`
   * will know in a moment whether it may use the path.
   */
  isDeciding(frontend: string, kind: Kind): boolean {
    return this.#selfTestsOf(kind)?.isDeciding(frontend) ?? false;
  }

  /** The fault that a self-test or live traffic has shown on this path, or null. */
  problem(frontend: string, kind: Kind): string | null {
    const verdict = kind === 'relay' ? this.#handshakes?.verdict(frontend) : null;
    return this.#selfTestsOf(kind)?.problem(frontend) ?? verdict?.reason ?? null;
  }

  /** Handshakes that this host has relayed to a backend; null if the frontend has no relay. */
  handshakes(frontend: string, backendAddress: string): Handshakes | null {
    return this.#handshakes?.counts(frontend, backendAddress) ?? null;
  }

  /** Whether this backend accepted the frontend's last self-test. */
  reaches(frontend: string, kind: Kind, target: Pick<Target, 'address' | 'port'>): boolean {
    return this.#selfTestsOf(kind)?.reaches(frontend, target) ?? false;
  }

  async returnsPackets(...probe: Parameters<ReturnProbe>): Promise<boolean> {
    return this.#deps.relaySelfTest?.returnsPackets(...probe) ?? false;
  }

  /** Discards this member's relay self-test result, so that it is tested again. */
  forget(frontend: string, target: Pick<Target, 'address' | 'port'>): void {
    this.#relaySelfTests?.forget(frontend, target);
  }

  /** Whether this host's firewall would block some relayed clients. */
  isShut(frontend: string): boolean {
    return this.#relaySelfTests?.isShut(frontend) ?? false;
  }

  /** Whether the relay cannot reach the frontend's backend on this host. */
  lacksListener(frontend: string): boolean {
    return this.#relaySelfTests?.lacksListener(frontend) ?? false;
  }

  /** Self-tests exactly these frontends. */
  consider(candidates: readonly Candidate[]): void {
    const relayed = candidates.filter(({ path }) => path.kind === 'relay');
    this.#relaySelfTests?.consider(relayed);
    this.#handshakes?.consider(relayed);
    this.#selfTests.consider(candidates.filter(({ path }) => path.kind !== 'relay'));
  }

  #selfTestsOf(kind: Kind): SelfTests | null {
    return kind === 'relay' ? this.#relaySelfTests : this.#selfTests;
  }

  /** Installs exactly these plans. */
  want(plans: ReadonlyMap<Kind, readonly ForwardPlan[]>): void {
    for (const [kind, forwarding] of this.#forwardings) forwarding.want(plans.get(kind) ?? []);
  }

  agentLost(address: string): void {
    for (const forwarding of this.#forwardings.values()) void forwarding.agentLost(address);
  }

  /** The kernel path that is actually installed for this frontend, or null. */
  installed(frontend: string): Kind | null {
    const found = [...this.#forwardings].find(([, forwarding]) => forwarding.stands(frontend));
    return found?.[0] ?? null;
  }

  /** Whether a kernel path forwards new connections of this frontend to a backend. */
  serves(frontend: string): boolean {
    return [...this.#forwardings.values()].some((forwarding) => forwarding.serves(frontend));
  }

  error(kind: Kind): string | null {
    return this.#forwardings.get(kind)?.error ?? null;
  }

  get failures(): number {
    return [...this.#forwardings.values()].reduce((sum, { failures }) => sum + failures, 0);
  }

  connections(frontend: string, backend: string): number {
    let sum = 0;
    for (const each of this.#forwardings.values()) sum += each.connections(frontend, backend);
    return sum;
  }

  /** Brings {@link connections} up to date. */
  async recount(): Promise<void> {
    await Promise.all([...this.#forwardings.values()].map((each) => each.recount()));
  }

  /** Ends the connections to a backend that no longer responds. */
  resetBackend(kind: Kind, plan: ForwardPlan, backend: ForwardBackend): void {
    void this.#forwardings.get(kind)?.resetBackend(plan, backend);
  }

  /** Ends idle connections that the kernel carries to a backend; resolves with how many. */
  async endIdle(...[frontend, backend, limit]: Parameters<Forwarding['endIdle']>): Promise<number> {
    let ended = 0;
    for (const forwarding of this.#forwardings.values()) {
      const connections = limit.connections - ended;
      if (connections === 0 || forwarding.connections(frontend.name, backend.name) === 0) continue;
      ended += await forwarding.endIdle(frontend, backend, { ...limit, connections });
    }
    return ended;
  }

  /** @param relayed ports of connections that continue without this host */
  release(address: string, relayed: ReadonlySet<number>): void {
    for (const forwarding of this.#forwardings.values()) {
      void forwarding.release(address, relayed);
    }
  }

  receive(address: string): void {
    for (const forwarding of this.#forwardings.values()) void forwarding.receive(address);
  }

  /** This host's firewall rules or routes have changed. */
  check(): void {
    this.access.check();
    this.#selfTests.check();
    this.#relaySelfTests?.check();
    for (const forwarding of this.#forwardings.values()) forwarding.check();
  }

  /** Removes everything; rejects when that failed. */
  async stop(): Promise<void> {
    this.#handshakes?.stop();
    // The self-tests stop before the forwarders are cleared, because a self-test of IPVS adds a
    // virtual service to the IPVS forwarder.
    await Promise.all([this.#selfTests.stop(), this.#relaySelfTests?.stop()]);
    for (const forwarding of this.#forwardings.values()) await forwarding.stop();
    await this.access.stop();
  }
}
