/**
 * With eBPF host routing, Cilium sends a pod's packets straight to the network interface. They skip
 * netfilter, and with it the rules that give them a VIP as their source (egress). No setting says
 * whether that mode is on. Cilium's agent decides at its start, and this file repeats the decision.
 * Pure.
 */
import type { CiliumEffect } from './service.ts';

/** The part of Cilium's ConfigMap that decides its host routing. */
export interface RoutingConfig {
  readonly namespace: string;
  /** When the ConfigMap was last changed, in RFC 3339. */
  readonly changed: string;
  readonly replacesKubeProxy: boolean;
  readonly hasLegacyRouting: boolean;
  readonly masqueradesByIptables: boolean;
  readonly hasIpsec: boolean;
}

/** The part of a pod of Cilium's agent that decides its host routing. */
export interface RoutingAgent {
  readonly namespace: string;
  /** When the pod was created, in RFC 3339. A pod reads the configuration only when it starts. */
  readonly created: string;
  /** The minor version of Cilium 1, Infinity for a later major version, and null if unknown. */
  readonly minor: number | null;
  /** The pod's arguments or variables override the ConfigMap's choice of host routing. */
  readonly setsHostRouting: boolean;
}

export const legacyRoutingValue = 'bpf.hostLegacyRouting=true';

const remedy = `set Cilium's \`${legacyRoutingValue}\` and restart its pods`;

export const unreadableRouting: CiliumEffect = {
  isCertain: false,
  message:
    'Cilium may use eBPF host routing, and Holdfast cannot read its settings; ' +
    'run `holdfast kubernetes set` to grant that, or upgrade the chart',
};

/** Before this minor version, IPsec made Cilium fall back to legacy host routing. */
const FIRST_MINOR_WITH_IPSEC = 19;
/** Older versions fell back for further reasons, which this file does not know. */
const FIRST_KNOWN_MINOR = 17;

/** How one agent routes, or else why that is in doubt and what to do about it. */
type Routing = 'ebpf' | 'legacy' | { readonly doubt: string };

function routingOf(agent: RoutingAgent, config: RoutingConfig | undefined): Routing {
  if (!config?.replacesKubeProxy || config.masqueradesByIptables || agent.setsHostRouting)
    return 'legacy';
  const { minor, namespace, created } = agent;
  if (config.hasIpsec && minor !== null && minor < FIRST_MINOR_WITH_IPSEC) return 'legacy';
  if (created < config.changed) {
    const restart = `run \`kubectl -n ${namespace} rollout restart daemonset/cilium\``;
    const set = config.hasLegacyRouting ? '' : `set Cilium's \`${legacyRoutingValue}\` and `;
    return { doubt: `one of its pods predates its settings; ${set}${restart}` };
  }
  if (config.hasLegacyRouting) return 'legacy';
  const isKnown = minor === null ? !config.hasIpsec : minor >= FIRST_KNOWN_MINOR;
  return isKnown ? 'ebpf' : { doubt: `that depends on its version; ${remedy}` };
}

/**
 * Whether Cilium's pods use eBPF host routing. Null if none does. The result is certain only if all
 * of them do, because egress works on the other nodes.
 */
export function ebpfHostRoutingOf({
  agents,
  configs,
}: {
  readonly agents: readonly RoutingAgent[];
  readonly configs: readonly RoutingConfig[];
}): CiliumEffect | null {
  const configOf = new Map(configs.map((it) => [it.namespace, it]));
  const all = agents.map((agent) => routingOf(agent, configOf.get(agent.namespace)));
  if (all.every((it) => it === 'legacy')) return null;
  if (all.every((it) => it === 'ebpf')) {
    const message = `Cilium's eBPF host routing skips Holdfast's rules; ${remedy}`;
    return { isCertain: true, message };
  }
  const doubt =
    all.find((it) => typeof it === 'object')?.doubt ?? `only some of its pods do; ${remedy}`;
  return { isCertain: false, message: `Cilium may use eBPF host routing, and ${doubt}` };
}
