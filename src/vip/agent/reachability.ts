/**
 * Tests the VIPs that another member holds, as a client would: resolves each with its own ARP or
 * NDP request, bypassing the cache, and connects. The results go to the leader, because port
 * security, ARP suppression or a wrong VLAN are visible only from another host.
 */

import { type Clock, type Millis, sleep, type Timer } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import { type IpFamily, ipFamily } from '../../base/ip.ts';
import type { Logger } from '../../base/log.ts';
import { LATE_REPLY_MS } from '../../base/silence.ts';
import { queueSlice } from '../../base/slices.ts';
import { probeTcp } from '../../base/tcp-probe.ts';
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

/** A new holder has claimed its VIPs by then. */
const FIRST_AFTER_MS: Millis = 100;
const EVERY_MS: Millis = 10_000;
/** The interval after a failure, so that recovery is reported soon. */
const RETRY_MS: Millis = 1_000;
/** Retry once before reporting a VIP as unreachable. */
const CONFIRM_AFTER_MS: Millis = 200;
/** The holder's kernel answers in less than a millisecond. The retry allows for a queue. */
const ANSWER_MS: Millis = 100;
/** During an outage, polls share a probe for this long, except just after a new leader. */
const POLL_MS: Millis = 250;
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
  /** Those that ARP or NDP can find; the others are routed. Default: all. */
  readonly onLink?: () => readonly VipPlacement[];
  readonly links: () => readonly Link[];
  /** Connects and closes. Resolves with the error, or null. */
  readonly connect: Connect;
  readonly report: Operations['observe'];
}

export type Connect = (address: string, port: number, timeoutMs: Millis) => Promise<Reason | null>;

export class Reachability {
  readonly #deps: ReachabilityDeps;
  #results: ReadonlyMap<string, OwnObservation> = new Map();
  /** The VIPs that have answered under any holder, which shows that probing them works. */
  #everReached: ReadonlySet<string> = new Set();
  #leader: { readonly term: number; readonly id: string | null } = { term: 0, id: null };
  /** The spec's VIPs as text, to detect a change. */
  #vips = '';
  #timer: Timer | null = null;
  #changedAt: Millis = 0;
  readonly #polls = new Map<string, { until: Millis; readonly problem: Promise<string | null> }>();
  #stopWatching: () => void = () => undefined;
  /** Whether the last probes had a failure, confirmed or not. */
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

  /** An outage has ended, so a failed result is out of date. */
  recheck(): void {
    if (!this.#hasFailed) return;
    this.#hasFailed = false;
    this.#leader = { ...this.#leader };
    this.#testAfter(0);
  }

  /** Tests now whether the VIP resolves to its holder. Returns the problem, or null. */
  async currentProblem(address: string): Promise<string | null> {
    const view = this.#deps.node.view();
    const isIt = (vip: VipPlacement): boolean => vip.address === address;
    const vips = this.#onLink().filter(isIt);
    if (vips.length === 0 && this.#deps.vips().some(isIt)) {
      return (await this.#routeProblem(address, view))?.reason ?? null;
    }
    if (vips.length === 0) return null;
    // The caller polls until the problem has ended.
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
   * Whether the routers deliver the VIP. This host may balance a frontend's port by itself, so it
   * tries the holder's gRPC port, which firewalls open to members. A reset is an answer too.
   */
  async #routeProblem(address: string, { state, leader }: ClusterView): Promise<Reason | null> {
    const holder = parseEndpoint(memberById(state, leader ?? '')?.address ?? '', DEFAULT_GRPC_PORT);
    const failure = await this.#deps.connect(
      address,
      holder?.port ?? DEFAULT_GRPC_PORT,
      CONNECT_MS,
    );
    if (failure === null || hasCode(failure, 'connection-refused')) return null;
    return { reason: `${failure.reason}; check that the router accepts the route` };
  }

  /** A new leader or a new VIP means a new claim to test. */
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
    // Results under a previous leader do not apply to the current one.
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
      // A connection may be refused without a turn of the event loop.
      if (at > 0) await new Promise<void>((resolve) => queueSlice(this.#deps.clock, resolve));
      observations.push(...(await Promise.all(vips.slice(at, at + CONNECTS_AT_ONCE).map(observe))));
    }
    return observations;
  }

  /** The MACs that reply for each VIP, or the probe's error. One probe per link and family. */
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
  return { reason: `connect to port ${port}: ${outcome.code}` };
}

interface ProbeGroup {
  readonly name: string;
  readonly source: string | undefined;
  readonly addresses: string[];
}

/** An address of this host on the link that is not a VIP. */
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

/** Why the address does not resolve to the holder, or null. */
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
