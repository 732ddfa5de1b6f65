/** How often probes connect to a backend's own port while a check of another port is refused. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate as turn } from 'node:timers/promises';
import { afterProbe } from '../../../src/lb/health/health.ts';
import { ProbeSchedule } from '../../../src/lb/health/probe-schedule.ts';
import type { DesiredBackend, HealthCheck } from '../../../src/lb/ports.ts';
import { newBackend } from '../../../src/lb/worker/backend.ts';
import { FakeClock } from '../../conformance/fakes.ts';

const OPEN = { acceptsTcp: true, healthy: true, reason: 'connected' };
const REFUSED = { acceptsTcp: false, healthy: false, refused: true, reason: 'connect refused' };
/** By default, MySQL blocks a host after this many connections without a handshake. */
const MAX_CONNECT_ERRORS = 100;

test('a long outage of the check does not make MySQL block this host', async () => {
  const clock = new FakeClock();
  const desired = { name: 'db', address: '10.0.0.11', port: 3306, weight: 1, draining: false };
  const backend = newBackend(desired as DesiredBackend, 0);
  let connections = 0;
  const schedule = new ProbeSchedule(
    { type: 'http', port: 9200, intervalMs: 1_000 } as HealthCheck,
    {
      clock,
      random: () => 0,
      createProber:
        ({ port }) =>
        async () => {
          if (port !== backend.port) return REFUSED;
          connections++;
          return OPEN;
        },
      triesOwnPort: () => true,
      onResult: (_, result) => {
        backend.health = afterProbe(backend.health, result, { rise: 2, fall: 2 });
      },
      onSilence: () => undefined,
      onLateSuccess: () => undefined,
    },
  );
  schedule.probeNow(backend);
  for (let second = 0; second < 600; second++) {
    clock.advance(1_000);
    await turn();
  }
  assert.ok(connections < MAX_CONNECT_ERRORS, `${connections} connections`);
  assert.equal(backend.health.ownPortAccepts, true);
});
