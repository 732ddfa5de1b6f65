/**
 * Elects the voter pod that creates the Holdfast cluster (the founder), through a Kubernetes Lease.
 * It is used only until the ConfigMap `holdfast-cluster` names a cluster.
 */
import type { V1Lease } from '@kubernetes/client-node';
import type { Clock, Millis } from '../base/clock.ts';
import type { PodApi } from './api.ts';

const leaseName = 'holdfast-founder';
const LEASE_SECONDS = 15;

export class FounderElection {
  readonly #api: Pick<PodApi, 'get' | 'put'>;
  readonly #clock: Clock;
  readonly #name: string;
  /**
   * The Lease's last version, and when this host first saw it. The Lease's expiry is counted from
   * that moment, so the hosts' wall clocks need not agree.
   */
  #seen: { readonly version: string | undefined; readonly at: Millis } | null = null;

  constructor(api: Pick<PodApi, 'get' | 'put'>, clock: Clock, name: string) {
    this.#api = api;
    this.#clock = clock;
    this.#name = name;
  }

  /**
   * Acquires or renews the Lease if it can, and returns the name of its holder. Returns null if
   * another pod has written the Lease at the same time.
   */
  async holder(): Promise<string | null> {
    const lease = await this.#api.get<V1Lease>('leases', leaseName);
    const now = this.#clock.now();
    const version = lease?.metadata?.resourceVersion;
    if (this.#seen === null || this.#seen.version !== version) this.#seen = { version, at: now };
    const holder = lease?.spec?.holderIdentity || this.#name;
    if (holder !== this.#name && now - this.#seen.at < LEASE_SECONDS * 1_000) return holder;
    const spec = {
      holderIdentity: this.#name,
      leaseDurationSeconds: LEASE_SECONDS,
      // Kubernetes requires microseconds.
      renewTime: new Date(this.#clock.wallNow()).toISOString().replace('Z', '000Z'),
    };
    return (await this.#api.put('leases', leaseName, { spec }, lease)) ? this.#name : null;
  }
}
