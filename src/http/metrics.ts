/**
 * The table of metrics: name, unit, help text, and how each is derived from `HttpFacts`, the
 * agent's description of its current state. Values are computed at scrape time, so there are no
 * duplicate counters and no cost between scrapes.
 */
import { monitorEventLoopDelay } from 'node:perf_hooks';
import { collectDefaultMetrics, Gauge, Registry } from 'prom-client';
import type { Clock } from '../base/clock.ts';
import { inSlices, type Work } from '../base/slices.ts';
import type { BgpSession } from '../cluster/status/document.ts';
import type { BackendFacts, FrontendFacts, HttpFacts } from './facts.ts';
import { join, type Metric, renderMetric, type Sample } from './long-series.ts';

export const PREFIX = 'holdfast_';

export const LOOP_DELAY = {
  name: 'event_loop_delay_p99_seconds',
  labels: [],
  help: 'Event-loop lag since the last scrape, 99th percentile',
} as const;

/**
 * The period of the timer that measures the event loop's delay. It is this long to save CPU time:
 * at 50 ms the timer costs 0.14 % of a core, and at 10 ms it would cost 0.6 %.
 */
const LOOP_PROBE_MS = 50;
/** All states of a backend. Each state has a series even before a backend has been in it. */
const BACKEND_STATES = ['up', 'degraded', 'down', 'draining'] as const;

export const METRICS: readonly Metric[] = [
  {
    name: 'build_info',
    help: 'Constant 1, labeled with build information',
    labels: ['version', 'node'],
    samples: ({ version, node }) => [{ labels: { version, node }, value: 1 }],
  },
  single('is_leader', 'Whether this node is the Raft leader', ({ raft }) => raft.isLeader),
  single('has_leader', 'Whether this node knows a live leader', ({ raft }) => raft.hasLeader),
  single('term', 'Current Raft term', ({ raft }) => raft.term),
  single('commit_index', 'Highest committed log index known here', ({ raft }) => raft.commitIndex),
  single('applied_index', 'Highest log index applied here', ({ raft }) => raft.appliedIndex),
  single(
    'leader_changes_total',
    'Changes of leadership that this node saw since it started',
    ({ raft }) => raft.leaderChanges,
  ),
  single('raft_proposals_total', 'Commands proposed by this node', ({ raft }) => raft.proposals),
  {
    name: 'members',
    help: 'Members of the cluster by role',
    labels: ['role'],
    samples: ({ raft }) =>
      Object.entries(raft.members).map(([role, value]) => ({ labels: { role }, value })),
  },
  {
    name: 'member_reachable',
    help: 'Whether the leader can reach the member; leader only',
    labels: ['member', 'role'],
    samples: ({ members }) =>
      members.map(({ name: member, role, isReachable }) => ({
        labels: { member, role },
        value: Number(isReachable),
      })),
  },
  single(
    'spare_voters',
    'How many more voters can fail before the quorum or the VIP is lost; leader only',
    ({ spareVoters }) => spareVoters,
  ),
  single('services', 'Services that have an address', ({ services }) => services?.count ?? null),
  {
    name: 'service_vips',
    help:
      'Service VIPs in the cluster by state: held, standby, unannounced, ' +
      'no-endpoints, no-holder, not-forwarded or unknown',
    labels: ['state'],
    samples: ({ services }) =>
      Object.entries(services?.states ?? {}).map(([state, value]) => ({
        labels: { state },
        value,
      })),
  },
  single(
    'service_vips_at_risk',
    'Held Service VIPs with ready pods on a dead node or with outdated rules, once per cause',
    ({ services }) =>
      services ? (services.atRisk ?? []).reduce((sum, { count }) => sum + count, 0) : null,
  ),
  single(
    'service_vips_held',
    'Service VIPs that this node holds',
    ({ services }) => services?.heldHere ?? null,
  ),
  {
    name: 'service_holder',
    help: 'Constant 1 for each Service and VIP that this node holds',
    labels: ['service', 'vip', 'pool', 'node'],
    isOfServices: true,
    samples: ({ node, heldServiceVips = [] }) =>
      heldServiceVips.flatMap(({ address: vip, pool, services }) =>
        services.map(({ key: service }) => ({ labels: { service, vip, pool, node }, value: 1 })),
      ),
  },
  perSpreadVip('spread_connections', 'Open TCP connections on this node', 'connections'),
  perSpreadVip('spread_connections_total', 'TCP connections on this node', 'totalConnections'),
  findingCount(
    'services_pending',
    'Services that cannot get their first or requested address',
    'pending',
  ),
  findingCount('services_lost', 'Services that have lost their address', 'lost'),
  findingCount('resources_refused', 'AddressPools and BGPPeers that are refused', 'refused'),
  perPool('pool_addresses', 'Addresses that the pool can allocate automatically', 'size'),
  perPool('pool_allocated_addresses', 'Addresses of the pool that Services use', 'allocated'),
  perBgpPeer(
    'bgp_session_up',
    'Whether the BGP session is established',
    ({ state }) => state === 'established',
  ),
  {
    name: 'bgp_session_down_reason',
    help: 'Why the BGP session is down; absent while it is established',
    labels: ['peer', 'reason'],
    samples: ({ bgpSessions = [] }) =>
      bgpSessions.flatMap(({ peer, reason }) =>
        reason === null ? [] : [{ labels: { peer, reason }, value: 1 }],
      ),
  },
  perBgpPeer(
    'bgp_session_drops_total',
    'Established BGP sessions that were lost',
    ({ drops }) => drops,
  ),
  perBgpPeer(
    'bgp_announced_prefixes',
    'Prefixes announced to the peer',
    ({ prefixes }) => prefixes,
  ),
  perBgpPeer('bfd_session_up', 'Whether the BFD session is up; absent without BFD', ({ bfd }) =>
    bfd === 'off' ? null : bfd === 'up',
  ),
  single(
    'certificate_expiry_timestamp_seconds',
    "Expiry of this node's certificate, as Unix time",
    ({ certificateEndsWallMs }) => certificateEndsWallMs / 1_000,
  ),
  perVip('vip_held', 'Whether this node holds the VIP', 'heldHere'),
  perVip('vip_transitions_total', 'How often this node claimed or withdrew the VIP', 'transitions'),
  perVip(
    'vip_reached',
    'Whether this node reaches the VIP as a client would, while another one holds it',
    'isReached',
  ),
  {
    name: 'vip_unanswered_seconds',
    help: 'VIP downtime seen by this host in the last day, week and month, by cause',
    labels: ['vip', 'window', 'cause'],
    samples: ({ vips }) =>
      vips.flatMap(({ address: vip, unanswered }) =>
        unanswered.map(({ window, cause, ms }) => ({
          labels: { vip, window, cause },
          value: ms / 1_000,
        })),
      ),
  },
  single(
    'lease_remaining_seconds',
    'Time until the lease on the VIPs ends unless renewed; 0 without a lease',
    ({ leaseRemainingMs }) => leaseRemainingMs / 1_000,
  ),
  single(
    'promise_seconds',
    "Duration of the followers' promise not to elect another leader",
    ({ timing }) => timing.promiseMs / 1_000,
  ),
  single(
    'quorum_delay_p999_seconds',
    'Latency of heartbeat acks from a quorum, 99.9th percentile; leader only',
    ({ timing: { delayMs } }) => (delayMs === null ? null : delayMs / 1_000),
  ),
  single(
    'timing_changes_total',
    'Changes that `timing: auto` made here',
    (facts) => facts.timing.changes,
  ),
  single(
    'standby_peers',
    'Voters to which the standby thread is connected; absent without that thread',
    ({ standby }) => standby.peers,
  ),
  single(
    'standby_renewals_total',
    'Lease renewals by the standby thread, made because the main thread’s were late',
    ({ standby }) => standby.renewals,
  ),
  single('fence_renewals_total', 'Renewals of the kernel fence', ({ fence }) => fence.renewals),
  single(
    'fence_misses_total',
    'Times that the kernel fence was found missing or bypassed while holding a VIP',
    ({ fence }) => fence.misses,
  ),
  single(
    'fence_expiries_total',
    'Leases that expired before the agent released the VIP, so that the kernel fenced it',
    ({ fence }) => fence.expiries,
  ),
  single(
    'fence_dropped_frames_total',
    'Frames for or from a VIP that the eBPF fence dropped since the agent started',
    ({ fence }) => fence.droppedFrames,
  ),
  {
    name: 'findings',
    help: 'Findings by code: of this host, and on the leader also those that members share',
    labels: ['code', 'severity'],
    samples: ({ findings }) =>
      [...Map.groupBy(findings, (it) => `${it.code} ${it.severity}`).values()].flatMap((same) =>
        same
          .slice(0, 1)
          .map(({ code, severity }) => ({ labels: { code, severity }, value: same.length })),
      ),
  },
  {
    name: 'guard_up',
    help: 'Whether the guard is fully active; see `holdfast status` for details',
    labels: ['guard'],
    samples: ({ guards }) =>
      guards.map(({ name: guard, isUp }) => ({ labels: { guard }, value: Number(isUp) })),
  },
  {
    name: 'fence_standing',
    help: '1 for each active kind of kernel fence; prefer holdfast_guard_up, which also reports 0',
    labels: ['kind'],
    samples: ({ fence }) => fence.installed.map((kind) => ({ labels: { kind }, value: 1 })),
  },
  single(
    'arp_announcements_total',
    'Gratuitous ARP and unsolicited neighbor advertisement frames sent',
    ({ announcements }) => announcements,
  ),
  single(
    'arp_announcements_failed_total',
    'Announcements that could not be sent',
    ({ announcementsFailed }) => announcementsFailed,
  ),
  single(
    'vip_conflicts_total',
    'Times that another host claimed a VIP held here, also of a Service, or answered for one before its claim',
    ({ conflicts }) => conflicts,
  ),
  single(
    'vip_contested',
    'Whether another host claims a VIP, also of a Service, or one is configured here outside Holdfast',
    ({ isContested }) => isContested,
  ),
  single(
    'vip_repairs_total',
    'VIPs restored after another process removed the address',
    ({ repairs }) => repairs,
  ),
  single(
    'awaits_first_server',
    'Whether the cluster is waiting for its first healthy API server',
    ({ awaitsFirstServer }) => awaitsFirstServer,
  ),
  perFrontend(
    'frontend_up',
    'Whether any backend serves its clients; always 1 with `dataPath: none`',
    ({ backends, isUnbalanced }) =>
      Number(isUnbalanced || backends.some(({ state }) => state === 'up' || state === 'degraded')),
  ),
  perFrontend('frontend_clients', 'Clients connected now', ({ clients }) => clients),
  perFrontend('frontend_accepted_total', 'Clients accepted', ({ accepted }) => accepted),
  perFrontend(
    'frontend_unserved_total',
    'Clients reset because no backend could be connected',
    ({ unserved }) => unserved,
  ),
  perFrontend(
    'frontend_over_limit_total',
    'Clients reset because of the limit of connections per worker',
    ({ overLimit }) => overLimit,
  ),
  perFrontend(
    'frontend_connect_failures_total',
    'Attempts to connect to a backend that failed',
    ({ connectFailures }) => connectFailures,
  ),
  perBackend('backend_up', 'Whether the backend is up', ({ state }) => Number(state === 'up')),
  perBackend('backend_connections', 'Connections open', ({ connections }) => connections),
  perBackend(
    'backend_connections_total',
    'Total connections sent to the backend by this node',
    ({ totalConnections }) => totalConnections,
  ),
  perBackend(
    'backend_handshakes_started_total',
    'TCP handshakes that this node relayed to the backend',
    ({ handshakes }) => handshakes?.started ?? 0,
  ),
  perBackend(
    'backend_handshakes_completed_total',
    'Relayed TCP handshakes that the client completed',
    ({ handshakes }) => handshakes?.completed ?? 0,
  ),
  {
    name: 'backend_check_failing',
    help: '1 for each Kubernetes health check that the backend fails',
    labels: ['frontend', 'backend', 'check'],
    samples: ({ frontends }) =>
      frontends.flatMap(({ name: frontend, backends }) =>
        backends.flatMap(({ name: backend, failingChecks = [] }) =>
          failingChecks.map((check) => ({ labels: { frontend, backend, check }, value: 1 })),
        ),
      ),
  },
  {
    name: 'backend_state',
    help: '1 for the state that the backend is in',
    labels: ['frontend', 'backend', 'state'],
    samples: ({ frontends }) =>
      frontends.flatMap(({ name: frontend, backends }) =>
        backends.flatMap(({ name: backend, state: actual }) =>
          BACKEND_STATES.map((state) => ({
            labels: { frontend, backend, state },
            value: Number(state === actual),
          })),
        ),
      ),
  },
  single(
    'proxy_worker_restarts_total',
    'Proxy worker restarts',
    ({ proxyWorkerRestarts }) => proxyWorkerRestarts,
  ),
  single(
    'steering_failures_total',
    'Attempts to redirect VIPs to the proxies that failed',
    ({ steeringFailures }) => steeringFailures,
  ),
];

/** Renders the facts for Prometheus. */
export class MetricsPage {
  readonly #registry = new Registry();
  readonly #loopDelay = monitorEventLoopDelay({ resolution: LOOP_PROBE_MS });

  constructor() {
    this.#loopDelay.enable();
    this.#registerLoopDelay();
    registerProcessMetrics(this.#registry);
  }

  get contentType(): string {
    return this.#registry.contentType;
  }

  async render(facts: HttpFacts, clock: Clock): Promise<Buffer> {
    return inSlices(clock, renderAll(facts, await this.#registry.metrics()));
  }

  /** Stops the background measurements. */
  close(): void {
    this.#loopDelay.disable();
  }

  #registerLoopDelay(): void {
    const histogram = this.#loopDelay;
    new Gauge({
      name: PREFIX + LOOP_DELAY.name,
      help: LOOP_DELAY.help,
      registers: [this.#registry],
      collect() {
        // The histogram holds the time between two ticks of its timer. Even on an idle event loop,
        // that time is `LOOP_PROBE_MS`, so only the part above that value counts as delay.
        const lateMs = histogram.percentile(99) / 1e6 - LOOP_PROBE_MS;
        this.set(Number.isFinite(lateMs) ? Math.max(0, lateMs) / 1_000 : 0);
        histogram.reset();
      },
    });
  }
}

function registerProcessMetrics(registry: Registry): void {
  // prom-client's own event-loop metrics count the period of their timer as delay, and that timer
  // would wake this process 100 times a second. So they are removed in favor of `LOOP_DELAY`.
  collectDefaultMetrics({ register: registry, eventLoopMonitoringPrecision: 60_000 });
  for (const { name } of registry.getMetricsAsArray()) {
    if (name.startsWith('nodejs_eventloop_lag')) registry.removeSingleMetric(name);
  }
}

/** Defines a metric without labels, which has no series while `value` returns null. */
function single(
  name: string,
  help: string,
  value: (facts: HttpFacts) => number | boolean | null,
): Metric {
  const samples = (facts: HttpFacts): Sample[] => {
    const known = value(facts);
    return known === null ? [] : [{ labels: {}, value: Number(known) }];
  };
  return { name, help, labels: [], samples };
}

function perVip(name: string, help: string, key: 'heldHere' | 'transitions' | 'isReached'): Metric {
  const samples = ({ vips }: HttpFacts): Sample[] =>
    vips.flatMap((it) =>
      it[key] === null ? [] : { labels: { vip: it.address }, value: Number(it[key]) },
    );
  return { name, help, labels: ['vip'], samples };
}

function perSpreadVip(name: string, help: string, key: 'connections' | 'totalConnections'): Metric {
  const samples = ({ services }: HttpFacts): Sample[] =>
    services?.spread?.here.map((it) => ({ labels: { vip: it.address }, value: it[key] })) ?? [];
  return {
    name,
    help: `${help}, for a spread Service VIP`,
    labels: ['vip'],
    isOfServices: true,
    samples,
  };
}

function findingCount(name: string, help: string, field: 'pending' | 'lost' | 'refused'): Metric {
  return single(name, help, ({ services }) => (services ? (services[field]?.count ?? 0) : null));
}

function perPool(name: string, help: string, field: 'size' | 'allocated'): Metric {
  const samples = ({ services }: HttpFacts): Sample[] =>
    services?.pools.map((pool) => ({ labels: { pool: pool.name }, value: pool[field] })) ?? [];
  return { name, help, labels: ['pool'], samples };
}

function perBgpPeer(
  name: string,
  help: string,
  read: (session: BgpSession) => number | boolean | null,
): Metric {
  const samples = ({ bgpSessions = [] }: HttpFacts): Sample[] =>
    bgpSessions.flatMap((session) => {
      const value = read(session);
      return value === null ? [] : [{ labels: { peer: session.peer }, value: Number(value) }];
    });
  return { name, help, labels: ['peer'], samples };
}

function perFrontend(
  name: string,
  help: string,
  value: (frontend: FrontendFacts) => number,
): Metric {
  const samples = ({ frontends }: HttpFacts): Sample[] =>
    frontends.map((each) => ({ labels: { frontend: each.name }, value: value(each) }));
  return { name, help, labels: ['frontend'], samples };
}

function perBackend(name: string, help: string, value: (backend: BackendFacts) => number): Metric {
  const samples = ({ frontends }: HttpFacts): Sample[] =>
    frontends.flatMap((frontend) =>
      frontend.backends.map((backend) => ({
        labels: { frontend: frontend.name, backend: backend.name },
        value: value(backend),
      })),
    );
  return { name, help, labels: ['frontend', 'backend'], samples };
}

function* renderAll(facts: HttpFacts, ofProcess: string): Work<Buffer> {
  const chunks: Buffer[] = [];
  for (const metric of METRICS) chunks.push(...(yield* renderMetric(PREFIX, metric, facts)));
  return yield* join([...chunks, Buffer.from(ofProcess)]);
}
