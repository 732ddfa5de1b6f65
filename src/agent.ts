/** The daemon: starts the components that `agent/wiring/` creates, and stops them in order. */

import { requireCapabilities } from './agent/access.ts';
import { CLAIM_MS } from './agent/cluster-member.ts';
import { statusLine } from './agent/facts.ts';
import { loadHooks } from './agent/load-hooks.ts';
import { watchLoop } from './agent/loop-watch.ts';
import { ignoreReloadSignals } from './agent/signals.ts';
import { attempt } from './agent/start-stop.ts';
import { warmUp } from './agent/warm-up/warm-up.ts';
import { beat } from './agent/watchdog.ts';
import { assemble } from './agent/wiring/assemble.ts';
import type { AgentDeps, Components } from './agent/wiring/components.ts';
import { checkRules } from './agent/wiring/rule-check.ts';
import { sleep, systemClock, type Timer, within } from './base/clock.ts';
import { describeError } from './base/errors.ts';
import { createLogger } from './base/log.ts';
import { shareTurnsWith } from './base/slices.ts';
import { TimerDelays } from './base/timer-delays.ts';
import { checkIdentity } from './clone-check/identity.ts';
import { AGENT_MARGIN_MS, leaseMs } from './cluster/timing/timing.ts';
import type { AgentConfig } from './config/agent-config.ts';
import type { Environment } from './config/env.ts';
import type { Paths } from './config/paths.ts';
import { version } from './config/version.ts';
import { recorded } from './events/agent/recorded-log.ts';
import { recordProgramIds } from './linux/bpf/program-ids.ts';
import { paceTcxChanges } from './linux/bpf/tcx-pacing.ts';
import { sweepBeforeAgent } from './linux/cleanup.ts';
import { rememberSettingsIn } from './linux/host/sysctls.ts';
import { watchRules } from './linux/netlink/kernel-events.ts';
import { rawNow } from './linux/process/clock.ts';
import { lockNamespace } from './linux/process/netns-lock.ts';
import { isRealTime, takeHighestPriority } from './linux/process/priority.ts';
import { createNotifier } from './linux/process/systemd.ts';
import { readPki } from './pki/files.ts';
import { openLogStorage } from './storage/log-storage.ts';
import { notifyLbOfMoves } from './vip/agent/lb-notifier.ts';
import { QuietPeriod } from './vip/agent/quiet-period.ts';

/**
 * A `status` command locks the data directory while it reads it. A starting agent waits this long
 * for that lock.
 */
const LOCK_WAIT_MS = 2_000;
/**
 * This long after its start, the agent requests real-time priority and begins to watch for
 * event-loop lag. By then the peers are connected, the worker processes run, and the startup's
 * garbage has been collected.
 */
const STARTING_MS = 1_500;
/**
 * How long after claiming a VIP the load balancer deletes the VIP's old conntrack entries. The
 * delay lets the claim and its announcements go first.
 */
const RECEIVE_AFTER_MS = 100;
/**
 * How long after releasing a VIP the agent tells its load balancer, which then closes the VIP's
 * connections. Closing thousands of them occupies a CPU for a while, so the delay lets the VIP's
 * move go first.
 */
const RELEASE_AFTER_MS = 200;
/**
 * How long a stopping load balancer waits for connections to end. This matters only to connections
 * that do not go through the VIP, because those that do have ended with its release.
 */
const DRAIN_MS = 100;
/**
 * systemd and the kubelet kill an agent 15 s after they have asked it to stop. So a stopping agent
 * waits for Service VIPs and their clients only until this much of that time has passed.
 */
const STOP_WAITS_MS = 12_500;

export interface AgentOptions extends Pick<AgentDeps, 'prepareRejoin'> {
  readonly paths: Paths;
  readonly environment: Environment;
  /** Set only in a pod of the Helm chart: the directory with the pod's ServiceAccount token. */
  readonly accountDir?: string | undefined;
  /** Called with each new view of the cluster. */
  readonly onQuorum?: ((hasQuorum: boolean) => void) | undefined;
}

/**
 * Runs a node until SIGTERM, SIGINT or a failure; resolves with the exit status.
 *
 * @throws OperatingError (as a rejection) if it cannot start; it then leaves nothing behind.
 */
export async function runAgent(config: AgentConfig, options: AgentOptions): Promise<number> {
  const { paths, environment } = options;
  const notifier = createNotifier(environment.notifySocket ?? undefined, environment.watchdogFile);
  const delays = new TimerDelays();
  const clock = delays.watch(systemClock(rawNow));
  shareTurnsWith(clock, isRealTime);
  const lines = createLogger(config.log).child({ node: config.node.name });
  const { log, recorder } = recorded(lines, clock, paths.events);
  // A broken invariant ends the process at once. The fence then blocks the VIP, and systemd cleans
  // up and restarts the agent.
  process.once('uncaughtExceptionMonitor', (error) => {
    log.error('agent.crashed', { why: describeError(error) });
    recorder.flushSync();
  });
  ignoreReloadSignals(log);
  requireCapabilities();
  rememberSettingsIn(paths.hostSettings);
  const pki = readPki(paths.pki);
  using _lock = await lockNamespace();
  const storage = await openLogStorage(paths.raft, {
    expected: { clusterId: config.cluster.id, nodeId: config.node.id },
    lockWait: { clock, maxMs: LOCK_WAIT_MS },
    freeSpaceWait: clock,
  });
  await checkIdentity({ clock, log, config, paths, keys: pki, storage });
  recordProgramIds(paths.dataDir, (error) => {
    log.warn('agent.program-ids-not-recorded', { why: describeError(error) });
  });
  const { watchdogMs } = environment;
  const agent = new Agent({
    config,
    paths,
    log,
    clock,
    delays,
    notifier,
    watchdogMs,
    accountDir: options.accountDir,
    isPod: environment.watchdogFile !== undefined,
    pki,
    storage,
    recorder,
    prepareRejoin: options.prepareRejoin,
  });
  return await agent.run(options.onQuorum);
}

class Agent {
  readonly #components: Components;
  #loopWatch: { close(): void } | null = null;
  #ruleWatch: { close(): void } | null = null;
  /** Whether the agent has requested real-time priority. */
  #isPrioritized = false;
  #starting: Timer | null = null;
  #end: (exitCode: number) => void = () => undefined;

  constructor(deps: Omit<AgentDeps, 'onFatal'>) {
    const onFatal = (error: unknown): void => {
      deps.log.error('agent.failed', { why: describeError(error) });
      this.#end(1);
    };
    this.#components = assemble({ ...deps, onFatal });
  }

  /** Resolves with the exit status once everything has stopped. */
  async run(onQuorum: AgentOptions['onQuorum']): Promise<number> {
    const c = this.#components;
    const { log, notifier, clock, config, watchdogMs } = c.deps;
    const ended = new Promise<number>((resolve) => {
      this.#end = resolve;
    });
    const stop = (): void => this.#end(0);
    // In a host's shutdown, a pod gets SIGTERM both from systemd and from its container's PID 1.
    process.on('SIGTERM', stop).once('SIGINT', stop);
    // First remove the VIPs that a previous agent has left (rule R11 in docs/design/lease.md).
    c.member.clean();
    c.addresses.hostChanged();
    const nftCheck = config.role === 'witness' ? null : c.nft.start();
    await warmUp(config.log, log, () => {
      c.table.links();
      c.table.ours();
    });
    await nftCheck;
    try {
      sweepBeforeAgent();
    } catch (error) {
      log.error('agent.cleanup-failed', { why: describeError(error) });
    }
    try {
      c.hooks = await loadHooks(c.deps, c.member);
      await c.rpc.start();
      await c.http.start();
      this.#begin();
      if (onQuorum !== undefined) c.node.onView(({ quorum }) => onQuorum(quorum));
      notifier.ready();
      log.info('agent.ready', {
        version,
        listen: config.listen,
        startMs: Math.round(process.uptime() * 1000),
      });
      const watchdog = watchdogMs === null ? null : beat(clock, watchdogMs / 2, notifier);
      const exitCode = await ended;
      watchdog?.cancel();
      return exitCode;
    } finally {
      await this.#stop();
      process.off('SIGTERM', stop).off('SIGINT', stop);
    }
  }

  #begin(): void {
    const c = this.#components;
    const { notifier } = c.deps;
    // `member`, which runs the Raft node, starts before the other components, for two reasons.
    // First, its listeners are then called first, so the VIP is claimed or released before other
    // components react to a change. Second, it gives the load balancer its frontends. Without them,
    // the load balancer would undo the kernel rules that the previous agent has left.
    c.member.start();
    c.standby.start();
    c.node.onView((view) => c.addresses.viewChanged(view));
    c.addresses.viewChanged(c.node.view());
    c.lb.start();
    c.node.onView((view) => c.unreachableMembers.viewChanged(view));
    c.monitors.start(version);
    // Claiming or releasing a VIP changes a route, which triggers a check of the host's rules. The
    // quiet period postpones that check until the VIP's move is over.
    const ruleCheck = new QuietPeriod(c.deps.clock, CLAIM_MS, () => checkRules(c));
    this.#ruleWatch = watchRules(c.deps.clock, () => ruleCheck.act());
    c.vips.onChange(() => ruleCheck.begin());
    notifyLbOfMoves({
      clock: c.deps.clock,
      vip: c.vips,
      lb: c.lb,
      receiveAfterMs: RECEIVE_AFTER_MS,
      releaseAfterMs: RELEASE_AFTER_MS,
      afterBatch: () => notifier.status(statusLine(c.sources)),
    });
    c.node.onView(() => notifier.status(statusLine(c.sources)));
    c.node.onView(({ role }) => {
      if (role === 'pre-candidate' || role === 'candidate') this.#raisePriority();
    });
    c.startedAt = c.deps.clock.now();
    this.#starting = c.deps.clock.after(STARTING_MS, () => {
      this.#raisePriority();
      // Reading the longest delay resets it, so the slow startup is not reported as lag.
      c.deps.delays.longest();
      this.#loopWatch = this.#watchLoop();
    });
    c.credentials.start();
    c.services.start();
    c.gateways.start();
    c.node.onView(() => c.gateways.changed());
    c.pathMonitor.start();
    c.lan.start();
    c.reporter.start();
    c.reachability.start();
    c.duplicateWatch.start();
    c.oldElection.start();
  }

  /**
   * Requests real-time priority. It is called only when the startup is over, or earlier if this
   * node stands for election. With that priority, the startup would take the CPU from other
   * processes on this host.
   */
  #raisePriority(): void {
    const c = this.#components;
    if (this.#isPrioritized) return;
    this.#isPrioritized = true;
    c.guards.fence.allowBlocking?.(false);
    paceTcxChanges(c.deps.clock);
    const priority = takeHighestPriority();
    c.guards.noteRealTime(priority);
    if (!priority.ok) c.deps.log.warn('agent.no-real-time', { why: priority.reason });
  }

  /**
   * Stops all components. The VIPs move to other members first, and the rest is stopped afterwards.
   */
  async #stop(): Promise<void> {
    const c = this.#components;
    const { clock, log, notifier } = c.deps;
    const giveUpAt = clock.now() + STOP_WAITS_MS;
    const waitFor = (part: string, step: () => Promise<void>): Promise<unknown> =>
      within(clock, Math.max(0, giveUpAt - clock.now()), attempt(log, part, step));
    notifier.stopping();
    log.info('agent.stopping');
    c.monitors.stopMonitoring();
    this.#loopWatch?.close();
    this.#ruleWatch?.close();
    this.#starting?.cancel();
    c.nft.stop();
    c.reporter.stop();
    c.reachability.stop();
    c.duplicateWatch.stop();
    c.oldElection.stop();
    c.credentials.stop();
    c.services.stop();
    c.gateways.stop();
    c.pathMonitor.stop();
    c.linkTester.stop();
    c.lan.stop();
    c.member.stopMonitoring();
    c.frontends.stop();
    await attempt(log, 'routing', () => c.routing.leave());
    // The Service VIPs move away first. For a moment, this host then forwards the packets that
    // clients still send to it (`linger`). Normally that step follows below, after the Raft node
    // has stopped. A sole voter takes it here, while it still leads, because no other member would
    // take over as leader.
    await waitFor('grants', () => c.member.grants.leave(() => c.member.serviceVips.linger()));
    await attempt(log, 'node', () => c.node.stop());
    c.addresses.stop();
    await attempt(log, 'vip', () => c.vips.retire());
    await sleep(clock, CLAIM_MS);
    paceTcxChanges(null);
    await waitFor('handover', () => c.member.serviceVips.linger());
    await attempt(log, 'services', () => c.member.serviceVips.stop());
    await attempt(log, 'routes', () => c.routing.stop());
    await attempt(log, 'lb', () => c.lb.stop(DRAIN_MS));
    // The RPC server closes late. When it closes, the peers try to reconnect at once, and that work
    // would slow down the next leader while it takes over.
    await attempt(log, 'rpc', () => c.rpc.close());
    // The fence is removed late, because removing it is slow. Until then it only blocks VIPs that
    // this host has already released, which does no harm.
    await attempt(log, 'fence', () => c.vips.stop());
    await attempt(log, 'standby', () => c.standby.stop());
    await attempt(log, 'http', () => c.http.stop());
    await attempt(log, 'hooks', () => c.hooks?.stop());
    await attempt(log, 'monitors', () => c.monitors.stop());
    await attempt(log, 'egress', () => c.member.serviceVips.sweepEgress());
    c.table.close();
    log.info('agent.stopped');
  }

  /**
   * Logs slow turns of the event loop. If a turn takes longer than the lease minus the agent's
   * safety margin, the lease is not renewed in time, and this host loses the VIP.
   */
  #watchLoop(): { close(): void } {
    const c = this.#components;
    const { clock, log, delays } = c.deps;
    const spareMs = (): number => {
      const { promiseMs } = c.node.timing().timing;
      return leaseMs(promiseMs) - AGENT_MARGIN_MS;
    };
    return watchLoop({ clock, log, spareMs, longestDelay: () => delays.longest() });
  }
}
