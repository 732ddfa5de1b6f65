/** A Kubernetes API server in memory: lists, watches that lag, and the controller's patches. */
import type { KubernetesObject } from '@kubernetes/client-node';
import { type Clock, type Millis, sleep } from '../../../src/base/clock.ts';
import { type Api, ApiError, type Method } from '../../../src/services/controller/client.ts';
import type { World } from '../world.ts';

const CALL_MS: Millis = 2;
const TIMEOUT_MS: Millis = 3_000;
/** The same as in ../process.ts. */
const WALL_EPOCH_MS = 1_700_000_000_000;

export interface Condition {
  readonly type: string;
  readonly status?: string;
  readonly reason?: string;
  readonly message?: string;
  readonly $patch?: 'delete';
}

export interface Stored extends KubernetesObject {
  readonly spec?: object;
  readonly status?: {
    readonly conditions?: readonly Condition[];
    readonly loadBalancer?: { readonly ingress?: readonly { readonly ip: string }[] | null };
  };
}

interface WatchEvent {
  readonly type: 'MODIFIED' | 'DELETED';
  readonly object: Stored;
  readonly at: Millis;
}

class Collection {
  /** By `namespace/name`, or by name if the kind has no namespace. */
  readonly objects = new Map<string, Stored>();
  /** An object's resource version is the length of this list after its last event. */
  readonly events: WatchEvent[] = [];
  readonly waiting: (() => void)[] = [];
}

export class ApiServer {
  /** How many writes the controllers have made, Events included. */
  writes = 0;
  /** Called when a controller marks a pod as not ready. */
  onPodMarked: (name: string) => void = () => undefined;
  readonly #world: World;
  readonly #lagMs: Millis;
  readonly #collections = new Map<string, Collection>();
  #uids = 0;

  constructor(world: World, lagMs: Millis) {
    this.#world = world;
    this.#lagMs = lagMs;
  }

  /** @param plural as in the path of the kind, such as `services` */
  objects(plural: string): ReadonlyMap<string, Stored> {
    return this.#collection(plural).objects;
  }

  /** Creates the object, or replaces the given fields of it. */
  apply(plural: string, key: string, fields: Stored): void {
    const old = this.objects(plural).get(key);
    const [name = '', namespace] = key.split('/').reverse();
    const created = new Date(WALL_EPOCH_MS + Math.floor(this.#world.now / 1_000) * 1_000);
    const identity = old?.metadata ?? {
      name,
      ...(namespace && { namespace }),
      uid: `uid-${++this.#uids}`,
      creationTimestamp: created.toISOString() as unknown as Date,
    };
    const generation = (identity.generation ?? 0) + Number(fields.spec !== undefined);
    const metadata = { ...identity, ...fields.metadata, generation };
    this.#record(plural, key, 'MODIFIED', { ...old, ...fields, metadata });
  }

  delete(plural: string, key: string): void {
    const old = this.objects(plural).get(key);
    if (old !== undefined) this.#record(plural, key, 'DELETED', old);
  }

  /** A client, whose replies arrive on `clock`. */
  connect(clock: Clock, isReachable: () => boolean): Api & { close(): void } {
    let isClosed = false;
    const travel = async (delayMs: Millis): Promise<void> => {
      await sleep(clock, delayMs);
      if (isClosed) throw new Error('the client is closed');
      if (isReachable()) return;
      await sleep(clock, TIMEOUT_MS);
      throw new Error('the request timed out');
    };
    const world = this.#world;
    const collectionAt = (path: string): Collection => this.#collection(pluralOf(path));
    const lagOf = (path: string): Millis => this.#lagMs * world.random(`lag ${path}`)();
    return {
      call: async <T>(method: Method, path: string, body?: object): Promise<T> => {
        await travel(CALL_MS);
        return this.#handle(method, path.split('?')[0] ?? '', body) as T;
      },
      async *watch<T>(path: string, query: Readonly<Record<string, string>>): AsyncIterable<T> {
        const [{ events, waiting }, lagMs] = [collectionAt(path), lagOf(path)];
        for (let next = Number(query.resourceVersion); ; next++) {
          if (next === events.length)
            await new Promise<void>((resolve) => waiting.push(() => clock.after(0, resolve)));
          await travel((events[next]?.at ?? 0) + lagMs - world.now);
          yield events[next] as T;
        }
      },
      close() {
        isClosed = true;
      },
    };
  }

  #handle(method: Method, path: string, body: Stored = {}): unknown {
    if (method === 'GET') {
      const { objects, events } = this.#collection(pluralOf(path));
      return { items: [...objects.values()], metadata: { resourceVersion: `${events.length}` } };
    }
    if (path.endsWith('/token')) return { status: { token: 'token' } };
    this.writes++;
    if (path.endsWith('/events')) return {};
    const [, namespace, plural = '', name = ''] =
      /(?:namespaces\/([^/]+)\/)?([^/]+)\/([^/]+)\/status$/.exec(path) ?? [];
    if (plural === 'pods') this.onPodMarked(name);
    else this.#patchStatus(method, plural, namespace ? `${namespace}/${name}` : name, body);
    return {};
  }

  #patchStatus(method: Method, plural: string, key: string, { metadata, status }: Stored): void {
    const old = this.objects(plural).get(key);
    if (old === undefined) throw new ApiError(404, 'not found');
    if (old.metadata?.resourceVersion !== metadata?.resourceVersion)
      throw new ApiError(409, 'the object has been modified');
    this.#world.note('API', `${key}: ${JSON.stringify(status)}`);
    const merged = { ...old.status, ...status };
    if (method === 'STRATEGIC-PATCH')
      merged.conditions = mergeByType(old.status?.conditions ?? [], status?.conditions ?? []);
    // A field manager has an entry only for as long as it owns a field.
    const owner = { manager: 'holdfast', subresource: 'status' };
    const managedFields = merged.loadBalancer?.ingress ? [owner] : [];
    const fields = Object.entries(merged).filter(([, value]) => value !== null);
    this.apply(plural, key, { metadata: { managedFields }, status: Object.fromEntries(fields) });
  }

  #record(plural: string, key: string, type: WatchEvent['type'], fields: Stored): void {
    const { objects, events, waiting } = this.#collection(plural);
    const metadata = { ...fields.metadata, resourceVersion: `${events.length + 1}` };
    const object = { ...fields, metadata };
    if (type === 'DELETED') objects.delete(key);
    else objects.set(key, object);
    events.push({ type, object, at: this.#world.now });
    for (const wake of waiting.splice(0)) wake();
  }

  #collection(plural: string): Collection {
    const collection = this.#collections.get(plural) ?? new Collection();
    this.#collections.set(plural, collection);
    return collection;
  }
}

function pluralOf(path: string): string {
  return path.slice(path.lastIndexOf('/') + 1);
}

function mergeByType(old: readonly Condition[], patch: readonly Condition[]): Condition[] {
  const byType = new Map(old.map((it) => [it.type, it]));
  for (const it of patch) {
    if (it.$patch === 'delete') byType.delete(it.type);
    else byType.set(it.type, { ...byType.get(it.type), ...it });
  }
  return [...byType.values()];
}
