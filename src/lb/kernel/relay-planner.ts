/** Decides which members the relay offers a frontend's connections to. */
import type { Clock } from '../../base/clock.ts';
import { mayRelay } from '../data-path.ts';
import type { AbsentHosts, DesiredBackend, DesiredFrontend, ForwardPlan } from '../ports.ts';
import { Departed } from './departed.ts';
import type { KernelPaths } from './paths.ts';
import { reportOf } from './plans.ts';
import { type RelayView, relayPlanOf, silenceIn } from './relay-members.ts';

export class RelayPlanner {
  absent: AbsentHosts = { missed: new Set(), suspect: new Set(), dead: new Set() };
  /** The addresses of the cluster's members. */
  members: ReadonlySet<string> = new Set();
  isCutOff = false;
  readonly #kernel: KernelPaths;
  readonly #departed: Departed;
  /** Each frontend's last relay plan. */
  readonly #plans = new Map<string, ForwardPlan>();
  /**
   * Per frontend, the hosts that may have relayed connections: those that were in its first plan,
   * and those that have passed the relay's self-test since.
   */
  readonly #familiar = new Map<string, ReadonlySet<string>>();
  /** Per frontend, the hosts that do not respond. */
  readonly #silent = new Map<string, ReadonlySet<string>>();
  /**
   * Per frontend, the hosts that have been suspect or gone. A host stays listed until its backend
   * accepts a connection.
   */
  readonly #gone = new Map<string, ReadonlySet<string>>();

  /** @param onExpiry a removed member is no longer to be tried */
  constructor(clock: Clock, kernel: KernelPaths, onExpiry: () => void) {
    this.#kernel = kernel;
    this.#departed = new Departed({
      clock,
      returnsPackets: (address, path) => kernel.returnsPackets(address, path),
      isCutOff: () => this.isCutOff,
      onEnd: onExpiry,
    });
  }

  /** Null if the frontend cannot use the relay. */
  plan(
    frontend: DesiredFrontend,
    view: Pick<RelayView, 'plan' | 'report' | 'leads' | 'home'>,
  ): ForwardPlan | null {
    const { name, prefer } = frontend;
    if (!mayRelay(frontend, this.#kernel)) {
      this.#followRetired(name);
      return null;
    }
    this.#retestReturned(frontend, view.report);
    const familiar = this.#familiarOf(frontend);
    const relayed = relayPlanOf(frontend, {
      ...view,
      // The relay cannot reach a local backend that has no listening socket, such as a NodePort, so
      // that backend is left out. This is needed even while the frontend uses the proxy, because
      // clients that run on this host are still balanced by the relay's rules.
      plan: this.#kernel.lacksListener(name) ? withoutLocal(view) : view.plan,
      ownFirst: prefer === 'local',
      cannotForward: this.#kernel.strandsClients(frontend),
      absent: this.absent,
      reaches: (backend) => this.#kernel.reaches(name, 'relay', backend),
      isShut: this.#kernel.isShut(name),
      isFamiliar: (host) => familiar.has(host),
      lost: this.#lostOf(frontend, view.report),
    });
    return relayed && this.#withDeparted(relayed);
  }

  keepOnly(names: ReadonlySet<string>): void {
    for (const known of [this.#plans, this.#familiar, this.#silent, this.#gone]) {
      for (const name of known.keys()) if (!names.has(name)) known.delete(name);
    }
    this.#departed.keepOnly(names);
  }

  stop(): void {
    this.#departed.stop();
  }

  #withDeparted(plan: ForwardPlan): ForwardPlan {
    const joined = this.#departed.joinTo(plan);
    this.#plans.set(plan.name, joined);
    return joined;
  }

  /**
   * Keeps the last relay plan of a frontend up to date after the frontend has stopped using the
   * relay. That plan stays installed for the connections that are still open, so the kernel path
   * must still learn when a member in it should no longer be offered packets.
   */
  #followRetired(name: string): void {
    const plan = this.#plans.get(name);
    if (plan?.relay === undefined) return;
    const { relay } = plan;
    const members = relay.members.filter((each) => !each.hasLeft && this.members.has(each.address));
    const tried = triedIn(this.#withDeparted({ ...plan, relay: { ...relay, members } }));
    for (const address of triedIn(plan).difference(tried)) this.#kernel.agentLost(address);
  }

  /**
   * Repeats the relay's self-test for each host that responds again after a silence. The host may
   * have rebooted, and then has no relay until its agent starts.
   */
  #retestReturned({ name, backends }: DesiredFrontend, report: RelayView['report']): void {
    const before = this.#silent.get(name);
    const silent = new Set<string>();
    for (const backend of backends) {
      const { address } = backend;
      if (this.absent.suspect.has(address) || silenceIn(report, backend) !== null)
        silent.add(address);
      else if (before?.has(address)) this.#kernel.forget(name, backend);
    }
    this.#silent.set(name, silent);
  }

  /**
   * The hosts that have returned after a long silence, but whose backend refuses connections.
   * They have probably rebooted, because a host that was only paused returns with its backend
   * running.
   */
  #lostOf({ name, backends }: DesiredFrontend, report: RelayView['report']): ReadonlySet<string> {
    const gone = new Set<string>();
    const lost = new Set<string>();
    for (const [index, backend] of backends.entries()) {
      const { address } = backend;
      const silence = this.absent.suspect.has(address) ? 'gone' : silenceIn(report, backend);
      if (silence !== 'gone' && !this.#gone.get(name)?.has(address)) continue;
      if (reportOf(report, backend, index)?.refuses) lost.add(address);
      if (silence !== null || lost.has(address)) gone.add(address);
    }
    this.#gone.set(name, gone);
    return lost;
  }

  #familiarOf(frontend: DesiredFrontend): ReadonlySet<string> {
    const { name, backends } = frontend;
    const before = this.#familiar.get(name);
    const awaited = awaitedIn(frontend);
    const isThere = (backend: DesiredBackend): boolean =>
      !awaited.includes(backend.address) &&
      (before === undefined ||
        before.has(backend.address) ||
        this.#kernel.reaches(name, 'relay', backend));
    const familiar = new Set(backends.filter(isThere).map(({ address }) => address));
    this.#familiar.set(name, familiar);
    return familiar;
  }
}

/**
 * The addresses of the members that cannot relay yet: their first agent is about to start, or their
 * nft does not work.
 */
export function awaitedIn({ relay }: DesiredFrontend): readonly string[] {
  return relay === undefined || 'problem' in relay ? [] : relay.awaited;
}

function triedIn({ relay }: ForwardPlan): ReadonlySet<string> {
  return new Set(relay?.members.filter(({ alive }) => alive).map(({ address }) => address));
}

function withoutLocal({ plan, home }: Pick<RelayView, 'plan' | 'home'>): ForwardPlan {
  return { ...plan, backends: plan.backends.filter(({ address }) => !home.has(address)) };
}
