/**
 * The status conditions that show a Service's pool and holder. Holdfast uses conditions instead of
 * labels or annotations, because GitOps tools would report those as a deviation from the Service's
 * manifest. Pure.
 */

import { printable } from '../../base/words.ts';
import { poolContains } from '../../cluster/spec/pools.ts';
import type { Allocation } from '../../cluster/state/services.ts';
import { controlPlanePool } from '../../cluster/state/vip-services.ts';
import type { UnservedVips } from '../../cluster/status/unserved.ts';
import { type Condition, conditionTypes } from './ingress.ts';
import type { Outcome } from './outcome.ts';
import type { ControllerConfig, MemberHost } from './protocol.ts';

/**
 * The field manager under which the conditions are written. Addresses are written under a different
 * manager. Holdfast takes the address manager's entry in a Service as permission to change the
 * Service's addresses, so writing a mere condition must not create that entry.
 */
export const conditionManager = 'holdfast-conditions';
const { allocated, announced } = conditionTypes;
const allMembers = '(ECMP)';
const MAX_MESSAGE_CHARS = 400;

export interface Holders {
  readonly config: Pick<
    ControllerConfig,
    'members' | 'memberNodes' | 'pools' | 'standingBy' | 'openVips' | 'unserved' | 'isDisconnecting'
  >;
  readonly allocations: ReadonlyMap<string, Allocation>;
  /** The ID of the member that each Service VIP is assigned to, by address. */
  readonly owners: ReadonlyMap<string, string>;
}

/**
 * The conditions that a Service should have. While a condition is true, its message consists only
 * of names: the pools' for `Allocated`, and the holders' for `Announced`.
 */
export function conditionsOf(outcome: Outcome, holders: Holders): Condition[] {
  const { service, addresses, problem, isParked, isUnmet } = outcome;
  if (service.isOtherClass) return otherClassConditions(service, holders);
  // A parked address is one that another tool announces, as before a migration to Holdfast or after
  // its rollback. If that tool wrote the Service's status, add no conditions to it.
  const isForeign = !service.wroteIngress || service.otherWriter !== undefined;
  if (!service.isManaged || (isParked && isForeign)) return [];
  const { reason = 'Pending', message = 'waiting for an address' } = problem ?? {};
  const refusal = unmet(allocated, reason, printable(message, MAX_MESSAGE_CHARS));
  if (addresses.length === 0)
    return service.isYielded ? [] : [refusal, unmet(announced, 'NoAddress', 'no address')];
  const pools = addresses.map((address) =>
    leaderAt(address, holders.config)
      ? controlPlanePool
      : (holders.allocations.get(address)?.pool ?? ''),
  );
  const first = isUnmet ? refusal : met(allocated, 'Pool', pools);
  if (isParked) return [first, unmet(announced, 'AssignOnly', 'another tool')];
  const each = addresses.map((address) => announcementOf(address, holders));
  const nodes = each.map(({ message }) => message);
  return [first, each.find(({ status }) => status === 'False') ?? met(announced, 'Holder', nodes)];
}

/**
 * Returns the conditions for a Service whose `loadBalancerClass` this cluster does not serve. If
 * its present conditions name one of our members as the holder, this cluster served the Service
 * until the class settings changed, so the outdated conditions are corrected. Any other conditions
 * are left alone, because they come from another Holdfast cluster that serves that class.
 */
function otherClassConditions(service: Outcome['service'], { config }: Holders): Condition[] {
  const { conditions = [], ingress } = service;
  const isOwn = (holder: string): boolean =>
    holder === allMembers
      ? config.pools.some((pool) => ingress.some((address) => poolContains(pool, address)))
      : config.members.some((member) => nodeOf(member, config) === holder);
  const holders = conditions.find(({ type, status }) => type === announced && status === 'True');
  if (!holders?.message.split(',').some(isOwn)) return [...conditions];
  const message = 'Holdfast no longer serves its class';
  return [allocated, announced].map((type) => unmet(type, 'OtherClass', message));
}

function nodeOf({ id, name }: MemberHost, { memberNodes }: Holders['config']): string {
  return memberNodes?.find((it) => it.id === id)?.node ?? name;
}

/** The ID of the member that holds the address, if that is a control-plane VIP. */
export function leaderAt(
  address: string,
  { openVips }: Pick<ControllerConfig, 'openVips'>,
): string | undefined {
  return openVips?.vips.some((it) => it.address === address && !it.isParked)
    ? openVips.holderId
    : undefined;
}

/** Why `status` reports the VIP as failing, if it does. */
export function faultAt(
  address: string,
  { unserved }: Pick<ControllerConfig, 'unserved'>,
): UnservedVips | undefined {
  return unserved?.find(({ addresses, reason }) => reason !== '' && addresses.includes(address));
}

export function isAnnounced({ conditions = [], isOtherClass }: Outcome['service']): boolean {
  if (isOtherClass) return false;
  return conditions.some(({ type, status }) => type === announced && status === 'True');
}

function announcementOf(address: string, { config, allocations, owners }: Holders): Condition {
  if (config.isDisconnecting) return unmet(announced, 'Disconnected', 'Holdfast was disconnected');
  const holderId = owners.get(address) ?? leaderAt(address, config);
  const holder = config.members.find(({ id }) => id === holderId);
  if (holder === undefined) return unmet(announced, 'NoHolder', 'no holder');
  if (config.standingBy?.includes(address)) return unmet(announced, 'Standby', 'another cluster');
  const fault = faultAt(address, config);
  if (fault?.state === 'not-forwarded')
    return unmet(announced, 'NotForwarded', printable(fault.reason, MAX_MESSAGE_CHARS));
  if (fault?.state === 'unusable') return unmet(announced, 'OffNetwork', fault.reason);
  const pool = config.pools.find(({ name }) => name === allocations.get(address)?.pool);
  return met(announced, 'Holder', [pool?.ecmp ? allMembers : nodeOf(holder, config)]);
}

function met(type: string, reason: string, names: readonly string[]): Condition {
  return { type, status: 'True', reason, message: [...new Set(names)].join() };
}

function unmet(type: string, reason: string, message: string): Condition {
  return { type, status: 'False', reason, message };
}

/**
 * Whether this is a condition that a new Service normally has only for a moment. Such a condition
 * is not worth a write to the API server.
 */
export function isTransient({ reason }: Condition): boolean {
  return ['Pending', 'DhcpPending', 'NoHolder', 'NotForwarded'].includes(reason);
}

/** The entries of a strategic merge patch; none if nothing differs. */
export function conditionChanges(
  actual: readonly Condition[],
  wanted: readonly Condition[],
  nowWallMs: number,
): object[] {
  const removed = actual.filter((old) => !wanted.some(({ type }) => type === old.type));
  const changed = wanted.flatMap((next) => {
    const old = actual.find(({ type }) => type === next.type);
    if (old?.status !== next.status)
      return { ...next, lastTransitionTime: new Date(nowWallMs).toISOString() };
    return old.reason === next.reason && old.message === next.message ? [] : next;
  });
  return [...changed, ...removed.map(({ type }) => ({ type, $patch: 'delete' }))];
}
