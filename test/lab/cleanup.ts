/** `make cleanup`: takes down the labs of processes that were killed before they could. */
import { requireRoot } from './harness/lab.ts';
import { sweepDeadLabs } from './harness/teardown.ts';

requireRoot();
const swept = sweepDeadLabs();
console.log(swept.length === 0 ? 'nothing to clean up' : `removed:\n${swept.join('\n')}`);
