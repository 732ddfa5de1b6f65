/** Graceful restart outside the BGP process: how an agent stops, and what operators are told. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { inMemoryHost } from '../../../src/agent/warm-up/in-memory-host.ts';
import type { ApplySpecRequest } from '../../../src/cluster/operations.ts';
import { UNROUTED } from '../../../src/cluster/route-rank.ts';
import { resourcesOf } from '../../../src/cluster/spec/ownership.ts';
import { parseSpecDocument } from '../../../src/cluster/spec/parse.ts';
import type { Spec } from '../../../src/cluster/spec/spec.ts';
import { noServices } from '../../../src/cluster/state/services.ts';
import { type ClusterState, emptyState, type Member } from '../../../src/cluster/state/state.ts';
import type { ServiceVipStatus } from '../../../src/cluster/status/document.ts';
import { Routing, type RoutingDeps } from '../../../src/routing/agent/routing.ts';
import type { BgpSessionStatus } from '../../../src/routing/bgp/ports.ts';
import { checkOf } from '../../../src/services/probe/check.ts';
import type { Place } from '../../../src/vip/ports.ts';
import { FakeClock } from '../../conformance/fakes.ts';
import { command } from '../cli/world.ts';
import { founded } from '../cluster/control-fixture.ts';

const address = '10.9.0.1';
const peer = { address: '10.0.0.1', localAs: 64512, peerAs: 64500, gracefulRestart: true };
const pool = { name: 'routed', addresses: ['10.9.0.0/24'], announce: 'bgp', ecmp: true };
const ignore = (): void => undefined;

function documentOf(fields: object): object {
  return { apiVersion: 'holdfast/v1', kind: 'Cluster', spec: { vips: [], ...fields } };
}

function specOf(fields: object): Spec {
  return parseSpecDocument(documentOf(fields), { unsupportedDataPath: () => null }).spec;
}

function stateWith(gracefulRestart: boolean, draining = false): ClusterState {
  return {
    ...emptyState,
    spec: specOf({ pools: [pool], bgp: { peers: [{ ...peer, gracefulRestart }] } }),
    members: [{ id: 'n2', name: 'n2', joinsAs: 'speaker', draining } as Member],
  };
}

/** Stops an agent that holds an ECMP VIP. */
async function stop(isHostShuttingDown: () => Promise<boolean>, gracefulRestart = true) {
  const clock = new FakeClock();
  const calls: string[] = [];
  const state = stateWith(gracefulRestart);
  const session = { peer: peer.address, state: 'established', families: [4], gracefulRestart };
  const sink = { setRoutes: ignore, renew: ignore };
  const deps = {
    clock,
    table: inMemoryHost('10.0.0.2').table,
    interfacesTowards: () => [],
    view: () => ({ state, selfId: 'n2', quorum: true }),
    route: { ...sink, configure: ignore, problem: () => null },
    bgp: {
      ...sink,
      setPeers: ignore,
      endRestart: ignore,
      sessions: () => [session as unknown as BgpSessionStatus],
      beginRestart: () => calls.push('keep routes'),
      setGracefulShutdown: (isOn: boolean) => isOn && calls.push('mark routes'),
    },
    onChange: ignore,
    isHostShuttingDown,
  };
  const routing = new Routing(deps as unknown as RoutingDeps);
  routing.update();
  const neighbors = { begin: ignore, end: ignore, see: ignore, defend: ignore };
  const place = { vip: { address, interface: 'eth0' } } as Place;
  routing
    .announcer('grant')(neighbors, () => true)
    .begin([place]);
  let hasLeft = false;
  void routing.leave().then(() => {
    hasLeft = true;
  });
  let tookMs = 0;
  for (; !hasLeft && tookMs < 5_000; tookMs += 10) {
    await new Promise(setImmediate);
    await clock.advance(10);
  }
  const isUnrouted = routing.ranks().pools.some(({ asHolder }) => asHolder >= UNROUTED);
  return { calls, isUnrouted, tookMs };
}

test('an agent leaves no routes behind when its host shuts down, and tells the leader', async () => {
  const { calls, isUnrouted } = await stop(async () => true);
  assert.deepEqual([calls, isUnrouted], [['mark routes'], true]);
});

test('any other answer of systemd, or none, means a restart and delays nothing', async () => {
  const plain = await stop(
    () => assert.fail('without graceful restart, systemd is not asked'),
    false,
  );
  const answers = [
    async () => false,
    () => Promise.reject(new Error('cannot start a process')),
    () => new Promise<boolean>(ignore),
  ];
  for (const answer of answers) {
    const { calls, isUnrouted, tookMs } = await stop(answer);
    assert.deepEqual([calls, isUnrouted], [['keep routes', 'mark routes'], false]);
    assert.ok(tookMs <= plain.tookMs + 10, `${tookMs} ms against ${plain.tookMs} ms`);
  }
});

test('`service check` warns of kept routes, also if their member should no longer have them', () => {
  const routesStep = (state: ClusterState, unattendedIds: readonly string[]) => {
    const forwarding = { proxySeenBy: '', impaired: [], unattendedIds };
    const status = { address, pool: pool.name, state: 'held', reason: '' } as ServiceVipStatus;
    return checkOf({
      state: { ...state, services: { ...noServices, forwarding } },
      key: 'default/web',
      description: null,
      vips: [{ status, holder: 'n1', usesArp: false, results: [], host: null }],
    }).steps.find(({ step }) => step === 'routes');
  };
  for (const isDrained of [false, true]) {
    const step = routesStep(stateWith(true, isDrained), ['n2']);
    assert.equal(step?.status, 'warn');
    assert.match(step.message, /on n2 .* may be stale/);
  }
  assert.equal(routesStep(stateWith(true), []), undefined);
  assert.equal(routesStep(stateWith(false), ['n2']), undefined);
});

/** Runs commands against a leader, and records its calls and the commands' standard error. */
async function leaderWith(fields: object) {
  const lab = await founded();
  const applySpec = (request: ApplySpecRequest) => lab.ask('n1', (it) => it.applySpec(request));
  await applySpec({ document: documentOf(fields), dryRun: false, yes: true });
  const run = async (line: string, input = '') => {
    const calls: string[] = [];
    const { code, err } = await command(line.split(' '), {
      input,
      agent: {
        getSpec: (request) => lab.ask('n1', (it) => it.getSpec(request)),
        async applySpec(request) {
          calls.push(request.dryRun ? 'dry run' : 'apply');
          const { warnings, ...result } = await applySpec(request);
          // The command must not need this reply in order to warn.
          return request.dryRun && warnings ? { ...result, warnings } : result;
        },
      },
    });
    assert.equal(code, 0, err);
    return { calls, err };
  };
  return { lab, run };
}

test('a change that turns graceful restart off or on is applied after a warning', async () => {
  const fields = { pools: [pool], bgp: { peers: [peer] } };
  const { run } = await leaderWith(fields);
  const add = 'pool add single 10.8.0.0/24 --announce bgp';
  const turnsOff =
    /^warning: .* restarts all sessions with the BGP peer 10.0.0.1.* off, .*single.*\n$/;

  assert.equal((await run('pool add more 10.7.0.0/24 --announce bgp --ecmp')).err, '');
  const preview = await run(`${add} --dry-run`);
  assert.match(preview.err, turnsOff);
  assert.deepEqual(preview.calls, ['dry run']);
  assert.deepEqual(await run(add), { err: preview.err, calls: ['dry run', 'apply'] });
  assert.equal((await run('pool add second 10.6.0.0/24 --announce bgp')).err, '', 'already off');
  for (const line of ['diff -f -', 'apply -f - --yes']) {
    const { err } = await run(line, JSON.stringify(documentOf(fields)));
    assert.match(err, /^warning: .* turns graceful restart on/);
  }
});

test('the warning also covers a BGPPeer, which the spec document does not show', async () => {
  const other = { ...peer, address: '10.0.0.2', gracefulRestart: false };
  const { lab, run } = await leaderWith({ pools: [pool], bgp: { peers: [other] } });
  const [parsed] = specOf({ bgp: { peers: [{ ...peer, name: 'tor' }] } }).bgp?.peers ?? [];
  assert.ok(parsed);
  const resources = resourcesOf({ bgp: { peers: [{ ...parsed, owner: 'kubernetes' }] } });
  await lab.cluster.settled(
    lab.cluster.node('n1').propose({ type: 'set-resources', ...resources }),
  );

  const { err } = await run('pool add single 10.8.0.0/24 --announce bgp');

  assert.match(err, /restarts all sessions with the BGP peer tor/);
});
