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
  type ServicePlan,
  subnetOf,
} from './scenario.ts';
import type { Site } from './site.ts';
import type { Steps } from './steps.ts';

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

export class Clients {
  /** By address, the last Service that had it in its status, and when. */
  readonly lastUsers = new Map<string, { readonly service: Service; readonly at: Millis }>();
  /** By address, the last span in which a Service's client was served there without a break. */
  readonly served = new Map<string, { readonly since: Millis; readonly at: Millis }>();
  readonly #site: Site;
  readonly #steps: Steps;
  /** The control-plane VIPs that the cluster has served, and has had a quorum ever since. */
  readonly #established = new Set<string>();
  #observedAt: Millis = 0;

  constructor(site: Site, steps: Steps) {
    this.#site = site;
    this.#steps = steps;
  }

  /** Lets each client connect. */
  observe(): Client[] {
    const { vips, services } = this.#steps.desired;
    const voters = this.#site.machines.filter(({ plan }) => plan.role === 'voter');
    const sound = voters.filter((it) => this.#isSound(it, 'agent'));
    const hasQuorum = 2 * sound.length > voters.length;
    for (const it of this.#established)
      if (!hasQuorum || !vips.includes(it)) this.#established.delete(it);
    const hasHolder = hasQuorum && sound.some(({ name }) => !this.#steps.isDrained(name));
    const clients = [
      ...vips.map((address) => this.#ofControlPlane(address, hasHolder)),
      ...services.map((service) => this.#ofService(service, hasQuorum)),
    ];
    this.#observedAt = this.#site.world.now;
    return clients;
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

  #ofService(service: ServicePlan, hasQuorum: boolean): Client {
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
    const canBeServed = hasQuorum && isValid && hasPlace && pods.length > 0;
    const failure =
      address === undefined ? 'it has no address' : network.whyUnserved(address, true);
    if (address !== undefined && failure === null) {
      const last = this.served.get(address);
      const since = last?.at === this.#observedAt ? last.since : world.now;
      this.served.set(address, { since, at: world.now });
    }
    const onLink = candidates.filter(({ plan }) => !address || isOn(subnetOf(address), plan));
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
export function concerns(before: Desired, after: Desired, { name, address }: Client): boolean {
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
