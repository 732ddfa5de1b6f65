/** Validates requests before anything is proposed. */
import { OperatingError } from '../base/errors.ts';
import { hostOf } from './assign.ts';
import type { CreateTokenRequest, SelfReport } from './operations.ts';
import { mayCall, roleOf } from './permissions.ts';
import { formatDuration } from './spec/duration.ts';
import { ownerConflict, ownerRefusal, resourcesOf, withResources } from './spec/ownership.ts';
import type { ParsedDocument } from './spec/parse.ts';
import type { Spec } from './spec/spec.ts';
import {
  type ClusterState,
  clusterFormatVersion,
  type Member,
  memberById,
  OLDEST_WRITTEN_FORMAT,
} from './state/state.ts';
import { tokenUse } from './state/tokens.ts';

const YEAR_MS = 366 * 24 * 3600 * 1000;
export const tokenTtlMs = { low: 1_000, high: YEAR_MS } as const;
/**
 * The lifetimes allowed for the token of `holdfast local`. They reach so far because a host uses
 * that token for as long as the host exists.
 */
export const localTokenTtlMs = { low: 1_000, high: 10 * YEAR_MS } as const;
const MAX_TOKEN_USES = 1000;
const MAX_DESCRIPTION_CHARS = 200;
const MAX_MACS = 64;

export const versionPattern = /^[ -~]{0,64}$/;
const macPattern = /^[0-9a-f]{2}(?::[0-9a-f]{2}){5}$/;
const expiryPattern = /^(?:\d{4}-\d\d-\d\dT[\d:.]{8,12}Z)?$/;

/**
 * Checks that what a member reports about itself is within bounds. The address is not checked here.
 *
 * @throws OperatingError `bad-request`, `version-too-old`
 */
export function checkReport(state: ClusterState, report: SelfReport): void {
  const { version, formatVersion, certExpires, macs, poolMacs = [] } = report;
  const areMacs =
    macs.length <= MAX_MACS &&
    macs.every((mac) => macPattern.test(mac)) &&
    poolMacs.length <= macs.length &&
    poolMacs.every((mac) => macs.includes(mac));
  if (!areMacs || !versionPattern.test(version) || !expiryPattern.test(certExpires)) {
    throw badRequest("the member's version, certificate expiry or MAC addresses are malformed");
  }
  // The cluster's state format is the lowest that any member reports. Lowering it restricts the
  // commands that the leader may propose. So a member may report a format below the cluster's only
  // if its role allows it to change the cluster anyway.
  const member = memberById(state, report.nodeId);
  const mayLower = member !== undefined && mayCall(roleOf(member), 'change');
  checkVersion(formatVersion, mayLower ? OLDEST_WRITTEN_FORMAT : clusterFormatVersion(state));
}

/** @throws OperatingError `version-too-old` */
export function checkVersion(found: number, needed: number): void {
  if (found >= needed) return;
  throw new OperatingError({
    code: 'version-too-old',
    message: `the cluster uses format ${needed}; this version supports ${found}`,
    hint: 'install the version that the members run',
  });
}

/** @throws OperatingError `bad-request` */
export function checkTokenRequest(request: CreateTokenRequest): void {
  const { ttlMs, uses, description, token } = request;
  const { low, high } = tokenUse(token ?? '') === 'local' ? localTokenTtlMs : tokenTtlMs;
  if (!(ttlMs >= low && ttlMs <= high)) {
    throw badRequest(`a token lives ${formatDuration(low)} to ${formatDuration(high)}`);
  }
  if (uses !== null && !(Number.isInteger(uses) && uses >= 1 && uses <= MAX_TOKEN_USES)) {
    throw badRequest(`a token allows 1 to ${MAX_TOKEN_USES} joins`);
  }
  if (description.length > MAX_DESCRIPTION_CHARS) {
    throw badRequest(`a description has at most ${MAX_DESCRIPTION_CHARS} characters`);
  }
}

/**
 * Refuses a document for another cluster, or for an outdated revision of the spec.
 *
 * @throws OperatingError `wrong-cluster`, `stale-revision`
 */
export function checkSpecRevision(state: ClusterState, parsed: ParsedDocument): void {
  if (parsed.clusterName !== null && parsed.clusterName !== state.clusterName) {
    throw new OperatingError({
      code: 'wrong-cluster',
      message: `the document is for ${parsed.clusterName}, but this is ${state.clusterName}`,
      hint: 'correct metadata.name, or apply it to the other cluster; nothing was changed',
    });
  }
  if (parsed.revision === null || parsed.revision === state.specRevision) return;
  throw new OperatingError({
    code: 'stale-revision',
    message: `the spec is at revision ${state.specRevision}, not ${parsed.revision}`,
    hint: 'read it again with `holdfast get spec` and repeat the change',
  });
}

/**
 * Refuses a backend that is a member and has the mode `direct` or `tunnel`. These modes do not
 * translate the destination address, so the backend must have the VIP on an interface. A member
 * that had it would be a second holder.
 *
 * @throws OperatingError `member-untranslated`
 */
export function checkUntranslated(
  { members }: { readonly members: readonly Pick<Member, 'name' | 'address'>[] },
  { frontends }: Pick<Spec, 'frontends'>,
): void {
  for (const { name: frontend, backends } of frontends) {
    for (const { address, mode } of backends.static) {
      const member = members.find((each) => hostOf(each.address) === address);
      if (member === undefined || mode === 'masquerade') continue;
      throw new OperatingError({
        code: 'member-untranslated',
        message:
          `${frontend}: ${address} is the member ${member.name}, and a member cannot use ` +
          `mode ${mode}`,
        hint: 'omit its mode, or use it as a member backend; nothing was changed',
      });
    }
  }
}

/**
 * @throws OperatingError `owned-by-kubernetes` if the spec collides with an AddressPool or a
 *   BGPPeer
 */
export function checkOwners(state: ClusterState, spec: Spec): void {
  const conflict = ownerConflict(withResources(spec, resourcesOf(state.spec)));
  if (conflict !== null) throw new OperatingError(ownerRefusal(conflict));
}

export function badRequest(message: string): OperatingError {
  return new OperatingError({
    code: 'bad-request',
    message,
    hint: 'nothing was changed; correct it and try again',
  });
}
