/** The four rules of the Service control loop. */
import type { Millis } from '../../../src/base/clock.ts';
import type { StatusDocument } from '../../../src/cluster/status/document.ts';
import { conditionTypes } from '../../../src/services/controller/ingress.ts';
import { CONTROL_PLANE_WITHIN_MS, SERVICE_WITHIN_MS } from '../../lab/scenarios/outage-rule.ts';
import type { Client } from './clients.ts';
import type { Kubernetes } from './kubernetes.ts';
import { addressesOf, type Desired, poolsFor } from './scenario.ts';

export type Rule = 'served' | 'unrelated' | 'verdict' | 'settles';

export interface Violation {
  readonly rule: Rule;
  readonly message: string;
  readonly client?: Client;
  /** The member whose `status` calls a VIP unserved that is served. */
  readonly alarmedMember?: string;
  /** Set if a finding names the VIP whose client fails, but leaves the verdict HEALTHY. */
  readonly isWarnedOf?: boolean;
  /** For how long the rule's subject has been wrong since the last step began or ended. */
  readonly forMs: Millis;
}

/** How long a violation may last. Those of `served` are the limits of the lab's scenarios. */
export function allowedMs({ rule, client }: Violation): Millis {
  if (rule === 'served') return client?.service ? SERVICE_WITHIN_MS : CONTROL_PLANE_WITHIN_MS;
  // A VIP may always move as planned, which a client notices in one attempt at most.
  return { unrelated: 400, verdict: 20_000, settles: 60_000 }[rule];
}

/** What a rule finds at one instant. */
export type Wrong = Omit<Violation, 'forMs'>;

/** Rule 1: a client that can be served is, and at the address that its Service requests. */
export function unserved(client: Client): Wrong[] {
  const { name, service, address, failure, canBeServed } = client;
  const isElsewhere = (service?.address ?? address) !== address;
  const why = failure ?? (isElsewhere ? `it has ${address}` : null);
  return canBeServed && why !== null
    ? [{ rule: 'served', client, message: `${name}: ${why}` }]
    : [];
}

/** Rule 2: a client that no edit or conflict concerns stays served, at its address. */
export function disturbed(client: Client, addressBefore: string | undefined): Wrong[] {
  const { name, address, failure } = client;
  const why = failure ?? (address === addressBefore ? null : `it now has ${address}`);
  if (addressBefore === undefined || why === null) return [];
  return [{ rule: 'unrelated', client, message: `${name} was not concerned, but ${why}` }];
}

/** Rule 3: `status` names each VIP whose clients fail, and none whose clients are served. */
export function untruths(
  { verdict, findings, services, self }: StatusDocument,
  clients: readonly Client[],
): Wrong[] {
  const says = `${self.name} says ${verdict.toUpperCase()} (${findings.map((it) => it.code)})`;
  const isFalselyDown = verdict === 'down' && clients.every(({ failure }) => failure === null);
  return clients.flatMap((client): Wrong[] => {
    const { name, address = name, failure } = client;
    const isAlarm = services?.vips.some(
      (it) => it.address === address && ['no-holder', 'not-forwarded'].includes(it.state),
    );
    if (failure === null) {
      if (!isAlarm && !isFalselyDown) return [];
      const message = `${name} is served, but ${says}`;
      return [{ rule: 'verdict', client, message, alarmedMember: self.name }];
    }
    const isNamed = findings.some(({ subject, message }) =>
      [name, address].some((it) => `${subject} ${message}`.includes(it)),
    );
    // A Service that waits for its first address has no clients yet. A controller that is cut off
    // from the API server cannot name it, and reports its own failure instead.
    const isCutOff = findings.some(({ code }) => code === 'controller-failing');
    const isPending = client.address === undefined && (isNamed || isCutOff);
    if (isPending || (verdict !== 'healthy' && isNamed)) return [];
    const message = `${name}: ${failure}, but ${says}`;
    return [{ rule: 'verdict', client, message, isWarnedOf: isNamed }];
  });
}

/** Rule 3, once all faults have ended: nothing is reported if nothing is wrong. */
export function lastingAlarms(
  { verdict, warnings }: StatusDocument,
  clients: readonly Client[],
): Wrong[] {
  if (verdict === 'healthy' || !clients.every((it) => it.canBeServed && !it.failure)) return [];
  return [{ rule: 'verdict', message: `all is well, but the verdict is ${verdict}: ${warnings}` }];
}

/** Rule 4: a Service's conditions are all true only if it has what it requests, and is served. */
export function hiddenDifferences(
  client: Client,
  desired: Desired,
  kubernetes: Kubernetes,
): Wrong[] {
  const { name, service, address, failure } = client;
  if (service === null) return [];
  const conditions = kubernetes.conditionsOf(name);
  const isMet = Object.values(conditionTypes).every(
    (type) => conditions.find((it) => it.type === type)?.status === 'True',
  );
  const isOffered = poolsFor(service, desired).some((it) =>
    addressesOf(it).includes(address ?? ''),
  );
  const isElsewhere = (service.address ?? address) !== address;
  const difference = failure ?? (isElsewhere ? `it has ${address}` : null);
  const shown = JSON.stringify(conditions);
  if (difference !== null && !conditions.some(({ status }) => status === 'False'))
    return [{ rule: 'settles', client, message: `${name}: ${difference}, under ${shown}` }];
  if (difference === null && isOffered && !isMet)
    return [{ rule: 'settles', client, message: `${name} is served as desired, under ${shown}` }];
  return [];
}
