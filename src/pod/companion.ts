/**
 * The periodic work of a Holdfast pod, such as keeping its Kubernetes objects current and noticing
 * that its member was removed. This work calls the agent through the admin socket. The agent never
 * waits for it, so a failure of the Kubernetes API does not affect the agent. But both run in one
 * process, so this work must not block the event loop.
 */
import { type Millis, sleep } from '../base/clock.ts';
import { describeError, errorCode, OperatingError } from '../base/errors.ts';
import { createLogger } from '../base/log.ts';
import type { Operations } from '../cluster/operations.ts';
import type { StatusDocument } from '../cluster/status/document.ts';
import { noteLeft } from '../prepare/node-dir.ts';
import { connectAdmin } from '../rpc/admin/client.ts';
import { hasLostRole, podApi } from './api.ts';
import { readInvitation } from './objects.ts';
import { isSpeakerRemoved, isVoterRemoved } from './removal.ts';
import { type DutyDeps, VoterDuties } from './voter-duties.ts';

const STARTING_MS: Millis = 500;
const STEADY_MS: Millis = 5_000;
/** A member that has had no quorum for this long asks the voters whether it was removed. */
const ISOLATION_MS: Millis = 10_000;
const REPEAT_MS: Millis = 60_000;
const UNINSTALL_CHECK_MS: Millis = 2_000;

export class Companion {
  readonly #deps: DutyDeps;
  readonly #duties: VoterDuties;
  #isolatedSince: Millis;
  #failure = { why: '', at: Number.NEGATIVE_INFINITY };
  #hasQuorum = false;

  constructor(start: Omit<DutyDeps, 'api' | 'log'>) {
    const log = createLogger(start.config.log).child({ node: start.config.node.name });
    this.#deps = { ...start, log, api: podApi(start.settings, { keepAlive: true }) };
    this.#duties = new VoterDuties(this.#deps);
    this.#isolatedSince = start.clock.now();
  }

  readonly onQuorum = (hasQuorum: boolean): void => {
    if (this.#hasQuorum && !hasQuorum) this.#isolatedSince = this.#deps.clock.now();
    this.#hasQuorum = hasQuorum;
  };

  /** Runs until the process ends. */
  start(): void {
    void this.#run().then((why) => {
      this.#deps.log.warn('pod.restarts', { why });
      // On SIGTERM, the agent hands its VIPs over and exits. The kubelet then restarts the
      // container.
      process.emit('SIGTERM');
    });
  }

  /**
   * Whether Holdfast is being uninstalled, so that no pod will replace this one. False if the
   * Kubernetes API does not answer.
   */
  isUninstalled(): Promise<boolean> {
    const { settings } = this.#deps;
    const api = podApi(settings, { timeoutMs: UNINSTALL_CHECK_MS });
    return hasLostRole(api, settings.joinSecret).catch(() => false);
  }

  /**
   * Repeats the periodic work until the container must restart, and resolves with the reason. At
   * its start, the container decides again whether to keep the host's data (decision.ts).
   */
  async #run(): Promise<string> {
    const { clock, config, paths } = this.#deps;
    const steadyAt = clock.now() + ISOLATION_MS;
    for (;;) {
      await sleep(clock, clock.now() < steadyAt ? STARTING_MS : STEADY_MS);
      if (config.role === 'speaker' && this.#hasQuorum) continue;
      try {
        const agent = await connectAdmin({ socketPath: paths.socket, clock, statusTimeoutMs: 5e3 });
        const reason = await this.#step(agent).finally(() => agent.close());
        if (reason !== null) return reason;
      } catch (error) {
        if (errorCode(error) !== 'agent-down') this.#report(describeError(error));
      }
    }
  }

  async #step(agent: Operations): Promise<string | null> {
    const { clock, config, settings } = this.#deps;
    const status = await agent.status({ linearizable: false, brief: true });
    const hasQuorum =
      status.cluster.quorum === true && status.members.some(({ id }) => id === config.node.id);
    const isIsolated = !hasQuorum && clock.now() - this.#isolatedSince >= ISOLATION_MS;
    if (hasQuorum || isIsolated) this.#isolatedSince = clock.now();

    if (config.role === 'speaker') {
      const isRolledBack = status.findings.some(({ code }) => code === 'log-rolled-back');
      if (isRolledBack && status.self.role === null) return this.#left();
      return isIsolated && (await isSpeakerRemoved(this.#deps)) ? this.#left() : null;
    }
    if (settings.role === 'speaker') {
      if (hasQuorum) return this.#resign(agent, status);
      const invitation = isIsolated && (await readInvitation(this.#deps.api, settings.joinSecret));
      return invitation && (await isVoterRemoved(this.#deps, invitation)) ? this.#left() : null;
    }
    const record = await this.#duties.record();
    if (record.clusterId !== config.cluster.id) {
      return `Kubernetes names another cluster, ${record.clusterId}`;
    }
    await this.#duties.followSecret();
    if (hasQuorum) await this.#duties.withQuorum(agent, status, record);
    return isIsolated && (await isVoterRemoved(this.#deps, record)) ? this.#left() : null;
  }

  /**
   * Removes this voter from the cluster, because its Node no longer matches the voter selector and
   * now runs a speaker pod. The leader refuses if the removal would cost the quorum.
   */
  async #resign(agent: Operations, { members, self }: StatusDocument): Promise<string> {
    try {
      const others = members.filter(({ id }) => id !== self.id);
      const successor = others.find(({ role, reachable }) => role === 'learner' && reachable);
      if (successor !== undefined && !others.some(({ role }) => role === 'voter')) {
        await agent.promoteMember(successor.name);
      }
      await agent.removeMember({ name: self.name, force: false });
    } catch (error) {
      throw new OperatingError({
        code: 'still-voter',
        message: `this host remains a voter until it can leave (${describeError(error)})`,
        hint: 'let the voter selector match this Node or another one that is running',
      });
    }
    return this.#left();
  }

  async #left(): Promise<string> {
    await noteLeft(this.#deps.paths, this.#deps.config.node.id);
    return 'this host is no longer a member, and joins again';
  }

  #report(why: string): void {
    const { clock, log } = this.#deps;
    if (why === this.#failure.why && clock.now() - this.#failure.at < REPEAT_MS) return;
    this.#failure = { why, at: clock.now() };
    log.warn('pod.waits', { why });
  }
}
