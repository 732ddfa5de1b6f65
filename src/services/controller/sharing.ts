/** Which Services may use one address together. Pure. */
import { hashOf } from '../../base/rendezvous.ts';
import type { Allocation, ServicePort } from '../../cluster/state/services.ts';
import { MAX_PORTS_PER_ADDRESS, type Service } from './service.ts';

/**
 * Returns why the Service cannot share an address with `users`, the Services that already have it,
 * or null if it can.
 */
export function sharingProblem(service: Service, users: readonly Service[]): string | null {
  const [first] = users;
  if (first === undefined) return null;
  const consent = consentProblem(service, users);
  if (consent !== null) return consent;
  if (service.localPods !== first.localPods) {
    return 'both need the same externalTrafficPolicy, and with Local the same selector';
  }
  const used = new Set(users.flatMap(({ ports }) => ports.map(portName)));
  if (used.size + service.ports.length > MAX_PORTS_PER_ADDRESS)
    return `together they exceed ${MAX_PORTS_PER_ADDRESS} ports`;
  const port = service.ports.map(portName).find((each) => used.has(each));
  return port === undefined ? null : `both use the port ${port}`;
}

/** Null if the Service and all users have opted in to sharing with each other. */
export function consentProblem(service: Service, users: readonly Service[]): string | null {
  if (service.sharingKey === '' || service.sharingKey !== users[0]?.sharingKey) {
    return 'to share it, give both the same holdfast/sharing-key annotation';
  }
  return users.every((user) => admits(user, service) && admits(service, user))
    ? null
    : "each must name the other's namespace in lbipam.cilium.io/sharing-cross-namespace";
}

function admits({ namespace, sharesWith }: Service, other: Service): boolean {
  return namespace === other.namespace || sharesWith?.includes(other.namespace) !== false;
}

/**
 * Whether the Service still has the sharing key, traffic policy and pod selector that the
 * allocation recorded, and still has the given ports. A difference shows that the Service has been
 * edited.
 */
export function hasSameTerms(
  service: Service,
  { sharingKey, localMembers, selectorHash }: Allocation,
  ports: readonly ServicePort[],
): boolean {
  return (
    service.sharingKey === sharingKey &&
    (service.localPods === null) === (localMembers === null) &&
    (selectorHash === undefined || selectorHash === hashOf(service.localPods ?? '')) &&
    service.ports.map(portName).join() === ports.map(portName).join()
  );
}

/**
 * The hash of the pod selector, recorded only if several `Local` Services share an address. If
 * their selectors later differ, it shows which Service has been edited.
 */
export function sharedSelector([first, second]: readonly Service[]): Pick<
  Allocation,
  'selectorHash'
> {
  return second && first?.localPods ? { selectorHash: hashOf(first.localPods) } : {};
}

export function portName({ port, protocol }: ServicePort): string {
  return `${port}/${protocol}`;
}
