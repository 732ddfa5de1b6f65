/** A seed of the Service control loop as data: hosts, desired objects and steps. Pure. */
import type { Millis } from '../../../src/base/clock.ts';
import type * as lab from '../../lab/scenarios/scenario.ts';
import { damage as labDamage, type Part } from '../../lab/scenarios/soundness.ts';

/** The links `eth0` and `eth1` have the subnets 10.0.0.0/24 and 10.0.1.0/24. No link has 9. */
export type Subnet = 0 | 1 | 9;
export const namespaces = ['red', 'blue', 'green'] as const;

export interface HostPlan extends lab.HostPlan {
  readonly hasSecondLink: boolean;
}

export interface PoolPlan extends Pick<lab.Configuration, 'onQuorumLoss'> {
  readonly name: string;
  readonly subnet: Subnet;
  /** The last byte of the first of its {@link POOL_SIZE} addresses. */
  readonly first: number;
  readonly interface: string | null;
  /** It admits only the namespaces that have a label. */
  readonly isSelective: boolean;
}

export const POOL_SIZE = 12;

export interface ServicePlan extends Pick<lab.ServicePlan, 'name' | 'pods'> {
  readonly namespace: string;
  readonly policy: Exclude<lab.ServicePlan['policy'], 'spread'>;
  /** The annotations `holdfast/addresses` and `holdfast/pool`. */
  readonly address: string | null;
  readonly pool: string | null;
}

/** What the repository of a GitOps tool holds at one commit. */
export interface Desired {
  readonly pools: readonly PoolPlan[];
  readonly services: readonly ServicePlan[];
  /** The namespaces that selective pools admit. */
  readonly labeled: readonly string[];
  /** The control-plane VIPs. */
  readonly vips: readonly string[];
}

/** The operations of the lab's generator that need no data path, and those that only run here. */
export type Operation =
  | (lab.Operation & {
      readonly kind: 'drain' | 'undrain' | 'restart-agent' | 'transfer' | 'rebalance';
    })
  | { readonly kind: 'cordon' | 'uncordon'; readonly host: lab.Target }
  | { readonly kind: 'commit'; readonly title: string; readonly desired: Desired };

/** The parts of its host that each fault breaks. Wrong evidence breaks nothing but an agent. */
export const damage = {
  power: labDamage.power,
  cable: labDamage.cable,
  shutdown: labDamage.shutdown,
  'hung-agent': labDamage['hung-agent'],
  'stopped-agent': labDamage['stopped-agent'],
  'no-forwarding': labDamage['no-forwarding'],
  'killed-agent': ['agent'],
  /** A firewall drops the ports of the agent and of the kubelet. */
  'filtered-ports': ['agent'],
  /** A NetworkPolicy admits the clients of the `Local` Services, but not the Service probe. */
  'probe-policy': [],
  /** A device answers for a control-plane VIP, or for an address of a pool. */
  'stray-device': [],
  /** The faults of ../faults strike any host, for as long as this one lasts. */
  storm: ['agent', 'forwarding', 'pod'],
} as const satisfies Record<string, readonly Part[]>;

export interface Fault {
  readonly kind: keyof typeof damage;
  /** A host as in the lab's scenarios, or the address of a stray device. */
  readonly target: lab.Target;
  /** How many further steps it lasts through. */
  readonly lastsSteps: number;
}

export type Step = (Operation | Fault) & {
  /** The least time until the next step. With 0, that step does not wait for the clients either. */
  readonly waitMs: Millis;
};

export interface Scenario {
  readonly hosts: readonly HostPlan[];
  readonly marksDeadPods: boolean;
  /** The longest lag of a watch. */
  readonly lagMs: Millis;
  readonly desired: Desired;
  readonly steps: readonly Step[];
  /** For how long nothing may move at the end. */
  readonly quietMs: Millis;
  /** A control-plane VIP that a device has taken while the cluster was switched off. */
  readonly takenVip: string | undefined;
}

/** Counted like a step: a Service has had to be served although the quorum was lost. */
export const SERVICE_WITHOUT_QUORUM = 'service-without-quorum';

export function keyOf({ namespace, name }: ServicePlan): string {
  return `${namespace}/${name}`;
}

export function addressesOf({ subnet, first }: PoolPlan): string[] {
  return Array.from({ length: POOL_SIZE }, (_, at) => `10.0.${subnet}.${first + at}`);
}

export function subnetOf(address: string): number {
  return Number(address.split('.')[2]);
}

export function isOn(subnet: number, { hasSecondLink }: HostPlan): boolean {
  return subnet === 0 || (subnet === 1 && hasSecondLink);
}

/** The pools that may give the Service an address. */
export function poolsFor(service: ServicePlan, { pools, labeled }: Desired): PoolPlan[] {
  return pools
    .filter(({ name }) => (service.pool ?? name) === name)
    .filter((pool) => service.address === null || addressesOf(pool).includes(service.address))
    .filter(({ isSelective }) => !isSelective || labeled.includes(service.namespace));
}

export function describeDesired({ pools, services, labeled, vips }: Desired): string {
  const words = (...all: unknown[]): string => all.filter(Boolean).join(' ');
  return [
    ...pools.map((it) => {
      const selects = it.isSelective && `for ${labeled}`;
      return words('pool', it.name, addressesOf(it)[0], it.interface, it.onQuorumLoss, selects);
    }),
    ...services.map((it) => words(keyOf(it), it.policy, it.address, it.pool, `on ${it.pods}`)),
    ...vips.map((address) => `VIP ${address}`),
  ].join('; ');
}

export function describeScenario({ hosts, marksDeadPods, lagMs, steps }: Scenario): string {
  const roles = hosts.map(
    ({ name, role, isNode, hasSecondLink }) =>
      `${name} ${role}${isNode ? '' : ' (no Node)'}${hasSecondLink ? ' +eth1' : ''}`,
  );
  const titles = steps.map((it) => (it.kind === 'commit' ? it.title : it.kind));
  const marks = marksDeadPods ? ', marks dead pods' : '';
  return `${roles.join(', ')}${marks}, lag ${lagMs} ms [${titles.join(' ')}]`;
}
