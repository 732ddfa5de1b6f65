/** Lists the changes that turn the replicated state into the desired one, in a safe order. Pure. */

import { isDeepStrictEqual } from 'node:util';
import type { Discovery } from '../../cluster/state/kubernetes.ts';
import type { Allocation } from '../../cluster/state/services.ts';
import type { AddressMemory } from './address-memory.ts';
import type { Change, ControllerConfig, LanView } from './protocol.ts';

/**
 * Limits on the size of one change. The agent handles each change without a break, on the thread
 * that renews the lease, so a large change would delay the renewal.
 */
const BATCH_CHARS = 16 * 1024;
const BATCH_ITEMS = 256;

const empty = { type: 'set-allocations', put: [], remove: [], excludedIds: null } as const;

/** The state that the controller wants. A field that is undefined stays as it is. */
export interface Desired
  extends Pick<
    ControllerConfig,
    'memberNodes' | 'excludedIds' | 'nodeIds' | 'notReadyIds' | 'findings'
  > {
  readonly allocations: ReadonlyMap<string, Allocation>;
  readonly former: ReturnType<AddressMemory['changes']> | undefined;
  readonly kubelets: NonNullable<ControllerConfig['deadNodes']>['kubelets'] | undefined;
  readonly discovery: Discovery;
  readonly requests: NonNullable<LanView['requests']> | undefined;
}

export function* changesTo(
  desired: Desired,
  config: ControllerConfig,
  allocations: ReadonlyMap<string, Allocation>,
): Generator<Change> {
  const { memberNodes, excludedIds, nodeIds, notReadyIds } = desired;
  if (differs(memberNodes, config.memberNodes)) yield { type: 'member-nodes', memberNodes };
  if (differs([excludedIds, nodeIds], [config.excludedIds, config.nodeIds]))
    yield { ...empty, excludedIds, nodeIds };
  if (differs(notReadyIds, config.notReadyIds)) yield { ...empty, notReadyIds };

  yield* allocationChanges(desired, allocations);

  const { findings, kubelets, discovery, requests } = desired;
  const { apiServers, nonMemberNodes, peerHosts } = config.connection;
  if (differs(findings, config.findings)) yield { ...empty, findings };
  if (differs(kubelets, config.deadNodes?.kubelets)) yield { type: 'kubelets', kubelets };
  if (differs(discovery, { apiServers, nonMemberNodes, ...(peerHosts && { peerHosts }) }))
    yield { type: 'discovery', discovery };
  if (differs(requests, config.lan?.requests)) yield { type: 'lan-requests', requests };
}

/**
 * The order keeps a Service's address from being forgotten if the changes stop halfway. An address
 * is recorded as a former address before it is freed, and that record is removed only after the
 * address is allocated again.
 */
function* allocationChanges(
  { allocations, former }: Desired,
  current: ReadonlyMap<string, Allocation>,
): Generator<Change> {
  for (const put of batches(former?.put)) yield { ...empty, former: { put, remove: [] } };
  const freed = [...current.keys()].filter((address) => !allocations.has(address));
  for (const remove of batches(freed)) yield { ...empty, remove };
  const changed = [...allocations.values()].filter((it) => differs(it, current.get(it.address)));
  for (const put of batchesBySize(changed)) yield { ...empty, put };
  for (const remove of batches(former?.remove)) yield { ...empty, former: { put: [], remove } };
}

function differs<T>(desired: T | undefined, current: unknown): desired is T {
  return desired !== undefined && !isDeepStrictEqual(desired, current);
}

function* batches<T>(items: readonly T[] = []): Generator<readonly T[]> {
  for (let at = 0; at < items.length; at += BATCH_ITEMS) yield items.slice(at, at + BATCH_ITEMS);
}

function* batchesBySize<T>(items: readonly T[]): Generator<readonly T[]> {
  for (let at = 0; at < items.length; ) {
    const from = at;
    for (let chars = 0; at < items.length && chars < BATCH_CHARS; at++)
      chars += JSON.stringify(items[at]).length;
    yield items.slice(from, at);
  }
}
