/** Checks what another member has sent, before it becomes part of an nftables script. Pure. */
import { OperatingError } from '../../base/errors.ts';
import { canonicalIp } from '../../base/ip.ts';
import { MAX_PLAN_ITEMS, type NodePlan, type Rules, type Target } from '../../cluster/avoidance.ts';
import { MAX_MEMBERS, MAX_SPEAKERS } from '../../cluster/state/state.ts';

/**
 * Admits only the characters of an address or a subnet, so that nft cannot read the value as
 * anything else. nft itself checks that the address is valid.
 */
const addressText = /^[\da-f]*[.:][\da-f.:]+(?:\/\d+)?$/;

export function isPort(port: number): boolean {
  return Number.isInteger(port) && port > 0 && port < 65_536;
}

export function validatePlans(plans: readonly NodePlan[]): void {
  const isValid = ({ address, port }: Target): boolean =>
    canonicalIp(address) === address && isPort(port);
  check(plans.length <= MAX_MEMBERS + MAX_SPEAKERS && plans.every(isValid));
  validateRules({ ...mergePlans(plans), steered: [], hairpins: [] });
}

export function mergePlans(
  plans: readonly NodePlan[],
): Pick<Rules, 'avoided' | 'resetPods' | 'resetHosts'> {
  return {
    avoided: plans.flatMap((plan) => plan.avoided),
    resetPods: plans.flatMap((plan) => plan.resetPods),
    resetHosts: plans.flatMap((plan) => plan.resetHosts),
  };
}

export function validateRules(rules: Rules): void {
  const { steered, avoided, hairpins, resetPods, resetHosts } = rules;
  const isAddress = (text: string): boolean => addressText.test(text);
  const isTarget = ({ address, port }: Target): boolean => isAddress(address) && isPort(port);
  check(
    Object.values(rules).every(({ length }) => length <= MAX_PLAN_ITEMS) &&
      [...steered, ...avoided].every((it) => isTarget(it) && /^(?:tcp|udp)$/.test(it.protocol)) &&
      distinct(steered.map((it) => it.targets)).every(isTarget) &&
      distinct(steered.flatMap((it) => [it.sources ?? [], it.except ?? []])).every(isAddress) &&
      avoided.every(({ endpoint }) => isAddress(endpoint)) &&
      [...hairpins, ...resetPods, ...resetHosts].every(isAddress),
  );
}

/** Joins the lists, taking each only once, because many rules refer to the same array. */
function distinct<T>(lists: readonly (readonly T[])[]): T[] {
  return [...new Set(lists)].flat();
}

function check(isValid: boolean): void {
  if (isValid) return;
  throw new OperatingError({
    code: 'bad-request',
    message: `a plan needs IP addresses, TCP or UDP ports, and at most ${MAX_PLAN_ITEMS} of each`,
  });
}
