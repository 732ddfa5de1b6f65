/** Adds the migrated VIPs to a spec, and removes them. */

import { nowhere } from '../../base/interface-selector.ts';
import { applyEditBy } from '../../cli-common/spec-change.ts';
import type { Spec } from '../../cluster/spec/spec.ts';
import type { MigrationDeps } from './deps.ts';
import { parked, withRouting } from './kubernetes/pool-edits.ts';

/**
 * Adds the VIPs and frontends of `planned` to `spec`. They replace whatever `spec` already has for
 * those VIPs.
 * @param link null adds the VIPs and the routing settings as planned. To add the VIPs without
 *   announcing them yet, the caller passes a placeholder interface, which replaces the planned one.
 */
export function joined(spec: Spec, planned: Spec, link: string | null): Spec {
  const others = without(spec, new Set(planned.vips.map(({ address }) => address)));
  const names = new Set(others.frontends.map(({ name }) => name));
  return {
    ...(link === null ? withRouting(spec, planned) : spec),
    vips: [
      ...others.vips,
      ...planned.vips.map((vip) => (link === null ? vip : { ...parked(vip), interface: link })),
    ],
    frontends: [
      ...others.frontends,
      ...planned.frontends.map((frontend) =>
        names.has(frontend.name) ? { ...frontend, name: `old-${frontend.name}` } : frontend,
      ),
    ],
  };
}

/**
 * Puts VIPs back after a failed rollback. They get the placeholder interface first, as in a
 * migration, because the leader refuses any other new VIP that some host answers for.
 */
export async function putBack(agent: MigrationDeps['agent'], former: Spec): Promise<void> {
  for (const link of [nowhere, null])
    await applyEditBy(agent, { yes: true }, (spec) => joined(spec, former, link));
}

export function without(spec: Spec, vips: ReadonlySet<string>): Spec {
  return {
    ...spec,
    vips: spec.vips.filter(({ address }) => !vips.has(address)),
    frontends: spec.frontends.filter(({ vip }) => !vips.has(vip)),
  };
}

/** The part of `spec` that {@link without} removes. */
export function only(spec: Spec, vips: ReadonlySet<string>): Spec {
  return {
    ...spec,
    vips: spec.vips.filter(({ address }) => vips.has(address)),
    frontends: spec.frontends.filter(({ vip }) => vips.has(vip)),
  };
}
