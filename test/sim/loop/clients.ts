/**
 * What each client may expect, and what it gets. The expectations follow from the desired objects
 * and the faults alone, and use none of the product's logic.
 */
import type { Millis } from '../../../src/base/clock.ts';
import type { Part } from '../../lab/scenarios/soundness.ts';
import type { Service } from './kubernetes.ts';
import type { Machine } from './machine.ts';
import {
  addressesOf,
  type Desired,
  damage,
  isOn,
  keyOf,
  poolsFor,
  SERVICE_WITHOUT_QUORUM,
  type ServicePlan,
  subnetOf,
} from './scenario.ts';
import type { Site } from './site.ts';
import type { Steps } from './steps.ts';

/** An edit has reached all members by then, even through the slowest watch. */
const EDIT_SPREADS_MS: Millis = 3_000;

/** The client of one Service or one control-plane VIP. */
export interface Client {
  /** The Service's `namespace/name`, or the control-plane VIP. */
  readonly name: string;
  readonly service: ServicePlan | null;
  /** Where it connects. For a Service, that is the address in its status, as with external-dns. */
  readonly address: string | undefined;
  /** Why its connections fail; null if they work. */
  readonly failure: string | null;
  /** Whether its objects are valid, and a sound member could serve it. */
  readonly canBeServed: boolean;
  /** The sound members that could hold a Service's VIP, drained ones included. */
  readonly candidates: readonly Machine[];
}

/** A span in which a Service's client was served at one address without a break. */
export interface Served {
  readonly since: Millis;
  readonly at: Millis;
  /** The hosts that answered at its end. */
  readonly holders: readonly Machine[];
}

export class Clients {
  /** Whether most voters are sound, as of the last {@link observe}. */
  hasQuorum = true;
  /** By Service, when a commit last concerned it. The first commit does not count. */
  readonly editedAt = new Map<string, Millis>();
  /** By address, the last Service that had it in its status, and when. */
  readonly lastUsers = new Map<string, { readonly service: Service; readonly at: Millis }>();
  /** By address, the last span in which it was served. */
  readonly served = new Map<string, Served>();
  readonly #site: Site;
  readonly #steps: Steps;
  /** The control-plane VIPs that the cluster has served, and has had a quorum ever since. */
  readonly #established = new Set<string>();
  /**
   * By Service, the address at which it was served with a quorum, after the members had learned of
   * its last edit. An edit removes the entry, because no edit takes effect without a quorum.
   */
  readonly #settled = new Map<string, string>();
  #observedAt: Millis = 0;
  #observedDesired: Desired;

  constructor(site: Site, steps: Steps) {
    this.#site = site;
    this.#steps = steps;
    this.#observedDesired = steps.desired;
  }

  /** Lets each client connect. */
  observe(): Client[] {
    const { vips, services } = this.#steps.desired;
    const voters = this.#site.machines.filter(({ plan }) => plan.role === 'voter');
    const sound = voters.filter((it) => this.#isSound(it, 'agent'));
    const hasQuorum = 2 * sound.length > voters.length;
    this.hasQuorum = hasQuorum;
    this.#noteEdits();
    for (const it of this.#established)
      if (!hasQuorum || !vips.includes(it)) this.#established.delete(it);
    const hasHolder = hasQuorum && sound.some(({ name }) => !this.#steps.isDrained(name));
    const clients = [
      ...vips.map((address) => this.#ofControlPlane(address, hasHolder)),
      ...services.map((service) => this.#ofService(service)),
    ];
    this.#observedAt = this.#site.world.now;
    return clients;
  }

  #noteEdits(): void {
    const { world, kubernetes } = this.#site;
    const [before, after] = [this.#observedDesired, this.#steps.desired];
    this.#observedDesired = after;
    for (const name of before === after ? [] : after.services.map(keyOf)) {
      if (!concerns(before, after, { name, address: kubernetes.addressOf(name) })) continue;
      this.editedAt.set(name, world.now);
      this.#settled.delete(name);
    }
  }

  /**
   * The README promises that Services outlive the control plane: without a quorum, a VIP of a
   * `keep` pool stays on its holder, and fails over if that holder dies.
   */
  #outlivesQuorum(name: string, address: string, candidates: readonly Machine[]): boolean {
    const pool = this.#steps.desired.pools.find((it) => addressesOf(it).includes(address));
    if (pool?.onQuorumLoss !== 'keep' || this.#settled.get(name) !== address) return false;
    // A member adopts a VIP only while it hears another host. On a real link that can be the
    // gateway, but the model has none.
    const attached = this.#site.machines.filter((it) => it.isAttached(pool.subnet));
    const { at = 0, holders = [] } = this.served.get(address) ?? {};
    // A holder whose agent has restarted must adopt its own VIP too.
    const stillHolds = (it: Machine): boolean =>
      holders.includes(it) && (it.started?.startedAt ?? 0) <= at;
    return candidates.some((it) => attached.length > 1 || stillHolds(it));
  }

  /** Whether nothing else has or wants the address that the Service requests, if any. */
  #mayHaveAddress(service: ServicePlan): boolean {
    const { kubernetes, network } = this.#site;
    const [key, { address }] = [keyOf(service), service];
    if (address === null || kubernetes.addressOf(key) === address) return true;
    const isRival = (it: ServicePlan): boolean =>
      keyOf(it) !== key && (it.address === address || kubernetes.addressOf(keyOf(it)) === address);
    return !network.strays.has(address) && !this.#steps.desired.services.some(isRival);
  }

  /** A device that had the address first keeps it. */
  #ofControlPlane(address: string, hasHolder: boolean): Client {
    const { network } = this.#site;
    const failure = network.whyUnserved(address, false);
    if (failure === null && hasHolder && !network.strays.has(address))
      this.#established.add(address);
    const canBeServed =
      hasHolder && (this.#established.has(address) || !network.strays.has(address));
    return { name: address, service: null, address, failure, canBeServed, candidates: [] };
  }

  #ofService(service: ServicePlan): Client {
    const { world, kubernetes, network, machines } = this.#site;
    const name = keyOf(service);
    const address = kubernetes.addressOf(name);
    const applied = kubernetes.services.get(name);
    if (address && applied) this.lastUsers.set(address, { service: applied, at: world.now });
    const pods = machines.filter(
      (it) => service.pods.includes(it.name) && this.#isSound(it, 'pod'),
    );
    const candidates = (service.policy === 'Local' ? pods : machines).filter(
      (it) => it.plan.isNode && this.#isSound(it, 'agent') && this.#isSound(it, 'forwarding'),
    );
    const pools = poolsFor(service, this.#steps.desired);
    const hasPlace = pools.every(({ subnet }) => candidates.some(({ plan }) => isOn(subnet, plan)));
    const isValid = pools.length > 0 && this.#mayHaveAddress(service);
    const failure =
      address === undefined ? 'it has no address' : network.whyUnserved(address, true);
    if (address !== undefined && failure === null) {
      const last = this.served.get(address);
      const since = last?.at === this.#observedAt ? last.since : world.now;
      this.served.set(address, { since, at: world.now, holders: network.holdersOf(address) });
      const isKnown = world.now >= (this.editedAt.get(name) ?? -Infinity) + EDIT_SPREADS_MS;
      if (this.hasQuorum && isKnown) this.#settled.set(name, address);
    }
    const onLink = candidates.filter(({ plan }) => !address || isOn(subnetOf(address), plan));
    const mayBeHeld = this.hasQuorum || this.#outlivesQuorum(name, address ?? '', onLink);
    const canBeServed = mayBeHeld && isValid && hasPlace && pods.length > 0;
    if (canBeServed && !this.hasQuorum) world.exercise(SERVICE_WITHOUT_QUORUM);
    return { name, service, address, failure, canBeServed, candidates: onLink };
  }

  #isSound(machine: Machine, part: Part): boolean {
    for (const { kind, machines } of this.#steps.faults) {
      const parts: readonly Part[] = damage[kind];
      if (machines.includes(machine) && parts.includes(part)) return false;
    }
    return true;
  }
}

/** Whether a commit changes anything that the client's VIP depends on. */
export function concerns(
  before: Desired,
  after: Desired,
  { name, address }: Pick<Client, 'name' | 'address'>,
): boolean {
  const basis = (desired: Desired): string => {
    const service = desired.services.find((it) => keyOf(it) === name);
    const own = desired.pools.filter((it) => addressesOf(it).includes(address ?? ''));
    return JSON.stringify([
      desired.vips.includes(name),
      service,
      own,
      service && poolsFor(service, desired),
    ]);
  };
  return basis(before) !== basis(after);
}
