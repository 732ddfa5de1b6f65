/** Which backends a kernel plan contains, and their forwarding modes. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { defined } from '../../../src/base/assert.ts';
import type { KernelPaths } from '../../../src/lb/kernel/paths.ts';
import { planOf } from '../../../src/lb/kernel/plans.ts';
import { type RelayView, relayPlanOf } from '../../../src/lb/kernel/relay-members.ts';
import { RelayPlanner } from '../../../src/lb/kernel/relay-planner.ts';
import type { DesiredBackend, RelayMember } from '../../../src/lb/ports.ts';
import type { BackendReport, FrontendReport } from '../../../src/lb/worker/protocol.ts';
import { ManualClock } from './manual-clock.ts';
import { frontendOf } from './world.ts';

const MODES = ['masquerade', 'direct', 'tunnel'] as const;
const BACKENDS = MODES.map((mode, index): DesiredBackend => {
  const address = `10.0.0.2${index}`;
  return { name: `${address}:6443`, address, port: 6443, weight: index + 1, draining: false, mode };
});
const FRONTEND = frontendOf(BACKENDS, { dataPath: 'ipvs' });

function report(...states: readonly BackendReport['state'][]): FrontendReport {
  const counts = { connections: 0, totalConnections: 0, sinceWallMs: 1 };
  return {
    name: FRONTEND.name,
    port: 0,
    serving: false,
    error: null,
    clients: 0,
    counters: { accepted: 0, unserved: 0, overLimit: 0, connectFailures: 0 },
    backends: BACKENDS.map(({ name, address, port, weight }, index) => ({
      name,
      address,
      port,
      weight,
      ...counts,
      state: states[index] ?? 'up',
      reason: '',
      judged: true,
      gone: false,
    })),
  };
}

test('planOf() reaches each backend in its own mode', () => {
  const { backends } = planOf(FRONTEND, report('up', 'up', 'up'), undefined);

  assert.deepEqual(
    backends,
    BACKENDS.map(({ draining: _, ...backend }) => backend),
  );
});

test('planOf() omits ineligible backends, and keeps those not probed yet', () => {
  const first = planOf(FRONTEND, report('up', 'down', 'degraded'), undefined);

  assert.deepEqual(
    first.backends.map(({ mode }) => mode),
    ['masquerade', 'tunnel'],
  );
  assert.deepEqual(planOf(FRONTEND, undefined, first).backends, first.backends);
});

function relayMembers(
  backends: readonly DesiredBackend[],
  seen: Partial<RelayView>,
): readonly RelayMember[] {
  const relay = { link: 'eth0', macs: [], awaited: [] };
  const plan = relayPlanOf(frontendOf(backends, { dataPath: 'auto', relay }), {
    plan: planOf(FRONTEND, report(), undefined),
    report: undefined,
    leads: false,
    ownFirst: false,
    isShut: false,
    home: new Set(['10.0.0.20']),
    absent: { missed: new Set(), suspect: new Set(), dead: new Set() },
    reaches: () => true,
    isFamiliar: () => true,
    ...seen,
  });
  return plan?.relay?.members ?? [];
}

test('relayPlanOf() leaves new clients to others if the local firewall may block them', () => {
  const freshWith = (backends: readonly DesiredBackend[]): readonly string[] =>
    relayMembers(backends, { isShut: true }).flatMap((each) => (each.fresh ? each.address : []));

  assert.deepEqual(freshWith(BACKENDS), ['10.0.0.21', '10.0.0.22']);
  assert.deepEqual(freshWith(BACKENDS.slice(0, 1)), ['10.0.0.20'], 'nobody else is there');
});

test('relayPlanOf() tries an unreachable host last, for existing connections only', () => {
  const missed = new Set(['10.0.0.21']);
  const members = relayMembers(BACKENDS, {
    absent: { missed, suspect: new Set(), dead: new Set() },
  });

  assert.deepEqual(
    members.map(({ alive, isLast = false }) => [alive, isLast]),
    [
      [true, false],
      [true, true],
      [true, false],
    ],
  );
  assert.equal(members[1]?.fresh, false);
});

test('relayPlanOf() tries a host last until its relay has passed the self-test', () => {
  const members = relayMembers(BACKENDS, { reaches: ({ address }) => address === '10.0.0.22' });

  assert.deepEqual(
    members.map(({ alive, isLast = false }) => [alive, isLast]),
    [
      [true, false],
      [true, true],
      [true, false],
    ],
  );
});

test('relayPlanOf() keeps a member whose backend fails the check in reserve', () => {
  const offers = (...states: readonly BackendReport['state'][]): readonly string[] =>
    relayMembers(BACKENDS, { plan: planOf(FRONTEND, report(...states), undefined) }).map(
      ({ fresh, isReserve, alive, isLast }) => {
        assert.ok(alive && isLast !== true, 'its established connections keep their route');
        return fresh ? 'in turn' : isReserve ? 'in reserve' : 'never';
      },
    );

  assert.deepEqual(offers('up', 'up', 'down'), ['in turn', 'in turn', 'in reserve']);
  assert.deepEqual(offers('down', 'degraded', 'down'), ['never', 'in turn', 'in reserve']);
});

test('the relay gives up a suspect host that returns with a refusing backend, and no other', () => {
  const isTriedAfter = (stage: 'missed' | 'suspect', refuses: boolean): boolean | undefined => {
    const { name, address } = defined(BACKENDS[1], 'a backend');
    let hasRelay = true;
    const kernel = {
      lacksListener: () => false,
      strandsClients: () => false,
      isShut: () => false,
      unavailable: () => null,
      reaches: () => hasRelay,
      forget: () => {
        hasRelay = false;
      },
    };
    const planner = new RelayPlanner(new ManualClock(), kernel as unknown as KernelPaths, () => {});
    const relay = { link: 'eth0', macs: [], awaited: [] };
    const frontend = frontendOf(BACKENDS, { dataPath: 'auto', relay });
    const plan = planOf(FRONTEND, report(), undefined);
    const view = { plan, leads: true, home: new Set<string>() };
    const nobody = planner.absent;
    planner.absent = { ...nobody, missed: new Set([address]), [stage]: new Set([address]) };
    planner.plan(frontend, { ...view, report: undefined });
    planner.absent = nobody;
    const backends = BACKENDS.map((it) => ({ ...it, refuses: refuses && it.name === name }));
    const seen = { backends } as unknown as FrontendReport;
    return planner.plan(frontend, { ...view, report: seen })?.relay?.members[1]?.alive;
  };
  assert.equal(isTriedAfter('suspect', true), false);
  assert.equal(isTriedAfter('suspect', false), true);
  assert.equal(isTriedAfter('missed', true), true);
});
