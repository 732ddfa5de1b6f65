/** Every mutant that the gate tries. */
import { elections } from './elections.ts';
import { faulty } from './faults.ts';
import { grants } from './grants.ts';
import { histories } from './histories.ts';
import type { Mutant } from './hunt.ts';
import { leases } from './leases.ts';
import { logs } from './logs.ts';
import { loop } from './loop.ts';
import { members } from './members.ts';
import { standby } from './standby.ts';

export const mutants: readonly Mutant[] = [
  ...elections,
  ...logs,
  ...leases,
  ...members,
  ...faulty,
  ...grants,
  ...standby,
  ...histories,
  ...loop,
];
