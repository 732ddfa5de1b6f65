/** Mirrors one kind of object by list and watch, keeping only a summary of each. */

import { isDeepStrictEqual } from 'node:util';
import type { KubernetesObject } from '@kubernetes/client-node';
import { type Clock, sleep } from '../../base/clock.ts';
import { type Api, ApiError } from './client.ts';
import { pages } from './pages.ts';
import { isThrottled, MAX_ATTEMPTS } from './throttled-api.ts';

const REWATCH_MS = 100;

export interface Resource<Raw, Summary> {
  readonly path: string;
  readonly query?: Readonly<Record<string, string>>;
  /** Shortens an object in place, before anything else sees it. */
  readonly trim?: (object: Raw) => void;
  /** Null for an object that is of no interest. */
  readonly summarize: (object: Raw) => Summary | null;
  /**
   * Called for every object, even one for which `summarize` returns null. `object` is null if it
   * was deleted.
   */
  readonly onObject?: (uid: string, object: Raw | null) => void;
}

interface WatchEvent<Raw> {
  readonly type: 'ADDED' | 'MODIFIED' | 'DELETED' | 'BOOKMARK' | 'ERROR';
  /** The object that changed. If the event's type is ERROR, this is a Kubernetes Status instead. */
  readonly object: Raw & {
    readonly message?: string;
    readonly code?: number;
    readonly details?: { readonly retryAfterSeconds?: number };
  };
}

export interface Mirror<Summary> {
  /** By UID. */
  readonly items: ReadonlyMap<string, Summary>;
  /**
   * Keeps `items` current until the watch fails. Aborting `end` stops it too, but not at once: it
   * stops when the server next ends the watch.
   */
  follow(clock: Clock, onChange: () => void, end?: AbortSignal): Promise<never>;
}

/**
 * Lists the objects, and resolves only once the list is complete and consistent. With a partial
 * list, a Service that is missing would count as deleted, and lose its address.
 */
export async function mirror<Raw extends KubernetesObject, Summary>(
  api: Api,
  { path, query, trim, summarize, onObject }: Resource<Raw, Summary>,
): Promise<Mirror<Summary>> {
  const items = new Map<string, Summary>();
  const store = (object: Raw, isDeleted = false): boolean => {
    const uid = object.metadata?.uid ?? '';
    trim?.(object);
    onObject?.(uid, isDeleted ? null : object);
    const summary = isDeleted ? null : summarize(object);
    if (summary === null) return items.delete(uid);
    if (isDeepStrictEqual(items.get(uid), summary)) return false;
    items.set(uid, summary);
    return true;
  };
  let resourceVersion = '';
  const listed = pages<Raw>(
    (search, options) => api.call('GET', `${path}?${search}`, undefined, options),
    query,
  );
  for await (const page of listed) {
    if (!Array.isArray(page.items) || !page.metadata?.resourceVersion) {
      throw new Error(`the response for ${path} is not a list`);
    }
    for (const object of page.items) store(object);
    resourceVersion = page.metadata.resourceVersion;
  }

  async function watch(onChange: () => void): Promise<void> {
    const from = { ...query, resourceVersion, allowWatchBookmarks: 'true' };
    for await (const { type, object } of api.watch<WatchEvent<Raw>>(path, from)) {
      if (type === 'ERROR') {
        const message = `the watch of ${path} failed: ${object.message}`;
        if (object.code !== 429) throw new Error(message);
        throw new ApiError(object.code, message, object.details?.retryAfterSeconds);
      }
      resourceVersion = object.metadata?.resourceVersion ?? resourceVersion;
      if (type === 'BOOKMARK') continue;
      if (store(object, type === 'DELETED')) onChange();
    }
  }

  async function follow(clock: Clock, onChange: () => void, end?: AbortSignal): Promise<never> {
    for (let rejections = 0; ; ) {
      end?.throwIfAborted();
      try {
        await watch(onChange);
        rejections = 0;
        await sleep(clock, REWATCH_MS);
      } catch (error) {
        if (!isThrottled(error) || ++rejections === MAX_ATTEMPTS) throw error;
        await sleep(clock, error.retryAfterMs);
      }
    }
  }
  return { items, follow };
}
