/** Describes a dead node whose pods still count as ready, and what clients can expect. Pure. */
import { count } from '../../base/words.ts';
import type { DeadEndpoints } from '../state/controller-findings.ts';
import type { LocalFacts } from './local-facts.ts';

export interface DeadNodeRisk {
  readonly node: string;
  readonly cause: string;
  /** A remedy to show instead of the one that the finding's code normally has. */
  readonly remedy?: string;
}

export function deadNodeCause(
  node: string,
  avoidance: { readonly problem: string; readonly keptServices: number } | undefined,
  condition = 'is unreachable',
): string {
  const subject = `the node ${node} ${condition}`;
  if (avoidance?.problem !== '') {
    const why = avoidance === undefined ? '' : ` (${avoidance.problem})`;
    return `${subject}, but its pods still count as ready${why}`;
  }
  const kept = count(avoidance.keptServices, 'Service');
  const except = `, except for ${kept} with session affinity or no other endpoint`;
  const cause = `${subject}, and new connections to Services avoid its pods`;
  return avoidance.keptServices > 0 ? cause + except : cause;
}

export function marksOption(isChart: boolean): string {
  return isChart
    ? "set the chart's services.markDeadPods=true"
    : 'run `holdfast kubernetes set --mark-dead-pods` on a voter';
}

/**
 * The remedy for an unreachable node while `markDeadPods`, the option that marks such a node's pods
 * as not ready, is off.
 */
export function marksRemedy(node: string, isSteered: boolean, isChart: boolean): string {
  const purpose = isSteered
    ? 'to cover open connections sooner, and clients that dial pods directly (a service mesh, ' +
      'an ingress on host ports)'
    : 'to shorten such outages';
  return `restore ${node}; ${purpose}, ${marksOption(isChart)}`;
}

export function deadNodeRisk(
  { node, avoidance }: DeadEndpoints,
  marksDeadPods: boolean,
  { alarms, isChartPod }: Pick<LocalFacts, 'alarms' | 'isChartPod'>,
): DeadNodeRisk {
  const cause = deadNodeCause(node, avoidance);
  if (avoidance?.problem === '') {
    // Prefer this host's own alarm about the node to the replicated finding. The finding may be
    // outdated, because the controller does not update it while it cannot reach the Kubernetes API.
    const own = alarms.find(({ code, subject }) => code === 'node-unreachable' && subject === node);
    return { node, cause: own?.message ?? cause, ...(own?.remedy && { remedy: own.remedy }) };
  }
  if (marksDeadPods) return { node, cause };
  // The remedy depends on whether the Helm chart was used. If the controller has not reported
  // that, fall back to whether this agent runs in a pod of the chart.
  const isChart = avoidance?.isChart ?? isChartPod ?? false;
  return { node, cause, remedy: marksRemedy(node, false, isChart) };
}
