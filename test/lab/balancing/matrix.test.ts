/**
 * The frontend matrix: every protocol on every data path, with real agents, through the events that
 * a host can have. matrix/cases.ts lists the combinations, and matrix/promises.ts what clients and
 * `status` must see. The cases of `ipvs` are in test/vm/matrix.test.ts.
 */
import { steadyTiming } from '../harness/cluster.ts';
import { labSetups } from './matrix/cases.ts';
import { testMatrix } from './matrix/play.ts';

testMatrix(labSetups, {
  timing: steadyTiming,
  check: '1s',
  tickMs: 50,
  pollMs: 150,
  stopDelayMs: 1_000,
});
