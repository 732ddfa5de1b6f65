/** The fastest step that `timing: auto` may use with a spec of a given size. */
import type { Spec } from '../spec/spec.ts';
import type { Member } from '../state/state.ts';
import { autoSteps, fastestStepFor } from './timing.ts';

export interface TimingFloor {
  readonly step: keyof typeof autoSteps;
  readonly reason: string;
}

/**
 * Garbage collection and decoding one log entry are not sliced. Nor is an nftables transaction, for
 * which a kernel without preemption keeps its CPU, in time quadratic in the backends.
 */
function stepForBackends(backends: number): TimingFloor['step'] {
  if (backends > 8_192) return 'slowest';
  if (backends > 4_096) return 'slow';
  if (backends > 2_048) return 'wan';
  return backends > 256 ? 'balanced' : 'lan';
}

export function floorForSize(vips: number, backends = 0): TimingFloor {
  const [forVips, forBackends] = [fastestStepFor(vips), stepForBackends(backends)];
  return autoSteps[forBackends].promiseMs > autoSteps[forVips].promiseMs
    ? { step: forBackends, reason: `the spec has ${backends} backends` }
    : { step: forVips, reason: `the spec has ${vips} VIPs` };
}

export function floorOf(
  { vips, frontends }: Spec,
  members: readonly Pick<Member, 'joinsAs'>[],
): TimingFloor {
  const voters = members.filter(({ joinsAs }) => joinsAs === 'voter').length;
  const total = frontends.reduce(
    (sum, { backends }) => sum + backends.static.length + (backends.members === null ? 0 : voters),
    0,
  );
  return floorForSize(vips.length, total);
}
