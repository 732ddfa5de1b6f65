/** Describes an unreachable node whose pods are still ready, and what clients can expect. Pure. */
import { count } from '../../base/words.ts';
import type { DeadEndpoints } from '../state/controller-findings.ts';

export interface DeadNodeRisk {
  readonly node: string;
  readonly cause: string;
  /** Present if `--mark-dead-pods` would help. */
  readonly remedy?: string;
}

/** @param isChartPod stands in for what a controller before 0.7.0 does not report */
export function deadNodeRisk(
  { node, avoidance }: DeadEndpoints,
  marksDeadPods: boolean,
  isChartPod: boolean,
): DeadNodeRisk {
  const subject = `the node ${node} is unreachable`;
  if (avoidance?.problem === '') {
    const kept = count(avoidance.keptServices, 'Service');
    const except = `, except for ${kept} with session affinity or no other endpoint`;
    const cause = `${subject}, and new connections avoid its pods`;
    return { node, cause: avoidance.keptServices > 0 ? cause + except : cause };
  }
  const why = avoidance === undefined ? '' : ` (${avoidance.problem})`;
  const cause = `${subject}, but its pods still count as ready${why}`;
  if (marksDeadPods) return { node, cause };
  const option =
    (avoidance?.isChart ?? isChartPod)
      ? "set the chart's services.markDeadPods=true"
      : 'run `holdfast kubernetes set --mark-dead-pods` on a voter';
  return { node, cause, remedy: `restore ${node}; to shorten such outages, ${option}` };
}
