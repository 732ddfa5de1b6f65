/** The cases of the frontend matrix (test/lab/balancing/matrix.test.ts) that need IPVS. */
import { before } from 'node:test';
import { vmSetups } from '../lab/balancing/matrix/cases.ts';
import { testMatrix } from '../lab/balancing/matrix/play.ts';
import { must } from '../lab/harness/shell.ts';
import { assertInside } from './inside.ts';
import { slowSpec } from './prepared-cluster.ts';

assertInside();
// The self-test needs /dev/net/tun, which udev would have created.
before(() => must(['modprobe', 'tun']));

testMatrix(vmSetups, {
  timing: slowSpec.timing,
  check: '3s',
  tickMs: 500,
  pollMs: 1_000,
  stopDelayMs: 10_000,
});
