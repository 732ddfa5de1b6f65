/**
 * Takes part in kube-vip's election, in which a Kubernetes Lease names the VIP's holder. A kube-vip
 * that holds the VIP and finds another name in the Lease steps down after its renew deadline. The
 * kube-vips on the other hosts wait until the Lease has not changed for its duration.
 */
import type { Clock, Millis, Timer } from '../base/clock.ts';
import { describeError, OperatingError } from '../base/errors.ts';
import type { LeaseName } from './kube-vip.ts';

/** Sends a GET or PUT request for the Lease, and returns the HTTP status and the body. */
export type AskLease = (
  method: 'GET' | 'PUT',
  lease?: unknown,
) => Promise<{ readonly status: number; readonly body: unknown }>;

interface LeaseObject {
  readonly spec?: {
    readonly holderIdentity?: string;
    readonly leaseTransitions?: number;
  };
}

/** How often the Lease is renewed. This equals kube-vip's retry period. */
const RENEW_EVERY_MS: Millis = 2_000;
/** The duration written with each renewal. This equals kube-vip's lease duration. */
const USUAL_SECONDS = 15;
/**
 * The duration that `leave` writes. It keeps kube-vip from taking the Lease back until every host
 * has run its part of the migration.
 */
const LONG_SECONDS = 7 * 24 * 3_600;
const CONFLICT = 409;
const MISSING = 404;
const ATTEMPTS = 5;

export function leasePath({ namespace, name }: LeaseName): string {
  return `/apis/coordination.k8s.io/v1/namespaces/${encodeURIComponent(namespace)}/leases/${name}`;
}

export class LeaseHolder {
  readonly #clock: Clock;
  readonly #ask: AskLease;
  readonly #identity: string;
  #timer: Timer | null = null;
  #problem: string | null = null;
  #isClosed = false;
  /** Serializes writes, so that a late renewal cannot overwrite the final state. */
  #writing: Promise<void> = Promise.resolve();

  constructor(clock: Clock, ask: AskLease, identity: string) {
    this.#clock = clock;
    this.#ask = ask;
    this.#identity = identity;
  }

  /** Why the last write failed, or null. */
  get problem(): string | null {
    return this.#problem;
  }

  /** Takes the Lease from any holder, and keeps renewing it. */
  async hold(): Promise<void> {
    this.#writing = this.#write(this.#identity, USUAL_SECONDS).then(
      () => {
        this.#problem = null;
      },
      (error: unknown) => {
        this.#problem = describeError(error);
      },
    );
    await this.#writing;
    if (this.#isClosed) return;
    this.#timer = this.#clock.after(RENEW_EVERY_MS, () => void this.hold());
  }

  /**
   * Stops renewing the Lease. A last write gives it a long duration, so that no kube-vip can take
   * it until {@link handTo} names a new holder.
   */
  async leave(): Promise<void> {
    await this.#close();
    await this.#write(this.#identity, LONG_SECONDS);
  }

  /** Names the next holder, which can take over immediately. */
  async handTo(identity: string): Promise<void> {
    await this.#close();
    await this.#write(identity, USUAL_SECONDS * 4);
  }

  async #close(): Promise<void> {
    this.#isClosed = true;
    this.#timer?.cancel();
    await this.#writing;
  }

  /**
   * Updates the Lease. The PUT carries the resourceVersion that the GET returned, so the API
   * refuses it after a concurrent change, and the update starts again.
   */
  async #write(holderIdentity: string, leaseDurationSeconds: number): Promise<void> {
    for (let attempt = 1; ; attempt++) {
      const { status, body } = await this.#ask('GET');
      if (status !== 200) throw refusedBy(status);
      const lease = body as LeaseObject;
      const now = new Date(this.#clock.wallNow()).toISOString().replace('Z', '000Z');
      const isNew = lease.spec?.holderIdentity !== holderIdentity;
      const spec = {
        ...lease.spec,
        holderIdentity,
        leaseDurationSeconds,
        renewTime: now,
        ...(isNew && { acquireTime: now }),
        leaseTransitions: (lease.spec?.leaseTransitions ?? 0) + (isNew ? 1 : 0),
      };
      const written = await this.#ask('PUT', { ...lease, spec });
      if (written.status === 200) return;
      if (written.status !== CONFLICT || attempt === ATTEMPTS) throw refusedBy(written.status);
    }
  }
}

function refusedBy(status: number): OperatingError {
  if (status === MISSING) {
    const hint = 'compare vip_leasename with `kubectl get lease -A`';
    return new OperatingError({
      code: 'lease-refused',
      message: "kube-vip's Lease does not exist",
      hint,
    });
  }
  return new OperatingError({
    code: 'lease-refused',
    message: `the Kubernetes API refuses the lease of kube-vip (status ${status})`,
    hint: 'name a kubeconfig that may change it with --kubeconfig',
  });
}
