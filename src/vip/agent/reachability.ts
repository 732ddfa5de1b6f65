/**
 * Checks from a follower that the leader's control-plane VIPs can be reached.
 *
 * n1 may hold a VIP and see nothing wrong, while port security on its switch, ARP suppression or a
 * wrong VLAN keeps all clients out. Only another host can notice that. So n2 and n3 act like
 * clients: each asks for the VIP's MAC address, and then connects to a frontend's port. They send
 * their own ARP or NDP requests, because the kernel's cache could hide the fault.
 *
 * The followers report their results to the leader, which may hand over because of them
 * (unreached-holder.ts). Speakers do not take part.
 */

import { type Clock, type Millis, sleep, type Timer } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import { type IpFamily, ipFamily } from '../../base/ip.ts';
import type { Logger } from '../../base/log.ts';
import { LATE_REPLY_MS } from '../../base/silence.ts';
import { queueSlice } from '../../base/slices.ts';
import { deniedHere, probeTcp } from '../../base/tcp-probe.ts';
import type { ClusterNode } from '../../cluster/node/node.ts';
import type { Operations } from '../../cluster/operations.ts';
import {
  connectionRefused,
  connectTimeout,
  hasCode,
  type Reason,
  unresolved,
} from '../../cluster/reasons.ts';
import { isOpenToMembers } from '../../cluster/spec/frontend-options.ts';
import { isSpeaker } from '../../cluster/state/roles.ts';
import { memberById } from '../../cluster/state/state.ts';
import type { OwnObservation } from '../../cluster/status/local-facts.ts';
import type { Observation } from '../../cluster/status/observations.ts';
import type { ClusterView } from '../../cluster/view.ts';
import { DEFAULT_GRPC_PORT, parseEndpoint } from '../../config/endpoint.ts';
import type { AnnounceLink, Link, ProbeRequest, VipPlacement } from '../ports.ts';

/** The first test waits this long after a change, so that a new leader has claimed its VIPs. */
const FIRST_AFTER_MS: Millis = 100;
/** The interval between tests while all VIPs are reached. */
const EVERY_MS: Millis = 10_000;
/** The interval after a failure, so that recovery is reported soon. */
const RETRY_MS: Millis = 1_000;
/** A failed test is repeated after this time, and only the second result is reported. */
const CONFIRM_AFTER_MS: Millis = 200;
/**
 * How long a test waits for an ARP or NDP reply, which normally takes less than a millisecond. If
 * the test has to be repeated, it waits `LATE_REPLY_MS`, in case the network is congested.
 */
const ANSWER_MS: Millis = 100;
/**
 * While a VIP is down, {@link Reachability.currentProblem} is called over and over, and each call
 * would send an ARP or NDP request. To limit that traffic, a result is reused for this long.
 */
const POLL_MS: Millis = 250;
/**
 * For this long after an election, {@link Reachability.currentProblem} asks the network at each
 * call instead of reusing its last result, because the new leader is about to claim the VIP.
 */
const NEW_LEADER_MS: Millis = 60;
const CONNECT_MS: Millis = 500;
const CONNECTS_AT_ONCE = 32;

export interface ReachabilityDeps {
  readonly clock: Clock;
  readonly log: Logger;
  readonly node: Pick<ClusterNode, 'view' | 'onView'>;
  readonly link: AnnounceLink;
  /** The VIPs that have an interface here. */
  readonly vips: () => readonly VipPlacement[];
  /** The VIPs that ARP or NDP can find, as opposed to routed VIPs. If absent, all VIPs count. */
  readonly onLink?: () => readonly VipPlacement[];
  readonly links: () => readonly Link[];
  /** Opens a TCP connection and closes it again. Resolves with the error, or null on success. */
  readonly connect: Connect;
  /** Called when the leader has replied for a VIP, even if another host has replied too. */
  readonly onHeld?: (address: string) => void;
  /** Sends the results to the leader. */
  readonly report: Operations['observe'];
}

export type Connect = (address: string, port: number, timeoutMs: Millis) => Promise<Reason | null>;

/**
 * Invariants:
 * - `#results` are all from the current leader and term.
 * - A periodic test is scheduled only on a member that is no speaker, while another member leads.
 */
export class Reachability {
  readonly #deps: ReachabilityDeps;
  /** By VIP, the last test's result. Replaced by each test, and emptied when the leader changes. */
  #results: ReadonlyMap<string, OwnObservation> = new Map();
  /**
   * The VIPs that this host has reached at some time, under any leader. On some networks, members
   * can never reach a VIP although clients do. So a failed test is evidence against the leader only
   * for a VIP that has been reached before.
   */
  #everReached: ReadonlySet<string> = new Set();
  /**
   * The leader whose VIPs are tested. A running test remembers this object, and drops its results
   * if the object has been replaced meanwhile, by a change of the leader or VIPs or by `recheck`.
   */
  #leader: { readonly term: number; readonly id: string | null } = { term: 0, id: null };
  /** The spec's VIPs as text, to detect a change. */
  #vips = '';
  #timer: Timer | null = null;
  /** When the leader or the VIPs last changed. */
  #changedAt: Millis = 0;
  /** By VIP, the last probe of {@link currentProblem}, and until when its result is reused. */
  readonly #polls = new Map<string, { until: Millis; readonly problem: Promise<string | null> }>();
  #stopWatching: () => void = () => undefined;
  /**
   * Whether the first attempt of the last test had a failure. Cleared by {@link recheck}, and when
   * the leader or the VIPs change.
   */
  #hasFailed = false;
  #stopped = false;

  constructor(deps: ReachabilityDeps) {
    this.#deps = deps;
  }

  start(): void {
    this.#stopWatching = this.#deps.node.onView((view) => this.#viewChanged(view));
    this.#viewChanged(this.#deps.node.view());
  }

  stop(): void {
    this.#stopped = true;
    this.#stopWatching();
    this.#timer?.cancel();
  }

  /** The last result for a VIP under the current leader, or null. */
  seen(address: string): OwnObservation | null {
    return this.#results.get(address) ?? null;
  }

  /** Call when an outage has ended. If the last test failed, tests again now instead of later. */
  recheck(): void {
    if (!this.#hasFailed) return;
    this.#hasFailed = false;
    this.#leader = { ...this.#leader };
    this.#testAfter(0);
  }

  /**
   * Why a client would not find the VIP's holder right now, or null. Checks only the ARP or NDP
   * reply, or the route of a routed VIP, and not the frontend.
   */
  async currentProblem(address: string): Promise<string | null> {
    const view = this.#deps.node.view();
    const isIt = (vip: VipPlacement): boolean => vip.address === address;
    const vips = this.#onLink().filter(isIt);
    if (vips.length === 0 && this.#deps.vips().some(isIt)) {
      return (await this.#routeProblem(address, view))?.reason ?? null;
    }
    if (vips.length === 0) return null;
    // The caller asks repeatedly until the problem has ended, so a recent probe is reused.
    const now = this.#deps.clock.now();
    const last = this.#polls.get(address);
    const isNewLeader = view.leader !== null && now - this.#changedAt < NEW_LEADER_MS;
    if (last !== undefined && now < last.until && !isNewLeader) return last.problem;
    const how = { firstOnly: true, urgency: isNewLeader ? 'failover' : 'check' } as const;
    const problem = this.#resolve(vips, view, how).then((answers) => {
      poll.until = now + POLL_MS;
      return resolutionProblem(address, answers.get(address) ?? [], view)?.reason ?? null;
    });
    const poll = { until: Number.POSITIVE_INFINITY, problem };
    this.#polls.set(address, poll);
    return problem;
  }

  #onLink(): readonly VipPlacement[] {
    return (this.#deps.onLink ?? this.#deps.vips)();
  }

  /**
   * Tests whether the routers deliver a routed VIP, and returns the problem or null.
   *
   * A connection to a frontend's port would prove nothing, because this host's own load balancer
   * may serve it. So this connects to the VIP at the port of the holder's agent, which firewalls
   * leave open for members. Even a refused connection shows that the packet has arrived.
   */
  async #routeProblem(address: string, { state, leader }: ClusterView): Promise<Reason | null> {
    const holder = parseEndpoint(memberById(state, leader ?? '')?.address ?? '', DEFAULT_GRPC_PORT);
    const failure = await this.#deps.connect(
      address,
      holder?.port ?? DEFAULT_GRPC_PORT,
      CONNECT_MS,
    );
    if (failure === null || hasCode(failure, 'connection-refused')) return null;
    if (hasCode(failure, 'connect-denied')) return failure;
    return { reason: `${failure.reason}; check that the router accepts the route` };
  }

  /** Starts the tests afresh if the leader or the spec's VIPs have changed. */
  #viewChanged({ term, leader, state }: ClusterView): void {
    const isSameLeader = term === this.#leader.term && leader === this.#leader.id;
    const vips = state.spec.vips
      .map(({ address, announce, ecmp }) => [address, announce, ecmp])
      .join();
    if (isSameLeader && vips === this.#vips) return;
    // A new object makes a running test discard its outdated results.
    this.#leader = { term, id: leader };
    this.#vips = vips;
    this.#changedAt = this.#deps.clock.now();
    this.#polls.clear();
    this.#hasFailed = false;
    if (!isSameLeader) this.#results = new Map();
    this.#testAfter(FIRST_AFTER_MS);
  }

  #testAfter(delayMs: Millis): void {
    this.#timer?.cancel();
    this.#timer = null;
    const { clock, node } = this.#deps;
    const { id } = this.#leader;
    const { state, selfId } = node.view();
    if (this.#stopped || id === null || id === selfId) return;
    if (isSpeaker(memberById(state, selfId))) return;
    this.#timer = clock.after(delayMs, () => void this.#test());
  }

  async #test(): Promise<void> {
    const { clock, node, log } = this.#deps;
    const leader = this.#leader;
    let beganAt = clock.now();
    let observations = await this.#observe(node.view());
    this.#hasFailed = observations.some(({ reached }) => !reached);
    if (this.#hasFailed) {
      await sleep(clock, CONFIRM_AFTER_MS);
      beganAt = clock.now();
      observations = await this.#observe(node.view(), LATE_REPLY_MS);
    }
    // The leader or the VIPs may have changed during the test. Its results are outdated then.
    if (this.#stopped || leader !== this.#leader) return;
    this.#record(observations);
    const retryMs = Math.max(FIRST_AFTER_MS, beganAt + RETRY_MS - clock.now());
    this.#testAfter(observations.every(({ reached }) => reached) ? EVERY_MS : retryMs);
    if (observations.length === 0) return;
    const { selfId: nodeId } = node.view();
    const ageMs = clock.now() - beganAt;
    try {
      await this.#deps.report({ nodeId, term: leader.term, ageMs, observations });
    } catch (error) {
      log.debug('vip.observation-not-told', { why: describeError(error) });
    }
  }

  #record(observations: readonly Observation[]): void {
    const before = this.#results;
    this.#results = new Map(
      observations.map((each) => {
        const failures = each.reached ? 0 : (before.get(each.address)?.failures ?? 0) + 1;
        return [each.address, { ...each, failures }];
      }),
    );
    this.#everReached = new Set(
      observations.flatMap((each) => {
        const hasAnswered = each.reached || hasCode(each, 'connection-refused');
        return hasAnswered || this.#everReached.has(each.address) ? each.address : [];
      }),
    );
  }

  async #observe(view: ClusterView, waitMs = ANSWER_MS): Promise<readonly Observation[]> {
    const vips = this.#deps.vips();
    const onLink = this.#onLink();
    const probed = new Set(onLink.map(({ address }) => address));
    const answers = await this.#resolve(onLink, view, { waitMs });
    const leaderMacs = memberById(view.state, view.leader ?? '')?.macs ?? [];
    for (const [address, replies] of answers) {
      if (leaderMacs.some((mac) => replies.includes(mac))) this.#deps.onHeld?.(address);
    }
    const frontends = Map.groupBy(
      view.state.spec.frontends.filter(isOpenToMembers),
      (it) => it.vip,
    );
    const observe = async ({ address }: VipPlacement): Promise<Observation> => {
      const problem = probed.has(address)
        ? resolutionProblem(address, answers.get(address) ?? [], view)
        : await this.#routeProblem(address, view);
      const port = frontends.get(address)?.[0]?.port;
      const failure = problem ?? (await this.#connect(address, port));
      if (failure === null) return { address, reached: true, reason: '' };
      const isKnown = probed.has(address) && this.#everReached.has(address);
      return { address, reached: false, ...failure, ...(isKnown && { reachedBefore: true }) };
    };
    const observations: Observation[] = [];
    for (let at = 0; at < vips.length && !this.#stopped; at += CONNECTS_AT_ONCE) {
      // Let other work run between batches. Awaiting the connections does not ensure that, because
      // a connection can fail at once, without a turn of the event loop.
      if (at > 0) await new Promise<void>((resolve) => queueSlice(this.#deps.clock, resolve));
      observations.push(...(await Promise.all(vips.slice(at, at + CONNECTS_AT_ONCE).map(observe))));
    }
    return observations;
  }

  /**
   * Asks for the VIPs by ARP or NDP, with one call for each interface and IP family. Returns for
   * each VIP the MAC addresses that replied, or a string with the error if the request failed.
   */
  async #resolve(
    vips: readonly VipPlacement[],
    view: ClusterView,
    how: Partial<Pick<ProbeRequest, 'firstOnly' | 'urgency' | 'waitMs'>>,
  ): Promise<ReadonlyMap<string, readonly string[] | string>> {
    const links = this.#deps.links();
    const ours = new Set(view.state.spec.vips.map(({ address }) => address));
    const groups = new Map<string, ProbeGroup>();
    for (const { address, interface: name } of vips) {
      const family = ipFamily(address);
      const key = `${name} ${family}`;
      const group = groups.get(key) ?? {
        name,
        source: ownAddress(name, family, links, ours),
        addresses: [],
      };
      group.addresses.push(address);
      groups.set(key, group);
    }
    const answers = await Promise.all(
      [...groups.values()].map(async ({ name, source, addresses }) => {
        const from = source === undefined ? {} : { source };
        try {
          const request = { addresses, waitMs: ANSWER_MS, ...from, ...how };
          return [...(await this.#deps.link.probe(name, request))];
        } catch (error) {
          return addresses.map((address): [string, string] => [address, describeError(error)]);
        }
      }),
    );
    return new Map<string, readonly string[] | string>(answers.flat());
  }

  async #connect(address: string, port: number | undefined): Promise<Reason | null> {
    return port === undefined ? null : this.#deps.connect(address, port, CONNECT_MS);
  }
}

/** Implements {@link Connect} with a TCP socket. */
export async function connectOnce(
  clock: Clock,
  address: string,
  port: number,
  timeoutMs: Millis,
): Promise<Reason | null> {
  const outcome = await probeTcp(clock, { address, port }, timeoutMs);
  if (outcome.kind === 'connected') return null;
  if (outcome.kind === 'timeout') return connectTimeout(port);
  if (outcome.code === 'ECONNREFUSED') return connectionRefused(port);
  if (outcome.isDenied) return { code: 'connect-denied', reason: deniedHere };
  return { reason: `connect to port ${port}: ${outcome.code}` };
}

interface ProbeGroup {
  readonly name: string;
  readonly source: string | undefined;
  readonly addresses: string[];
}

/** A source address for requests on the interface `name`: one of this host's own, and no VIP. */
function ownAddress(
  name: string,
  family: IpFamily | null,
  links: readonly Link[],
  vips: ReadonlySet<string>,
): string | undefined {
  const link = links.find((each) => each.name === name);
  const own = link?.addresses.find(
    ({ address }) => ipFamily(address) === family && !vips.has(address),
  );
  return own?.address;
}

/** What is wrong with the ARP or NDP replies for a VIP, or null if only the leader has replied. */
function resolutionProblem(
  address: string,
  answers: readonly string[] | string,
  view: ClusterView,
): Reason | null {
  if (typeof answers === 'string') return { reason: answers };
  const protocol = ipFamily(address) === 4 ? 'ARP' : 'ND';
  if (answers.length === 0) return unresolved(protocol);
  const expected = memberById(view.state, view.leader ?? '')?.macs ?? [];
  const other = answers.find((mac) => !expected.includes(mac));
  if (expected.length === 0 || other === undefined) return null;
  return { reason: `${protocol} answered by ${other}, expected ${expected.join(' or ')}` };
}
