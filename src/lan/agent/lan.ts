/**
 * Runs the LAN client, a child process that obtains DHCP leases and UPnP port mappings. It runs
 * only on the leader, and only while the cluster has or needs a lease or a mapping.
 */

import type { Alarm } from '../../base/alarm.ts';
import type { Clock } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import { hostOf } from '../../base/ip.ts';
import type { Logger } from '../../base/log.ts';
import type { ClusterNode } from '../../cluster/node/node.ts';
import { type LanRequests, noLan, type SetLan } from '../../cluster/state/lan.ts';
import type { ClusterState } from '../../cluster/state/state.ts';
import type { AgentConfig } from '../../config/agent-config.ts';
import type { Child } from '../../process/child.ts';
import { startLeaderChild } from '../../process/leader-child.ts';
import type { Supervisor } from '../../process/supervisor.ts';
import type { LanView } from '../../services/controller/protocol.ts';
import type { FromLanClient, LanConfig, ToLanClient } from '../protocol.ts';
import { leaseEvents, mappingEvents } from './events.ts';
import { leasesInUse, wantedBy } from './requests.ts';

export interface LanDeps {
  readonly clock: Clock;
  readonly log: Logger;
  readonly config: Pick<AgentConfig, 'interface' | 'interfaces'>;
  readonly node: Pick<ClusterNode, 'view' | 'onView' | 'propose'>;
  readonly ipOf: (host: string) => string | null;
}

export class Lan {
  readonly #deps: LanDeps;
  /** The Raft term in which this member is the leader; null while it is not the leader. */
  #term: number | null = null;
  #requests: LanRequests | null = null;
  #supervisor: Supervisor<ToLanClient, FromLanClient> | null = null;
  /** The cluster state from which the configuration last sent to the LAN client was derived. */
  #sent: ClusterState | null = null;
  #failure: string | null = null;
  #unsubscribe: (() => void) | null = null;

  constructor(deps: LanDeps) {
    this.#deps = deps;
  }

  start(): void {
    this.#unsubscribe = this.#deps.node.onView(() => this.#update());
    this.#update();
  }

  stop(): void {
    this.#unsubscribe?.();
    this.#unsubscribe = null;
    this.#update();
  }

  alarms(): readonly Alarm<'lan-client-failing'>[] {
    if (this.#failure === null) return [];
    const message = `DHCP leases and port mappings are not being renewed: ${this.#failure}`;
    return [{ code: 'lan-client-failing', message }];
  }

  /**
   * The leases and port mappings as the Service controller sees them. The fields of a lease that
   * change with each renewal are left out.
   */
  view(): LanView | undefined {
    const { clusterId, spec, lan = noLan } = this.#deps.node.view().state;
    const isAllowed = spec.pools?.some(({ dhcp, upnp }) => dhcp || upnp);
    if (!isAllowed && lan === noLan && this.#requests === null) return undefined;
    const leases = lan.leases.map(
      ({ server: _server, durationMs: _duration, expiresWallMs: _expires, ...lease }) => lease,
    );
    return { clusterId, leases, mappings: lan.mappings, requests: this.#requests };
  }

  /**
   * Sets the complete list of leases and port mappings that the Services need. The LAN client
   * process receives it within a second.
   */
  request(requests: LanRequests): void {
    this.#requests = requests;
    this.#sent = null;
    this.#update();
  }

  #update(): void {
    const { clock, log, node } = this.#deps;
    const view = node.view();
    const term = this.#unsubscribe !== null && view.ownTermApplied ? view.term : null;
    if (term !== this.#term) {
      this.#term = term;
      this.#requests = null;
      this.#stopProcess();
    }
    if (term === null || this.#supervisor !== null || !this.#isNeeded()) return;
    this.#supervisor = startLeaderChild('lan', {
      clock,
      onMessage: (message, child) => void this.#receive(child, message),
      onFailure: (reason) => {
        this.#sent = null;
        this.#failure = `the LAN client process ${reason}`;
        log.warn('lan.process-failed', { why: reason });
      },
    });
  }

  #stopProcess(): void {
    this.#supervisor?.release()?.kill();
    this.#supervisor = null;
    this.#sent = null;
    this.#failure = null;
  }

  #isNeeded(): boolean {
    const { state } = this.#deps.node.view();
    if (state.lan !== undefined || state.spec.vips.some(({ dhcp }) => dhcp)) return true;
    const { leases, mappings } = this.#requests === null ? noLan : wantedBy(state, this.#requests);
    return leases.length + mappings.length > 0;
  }

  /**
   * Handles a message from the LAN client process. That process is sent a new configuration only in
   * reply to one of its messages. So however often the cluster's state changes, the agent computes
   * configurations no more often than those messages arrive.
   */
  async #receive(child: Child<ToLanClient>, message: FromLanClient): Promise<void> {
    if (message.kind === 'change') await this.#commit(message.change);
    else if (message.isIdle && !this.#isNeeded()) this.#stopProcess();
    else this.#failure = null;
    if (child !== this.#supervisor?.child) return;
    const { state } = this.#deps.node.view();
    if (state !== this.#sent) child.send({ kind: 'config', config: this.#config(state) });
    this.#sent = state;
    if (message.kind === 'change') child.send({ kind: 'done' });
  }

  async #commit(change: SetLan): Promise<void> {
    const { node, log } = this.#deps;
    const { lan: before = noLan } = node.view().state;
    try {
      await node.propose(change);
    } catch (error) {
      if (this.#supervisor !== null) this.#failure = describeError(error);
      return;
    }
    const events = [...leaseEvents(before, change), ...mappingEvents(before, change)];
    for (const { event, facts } of events) log['reason' in facts ? 'warn' : 'info'](event, facts);
  }

  #config(state: ClusterState): LanConfig {
    const { config, ipOf } = this.#deps;
    const { spec, members, lan = noLan } = state;
    const hosts = members.map(({ address }) => hostOf(address));
    return {
      wanted: wantedBy(state, this.#requests),
      committed: lan,
      inUse: leasesInUse(state),
      reserved: [...hosts.map((host) => ipOf(host) ?? host), ...spec.vips.map((it) => it.address)],
      memberMacs: members.flatMap(({ macs }) => macs),
      pools: spec.pools ?? [],
      interface: config.interface,
      interfaces: config.interfaces,
    };
  }
}
