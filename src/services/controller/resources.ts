/**
 * Copies AddressPools and BGPPeers into the replicated state, and writes their status. It acts only
 * on complete lists. So if the CRDs or a permission are missing, or the API is down, the pools and
 * peers that are in effect stay as they are.
 */

import type { KubernetesObject } from '@kubernetes/client-node';
import { type Clock, type Millis, sleep } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import { sameData } from '../../base/same-data.ts';
import { isEmpty, type Resources, resourcesOf } from '../../cluster/spec/ownership.ts';
import type { SecretReference } from '../../cluster/spec/routing.ts';
import type { ControllerFinding } from '../../cluster/state/controller-findings.ts';
import type { Allocation } from '../../cluster/state/services.ts';
import { type Kind, plurals, resourceGroup, resourcePath } from '../resources/kinds.ts';
import type { Plan, ResourceObject } from '../resources/plan.ts';
import { peerStatus, poolStatus, type ResourceStatus, stamped } from '../resources/status.ts';
import { type Api, ApiError } from './client.ts';
import type { Change, ControllerConfig } from './protocol.ts';
import { type Mirror, mirror } from './reflector.ts';
import { readPassword, type SecretResult, secretKey } from './secrets.ts';

const kinds: readonly Kind[] = ['AddressPool', 'BGPPeer'];
const PAUSE_MS: Millis = 100;
const RETRY_MS: Millis = 1_000;
const SECRET_POLL_MS: Millis = 5_000;
/** How often to check for CRDs that are not installed, and for a permission that is missing. */
const recheckMs: Readonly<Record<number, Millis>> = { 404: 10_000, 403: 60_000 };

export interface ResourceSyncDeps {
  readonly clock: Clock;
  readonly api: Api;
  readonly config: () => ControllerConfig;
  readonly allocations: ReadonlyMap<string, Allocation>;
  readonly commit: (change: Change) => Promise<void>;
  readonly isOpen: () => boolean;
  /** Called when `refused` may have changed. */
  readonly onPlan?: () => void;
}

interface Raw extends KubernetesObject {
  readonly spec?: Record<string, unknown>;
  readonly status?: ResourceStatus;
}

interface Summary extends ResourceObject {
  readonly generation: number;
  readonly resourceVersion: string;
  readonly status: ResourceStatus;
}

type Objects = Readonly<Record<'pools' | 'peers', readonly Summary[]>>;

/** Lasts for one session with an API server. */
export class ResourceSync {
  readonly #written = new WeakSet<Summary>();
  readonly #deps: ResourceSyncDeps;
  readonly #mirrors = new Map<Kind, Mirror<Summary>>();
  readonly #listErrors = new Map<Kind, string>();
  #secrets = new Map<string, SecretResult>();
  #secretsExpireAt: Millis = 0;
  #sentPasswords: Readonly<Record<string, string>> = {};
  #last: { readonly inputs: string; readonly plan: Plan } | null = null;
  #syncError: string | null = null;
  #changed = Promise.withResolvers<void>();

  constructor(deps: ResourceSyncDeps) {
    this.#deps = deps;
  }

  /**
   * The error to report, or null. A failure to list the resources is reported only if some of them
   * are in effect, because a cluster that uses none does not need their CRDs.
   */
  get error(): string | null {
    const [listError = null] = this.#listErrors.values();
    return this.#syncError ?? (isEmpty(this.#current()) ? null : listError);
  }

  /** The resources whose latest version is not in effect; undefined if that is not known. */
  refused(): ControllerFinding[] | undefined {
    if (this.#last === null) return this.#syncError === null ? [] : undefined;
    const { refusedPools, refusedPeers } = this.#last.plan;
    return Object.entries({ AddressPool: refusedPools, BGPPeer: refusedPeers }).flatMap(
      ([kind, refusals]) =>
        [...refusals].map(([name, { message }]) => ({ subject: `${kind} ${name}`, message })),
    );
  }

  wake(): void {
    this.#changed.resolve();
  }

  /**
   * Resolves after the first attempt to copy the resources into the replicated state. The allocator
   * must wait for that. If it ran before it knew the AddressPools, it would take away the addresses
   * that Services have from them.
   */
  async start(): Promise<void> {
    for (const kind of kinds) void this.#follow(kind, await this.#list(kind));
    await this.#attempt(() => this.#copy(this.#objects()));
    void this.#keepInSync();
  }

  /** Returns null on success, or else the time until the next attempt. */
  async #list(kind: Kind): Promise<Millis | null> {
    const { api } = this.#deps;
    try {
      this.#mirrors.set(kind, await mirror(api, { path: resourcePath(kind), summarize }));
      this.#listErrors.delete(kind);
      this.wake();
      return null;
    } catch (error) {
      const isMissing = error instanceof ApiError && error.status === 404;
      const why = isMissing ? missingDefinition(kind) : describeError(error);
      this.#listErrors.set(kind, `cannot list ${plurals[kind]}, so they stay as they are: ${why}`);
      return (error instanceof ApiError && recheckMs[error.status]) || RETRY_MS;
    }
  }

  async #follow(kind: Kind, firstDelayMs: Millis | null): Promise<void> {
    const { clock, isOpen } = this.#deps;
    for (let delayMs = firstDelayMs; isOpen(); delayMs = await this.#list(kind)) {
      // A failed watch is not reported here. If its cause persists, the next list reports it.
      const watch = delayMs === null ? this.#mirrors.get(kind) : undefined;
      await watch?.follow(clock, () => this.wake()).catch(() => undefined);
      await sleep(clock, delayMs ?? RETRY_MS);
      if (!isOpen()) return;
    }
  }

  async #keepInSync(): Promise<void> {
    const { clock, isOpen } = this.#deps;
    while (isOpen()) {
      this.#changed = Promise.withResolvers();
      await this.#attempt(async () => {
        const objects = this.#objects();
        const plan = await this.#copy(objects);
        if (plan !== null) await this.#publish(objects, plan);
      });
      const needsTimer = this.#syncError !== null || this.#secrets.size > 0;
      const timer = needsTimer ? clock.after(SECRET_POLL_MS, () => this.wake()) : null;
      await this.#changed.promise;
      timer?.cancel();
      await sleep(clock, PAUSE_MS);
    }
  }

  async #attempt(action: () => Promise<unknown>): Promise<void> {
    this.#syncError = await action().then(
      () => null,
      (error: unknown) => `cannot synchronize the resources: ${describeError(error)}`,
    );
  }

  #current(): Resources {
    const { pools, resources } = this.#deps.config();
    return resourcesOf({ pools, bgp: { peers: resources?.peers ?? [] } });
  }

  /**
   * Copies the current objects, so that the plan and the statuses written from it refer to the same
   * versions.
   */
  #objects(): Objects {
    const of = (kind: Kind): Summary[] => [...(this.#mirrors.get(kind)?.items.values() ?? [])];
    return { pools: of('AddressPool'), peers: of('BGPPeer') };
  }

  /** Commits what the resources ask for. Null if there is nothing to act on. */
  async #copy(objects: Objects): Promise<Plan | null> {
    const { config, commit, isOpen } = this.#deps;
    if (this.#mirrors.size < kinds.length) return null;
    const [pools = [], peers = []] = [objects.pools, objects.peers].map((list) =>
      list.map(({ name, created, spec }) => ({ name, created, spec })),
    );
    if (pools.length + peers.length === 0 && isEmpty(this.#current()) && this.#last === null)
      return null;
    // This module is loaded only once there are resources, because its schemas take memory.
    const { planResources, secretsOf } = await import('../resources/plan.ts');
    await this.#readSecrets(secretsOf(peers, this.#current().peers));
    const current = this.#current();
    const taken = {
      vips: config().vips,
      pools: config().pools.filter(({ owner }) => owner === undefined),
      peers: config().resources?.peers.filter(({ owner }) => owner === undefined) ?? [],
    };
    const { format } = config();
    const allocations = [...this.#deps.allocations.values()];
    const usedPools = [...new Set(allocations.map(({ pool }) => pool))].sort();
    const known = { pools, peers, current, taken, usedPools, format };
    const inputs = JSON.stringify([known, [...this.#secrets]]);
    if (this.#last?.inputs === inputs) return this.#last.plan;
    const secretProblem = (secret: SecretReference): string | null => {
      const result = this.#secrets.get(secretKey(secret));
      return result && 'problem' in result ? result.problem : null;
    };
    const plan = planResources({ ...known, secretProblem });
    const passwords = this.#passwordsOf(plan.resources);
    const isSame = sameData(unversioned(plan.resources), unversioned(current));
    if (!isOpen()) return null;
    if (!isSame || !sameData(passwords, this.#sentPasswords)) {
      await commit({ type: 'resources', ...plan.resources, passwords });
      this.#sentPasswords = passwords;
    }
    this.#last = { inputs, plan };
    this.#deps.onPlan?.();
    return plan;
  }

  async #readSecrets(references: readonly SecretReference[]): Promise<void> {
    const { api, clock } = this.#deps;
    const isFresh = clock.now() < this.#secretsExpireAt;
    const secrets = new Map<string, SecretResult>();
    for (const reference of references) {
      const key = secretKey(reference);
      const known = secrets.get(key) ?? (isFresh ? this.#secrets.get(key) : undefined);
      secrets.set(key, known ?? (await readPassword(api, reference)));
    }
    this.#secrets = secrets;
    if (!isFresh) this.#secretsExpireAt = clock.now() + SECRET_POLL_MS;
  }

  /** The passwords that could be read, by the peer's name. */
  #passwordsOf({ peers }: Resources): Record<string, string> {
    return Object.fromEntries(
      peers.flatMap(({ name, passwordSecret }) => {
        const result = passwordSecret && this.#secrets.get(secretKey(passwordSecret));
        return result && 'password' in result ? [[name, result.password]] : [];
      }),
    );
  }

  async #publish({ pools, peers }: Objects, plan: Plan): Promise<void> {
    const { resources, refusedPools, refusedPeers } = plan;
    const { allocations, config } = this.#deps;
    const used = Map.groupBy(allocations.values(), ({ pool }) => pool);
    for (const object of pools) {
      const { name } = object;
      const pool = resources.pools.find((each) => each.name === name && !each.deleted);
      const reserved = config().findings?.reserved.find((it) => it.pool === name)?.count;
      const status = poolStatus(pool, refusedPools.get(name), used.get(name) ?? [], reserved);
      await this.#write('AddressPool', object, status);
    }
    for (const object of peers) {
      const { name } = object;
      const isActive = resources.peers.some((each) => each.name === name);
      const sessions = config().resources?.sessions.find((each) => each.name === name);
      await this.#write('BGPPeer', object, peerStatus(isActive, refusedPeers.get(name), sessions));
    }
  }

  async #write(kind: Kind, object: Summary, wanted: ResourceStatus): Promise<void> {
    const { api, clock } = this.#deps;
    const now = new Date(clock.wallNow()).toISOString().replace(/\.\d+/, '');
    const status = stamped(wanted, object, now);
    // If the CRD has not been upgraded, the API server drops `observedGeneration` from the status
    // that we write. The status would then always seem outdated, and be written forever. So once it
    // has been written, treat a missing field as correct.
    const { observedGeneration = this.#written.has(object) ? object.generation : 0 } =
      object.status;
    if (sameData(status, { ...object.status, observedGeneration })) return;
    const fields = Object.entries(status).map(([key, value]) => [key, value ?? null]);
    // The resource version keeps a former leader from overwriting what its successor wrote.
    const metadata = { resourceVersion: object.resourceVersion };
    const patch = { metadata, status: Object.fromEntries(fields) };
    const path = `${resourcePath(kind)}/${object.name}/status`;
    await api.call('PATCH', path, patch).catch((error: unknown) => {
      if (!(error instanceof ApiError && [404, 409].includes(error.status))) throw error;
    });
    this.#written.add(object);
  }
}

function missingDefinition(kind: Kind): string {
  return (
    `the CRD ${plurals[kind]}.${resourceGroup} is missing; install it with ` +
    '`holdfast manifest crds | kubectl apply --server-side -f -`, ' +
    `then create your ${kind}s again`
  );
}

function summarize({ metadata = {}, spec = {}, status = {} }: Raw): Summary {
  const { name = '', generation = 0, resourceVersion = '', creationTimestamp } = metadata;
  return { name, created: String(creationTimestamp), spec, generation, resourceVersion, status };
}

/**
 * The resources without the version IDs of their passwords, for comparison. Only the agent assigns
 * those IDs, so a new plan lacks them.
 */
function unversioned({ pools, peers }: Resources): unknown {
  const withoutVersions = peers.map((peer) => ({
    ...peer,
    passwordSecret: peer.passwordSecret && secretKey(peer.passwordSecret),
  }));
  return [pools, withoutVersions];
}
