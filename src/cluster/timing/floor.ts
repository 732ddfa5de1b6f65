/** The fastest step that `timing: auto` may use with a given number of control-plane VIPs. */
import { type autoSteps, fastestStepFor } from './timing.ts';

export interface TimingFloor {
  readonly step: keyof typeof autoSteps;
  readonly reason: string;
}

export function floorForSize(vips: number): TimingFloor {
  return { step: fastestStepFor(vips), reason: `the spec has ${vips} VIPs` };
}
