/** Wires up event recording and downtime accounting. They only observe the agent. */

import { catchAndLog } from '../../base/catch-and-log.ts';
import type { Clock, Millis } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import type { ClusterNode } from '../../cluster/node/node.ts';
import type { Operations } from '../../cluster/operations.ts';
import { hasCode } from '../../cluster/reasons.ts';
import { isSpeaker } from '../../cluster/state/roles.ts';
import { memberById } from '../../cluster/state/state.ts';
import type { GuardStatus } from '../../cluster/status/document.ts';
import type { LbController } from '../../lb/controller.ts';
import type { PeerView } from '../../rpc/raft/transport.ts';
import type { LocalVips } from '../../vip/agent/local-vips.ts';
import { connectOnce } from '../../vip/agent/reachability.ts';
import { Availability } from '../availability/availability.ts';
import { EventWatcher, type EventWatcherDeps } from './event-watcher.ts';
import { FlapDetector } from './flapping.ts';
import { LeaderLiveness } from './leader-liveness.ts';
import type { Recorder } from './recorder.ts';

export interface MonitorDeps {
  readonly clock: Clock;
  readonly log: Logger;
  readonly recorder: Recorder;
  readonly node: ClusterNode;
  readonly vips: LocalVips;
  readonly lb: LbController;
  readonly peers: () => readonly PeerView[];
  readonly guards: () => readonly GuardStatus[];
  /** Called every few seconds, with the guards that were just read. */
  readonly onGuards: (guards: readonly GuardStatus[]) => void;
  readonly awaitsFirstServer: () => boolean;
  readonly operationsOf: (id: string) => Operations;
  readonly onOutageEnd: () => void;
  readonly moveReason: EventWatcherDeps['moveReason'];
  /** Probes the VIP on its link, and returns what is wrong, if anything. */
  readonly wrongOnLink: (address: string) => Promise<string | null>;
}

export class Monitors {
  /** Must receive every Raft message. */
  readonly liveness: LeaderLiveness;
  readonly availability: Availability;
  readonly flapping: FlapDetector;
  readonly #deps: MonitorDeps;
  readonly #eventWatcher: EventWatcher;

  constructor(deps: MonitorDeps) {
    const { clock, log, vips, operationsOf } = deps;
    this.#deps = deps;
    this.liveness = new LeaderLiveness(clock);
    const common = { ...deps, catchAndLog: catchAndLog(log), liveness: this.liveness };
    this.flapping = new FlapDetector(common);
    this.availability = new Availability({
      ...common,
      vip: vips.vip,
      carried: () => {
        // Speakers probe no VIP. There can be a hundred of them, and they would all connect at once
        // during a failover.
        const { state, selfId } = deps.node.view();
        return isSpeaker(memberById(state, selfId)) ? [] : vips.exclusive();
      },
      connect: async (address: string, port: number, timeoutMs: Millis) => {
        const failure = await connectOnce(clock, address, port, timeoutMs);
        // A connection that this host has forbidden is no sign of an outage.
        const why = failure !== null && hasCode(failure, 'connect-denied') ? null : failure;
        if (why !== null || vips.vip.holds(address)) return why;
        // A member may forward its own connections to the VIP straight to a backend. So a
        // successful connection does not prove that the VIP has a holder, and this host also checks
        // that the VIP is answered for on the link.
        const reason = await deps.wrongOnLink(address);
        return reason === null ? null : { reason };
      },
      onOutageEnd: deps.onOutageEnd,
      statusOf: (id) => operationsOf(id).status({ linearizable: false, brief: true }),
    });
    this.#eventWatcher = new EventWatcher({
      ...common,
      onBackends: () => this.availability.suspect(),
    });
  }

  start(version: string): void {
    const { log, node } = this.#deps;
    this.#eventWatcher.start();
    node.onView(catchAndLog(log)((view) => this.flapping.observe(view)));
    this.availability.start();
    void this.#resume(version);
  }

  /** Stops recording events, except for the VIPs' downtime. */
  stopMonitoring(): void {
    this.#eventWatcher.stop();
  }

  async stop(): Promise<void> {
    this.availability.stop();
    await this.#deps.recorder.close();
  }

  async #resume(version: string): Promise<void> {
    const { log, recorder } = this.#deps;
    try {
      await this.availability.resume(await recorder.start(version));
    } catch (error) {
      log.warn('events.not-read', { why: describeError(error) });
    }
  }
}
