/** Names the holder of each Service's VIP in an Event, which `kubectl describe service` shows. */
import { type Clock, type Millis, sleep } from '../../base/clock.ts';
import { abridged } from '../../base/words.ts';
import { type Allocation, isEligible, selectionProblem } from '../../cluster/state/services.ts';
import type { Api } from './client.ts';
import { faultAt, leaderAt } from './conditions.ts';
import type { Outcome } from './outcome.ts';
import type { ControllerConfig } from './protocol.ts';

/**
 * The pause between two passes over the Services. A VIP that is moving usually has its new holder
 * by the end of the pause, so the brief gap is not reported.
 */
const PAUSE_MS: Millis = 500;
/** An unchanged Event is repeated this often, because Kubernetes deletes an Event after an hour. */
const REPEAT_MS: Millis = 45 * 60_000;
const CHECK_MS: Millis = 60_000;
/**
 * How long a VIP may lack a holder before an Event says so. The delay keeps two normal gaps from
 * causing a warning: an agent's restart, in which stopping alone can take 3 s, and the much shorter
 * wait of a new VIP for its first holder.
 */
const UNHELD_EVENT_DELAY_MS: Millis = 10_000;
/**
 * While members are still starting, the first warning that a Service has no holder is put off for
 * at most this long. The time is generous because a pod's start can include pulling its image.
 */
const STARTUP_MS: Millis = 120_000;
/**
 * Warnings stay put off for this long after a member was last seen starting. That covers the time
 * between two checks, and the time that the member needs for its first probe of its service proxy.
 */
const SETTLE_MS: Millis = 15_000;

export interface HolderEventsDeps {
  readonly clock: Clock;
  readonly config: () => Pick<
    ControllerConfig,
    'members' | 'pools' | 'nodeIds' | 'pod' | 'deadNodes' | 'openVips' | 'unserved'
  >;
  readonly allocations: ReadonlyMap<string, Allocation>;
  /** The ID of the member that each Service VIP is assigned to, by address. */
  readonly owners?: ReadonlyMap<string, string>;
}

export class HolderEvents {
  readonly #deps: HolderEventsDeps;
  #outcomes: readonly Outcome[] = [];
  #nodeCount = 0;
  /** The last Event of each Service, by UID. */
  #sent = new Map<string, { readonly message: string; readonly at: Millis }>();
  /** Since when each Service has lacked a holder that forwards its traffic, by UID. */
  #unheldSince = new Map<string, Millis>();
  /** When the members that were last seen to be starting should be ready. */
  #settledAt: Millis = Number.NEGATIVE_INFINITY;
  #changed = Promise.withResolvers<void>();

  constructor(deps: HolderEventsDeps) {
    this.#deps = deps;
  }

  /** To be called after each reconciliation. */
  update(outcomes: readonly Outcome[], nodeCount = 0): void {
    this.#nodeCount = nodeCount;
    this.#outcomes = outcomes;
    this.#changed.resolve();
  }

  /** Events are written one at a time. One that fails is tried again at the next check. */
  async run(api: Api, isOpen: () => boolean): Promise<void> {
    const { clock, owners } = this.#deps;
    while (owners !== undefined && isOpen()) {
      this.#changed = Promise.withResolvers();
      const sent = this.#sent;
      const uids = new Set(this.#outcomes.map(({ service }) => service.uid));
      for (const uid of sent.keys()) if (!uids.has(uid)) sent.delete(uid);
      const unheldSince = new Map<string, Millis>();
      if (this.#awaitsMembers()) this.#settledAt = clock.now() + SETTLE_MS;
      for (const { service, addresses, isParked } of this.#outcomes) {
        const last = sent.get(service.uid);
        const isHeld = addresses.some((address) => this.#holderOf(address) !== undefined);
        if (!isOpen() || addresses.length === 0 || (isParked && !isHeld)) continue;
        const isDropped = addresses.some((address) => this.#whyDropped(address) !== undefined);
        const isServed = isHeld && !isDropped;
        const mayPass =
          last === undefined || addresses.some((it) => this.#whyNoCandidate(it) === null);
        if (!isServed && mayPass) {
          const since = this.#unheldSince.get(service.uid) ?? clock.now();
          unheldSince.set(service.uid, since);
          const settledAt = last === undefined ? this.#settledAt : since;
          const from = Math.min(Math.max(since, settledAt), since + STARTUP_MS);
          if (clock.now() < from + UNHELD_EVENT_DELAY_MS) continue;
        }
        const reason = isServed ? 'Holder' : isHeld ? 'NotForwarded' : 'NoHolder';
        const message = addresses.map((address) => this.#describe(address)).join('; ');
        if (last?.message === message && clock.now() < last.at + REPEAT_MS) continue;
        await this.#write(api, service, message, reason).then(
          () => sent.set(service.uid, { message, at: clock.now() }),
          () => undefined,
        );
      }
      this.#unheldSince = unheldSince;
      const timer = clock.after(
        unheldSince.size > 0 ? UNHELD_EVENT_DELAY_MS : CHECK_MS,
        this.#changed.resolve,
      );
      await this.#changed.promise;
      timer.cancel();
      await sleep(clock, PAUSE_MS);
    }
  }

  /**
   * Whether members may still be starting: some member's agent does not run yet, or some Node does
   * not have its Holdfast pod from the Helm chart yet.
   */
  #awaitsMembers(): boolean {
    const { pod, nodeIds, deadNodes } = this.#deps.config();
    if (deadNodes !== undefined && deadNodes.silent.length > 0) return true;
    return pod !== undefined && nodeIds.length < this.#nodeCount;
  }

  /** Names the members that could hold the VIP, if none of them is running. */
  #silenceOf(vip: Allocation | undefined): string | null {
    const { kubelets = [], silent = [] } = this.#deps.config().deadNodes ?? {};
    const nodes = kubelets.filter(({ id }) => vip && isEligible(id, vip)).map(({ node }) => node);
    if (nodes.length === 0 || !nodes.every((node) => silent.includes(node))) return null;
    return `Holdfast is not running on ${abridged(nodes)}`;
  }

  #holderOf(address: string): string | undefined {
    return this.#deps.owners?.get(address) ?? leaderAt(address, this.#deps.config());
  }

  #whyDropped(address: string): string | undefined {
    const fault = faultAt(address, this.#deps.config());
    return fault?.state === 'not-forwarded' ? fault.reason : undefined;
  }

  /**
   * Returns why no member may hold the VIP, if the cause lies in Kubernetes, such as the lack of a
   * ready pod. Such a cause is told apart from a restarting agent because it does not pass by
   * itself.
   */
  #whyNoCandidate(address: string): string | null {
    const { config, allocations } = this.#deps;
    const vip = allocations.get(address);
    if (vip?.isIdle) return 'no pod is ready';
    const where = vip?.localMembers?.length ? " on a member's node" : '';
    return vip?.localMembers?.every((id) => !config().members.some((member) => member.id === id))
      ? `externalTrafficPolicy is Local, and no pod is ready${where}`
      : selectionProblem(vip);
  }

  #describe(address: string): string {
    const { config, allocations } = this.#deps;
    const { members, pools } = config();
    const holder = members.find(({ id }) => id === this.#holderOf(address));
    const vip = allocations.get(address);
    const pool = pools.find(({ name }) => name === vip?.pool);
    if (holder === undefined) {
      const why = this.#whyNoCandidate(address) ?? this.#silenceOf(vip);
      if (why !== null) return `${address} has no holder: ${why}`;
      const fault = faultAt(address, config());
      if (fault === undefined) return `${address} has no holder`;
      const isBySubnet = pool?.interface === null && !pool.announce && !pool.interfaces;
      const hint = `; if it is outside the nodes' subnets, give pool ${pool?.name} an interface`;
      const hasHint = isBySubnet && fault.state === 'refused';
      return `${address} has no holder: ${fault.reason}${hasHint ? hint : ''}`;
    }
    const dropped = this.#whyDropped(address);
    if (dropped !== undefined) return `${address} is not forwarded: ${dropped}`;
    if (pool?.shared === 'standby') return `${holder.name} is the standby for ${address}`;
    return `${address} is held by ${pool?.ecmp ? 'all eligible members (ECMP)' : holder.name}`;
  }

  async #write(
    api: Api,
    service: Outcome['service'],
    message: string,
    reason: 'Holder' | 'NoHolder' | 'NotForwarded',
  ): Promise<void> {
    const { namespace, name, uid } = service;
    const now = new Date(this.#deps.clock.wallNow()).toISOString();
    await api.call('POST', `/api/v1/namespaces/${namespace}/events`, {
      metadata: { generateName: `${name}-` },
      involvedObject: { apiVersion: 'v1', kind: 'Service', namespace, name, uid },
      source: { component: 'holdfast-holder' },
      type: reason === 'Holder' ? 'Normal' : 'Warning',
      reason,
      message,
      count: 1,
      firstTimestamp: now,
      lastTimestamp: now,
    });
  }
}
