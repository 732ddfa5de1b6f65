/** What `migrate rollback` and `migrate finish` do in Kubernetes. */

import { describeError } from '../../../base/errors.ts';
import { applyEditBy } from '../../../cli-common/spec-change.ts';
import type { SpecEdit } from '../../../cli-common/spec-edit.ts';
import type { MigrationRecord } from '../../record.ts';
import { type MigrationDeps, refusal } from '../deps.ts';
import { ClusterApi } from './api.ts';
import { checkOwner } from './owner.ts';
import { parked, withoutIdleRouting, withoutPools, withPools } from './pool-edits.ts';
import { currentSpec, servesPools, waitForSilence } from './service-takeover.ts';
import { deleteWorkloads, setSuspended } from './workloads.ts';

/**
 * Hands the Services back to the load balancer that Holdfast has replaced. If `restart` fails to
 * start that load balancer, Holdfast serves them again.
 */
export async function returnToKubernetes(
  deps: MigrationDeps,
  { kubernetes, vips: migrated }: MigrationRecord,
  restart: () => Promise<void>,
): Promise<void> {
  if (kubernetes === undefined) return restart();
  const { agent, clock, printLine } = deps;
  const { workloads, pools: names, isRouted, wasConnected } = kubernetes;
  const edit = (change: SpecEdit): Promise<unknown> => applyEditBy(agent, { yes: true }, change);
  const api = await ClusterApi.open(clock, kubernetes.kubeconfig);
  if (workloads.length > 0) await checkOwner(deps, api, kubernetes.kubeconfig);
  const { pools: all = [], vips: held } = await currentSpec(deps);
  const open = held.filter(({ services }) => services !== undefined);
  const pools = all.filter(({ name }) => names.includes(name));
  const wasServing = pools.length > 0 && (await servesPools(deps, kubernetes));
  if (pools.length > 0) {
    printLine('releasing the Services …');
    await edit((spec) => withPools(spec, pools.map(parked)));
  }
  try {
    await setSuspended(deps, api, workloads, false);
    await restart();
  } catch (error) {
    if (!wasServing) throw error;
    printLine('Holdfast keeps the Services …');
    await setSuspended(deps, api, workloads, true).catch((cause: unknown) =>
      printLine(`warning: ${describeError(cause)}`),
    );
    const { services } = await agent.status({ linearizable: false, allServices: true });
    const vips = services?.vips.filter(({ pool }) => names.includes(pool)) ?? [];
    await waitForSilence(
      deps,
      vips.map(({ address }) => address),
      pools,
      60_000,
    );
    await edit((spec) => withPools(spec, pools));
    throw error;
  }
  // Disconnect from Kubernetes before removing the pools, because a running controller without
  // pools would clear the addresses that it has assigned to the Services.
  const isInUse = pools.length < all.length;
  const hadServices = pools.length > 0 || open.some(({ address }) => migrated.includes(address));
  if (hadServices && !isInUse && !wasConnected) await agent.disconnectKubernetes();
  if (pools.length > 0) await edit((spec) => withoutPools(spec, names));
  if (isRouted) await edit(withoutIdleRouting);
}

export async function finishInKubernetes(
  deps: MigrationDeps,
  { kubernetes }: MigrationRecord,
): Promise<void> {
  if (kubernetes === undefined) return;
  const { workloads, kubeconfig } = kubernetes;
  if (!(await servesPools(deps, kubernetes)))
    throw refusal(
      'the old tool still serves the Services',
      'run `holdfast migrate run` on every host first',
    );
  if (workloads.length === 0) return;
  const api = await ClusterApi.open(deps.clock, kubeconfig);
  await checkOwner(deps, api, kubeconfig);
  await deleteWorkloads(deps, api, workloads);
}
