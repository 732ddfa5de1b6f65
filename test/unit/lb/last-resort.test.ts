/** Which backends get connections when a health check of another port fails everywhere. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  afterProbe,
  healthStates,
  type ProbeResult,
  UNKNOWN,
} from '../../../src/lb/health/health.ts';
import { withLastResort } from '../../../src/lb/health/last-resort.ts';

const REFUSED = { acceptsTcp: false, healthy: false, refused: true, reason: 'connect refused' };
const RESULTS = {
  passes: { acceptsTcp: true, healthy: true, reason: '200 OK' },
  refuses: { ...REFUSED, ownPortAccepts: true },
  closed: REFUSED,
  silent: { acceptsTcp: false, healthy: false, reason: 'timed out' },
} as const satisfies Readonly<Record<string, ProbeResult>>;

type Case = keyof typeof RESULTS | 'unprobed' | 'drained';

/** Whether each backend of port 9345 gets connections. */
function usable(checkPort: number | undefined, ...cases: readonly Case[]): readonly boolean[] {
  const backends = cases.map((each) => {
    const result = each === 'unprobed' ? null : RESULTS[each === 'drained' ? 'refuses' : each];
    const health = result === null ? UNKNOWN : afterProbe(UNKNOWN, result, { rise: 2, fall: 2 });
    return { port: 9345, draining: each === 'drained', health };
  });
  const healthCheck = checkPort === undefined ? {} : { port: checkPort };
  const states = withLastResort(backends, healthStates(backends), { protocol: 'tcp', healthCheck });
  return states.map((each) => each.usable);
}

test('if no backend passes a check of another port, those whose own port is open are used', () => {
  assert.deepEqual(usable(6443, 'refuses', 'refuses'), [true, true]);
  assert.deepEqual(usable(6443, 'refuses', 'silent', 'drained'), [true, false, false]);
  assert.deepEqual(usable(6443, 'closed', 'closed'), [false, false]);
});

test('a backend that passes the check, or may yet pass it, keeps the others out', () => {
  assert.deepEqual(usable(6443, 'refuses', 'passes'), [false, true]);
  assert.deepEqual(usable(6443, 'refuses', 'unprobed'), [false, false]);
});

test("a refused check of the backend's own port keeps the backend out", () => {
  assert.deepEqual(usable(undefined, 'refuses'), [false]);
  assert.deepEqual(usable(9345, 'refuses'), [false]);
});
