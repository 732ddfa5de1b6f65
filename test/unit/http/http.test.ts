/** The HTTP port for probes, scrapers, browsers and malformed requests. */

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import * as net from 'node:net';
import { join } from 'node:path';
import { after, before, suite, test } from 'node:test';
import { systemClock } from '../../../src/base/clock.ts';
import { OperatingError } from '../../../src/base/errors.ts';
import { silentLogger } from '../../../src/base/log.ts';
import type { HttpFacts } from '../../../src/http/facts.ts';
import { healthText, reportOf } from '../../../src/http/health.ts';
import { HttpServer, type HttpServerDeps } from '../../../src/http/server.ts';
import { healthy } from '../cli/documents.ts';
import { downSession } from '../routing/sample-session.ts';

const unanswered = [{ window: 'week', cause: 'moved', ms: 312 }];

const FACTS: HttpFacts = {
  version: '1.2.3',
  node: 'n1<script>',
  raft: {
    isLeader: true,
    hasLeader: true,
    term: 3,
    commitIndex: 40,
    appliedIndex: 39,
    members: { voter: 3, learner: 0, witness: 0 },
    proposals: 12,
    leaderChanges: 4,
  },
  members: [
    { name: 'n1', role: 'voter', isReachable: true },
    { name: 'n2', role: 'learner', isReachable: false },
  ],
  spareVoters: 1,
  bgpSessions: [downSession],
  heldServiceVips: [{ address: '10.0.0.200', pool: 'main', services: [{ key: 'a/b' }] }],
  services: {
    count: 3,
    vipCount: 3,
    states: {
      held: 2,
      'no-holder': 1,
      standby: 0,
      unannounced: 0,
      'no-endpoints': 0,
      'not-forwarded': 0,
      unknown: 0,
    },
    holders: [],
    problems: [],
    vips: [],
    heldHere: 1,
    spread: { leftOut: [], here: [{ address: '10.0.0.200', connections: 1, totalConnections: 2 }] },
    pools: [{ name: 'main', addresses: [], size: 20, allocated: 3 }],
  },
  findings: [
    { code: 'backend-down', severity: 'degraded' },
    { code: 'backend-down', severity: 'degraded' },
  ],
  guards: [
    { name: 'fence-ebpf', isUp: true },
    { name: 'steering', isUp: false },
  ],
  certificateEndsWallMs: 1_800_000_000_000,
  awaitsFirstServer: true,
  vips: [
    { address: '10.0.0.100', heldHere: true, transitions: 5, isReached: null, unanswered },
    { address: 'fd00::100', heldHere: false, transitions: 2, isReached: true, unanswered: [] },
  ],
  leaseRemainingMs: 250,
  timing: { promiseMs: 230, delayMs: 4, changes: 1 },
  fence: { renewals: 1_000, misses: 2, expiries: 3, droppedFrames: 7, installed: ['ebpf', 'nft'] },
  standby: { peers: 2, renewals: 9 },
  announcements: 14,
  announcementsFailed: 5,
  conflicts: 6,
  isContested: true,
  repairs: 8,
  frontends: [
    {
      name: 'api',
      clients: 2,
      accepted: 90,
      unserved: 1,
      overLimit: 0,
      connectFailures: 4,
      backends: [
        { name: 'n1', state: 'up', connections: 2, totalConnections: 50 },
        {
          name: 'n2',
          state: 'degraded',
          failingChecks: ['etcd'],
          connections: 0,
          totalConnections: 40,
        },
      ],
    },
  ],
  proxyWorkerRestarts: 1,
  steeringFailures: 2,
};

/** What the server answers with; tests change it. */
const world = {
  facts: FACTS,
  live: reportOf([{ name: 'driver', ok: true, detail: 'last turn 3 ms ago' }]),
  ready: reportOf([{ name: 'raft-leader', ok: true, detail: 'n1 leads' }]),
};

const PARTS: HttpServerDeps = {
  host: '127.0.0.1',
  port: 0,
  log: silentLogger,
  facts: () => world.facts,
  livez: () => world.live,
  readyz: () => world.ready,
  page: {
    clock: systemClock(),
    selfId: 'a1',
    statusOf: async () => healthy,
    onNews: () => () => undefined,
  },
};

const server = new HttpServer(PARTS);
let base = '';
let port = 0;

before(async () => {
  port = await server.start();
  base = `http://127.0.0.1:${port}`;
});
after(() => server.stop());

async function get(path: string, method = 'GET'): Promise<{ status: number; body: string }> {
  const response = await fetch(base + path, { method });
  return { status: response.status, body: await response.text() };
}

/** The samples of a scrape, by series. */
async function scrape(): Promise<Map<string, number>> {
  const { body } = await get('/metrics');
  const lines = body.split('\n').filter((line) => line !== '' && !line.startsWith('#'));
  return new Map(
    lines.map((line) => {
      const cut = line.lastIndexOf(' ');
      return [line.slice(0, cut), Number(line.slice(cut + 1))];
    }),
  );
}

suite('/livez and /readyz', () => {
  test('return ok, and the checks on request', async () => {
    assert.deepEqual(await get('/livez'), { status: 200, body: 'ok' });
    assert.deepEqual(await get('/readyz?verbose'), {
      status: 200,
      body: '[+]raft-leader ok: n1 leads\nreadyz check passed\n',
    });
  });

  test('always include the reason for a failure', async () => {
    const former = world.ready;
    world.ready = reportOf([
      { name: 'storage', ok: true, detail: 'synced 2 ms ago' },
      { name: 'raft-leader', ok: false, detail: 'none heard for 4 s' },
    ]);
    const answer = await get('/readyz');
    world.ready = former;

    assert.equal(answer.status, 500);
    assert.equal(
      answer.body,
      '[+]storage ok: synced 2 ms ago\n' +
        '[-]raft-leader failed: none heard for 4 s\n' +
        'readyz check failed\n',
    );
    assert.equal((await get('/livez')).status, 200);
  });

  test('healthText() of no checks is ok', () => {
    assert.equal(healthText('livez', reportOf([]), false), 'ok');
  });
});

suite('/metrics', () => {
  test('has each series of a Service VIP once, however many other VIPs there are', async () => {
    const { body } = await get('/metrics');
    assert.deepEqual(body.match(/^holdfast_(?:service_holder|spread_connections)\{.*/gm), [
      'holdfast_service_holder{service="a/b",vip="10.0.0.200",pool="main",node="n1<script>"} 1',
      'holdfast_spread_connections{vip="10.0.0.200"} 1',
    ]);
  });

  test('shows every fact, with units', async () => {
    const samples = await scrape();
    const wanted: Readonly<Record<string, number>> = {
      'holdfast_build_info{version="1.2.3",node="n1<script>"}': 1,
      holdfast_is_leader: 1,
      'holdfast_vip_unanswered_seconds{vip="10.0.0.100",window="week",cause="moved"}': 0.312,
      holdfast_has_leader: 1,
      holdfast_term: 3,
      holdfast_commit_index: 40,
      holdfast_applied_index: 39,
      holdfast_raft_proposals_total: 12,
      'holdfast_members{role="voter"}': 3,
      'holdfast_members{role="witness"}': 0,
      'holdfast_vip_held{vip="10.0.0.100"}': 1,
      'holdfast_vip_transitions_total{vip="10.0.0.100"}': 5,
      'holdfast_vip_transitions_total{vip="fd00::100"}': 2,
      'holdfast_vip_reached{vip="fd00::100"}': 1,
      'holdfast_member_reachable{member="n1",role="voter"}': 1,
      'holdfast_member_reachable{member="n2",role="learner"}': 0,
      holdfast_spare_voters: 1,
      holdfast_services: 3,
      'holdfast_service_vips{state="held"}': 2,
      'holdfast_service_vips{state="no-holder"}': 1,
      holdfast_service_vips_at_risk: 0,
      holdfast_service_vips_held: 1,
      'holdfast_pool_addresses{pool="main"}': 20,
      'holdfast_pool_allocated_addresses{pool="main"}': 3,
      'holdfast_findings{code="backend-down",severity="degraded"}': 2,
      'holdfast_guard_up{guard="fence-ebpf"}': 1,
      'holdfast_guard_up{guard="steering"}': 0,
      holdfast_certificate_expiry_timestamp_seconds: 1_800_000_000,
      holdfast_awaits_first_server: 1,
      'holdfast_frontend_up{frontend="api"}': 1,
      holdfast_lease_remaining_seconds: 0.25,
      holdfast_fence_renewals_total: 1_000,
      holdfast_standby_peers: 2,
      holdfast_standby_renewals_total: 9,
      holdfast_leader_changes_total: 4,
      holdfast_fence_misses_total: 2,
      holdfast_fence_expiries_total: 3,
      holdfast_fence_dropped_frames_total: 7,
      'holdfast_fence_standing{kind="ebpf"}': 1,
      'holdfast_fence_standing{kind="nft"}': 1,
      holdfast_arp_announcements_total: 14,
      holdfast_arp_announcements_failed_total: 5,
      holdfast_vip_conflicts_total: 6,
      holdfast_vip_contested: 1,
      holdfast_vip_repairs_total: 8,
      'holdfast_frontend_clients{frontend="api"}': 2,
      'holdfast_frontend_accepted_total{frontend="api"}': 90,
      'holdfast_frontend_unserved_total{frontend="api"}': 1,
      'holdfast_frontend_over_limit_total{frontend="api"}': 0,
      'holdfast_frontend_connect_failures_total{frontend="api"}': 4,
      'holdfast_backend_up{frontend="api",backend="n1"}': 1,
      'holdfast_backend_up{frontend="api",backend="n2"}': 0,
      'holdfast_backend_state{frontend="api",backend="n2",state="degraded"}': 1,
      'holdfast_backend_state{frontend="api",backend="n2",state="up"}': 0,
      'holdfast_backend_connections{frontend="api",backend="n1"}': 2,
      'holdfast_backend_connections_total{frontend="api",backend="n1"}': 50,
      holdfast_proxy_worker_restarts_total: 1,
      holdfast_steering_failures_total: 2,
    };
    for (const [series, value] of Object.entries(wanted)) {
      assert.equal(samples.get(series), value, series);
    }
  });

  test("shows process metrics, without the library's event-loop metrics", async () => {
    const samples = await scrape();
    const names = [...samples.keys()];

    assert.ok((samples.get('process_cpu_seconds_total') ?? 0) > 0);
    assert.ok((samples.get('process_resident_memory_bytes') ?? 0) > 1e6);
    assert.ok((samples.get('holdfast_event_loop_delay_p99_seconds') ?? -1) >= 0);
    assert.deepEqual(
      names.filter((name) => name.startsWith('nodejs_eventloop_lag')),
      [],
    );
  });

  test('mirrors the facts: totals are not accumulated, and stale series go', async () => {
    await scrape();
    const fence = { ...FACTS.fence, renewals: 1_001, installed: [] };
    world.facts = { ...FACTS, vips: [], fence, frontends: [], findings: [] };
    const samples = await scrape();
    world.facts = FACTS;

    assert.equal(samples.get('holdfast_fence_renewals_total'), 1_001);
    const left = [...samples.keys()].filter((name) =>
      /vip_held|backend|frontend|standing/.test(name),
    );
    assert.deepEqual(left, []);
  });

  test('a metric without a value has no series, rather than 0', async () => {
    await scrape();
    const fence = { ...FACTS.fence, droppedFrames: null };
    world.facts = { ...FACTS, fence, spareVoters: null, standby: { peers: null, renewals: 0 } };
    const samples = await scrape();
    world.facts = FACTS;

    for (const name of ['spare_voters', 'standby_peers', 'fence_dropped_frames_total']) {
      assert.equal(samples.has(`holdfast_${name}`), false, name);
    }
    assert.equal(samples.get('holdfast_standby_renewals_total'), 0);
  });

  test('has the same help texts as docs/reference/metrics.md', async () => {
    const { body } = await get('/metrics');
    const head = /^# HELP (holdfast_\S+) (.{10,})\n# TYPE \S+ (\S+)$/gm;
    const served = [...body.matchAll(head)].map(([, name = '', help, type]) => {
      const series = new RegExp(`^${name}\\{(.*)\\}`, 'm').exec(body)?.[1] ?? '';
      const labels = [...series.matchAll(/(\w+)="/g)].map((match) => match[1]);
      return `| ${name} | ${type} | ${labels.join(', ')} | ${help} |`;
    });
    const page = readFileSync(
      join(import.meta.dirname, '../../../docs/reference/metrics.md'),
      'utf8',
    );

    assert.ok(served.length > 40);
    assert.deepEqual(page.match(/^\| holdfast_.*$/gm), served);
  });
});

suite('other requests', () => {
  test('unknown paths are not found, other methods not allowed', async () => {
    assert.equal((await get('/admin')).status, 404);
    assert.equal((await get('/livez/x')).status, 404);
    const response = await fetch(`${base}/livez`, { method: 'POST', body: 'x' });

    assert.equal(response.status, 405);
    assert.equal(response.headers.get('allow'), 'GET, HEAD');
  });

  test('HEAD has no body', async () => {
    assert.deepEqual(await get('/livez', 'HEAD'), { status: 200, body: '' });
  });

  test('a header beyond the limit is refused', async () => {
    const response = await fetch(`${base}/livez`, { headers: { x: 'y'.repeat(10_000) } });

    assert.equal(response.status, 431);
  });

  test('a malformed request ends the connection, not the server', async () => {
    const socket = net.connect(port, '127.0.0.1');
    socket.write('\x16\x03\x01 this is TLS, say\r\n\r\n');
    socket.resume();
    await once(socket, 'close');

    assert.equal((await get('/livez')).status, 200);
  });

  test('an error while collecting facts is a 500, not a crash', async () => {
    const broken = new HttpServer({
      ...PARTS,
      facts: () => {
        throw new Error('no facts');
      },
    });
    const brokenPort = await broken.start();
    const response = await fetch(`http://127.0.0.1:${brokenPort}/metrics`);
    await broken.stop();

    assert.equal(response.status, 500);
  });
});

test('a port in use is an operating error that says what to do', async () => {
  const second = new HttpServer({ ...PARTS, port });

  await assert.rejects(second.start(), (error) => {
    assert.ok(error instanceof OperatingError);
    assert.equal(error.code, 'port-in-use');
    assert.match(error.line, /127\.0\.0\.1 port \d+: in use; .*--http-listen/);
    return true;
  });
  await second.stop();
});
