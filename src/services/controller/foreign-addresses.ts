/** What the controller knows about the addresses of other load balancers. Pure. */
import type { Answerer } from '../../cluster/service-probes.ts';

/** An address in a Service's status that this cluster does not serve. */
export interface ForeignAddress {
  readonly address: string;
  /** Empty if it is in none. */
  readonly pool: string;
  /** The name of the load balancer that has assigned it. */
  readonly balancer: string;
  /** It has no endpoint, so even a running load balancer may not answer for it. */
  readonly isIdle: boolean;
}

export interface Answered extends Answerer {
  /** The address is silent, but may return: the host answers for this one of its load balancer. */
  readonly insteadOf?: string;
}

/** `unknown`: no member can probe the address. */
export type Answer = Answered | 'checking' | 'silent' | 'unknown';

/** Whether the answer comes from a MAC that no member or Node is known to have. */
export function isOutsider({ mac, host }: Answerer): boolean {
  return mac !== '' && host === undefined;
}
