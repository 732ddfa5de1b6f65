/** The row about Cilium: its version, its mode, and each value that should change. Pure. */
import { marksOption } from '../../cluster/status/dead-nodes.ts';
import { type Check, ok, warn } from './check.ts';
import type { DoctorFacts } from './facts.ts';
import { known } from './host-checks.ts';

const name = 'cilium';

export function ciliumChecks({
  deadNodes,
  inPod = false,
}: Pick<DoctorFacts, 'deadNodes' | 'inPod'>): readonly Check[] {
  const { cilium, avoids, marks } = (deadNodes && known(deadNodes)) ?? {};
  if (cilium === undefined) return [];
  const { versions, mode, changes } = cilium;
  const steps: string[] = [];
  if (mode.length === 0) {
    steps.push(
      'run `holdfast kubernetes set` or upgrade the chart, so that Holdfast may read cilium-config',
    );
  }
  if (changes.length > 0) {
    const values = changes.map(({ value, why }) => `${value} (${why})`).join(', ');
    steps.push(`set Cilium's ${values}, and restart its pods`);
  }
  // An operator who has turned steering off has chosen to leave dead nodes to Kubernetes.
  if (avoids && !marks)
    steps.push(`${marksOption(inPod)}, or Cilium uses a dead node's pods for most of a minute`);
  const message =
    mode.length === 0
      ? "Cilium's settings are unknown"
      : `Cilium ${versions.join(' and ') || 'of an unknown version'}, ${mode.join(', ')}`;
  return [steps.length === 0 ? ok(name, message) : warn(name, message, steps.join('; '))];
}
