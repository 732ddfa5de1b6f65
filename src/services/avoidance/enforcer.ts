/**
 * A member's part while a node is dead. It applies the leader's plan for a node only while its own
 * probes of that node's kubelet go unanswered, so a wrong verdict changes nothing here. The rules
 * expire in the kernel, and are renewed for as long as the leader repeats the plan.
 */
import { type Clock, type Millis, sleep, type Timer } from '../../base/clock.ts';
import { describeError, OperatingError } from '../../base/errors.ts';
import { canonicalIp, ipFamily } from '../../base/ip.ts';
import type { Logger } from '../../base/log.ts';
import { sameData } from '../../base/same-data.ts';
import { printable } from '../../base/words.ts';
import {
  type AvoidNodesReply,
  MAX_PLAN_ITEMS,
  type NodePlan,
  type Translation,
} from '../../cluster/avoidance.ts';
import type { Kubelet } from '../../cluster/kubernetes.ts';
import { MAX_MEMBERS, MAX_SPEAKERS } from '../../cluster/state/state.ts';

/** Outlasts an election and the new leader's own probes. */
const PLAN_LIFE_MS: Millis = 8_000;
const RENEW_MS: Millis = 2_000;
export const RULE_LIFE_MS: Millis = 6_000;
const ATTEMPT_MS: Millis = 400;
/** A live kubelet logs each probe. */
const REACHED_PAUSE_MS: Millis = 2_000;
const MAX_NAME_CHARS = 253;

export type Rules = Pick<NodePlan, 'avoided' | 'resetPods' | 'resetHosts'>;

export interface AvoidanceKernel {
  /** Replaces the rules. Calls do not overlap. */
  apply(rules: Rules, lifeMs: Millis): Promise<void>;
  remove(): Promise<void>;
}

export interface EnforcerDeps {
  readonly clock: Clock;
  readonly log: Logger;
  readonly kernel: () => Promise<AvoidanceKernel>;
  /** Why this host's service proxy would not choose again; null if it would. */
  readonly proxyProblem: () => string | null;
  /** Whether a host's kernel accepts or refuses a TCP connection in time. */
  readonly kernelAnswers: (target: Kubelet, withinMs: Millis) => Promise<boolean>;
}

export class Enforcer {
  readonly #deps: EnforcerDeps;
  #plans: readonly NodePlan[] = [];
  #expiry: Timer | null = null;
  /** By {@link keyOf}, for each kubelet that is being probed: whether it is unreachable. */
  readonly #probed = new Map<string, boolean>();
  #installed: readonly NodePlan[] = [];
  #isWriting = false;
  #renewal: Timer | null = null;
  #failure: string | null = null;
  #isStopped = false;

  constructor(deps: EnforcerDeps) {
    this.#deps = deps;
  }

  set(plans: readonly NodePlan[]): AvoidNodesReply {
    validate(plans);
    const { clock, proxyProblem } = this.#deps;
    if (this.#isStopped) return { problem: 'the agent is stopping' };
    const problem = plans.some(({ avoided }) => avoided.length > 0) ? proxyProblem() : null;
    this.#plans = (problem === null ? plans : plans.map((it) => ({ ...it, avoided: [] }))).filter(
      (it) => it.avoided.length + it.resetPods.length + it.resetHosts.length > 0,
    );
    this.#expiry?.cancel();
    if (plans.length > 0) this.#expiry = clock.after(PLAN_LIFE_MS, () => this.set([]));
    for (const plan of this.#plans) if (!this.#probed.has(keyOf(plan))) void this.#probe(plan);
    void this.#converge();
    return { problem: problem ?? this.#failure ?? '' };
  }

  stop(): void {
    this.set([]);
    this.#isStopped = true;
  }

  async #probe({ address, port }: Kubelet): Promise<void> {
    const { clock, kernelAnswers } = this.#deps;
    const key = keyOf({ address, port });
    this.#probed.set(key, false);
    while (this.#plans.some((plan) => keyOf(plan) === key)) {
      const endsAt = clock.now() + ATTEMPT_MS;
      const isReached = await kernelAnswers({ address, port }, ATTEMPT_MS);
      // An immediate error must not make this a busy loop.
      if (!isReached) await sleep(clock, Math.max(0, endsAt - clock.now()));
      this.#probed.set(key, !isReached);
      void this.#converge();
      if (isReached) await sleep(clock, REACHED_PAUSE_MS);
    }
    this.#probed.delete(key);
  }

  #wanted(): readonly NodePlan[] {
    return this.#plans.filter((plan) => this.#probed.get(keyOf(plan)) === true);
  }

  async #converge(isRenewal = false): Promise<void> {
    if (this.#isWriting) return;
    this.#isWriting = true;
    for (let isDue = isRenewal; isDue || !sameData(this.#wanted(), this.#installed); isDue = false)
      await this.#write(this.#wanted());
    this.#isWriting = false;
  }

  async #write(plans: readonly NodePlan[]): Promise<void> {
    const { clock, log, kernel } = this.#deps;
    const before = this.#installed;
    this.#installed = plans;
    this.#renewal?.cancel();
    try {
      if (plans.length === 0) await (await kernel()).remove();
      else await (await kernel()).apply(merged(plans), RULE_LIFE_MS);
      this.#failure = null;
      const names = (some: readonly NodePlan[]): string[] =>
        some.map(({ node }) => printable(node, MAX_NAME_CHARS));
      if (!sameData(names(before), names(plans)))
        log.info('services.avoiding-nodes', { nodes: names(plans) });
    } catch (error) {
      const reason = describeError(error);
      if (reason !== this.#failure) log.warn('services.avoidance-failed', { reason });
      this.#failure = reason;
    }
    if (plans.length > 0) this.#renewal = clock.after(RENEW_MS, () => void this.#converge(true));
  }
}

function keyOf({ address, port }: Kubelet): string {
  return `${address} ${port}`;
}

function merged(plans: readonly NodePlan[]): Rules {
  return {
    avoided: plans.flatMap((plan) => plan.avoided),
    resetPods: plans.flatMap((plan) => plan.resetPods),
    resetHosts: plans.flatMap((plan) => plan.resetHosts),
  };
}

/** The values become part of an nftables script. */
function validate(plans: readonly NodePlan[]): void {
  const isIp = (address: string): boolean => canonicalIp(address) === address;
  const isTarget = ({ address, port }: Kubelet): boolean =>
    isIp(address) && Number.isInteger(port) && port > 0 && port < 65_536;
  const isTranslation = (it: Translation): boolean =>
    isTarget(it) &&
    isIp(it.endpoint) &&
    ipFamily(it.endpoint) === ipFamily(it.address) &&
    ['tcp', 'udp'].includes(it.protocol);
  const { avoided, resetPods, resetHosts } = merged(plans);
  const isValid =
    plans.length <= MAX_MEMBERS + MAX_SPEAKERS &&
    [avoided, resetPods, resetHosts].every(({ length }) => length <= MAX_PLAN_ITEMS) &&
    plans.every(isTarget) &&
    avoided.every(isTranslation) &&
    [...resetPods, ...resetHosts].every(isIp);
  if (isValid) return;
  throw new OperatingError({
    code: 'bad-request',
    message: `a plan needs IP addresses, TCP or UDP ports, and at most ${MAX_PLAN_ITEMS} of each`,
  });
}
