/** The BGP fault scenarios against real FRR. */
import { test } from 'node:test';
import { faultScenarios } from './faults.ts';

test('a cluster behind FRR', (t) => faultScenarios(t, 'frr'));
