/** Writes committed outcomes to Kubernetes: `status.loadBalancer`, conditions and Events. */
import type { Clock, Millis } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import { hashOf } from '../../base/rendezvous.ts';
import type { ServiceProblem } from '../../cluster/kubernetes.ts';
import { unreadWarning } from './annotations.ts';
import { type Api, ApiError } from './client.ts';
import { conditionChanges, conditionManager, isTransient } from './conditions.ts';
import { fieldManager } from './ingress.ts';
import type { Outcome } from './outcome.ts';
import type { LeftTo, Service } from './service.ts';

const CONCURRENCY = 4;
const RETRY_MS: Millis = 4_000;
/** A lasting warning is repeated this often, because Kubernetes deletes an Event after an hour. */
const REPEAT_WARNING_MS: Millis = 30 * 60_000;
/**
 * If another controller overwrites a Service's status a second time, Holdfast waits before it
 * writes its own address back. The wait starts at the first of these values, and grows with each
 * further overwrite up to the second.
 */
const FIRST_BACKOFF_MS: Millis = 5_000;
const MAX_BACKOFF_MS: Millis = 60_000;
/**
 * A conflict with another controller counts as over once the status has stayed correct for this
 * long.
 */
const SETTLED_MS: Millis = 30_000;
/**
 * For this long, a new Service gets no condition that says it is still waiting. It normally has its
 * address and a holder much sooner, so such a condition would only cost an extra write.
 */
const NEW_SERVICE_MS: Millis = 5_000;

/** The field manager of each kind of write. A merge patch gets it from the user agent. */
const managerQueries = {
  PATCH: '',
  APPLY: `?fieldManager=${fieldManager}`,
  'STRATEGIC-PATCH': `?fieldManager=${conditionManager}`,
} as const;

/** The last status that was written for a Service. */
interface Written {
  readonly addresses: string;
  readonly at: Millis;
  /** How often in a row it had to be written again. */
  readonly repeats: number;
}

interface Progress {
  readonly firstSeenAt: Millis;
  isBusy: boolean;
  /**
   * The resource version on which the last write was based. While the watch still shows that
   * version, our copy of the Service is out of date, so nothing more is written to its status.
   */
  outdatedVersion?: string;
  written?: Written;
  /**
   * The Service's resource version when Holdfast last replaced another controller's address with
   * its own.
   */
  restoredVersion?: string;
  /**
   * Set from such a replacement until the next `publish`. The watch can bring the other
   * controller's next write before the reply to Holdfast's. The outcome for that write was then
   * decided without `restoredVersion`, so it must not lead to another write of the status.
   */
  awaitsOutcome?: boolean;
  /**
   * Set once Holdfast has written conditions which say that it no longer serves the Service's
   * class. It writes them only once. The controller that now serves the class may overwrite them,
   * and the two must not keep undoing each other's writes.
   */
  isDisowned?: true;
  /** Set while another controller keeps overwriting the status. */
  conflict?: string | undefined;
  /**
   * Why an address of the pool was passed over. It is reported when the Service gets its address.
   */
  skipped?: string | undefined;
  /** The annotations that Holdfast does not read, and about which it has already sent an Event. */
  reportedAnnotations?: readonly string[];
  warning?: { readonly message: string; readonly at: Millis } | undefined;
  failure?: { readonly message: string; readonly at: Millis } | undefined;
}

export class Publisher {
  readonly #api: Api;
  readonly #clock: Clock;
  readonly #onRestored: (() => void) | undefined;
  /** By UID. */
  #progress = new Map<string, Progress>();
  #outcomes: readonly Outcome[] = [];
  #running = 0;

  /** @param onRestored {@link wasRestored} may have changed, so `publish` must be called again */
  constructor(api: Api, clock: Clock, onRestored?: () => void) {
    this.#api = api;
    this.#clock = clock;
    this.#onRestored = onRestored;
  }

  publish(outcomes: readonly Outcome[]): void {
    this.#outcomes = outcomes;
    const initial = (): Progress => ({ firstSeenAt: this.#clock.now(), isBusy: false });
    this.#progress = new Map(
      outcomes.map(({ service: { uid } }) => [uid, this.#progress.get(uid) ?? initial()]),
    );
    for (const { service, skipped } of outcomes) {
      const progress = this.#progress.get(service.uid);
      if (progress === undefined) continue;
      progress.awaitsOutcome = false;
      if (skipped !== undefined) progress.skipped = skipped;
    }
    this.flush();
  }

  get serviceCount(): number {
    return this.#outcomes.filter(({ service }) => service.isManaged).length;
  }

  /** Returns the other load balancer of each Service that is known to be left to one. */
  otherBalancers(): LeftTo[] {
    return this.#outcomes.flatMap(({ service: { leftTo } }) =>
      leftTo?.problem?.reason === 'OtherLoadBalancer' ? leftTo : [],
    );
  }

  /**
   * Whether Holdfast has replaced another controller's address in this Service's status, and the
   * Service has changed since.
   */
  wasRestored({ uid, resourceVersion }: Service): boolean {
    return (this.#progress.get(uid)?.restoredVersion ?? resourceVersion) !== resourceVersion;
  }

  problems(): ServiceProblem[] {
    return this.#outcomes.flatMap(
      ({ service: { key: service, uid }, problem }): ServiceProblem[] => {
        const { conflict, failure } = this.#progress.get(uid) ?? {};
        if (conflict) return [{ service, reason: 'StatusConflict', message: conflict }];
        if (problem !== null) return [{ service, ...problem }];
        const message = failure?.message;
        return message === undefined ? [] : [{ service, reason: 'UpdateFailed', message }];
      },
    );
  }

  /** Starts the writes that are due, addresses first. A failure delays only its own Service. */
  flush(): void {
    const now = this.#clock.now();
    for (const isLastPass of [false, true]) {
      for (const outcome of this.#outcomes) {
        if (this.#running >= CONCURRENCY) return;
        const progress = this.#progress.get(outcome.service.uid);
        if (progress === undefined || progress.isBusy) continue;
        if (progress.failure !== undefined && now < progress.failure.at + RETRY_MS) continue;
        const isCurrent = progress.outdatedVersion !== outcome.service.resourceVersion;
        const write = isLastPass
          ? (this.#reportProblem(outcome, progress, now) ??
            (isCurrent ? this.#updateConditions(outcome, progress, now) : null) ??
            this.#reportAnnotation(outcome.service, progress))
          : isCurrent && this.#updateStatus(outcome, progress, now);
        if (write) void this.#track(write, progress);
        else if (isLastPass) progress.failure = undefined;
      }
    }
  }

  #reportProblem(outcome: Outcome, progress: Progress, now: Millis): Promise<void> | null {
    const { service } = outcome;
    const { conflict } = progress;
    const problem = conflict ? { reason: 'StatusConflict', message: conflict } : outcome.problem;
    if (problem === null) {
      progress.warning = undefined;
      return null;
    }
    const { reason, message } = problem;
    if (progress.warning?.message === message && now < progress.warning.at + REPEAT_WARNING_MS)
      return null;
    const type = ['DhcpPending', 'OtherLoadBalancer'].includes(reason) ? 'Normal' : 'Warning';
    return this.#event(service, type, reason, message).then(() => {
      progress.warning = { message, at: now };
    });
  }

  #reportAnnotation(service: Service, progress: Progress): Promise<void> | null {
    const { unreadAnnotations: unread, name, uid } = service;
    const { reportedAnnotations: reported = [] } = progress;
    const annotation = unread?.find((it) => !reported.includes(it));
    if (unread === undefined || annotation === undefined) return null;
    // The Event's name is derived from the Service and the annotation. If the next leader sends the
    // same warning, the API server thus rejects it as a duplicate.
    const metadata = { name: `${name}.${hashOf(uid + annotation).toString(16)}` };
    return this.#event(service, 'Warning', 'UnknownAnnotation', unreadWarning(annotation), metadata)
      .catch((error: unknown) => {
        if (!(error instanceof ApiError && error.status === 409)) throw error;
      })
      .then(() => {
        progress.reportedAnnotations = unread.filter(
          (it) => it === annotation || reported.includes(it),
        );
      });
  }

  /**
   * The conditions are written only after the addresses, so that a client that waits for a
   * condition then finds the addresses in the status.
   */
  #updateConditions(outcome: Outcome, progress: Progress, now: Millis): Promise<void> | null {
    const { service, addresses, conditions: wanted } = outcome;
    const { resourceVersion, conditions: actual = [] } = service;
    if (wanted === undefined || progress.conflict !== undefined) return null;
    if (service.isOtherClass && progress.isDisowned) return null;
    if (service.isManaged && wanted.length > 0 && addresses.join() !== service.ingress.join())
      return null;
    const isNew = actual.length === 0 && now < progress.firstSeenAt + NEW_SERVICE_MS;
    const conditions = conditionChanges(actual, wanted, this.#clock.wallNow());
    if (conditions.length === 0 || (isNew && wanted.some(isTransient))) return null;
    const patch = { metadata: { resourceVersion }, status: { conditions } };
    return this.#patch(service, progress, 'STRATEGIC-PATCH', patch).then((isWritten) => {
      if (isWritten && service.isOtherClass) progress.isDisowned = true;
    });
  }

  #updateStatus(outcome: Outcome, progress: Progress, now: Millis): Promise<void> | null {
    const { service, addresses, isParked = false } = outcome;
    if (service.keepsStatus || progress.awaitsOutcome) return null;
    const { written } = progress;
    const isOwn = service.wroteIngress && (service.isManaged || service.isIgnored);
    const mayWrite = addresses.length > 0 || isOwn;
    const isProxied = service.isProxied === true && !isParked;
    if (!mayWrite || (addresses.join() === service.ingress.join() && !isProxied)) {
      if (written !== undefined && now >= written.at + SETTLED_MS) {
        progress.written = { ...written, repeats: 0 };
        progress.conflict = undefined;
      }
      return addresses.length === 0 ? null : this.#updateOwnership(outcome, progress);
    }
    const repeats = written?.addresses === addresses.join() ? written.repeats + 1 : 0;
    if (written !== undefined && repeats > 1) {
      const { name = service.otherWriter, remedy = 'disable that load balancer' } =
        service.competitor ?? {};
      progress.conflict ??=
        `${name ?? 'another controller'} keeps overwriting its address; ${remedy}, or use ` +
        "`holdfast kubernetes set --class-only` (the chart's services.classOnly)";
      const backoffMs = Math.min(FIRST_BACKOFF_MS * 2 ** (repeats - 2), MAX_BACKOFF_MS);
      if (now < written.at + backoffMs) return null;
    }
    return this.#writeStatus(outcome, progress, repeats);
  }

  /**
   * Keeps Holdfast's entry as a field manager of the Service's address up to date. Holdfast adds
   * the entry when it takes the address over from another load balancer, and treats the entry as
   * its permission to change the address. It removes the entry while another tool announces the
   * address (`isParked`). That way, Holdfast leaves the status alone after a migration has been
   * rolled back.
   */
  #updateOwnership({ service, isParked }: Outcome, progress: Progress): Promise<void> | null {
    const { namespace, name, resourceVersion, foreignEntries: ingress } = service;
    const isShared = service.wroteIngress && service.otherWriter !== undefined;
    if (isParked ? !isShared : ingress === undefined) return null;
    const object = {
      apiVersion: 'v1',
      kind: 'Service',
      metadata: { namespace, name, resourceVersion },
      ...(!isParked && { status: { loadBalancer: { ingress } } }),
    };
    return this.#patch(service, progress, 'APPLY', object).then(() => undefined);
  }

  /**
   * Patches the Service's status. Returns false if the Service has been changed or deleted
   * meanwhile.
   */
  async #patch(
    { namespace, name, resourceVersion }: Service,
    progress: Progress,
    method: keyof typeof managerQueries,
    body: object,
  ): Promise<boolean> {
    const path = `/api/v1/namespaces/${namespace}/services/${name}/status${managerQueries[method]}`;
    const isWritten = await this.#api.call(method, path, body).then(
      () => true,
      (error: unknown) => {
        if (error instanceof ApiError && [404, 409].includes(error.status)) return false;
        throw error;
      },
    );
    progress.outdatedVersion = resourceVersion;
    return isWritten;
  }

  async #track(write: Promise<void>, progress: Progress): Promise<void> {
    progress.isBusy = true;
    this.#running++;
    progress.failure = await write.then(
      () => undefined,
      (error: unknown) => ({ message: describeError(error), at: this.#clock.now() }),
    );
    progress.isBusy = false;
    this.#running--;
    this.flush();
  }

  async #writeStatus(
    { service, addresses }: Outcome,
    progress: Progress,
    repeats: number,
  ): Promise<void> {
    const { resourceVersion } = service;
    const ingress = addresses.length === 0 ? null : addresses.map((ip) => ({ ip }));
    // The resource version keeps a former leader from overwriting what its successor wrote.
    const patch = { metadata: { resourceVersion }, status: { loadBalancer: { ingress } } };
    if (!(await this.#patch(service, progress, 'PATCH', patch))) return;
    // Record this only after the write has succeeded. Until then, a newer version with the other
    // controller's address need not be a second overwrite. It may be an unrelated edit.
    if (service.foreignEntries !== undefined) {
      progress.restoredVersion = resourceVersion;
      progress.awaitsOutcome = true;
      this.#onRestored?.();
    }
    progress.written = { addresses: addresses.join(), at: this.#clock.now(), repeats };
    if (ingress === null || repeats > 0) return;
    const { skipped } = progress;
    progress.skipped = undefined;
    await this.#event(service, 'Normal', 'AddressAssigned', `assigned ${addresses.join(', ')}`);
    if (skipped !== undefined)
      await this.#event(service, 'Warning', 'AddressInUse', `${skipped}; remove it from the pool`);
  }

  async #event(
    service: Service,
    type: 'Normal' | 'Warning',
    reason: string,
    message: string,
    metadata: object = { generateName: `${service.name}-` },
  ): Promise<void> {
    const { namespace, name, uid } = service;
    const now = new Date(this.#clock.wallNow()).toISOString();
    await this.#api.call('POST', `/api/v1/namespaces/${namespace}/events`, {
      metadata,
      involvedObject: { apiVersion: 'v1', kind: 'Service', namespace, name, uid },
      source: { component: 'holdfast' },
      type,
      reason,
      message,
      count: 1,
      firstTimestamp: now,
      lastTimestamp: now,
    });
  }
}
