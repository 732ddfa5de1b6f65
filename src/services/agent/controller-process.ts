/**
 * Supervises the controller process, and sends it the cluster's state. An instance lasts for one
 * Raft term and one connection to Kubernetes.
 */

import { type Millis, within } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import type { ControllerReport } from '../../cluster/kubernetes.ts';
import type { ServiceDescription } from '../../cluster/service-probes.ts';
import type { FormerAddress } from '../../cluster/state/former-addresses.ts';
import type { Allocation, Assignment } from '../../cluster/state/services.ts';
import type { Child } from '../../process/child.ts';
import { startLeaderChild } from '../../process/leader-child.ts';
import { Requests } from '../../process/requests.ts';
import type { Supervisor } from '../../process/supervisor.ts';
import type { AddressProbesDeps } from '../controller/address-probes.ts';
import type { AnswerWatchDeps } from '../controller/answer-watch.ts';
import {
  type Change,
  type ControllerConfig,
  type FromController,
  startingReport,
  type ToController,
} from '../controller/protocol.ts';

const DESCRIBE_TIMEOUT_MS: Millis = 2_000;
/**
 * How long `withdraw` waits for the controller. That is long enough to update the status of several
 * hundred Services. It is also short enough that a command which another member has forwarded to
 * the leader does not time out meanwhile.
 */
const WITHDRAW_TIMEOUT_MS: Millis = 5_000;

export interface ControllerProcessDeps extends AddressProbesDeps, AnswerWatchDeps {
  readonly log: Logger;
  /** Null once the controller is to stop. */
  readonly config: () => ControllerConfig | null;
  readonly allocations: () => ReadonlyMap<string, Allocation>;
  readonly assignments: () => ReadonlyMap<string, Assignment>;
  readonly former: () => readonly FormerAddress[] | undefined;
  readonly commit: (change: Change) => Promise<void>;
}

export class ControllerProcess {
  readonly #deps: ControllerProcessDeps;
  #report = startingReport;
  readonly #supervisor: Supervisor<ToController, FromController>;
  #sentAllocations: ReadonlyMap<string, Allocation> = new Map();
  #sentAssignments: ReadonlyMap<string, Assignment> = new Map();
  #sentFormer: readonly FormerAddress[] | undefined;
  #sentConfig = '';
  #withdrawal: PromiseWithResolvers<void> | null = null;
  readonly #descriptions = new Requests<readonly ServiceDescription[] | null>();

  constructor(deps: ControllerProcessDeps) {
    this.#deps = deps;
    this.#supervisor = startLeaderChild('controller', {
      clock: deps.clock,
      onMessage: (message, child) => void this.#receive(child, message),
      onFailure: (reason) => {
        this.#sentAllocations = new Map();
        this.#sentAssignments = new Map();
        this.#sentFormer = undefined;
        this.#sentConfig = '';
        this.#setReport({ ...startingReport, state: 'failing', error: `its process ${reason}` });
      },
    });
  }

  get report(): ControllerReport {
    return this.#report;
  }

  get pid(): number | null {
    return this.#supervisor.child?.pid ?? null;
  }

  /** Sends what has changed since the last call. */
  sync(): void {
    const current = this.#supervisor.child && this.#deps.config();
    if (current === null) return;
    const config = this.#withdrawal === null ? current : { ...current, isDisconnecting: true };
    const [sent, allocations] = [this.#sentAllocations, this.#deps.allocations()];
    if (sent !== allocations) {
      const put = [...allocations.values()].filter((each) => sent.get(each.address) !== each);
      const remove = [...sent.keys()].filter((address) => !allocations.has(address));
      this.#supervisor.send({ kind: 'allocations', put, remove });
      this.#sentAllocations = allocations;
    }
    this.#syncOwners();
    const former = this.#deps.former();
    if (former !== this.#sentFormer)
      this.#supervisor.send({ kind: 'former', former: former ?? [] });
    this.#sentFormer = former;
    const text = JSON.stringify(config);
    if (text !== this.#sentConfig) this.#supervisor.send({ kind: 'config', config });
    this.#sentConfig = text;
  }

  /**
   * Asks the controller about a Service. Null if the controller has no view of Kubernetes, or does
   * not answer.
   */
  async describe(name: string): Promise<readonly ServiceDescription[] | null> {
    let sentId = 0;
    const reply = this.#descriptions.request((id) => {
      sentId = id;
      this.#supervisor.send({ kind: 'describe', id, name });
    });
    const found = await within(this.#deps.clock, DESCRIBE_TIMEOUT_MS, reply);
    this.#descriptions.settle(sentId, null);
    return found;
  }

  /**
   * Call before disconnecting from Kubernetes. It has the controller write into each Service's
   * status conditions that the Service is not announced. The wait is limited, so some Services may
   * keep their old conditions.
   */
  async withdraw(): Promise<void> {
    this.#withdrawal ??= Promise.withResolvers();
    this.sync();
    if (this.#report.error === null || this.#report.server !== null)
      await within(this.#deps.clock, WITHDRAW_TIMEOUT_MS, this.#withdrawal.promise);
  }

  /** Undoes {@link withdraw}. */
  resume(): void {
    this.#withdrawal = null;
    this.sync();
  }

  stop(): void {
    this.#supervisor.release()?.kill();
  }

  #syncOwners(): void {
    const [sent, now] = [this.#sentAssignments, this.#deps.assignments()];
    if (sent === now) return;
    // While a VIP moves, its assignment is revoked, but still names the old holder until the new
    // assignment is made. The controller therefore sees the owner change straight from the old
    // holder to the new one, with no gap.
    const owners = [...new Set([...sent.keys(), ...now.keys()])]
      .filter((address) => sent.get(address)?.owner !== now.get(address)?.owner)
      .map((address) => [address, now.get(address)?.owner ?? null] as const);
    if (owners.length > 0) this.#supervisor.send({ kind: 'owners', owners });
    this.#sentAssignments = now;
  }

  async #receive(child: Child, message: FromController): Promise<void> {
    if (message.kind === 'report') {
      if (message.report.state !== 'starting' || this.#report.error === null)
        this.#setReport(message.report);
      if (this.#sentConfig === '') this.sync();
      return;
    }
    if (message.kind === 'withdrawn') {
      this.#withdrawal?.resolve();
      return;
    }
    if (message.kind === 'described') {
      this.#descriptions.settle(message.id, message.found);
      return;
    }
    const onFailure = (error: unknown): [] => {
      this.#deps.log.warn('vip.probe-failed', { why: describeError(error) });
      return [];
    };
    if (message.kind === 'find-answers') {
      const outcomes = await this.#deps.findAnswers(message.addresses).catch(onFailure);
      if (child === this.#supervisor.child)
        this.#supervisor.send({ kind: 'answers', id: message.id, outcomes });
      return;
    }
    if (message.kind === 'probe') {
      const inUse = await this.#deps.probe(message.addresses).catch(onFailure);
      if (child === this.#supervisor.child)
        this.#supervisor.send({ kind: 'probed', id: message.id, inUse });
      return;
    }
    const error = await this.#deps.commit(message.change).then(() => null, describeError);
    if (child !== this.#supervisor.child) return;
    this.sync();
    this.#supervisor.send({ kind: 'done', error });
  }

  #setReport(report: ControllerReport): void {
    const { log } = this.#deps;
    const { state, error, server } = report;
    if (error !== null && error !== this.#report.error)
      log.warn('kubernetes.controller-failing', { why: error });
    if (state === 'running' && this.#report.state !== state)
      log.info('kubernetes.controller-running', { server });
    this.#report = report;
  }
}
