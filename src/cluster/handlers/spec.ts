/** Reads the spec, and replaces it after all checks. */

import { errorCode, OperatingError } from '../../base/errors.ts';
import { inSlices } from '../../base/slices.ts';
import type { ApplySpecRequest, ApplySpecResult, SpecDocument } from '../operations.ts';
import { checkOwners, checkSpecRevision, checkUntranslated } from '../requests.ts';
import { frontendCache } from '../spec/codec.ts';
import { diffingSpecs, needsConfirmation } from '../spec/diff.ts';
import { buildingDocument } from '../spec/document.ts';
import { countBackends } from '../spec/frontend-options.ts';
import { sessionRestartWarnings } from '../spec/graceful-restart.ts';
import { resourcesOf, withoutResources, withResources } from '../spec/ownership.ts';
import { isLargeDocument, parsingSpec } from '../spec/parse.ts';
import type { Spec } from '../spec/spec.ts';
import { memberAddressProblem, vipProblem } from '../spec/vip-address.ts';
import { findVip } from '../spec/vip-index.ts';
import type { ControlPorts } from './ports.ts';
import { knownState, leaderElsewhere, requireLeader, stateOf } from './preconditions.ts';

/** How often an apply without a revision is retried after a concurrent change. */
const APPLY_ATTEMPTS = 3;

export async function getSpec(
  ports: ControlPorts,
  options: { readonly local: boolean },
): Promise<SpecDocument> {
  if (!options.local) {
    const leader = await leaderElsewhere(ports);
    if (leader !== null) return leader.getSpec(options);
    await ports.node.confirmRead();
  }
  const { clusterName, spec, specRevision: revision } = knownState(ports);
  return inSlices(ports.clock, buildingDocument({ clusterName, revision, spec }));
}

export async function applySpec(
  ports: ControlPorts,
  request: ApplySpecRequest,
): Promise<ApplySpecResult> {
  const vipProblem = (address: string) => newVipProblem(ports, address);
  const formerBackends = countBackends(stateOf(ports).spec.frontends);
  const options = { ...ports, vipProblem, formerBackends };
  if (isLargeDocument(request.document)) await ports.expectLargeSpec?.();
  const parsed = await inSlices(ports.clock, parsingSpec(request.document, options));
  await refuseUsedVips(ports, parsed.spec);
  // Parsing and probing take several turns of the event loop, and the leader may have changed
  // meanwhile.
  requireLeader(ports);
  for (let attempt = 1; ; attempt++) {
    const state = stateOf(ports);
    checkSpecRevision(state, parsed);
    checkUntranslated(state, parsed.spec);
    checkOwners(state, parsed.spec);
    const before = withoutResources(state.spec);
    const changes = await inSlices(ports.clock, diffingSpecs(before, parsed.spec));
    const after = withResources(parsed.spec, resourcesOf(state.spec));
    const warnings = sessionRestartWarnings(state.spec, after);
    const outcome = {
      changed: changes.length > 0,
      changes,
      ...(warnings.length > 0 && { warnings }),
    };
    if (changes.length === 0 || request.dryRun) return { revision: state.specRevision, ...outcome };
    if (!request.yes) refuseUnconfirmed(needsConfirmation(before, parsed.spec));
    await inSlices(ports.clock, frontendCache.prepare(parsed.spec.frontends));
    try {
      // `expectedRevision` makes the command fail if the spec has changed since the checks above,
      // because they hold only for the revision that they have seen.
      const { index } = await ports.node.propose({
        type: 'set-spec',
        spec: parsed.spec,
        expectedRevision: state.specRevision,
      });
      return { revision: index, ...outcome };
    } catch (error) {
      const overtaken = errorCode(error) === 'stale-revision' && parsed.revision === null;
      if (!overtaken || attempt >= APPLY_ATTEMPTS) throw error;
    }
  }
}

/**
 * Why `address` cannot be added as a VIP; null if it can. A VIP that is already in the spec is not
 * checked, because a problem with it would otherwise block every other change of the spec.
 */
function newVipProblem(ports: ControlPorts, address: string): string | null {
  const { members, spec } = stateOf(ports);
  if (findVip(spec.vips, address) !== undefined) return null;
  return (
    vipProblem(address) ??
    memberAddressProblem(address, members) ??
    ports.vipProblem?.(address) ??
    null
  );
}

/** Refuses a new VIP that a device already uses, because its claim would cut that device off. */
async function refuseUsedVips(ports: ControlPorts, { vips }: Spec): Promise<void> {
  const before = stateOf(ports).spec.vips;
  const added = vips.filter(({ address }) => findVip(before, address) === undefined);
  const [used] = (await ports.findUsed?.(added)) ?? [];
  if (used === undefined) return;
  throw new OperatingError({
    code: 'vip-in-use',
    message: `the VIP ${used.address} answers already, from ${used.mac}; nothing was changed`,
    hint: 'choose a free address, or first remove this one from the device with that MAC address',
  });
}

function refuseUnconfirmed(reasons: readonly string[]): void {
  if (reasons.length === 0) return;
  throw new OperatingError({
    code: 'needs-confirmation',
    message: `${reasons.join('; ')}; nothing was changed`,
    hint: 'repeat it with --yes to confirm',
  });
}
