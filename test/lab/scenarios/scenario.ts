/** A generated scenario as data: a network, a configuration and steps. Pure. */

export const networks = [
  'plain',
  'stateful-firewall',
  'anti-spoofing',
  'bridged-nics',
  'packet-loss',
  'strict-rp-filter',
  'small-path-mtu',
] as const;
export type Network = (typeof networks)[number];

export type Family = 4 | 6;

export interface HostPlan {
  readonly name: string;
  /** Null for a Node that runs no agent. */
  readonly role: 'voter' | 'speaker' | null;
  readonly isNode: boolean;
}

export interface ServicePlan {
  readonly name: string;
  /** Decides its addresses. */
  readonly number: number;
  /** Its addresses are in the subnets of the configuration's `secondLink`. */
  readonly isOnSecondLink?: true;
  /** `spread` is a `Local` Service that is spread. */
  readonly policy: 'Cluster' | 'Local' | 'spread';
  /** While the policy is `Local`, the pod on its holder connects out from its VIPs. */
  readonly egress?: true;
  readonly families: readonly Family[];
  readonly protocols: readonly ('tcp' | 'udp')[];
  /** `router` admits only the client behind the router, and so none of Holdfast's probes. */
  readonly sourceRanges: 'none' | 'all-clients' | 'router';
  /** The Nodes that run one of its pods. */
  readonly pods: readonly string[];
}

export interface Configuration {
  readonly hosts: readonly HostPlan[];
  /** The family of the control-plane VIP; null without one. */
  readonly controlPlane: Family | null;
  readonly proxyMode: 'iptables' | 'nftables';
  readonly onQuorumLoss: 'keep' | 'release';
  readonly probe: boolean;
  /** `lan` has short grants. Without it, the lab's timing tolerates stalls of the machine. */
  readonly timing?: 'lan';
  /** The pool is on `eth1`, with a gateway that drops replies from the wrong link. */
  readonly secondLink?: 'with-addresses' | 'without-addresses';
  /** The hosts have the sysctls of kube-proxy's `strictARP`. */
  readonly strictArp?: true;
  /**
   * The spec is edited after `init`, so a restarted agent's snapshot has an outdated frontend.
   * With `compacted`, that snapshot comes from a compaction of the log, and otherwise from `init`.
   */
  readonly history?: 'uncompacted' | 'compacted';
  /**
   * Clients start only when the voters use `relay`. Otherwise the self-test may still be pending,
   * and an exception then excuses a connection that a move breaks.
   */
  readonly awaitsRelay?: boolean;
  readonly services: readonly ServicePlan[];
  /** The Node of the clients on a node and in a pod. */
  readonly clientNode: string;
}

/** A configuration, with what steps have done to it. */
export interface State extends Configuration {
  readonly network: Network;
  readonly drained: readonly string[];
  /** The Nodes whose pod has died. */
  readonly deadPods: readonly string[];
}

/**
 * A host's name, `leader`, `follower`, or `holder` for that of the first Service. A step is skipped
 * on a host that has a fault, unless its target is `same-host`, which means that very host.
 */
export type Target = string;

export type Operation =
  | { readonly kind: 'drain' | 'restart-agent' | 'restart-kube-proxy'; readonly host: Target }
  | { readonly kind: 'undrain' | 'restart-agents' | 'promote' | 'rebalance' | 'transfer' }
  /** No fault, because it must end no connection: the host's ports pass nothing for a moment. */
  | { readonly kind: 'silence'; readonly host: Target; readonly forMs: number }
  /** As from a resumed guest: for each VIP, a member that does not hold it announces it once. */
  | { readonly kind: 'stale-announcement' }
  /** The host gets as many conntrack entries as a busy first Service would have left there. */
  | { readonly kind: 'closed-connections'; readonly host: Target }
  /** The cluster starts on the latest release. */
  | { readonly kind: 'upgrade' }
  | { readonly kind: 'scale'; readonly service: string; readonly pods: readonly string[] }
  | { readonly kind: 'edit-pool'; readonly field: 'addresses' | 'onQuorumLoss' | 'probe' }
  | { readonly kind: 'set-policy'; readonly service: string; readonly to: ServicePlan['policy'] }
  | { readonly kind: 'add-port'; readonly service: string };

/** Of a voter's API server: it has lost etcd, it accepts connections in silence, or it is gone. */
export const backendFaults = ['unready-backend', 'hung-backend', 'dead-backend'] as const;

export const faultKinds = [
  'power',
  'cable',
  'hung-agent',
  'lost-quorum',
  'dead-pod',
  'deleted-node',
  /** The second link is deleted, and heals as a new interface. */
  'recreated-link',
  /** `poweroff` without a drain: all processes stop, and the kernel answers for a while longer. */
  'shutdown',
  /** A reset, after which the kernel answers for a while before any process runs. */
  'quick-reboot',
  /** All programs hang while the kernel answers, and the Node becomes not ready. */
  'hung-host',
  'full-disk',
  'read-only-disk',
  /** The agent stops if `can-stop` says yes. */
  'allowed-stop',
  /** A power loss, after which another member asks for a turn to stop. */
  'switched-off',
  ...backendFaults,
  /** The agent stops in an orderly way, without asking `can-stop`, and stays stopped. */
  'stopped-agent',
  /** A firewall rule on a node drops the new connections of outside clients to Services. */
  'no-forwarding',
] as const;

export interface Fault {
  readonly kind: (typeof faultKinds)[number];
  /** For `lost-quorum`, a host that is spared if it can be. */
  readonly host: Target;
  /** It heals only after the next step. */
  readonly overlaps: boolean;
}

export type Step = Operation | Fault;

export interface Scenario {
  readonly seed: number;
  readonly network: Network;
  readonly configuration: Configuration;
  readonly steps: readonly Step[];
}

export function isFault(step: Step): step is Fault {
  return 'overlaps' in step;
}

export const controlPlaneVips = { 4: '10.77.0.100', 6: 'fd77::100' } as const;

/** What the addresses on a link begin with. */
export function prefixOf(family: Family, isSecondLink: boolean): string {
  const number = isSecondLink ? 78 : 77;
  return family === 4 ? `10.${number}.0.` : `fd${number}::`;
}

export function vipsOf({ number, families, isOnSecondLink }: ServicePlan): readonly string[] {
  return families.map((family) => `${prefixOf(family, isOnSecondLink === true)}${200 + number}`);
}

export function membersOf({ hosts }: Configuration): readonly string[] {
  return hosts.filter(({ role }) => role !== null).map(({ name }) => name);
}

export const places = ['link', 'router', 'node', 'pod'] as const;
export type Place = (typeof places)[number];

export interface Client {
  /** Like `router tcp 10.77.0.200`. */
  readonly id: string;
  readonly place: Place;
  readonly protocol: 'tcp' | 'udp';
  readonly vip: string;
  /** Null for the control-plane VIP. */
  readonly service: string | null;
}

/** kube-proxy serves the Services of a node and of its pods itself, without the holder. */
export function isOutside({ place }: Client): boolean {
  return place === 'link' || place === 'router';
}

/** One client for each place, VIP and protocol, except those that source ranges refuse. */
export function clientsOf({ controlPlane, services }: Configuration): readonly Client[] {
  const from = (where: readonly Place[], to: Omit<Client, 'id' | 'place'>): Client[] =>
    where.map((place) => ({ id: `${place} ${to.protocol} ${to.vip}`, place, ...to }));
  const ofServices = services.flatMap((service) => {
    const admitted = service.sourceRanges === 'router' ? (['router'] as const) : places;
    return vipsOf(service).flatMap((vip) =>
      service.protocols.flatMap((protocol) =>
        from(admitted, { protocol, vip, service: service.name }),
      ),
    );
  });
  if (controlPlane === null) return ofServices;
  const vip = controlPlaneVips[controlPlane];
  return [...from(places, { protocol: 'tcp', vip, service: null }), ...ofServices];
}

export function describeStep(step: Step): string {
  const { kind, overlaps, ...fields } = { overlaps: false, ...step };
  const words = [kind, ...Object.values(fields).map(String)].join(' ');
  return overlaps ? `${words} (through the next step)` : words;
}

export function describeScenario({ seed, network, configuration, steps }: Scenario): string {
  const { hosts, controlPlane, proxyMode, onQuorumLoss, probe, services } = configuration;
  const { timing = 'steady', secondLink, strictArp, history } = configuration;
  const roles = hosts.map(
    ({ name, role, isNode }) => `${name} ${role ?? 'no member'}${isNode ? '' : ' (no Node)'}`,
  );
  return [
    `seed ${seed}, network ${network}, kube-proxy in ${proxyMode} mode, timing ${timing}`,
    `hosts: ${roles.join(', ')}; node and pod clients on ${configuration.clientNode}`,
    `control-plane VIP: ${controlPlane === null ? 'none' : controlPlaneVips[controlPlane]}`,
    `pool: onQuorumLoss ${onQuorumLoss}, probe ${probe}`,
    `second link: ${secondLink ?? 'none'}; strict ARP: ${strictArp === true}`,
    `history of the spec: ${history ?? 'none'}`,
    ...services.map(
      (it) =>
        `Service ${it.name}: ${it.policy}${it.egress ? ' with egress' : ''}, ` +
        `${it.protocols} on ${vipsOf(it)}, ` +
        `pods on ${it.pods}, source ranges ${it.sourceRanges}`,
    ),
    `steps: ${steps.map(describeStep).join('; ') || 'none'}`,
  ].join('\n');
}
