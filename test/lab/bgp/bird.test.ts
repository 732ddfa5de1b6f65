/** The BGP fault scenarios against real BIRD. */
import { test } from 'node:test';
import { faultScenarios } from './faults.ts';

test('a cluster behind BIRD', (t) => faultScenarios(t, 'bird'));
