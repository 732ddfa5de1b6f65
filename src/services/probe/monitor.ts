/**
 * The leader's side of the Service probe, which sends SYNs for Service VIPs through each node as a
 * client would. This file starts the rounds of probes for each pool and IP family, and commits the
 * findings. It does nothing while there are no Service VIPs.
 */
import { atBeat, type Millis, type Timer } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import { sameData } from '../../base/same-data.ts';
import { noFindings, type ProbeFindings, probeReason } from '../../cluster/state/probes.ts';
import { type ClusterState, memberById } from '../../cluster/state/state.ts';
import { type Group, groupsOf, inTurn } from './groups.ts';
import { Sampler, type SamplerDeps } from './sampler.ts';

const ROUND_MS: Millis = 1_000;
/**
 * How many groups are probed in one round. A group is the VIPs of one pool and IP family. If there
 * are more groups, they take turns.
 */
const GROUPS_PER_ROUND = 8;
const MAX_SILENT_VIPS = 256;

export interface MonitorDeps extends SamplerDeps {
  readonly log: Logger;
  readonly commit: (findings: ProbeFindings) => Promise<unknown>;
}

export class Monitor {
  readonly #deps: MonitorDeps;
  readonly #samplers = new Map<string, Sampler>();
  readonly #busy = new Set<Sampler>();
  #state: ClusterState | null = null;
  #groups: ReadonlyMap<string, Group> = new Map();
  #timer: Timer | null;
  #rounds = 0;
  #isCommitting = false;

  /** An instance runs for one Raft term. */
  constructor(deps: MonitorDeps) {
    this.#deps = deps;
    this.#timer = atBeat(deps.clock, ROUND_MS, () => this.#tick());
  }

  static isNeeded(state: ClusterState): boolean {
    const { allocations, probes = noFindings } = state.services ?? {};
    const hasWork = state.kubernetes !== undefined && (allocations?.size ?? 0) > 0;
    return hasWork || probes.failures.length + probes.silent.length > 0;
  }

  stop(): void {
    this.#timer?.cancel();
    this.#timer = null;
  }

  #tick(): void {
    const { clock, log } = this.#deps;
    this.#timer = atBeat(clock, ROUND_MS, () => this.#tick());
    const snapshot = this.#deps.snapshot();
    if (snapshot === null) return;
    if (snapshot.state !== this.#state) this.#regroup(snapshot.state);
    if (this.#groups.size === 0) void this.#commit();
    for (const [key, group] of inTurn([...this.#groups], this.#rounds++, GROUPS_PER_ROUND)) {
      const sampler = this.#samplers.get(key);
      if (sampler === undefined || this.#busy.has(sampler)) continue;
      this.#busy.add(sampler);
      void sampler
        .round(group, snapshot)
        .catch((error: unknown) => log.warn('services.probe-error', { why: describeError(error) }))
        .then(() => {
          this.#busy.delete(sampler);
          return this.#commit();
        });
    }
  }

  #regroup(state: ClusterState): void {
    this.#state = state;
    this.#groups = state.kubernetes === undefined ? new Map() : groupsOf(state);
    for (const key of this.#samplers.keys()) if (!this.#groups.has(key)) this.#samplers.delete(key);
    for (const [key, group] of this.#groups) {
      if (this.#samplers.has(key)) continue;
      this.#samplers.set(key, new Sampler(this.#deps, group, state.services?.probes ?? noFindings));
    }
  }

  async #commit(): Promise<void> {
    const { snapshot, commit, log } = this.#deps;
    const state = this.#timer === null || this.#isCommitting ? undefined : snapshot()?.state;
    if (state === undefined) return;
    const all = [...this.#samplers.values()].map((sampler) => sampler.findings());
    const failures = all.flatMap((it) => it.failures);
    const findings = { failures, silent: all.flatMap((it) => it.silent).slice(0, MAX_SILENT_VIPS) };
    const recorded = state.services?.probes ?? noFindings;
    if (sameData(findings, recorded)) return;
    this.#isCommitting = true;
    try {
      await commit(findings);
    } catch (error) {
      log.debug('services.placement-failed', { why: describeError(error) });
      return;
    } finally {
      this.#isCommitting = false;
    }
    const [before, after] = [recorded.failures, failures].map(
      (list) => new Map(list.map((it) => [it.id, it])),
    );
    const nameOf = (id: string): string => memberById(state, id)?.name ?? id;
    for (const [id, failure] of after ?? []) {
      if (!before?.has(id))
        log.warn('services.probe-failed', { target: nameOf(id), reason: probeReason(failure) });
    }
    for (const id of before?.keys() ?? []) {
      if (!after?.has(id)) log.info('services.probe-cleared', { target: nameOf(id) });
    }
    // Check again, because another group's round may have ended during this commit.
    this.#deps.clock.after(1, () => void this.#commit());
  }
}
