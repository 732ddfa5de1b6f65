/** Every parser that the fuzzer calls. */
import { memberTargets } from './member-targets.ts';
import { migrationTargets } from './migration-targets.ts';
import { networkTargets } from './network-targets.ts';
import { storedTargets } from './stored-targets.ts';
import type { Target } from './target.ts';

export const targets: readonly Target[] = [
  ...networkTargets,
  ...memberTargets,
  ...storedTargets,
  ...migrationTargets,
];
