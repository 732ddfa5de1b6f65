/**
 * Schedules the self-tests that decide whether a kernel data path can be trusted with a frontend. A
 * firewall, untracked packets or another eBPF program can break such a path without any error. So a
 * path is trusted only if a test client completes a handshake through it with each remote backend,
 * and if the host's routes and firewall treat real clients like that test client.
 *
 * The first result decides at once. After that, two consecutive failures end the trust. Three
 * consecutive successes restore it, but only after a hold time that doubles with each loss of
 * trust, so that the decision does not flap. A failure counts only if a direct connection to the
 * same backend succeeds; if that fails too, the fault is not in the data path.
 */

import { type Clock, type Millis, sleep, type Timer } from '../../base/clock.ts';
import { hostPort } from '../../base/ip.ts';
import type { Logger } from '../../base/log.ts';
import { sameData } from '../../base/same-data.ts';
import { REST_MS } from '../../base/slices.ts';
import { hasManyBackends } from '../../base/thresholds.ts';
import type { Trust } from '../data-path.ts';
import type { Declined, Path, SelfTest } from '../ports.ts';

export interface Target {
  readonly name: string;
  readonly address: string;
  readonly port: number;
}

/** A frontend that may use a kernel path, and its currently eligible backends. */
export interface Candidate {
  readonly name: string;
  /**
   * The frontend's VIP. If it is absent, routes and firewall are not inspected, and only
   * connections to the backends are tried.
   */
  readonly vip?: string;
  readonly path: Path;
  readonly backends: readonly Target[];
  /** Whether `auto` selected this path. False if the spec names it. */
  readonly isChosen?: boolean;
  readonly isSourceHash?: boolean;
  /** For `relay`: the addresses of the backends that are neither drained nor known to be broken. */
  readonly mayServe?: readonly string[];
  /** For `relay`: the interval of the frontend's health check. */
  readonly checkIntervalMs?: Millis;
}

export interface SelfTestsDeps {
  readonly clock: Clock;
  readonly log: Logger;
  readonly selfTest: SelfTest<Declined>;
  /** Whether the backend accepts a direct connection from this host. */
  readonly connects: (target: Target) => Promise<boolean>;
  /** Whether a socket listens for a backend on this host. */
  readonly listens?: ((target: Target) => Promise<boolean>) | undefined;
  /** Trust in some frontend changed, or its reason. */
  readonly onChange: () => void;
}

const EVERY_MS: Millis = 30_000;
const EVERY_WITHOUT_TRUST_MS: Millis = 10_000;
/** The interval while a streak of successes or failures is still too short to decide. */
const NEXT_IN_STREAK_MS: Millis = 500;
/** After a change of rules, the next round waits this long, because more changes usually follow. */
const AFTER_CHANGE_MS: Millis = 300;
/**
 * With a large spec, a round yields to the event loop after this many probes. A probe may be
 * answered without a turn of the loop, so the round would otherwise block it.
 */
const PROBES_PER_TURN = 16;
const FAILURES = 2;
const SUCCESSES = 3;
/**
 * A member declines a test if the relay reaches the member, but the member accepts no new
 * connections. If all members decline, a trusted path stays trusted for this long. That can be a
 * passing state: after a firewall reload, this host may see a backend recover before the backend's
 * own host does.
 */
const DECLINE_GRACE_MS: Millis = 10_000;
/** Added to a health check's interval, for the probe itself and for the update of the rules. */
const CHECK_MARGIN_MS: Millis = 500;
const FIRST_HOLD_MS: Millis = 10_000;
const MAX_HOLD_MS: Millis = 600_000;
/** Each loss of trust within this time doubles the hold time. Older losses are forgotten. */
const MEMORY_MS: Millis = 3_600_000;

interface TrustRecord {
  /** Null until the first self-test. */
  trusted: boolean | null;
  reason: string;
  /** Consecutive results that contradict `trusted`. */
  streak: number;
  losses: readonly Millis[];
  heldUntil: Millis;
  /** Since when all members have declined every test of a trusted path. */
  declinedSince: Millis | null;
}

/** The result of one check; null if it is inconclusive. */
type Result = {
  readonly fault: string | null;
  /** Set if the relay reached a member, but that member accepts no new connections. It says why. */
  readonly declined?: string;
} | null;
type Question = readonly [string, () => Promise<Result>, (Target | 'firewall')?];

export class SelfTests {
  readonly #deps: SelfTestsDeps;
  readonly #records = new Map<string, TrustRecord>();
  /** Each candidate as it was last tested. */
  readonly #tried = new Map<string, Candidate>();
  /** The backends that passed their last test, by frontend and endpoint. */
  readonly #reached = new Set<string>();
  /** Frontends whose port this host's firewall blocks for some clients. */
  readonly #shut = new Set<string>();
  #candidates: readonly Candidate[] = [];
  #byName: ReadonlyMap<string, Candidate> = new Map();
  #isLarge = false;
  /**
   * Caches whether an address is another host's. Each answer costs a netlink dump, so with a large
   * spec it is kept until the next round or change of rules.
   */
  readonly #remote = new Map<string, boolean>();
  #timer: { readonly at: Millis; readonly timer: Timer } | null = null;
  #running = false;
  /** Set if rules or routes changed during the running round, whose results may be outdated. */
  #isStale = false;
  #stopped = false;

  constructor(deps: SelfTestsDeps) {
    this.#deps = deps;
  }

  trust(name: string): Trust {
    const record = this.#records.get(name);
    if (record === undefined) return { works: false, reason: UNTRIED };
    return { works: record.trusted === true, reason: record.reason };
  }

  /**
   * Whether the frontend's first self-test is still pending, so that it will be known in a moment
   * whether the kernel path can be trusted.
   */
  isDeciding(name: string): boolean {
    if (this.#records.has(name)) return false;
    const candidate = this.#byName.get(name);
    if (candidate === undefined || candidate.backends.length === 0) return true;
    const isTried = !this.#running && isSameTest(candidate, this.#tried.get(name));
    return !isTried && candidate.backends.some(({ address }) => this.#isRemote(address));
  }

  /** Whether the last connection to this backend was answered. */
  reaches(name: string, target: Pick<Target, 'address' | 'port'>): boolean {
    return this.#reached.has(`${name} ${hostPort(target.address, target.port)}`);
  }

  /** Tests this address again, because its host may have been rebooted or replaced. */
  forget(name: string, target: Pick<Target, 'address' | 'port'>): void {
    if (this.#reached.delete(`${name} ${hostPort(target.address, target.port)}`)) this.check();
  }

  /** Whether this host's firewall blocks the frontend's port for some clients. */
  isShut(name: string): boolean {
    return this.#shut.has(name);
  }

  /** Whether the frontend's backend on this host is out of the kernel paths' reach. */
  lacksListener(name: string): boolean {
    return this.#records.get(name)?.reason.endsWith(NO_LISTENER) === true;
  }

  /** The fault that the self-tests have found in the kernel path, or null. */
  problem(name: string): string | null {
    const record = this.#records.get(name);
    return record?.trusted === false ? record.reason : null;
  }

  /** Tests exactly these candidates from now on. */
  consider(candidates: readonly Candidate[]): void {
    this.#candidates = candidates;
    this.#byName = new Map(candidates.map((each) => [each.name, each]));
    this.#isLarge = hasManyBackends(candidates);
    for (const known of [this.#records, this.#tried]) {
      for (const name of known.keys()) if (!this.#byName.has(name)) known.delete(name);
    }
    const chosen = new Set(
      candidates.filter((each) => each.isChosen !== false).map(({ name }) => name),
    );
    for (const name of this.#shut) if (!chosen.has(name)) this.#shut.delete(name);
    if (!this.#running && this.#isAnyNew()) this.#within(0);
  }

  /** Schedules a round soon, because this host's firewall rules or routes have changed. */
  check(): void {
    this.#remote.clear();
    this.#isStale = this.#running;
    this.#within(AFTER_CHANGE_MS);
  }

  async stop(): Promise<void> {
    this.#stopped = true;
    this.#timer?.timer.cancel();
    await this.#deps.selfTest.close();
  }

  #within(delayMs: Millis): void {
    if (this.#stopped || this.#running || this.#candidates.length === 0) return;
    const { clock } = this.#deps;
    const at = clock.now() + delayMs;
    if (this.#timer !== null) {
      if (this.#timer.at <= at) return;
      this.#timer.timer.cancel();
    }
    this.#timer = { at, timer: clock.after(delayMs, () => void this.#round()) };
  }

  async #round(): Promise<void> {
    this.#timer = null;
    this.#running = true;
    const results = new Map<string, Promise<Result>>();
    this.#remote.clear();
    const isPaced = this.#isLarge;
    for (const candidate of this.#candidates) {
      if (isPaced && !this.#byName.has(candidate.name)) continue;
      // A test may finish without ever returning to the event loop.
      if (isPaced) await sleep(this.#deps.clock, REST_MS);
      if (this.#stopped) return;
      await this.#test(candidate, results);
      if (this.#stopped) return;
    }
    this.#running = false;
    const pauseMs = this.#isStale ? Math.min(AFTER_CHANGE_MS, this.#pauseMs()) : this.#pauseMs();
    this.#isStale = false;
    // A frontend whose result was inconclusive has no record, so no change was reported for it. Its
    // owner is still waiting for this round to end (`isDeciding`), and must be told.
    if (this.#candidates.some(({ name }) => !this.#records.has(name))) this.#deps.onChange();
    this.#within(this.#isAnyNew() ? 0 : pauseMs);
  }

  /**
   * @param results this round's results so far, by key. Frontends share them, so that the same
   *   check runs only once.
   */
  async #test(candidate: Candidate, results: Map<string, Promise<Result>>): Promise<void> {
    const { name, path, isChosen } = candidate;
    this.#tried.set(name, candidate);
    const remote = this.#remoteOf(candidate);
    // If the spec names `relay`, the frontend keeps serving through the members that pass, so every
    // member is tested. Otherwise the first fault decides, and the rest is skipped because each
    // further probe may take a second.
    const testsAll = path.kind === 'relay' && isChosen !== true;
    const outcomes = new Map<Target | string, Result>();
    let asked = 0;
    let hasReply = false;
    let hasReachChanged = false;
    for (const [key, ask, about] of this.#questions(candidate, remote, () => hasReply)) {
      const isPaused = this.#isLarge && !results.has(key) && ++asked % PROBES_PER_TURN === 0;
      if (isPaused) await sleep(this.#deps.clock, 0);
      if (isPaused && this.#stopped) return;
      const result = results.get(key) ?? ask();
      results.set(key, result);
      const outcome = await result;
      if (this.#stopped) return;
      outcomes.set(about ?? key, outcome);
      if (about === 'firewall') this.#noteFirewall(name, outcome);
      else if (about !== undefined && this.#note(name, about, outcome)) hasReachChanged = true;
      hasReply ||= isReply(outcome);
      if (outcome?.fault != null && !testsAll) break;
    }
    const replied = remote.filter((each) => isReply(outcomes.get(each)));
    this.#judge(name, [...outcomes.values()], replied);
    if (path.kind === 'relay' && hasReachChanged) this.#deps.onChange();
  }

  #remoteOf({ backends }: Candidate): readonly Target[] {
    return backends.filter(({ address }) => this.#isRemote(address));
  }

  #isRemote(address: string): boolean {
    const isRemote = this.#remote.get(address) ?? this.#deps.selfTest.isRemote(address);
    if (this.#isLarge) this.#remote.set(address, isRemote);
    return isRemote;
  }

  /**
   * The checks to run, each with a key under which frontends share its result.
   *
   * @param hasReply whether a backend has replied to one of the checks so far
   */
  *#questions(
    candidate: Candidate,
    remote: readonly Target[],
    hasReply: () => boolean,
  ): Generator<Question> {
    for (const local of new Set(candidate.backends).difference(new Set(remote))) {
      yield [`listener ${hostPort(local.address, local.port)}`, () => this.#checkListener(local)];
    }
    const [first] = remote;
    if (first === undefined) return;
    const { vip, path, isChosen = false } = candidate;
    const { isUdp = false } = path;
    const { selfTest } = this.#deps;
    // The check of this host's routes is skipped for the relay. There, each member replies by its
    // own routes, as it does to its other clients.
    if (vip !== undefined && path.kind !== 'relay') {
      const ends = remote.map(({ address, port }) => hostPort(address, port));
      yield [
        `detour ${vip} ${ends} ${isUdp}`,
        () => objection(selfTest.detour?.(vip, remote, isUdp)),
      ];
    }
    // Check whether the path would admit clients that the input firewall blocks. IPVS needs no such
    // check: it runs after the input hook, so it bypasses no rule.
    if (vip !== undefined && (path.kind === 'nftables' || (path.kind === 'relay' && isChosen))) {
      const name = `firewall ${vip} ${path.port} ${isUdp}`;
      yield [name, () => this.#checkFirewall(candidate, vip, first), 'firewall'];
    } else if (vip !== undefined && path.kind === 'relay') {
      // With the relay, each member's input rules still apply. But they see the backend's address
      // and port, so a rule that matches the VIP is bypassed.
      const backend = candidate.backends.find((each) => !remote.includes(each)) ?? first;
      const front = { address: vip, port: path.port };
      yield [
        `bypass ${vip} ${path.port}`,
        () => objection(selfTest.bypassesFirewall?.(front, backend)),
      ];
    }
    for (const target of remote) {
      const name = `${pathOf(path, hasReply())} ${hostPort(target.address, target.port)}`;
      yield [name, () => this.#try(target, candidate), target];
    }
  }

  /** Returns whether `reaches` has changed. An inconclusive result changes nothing. */
  #note(name: string, { address, port }: Target, outcome: Result): boolean {
    const key = `${name} ${hostPort(address, port)}`;
    const wasReached = this.#reached.has(key);
    if (outcome?.fault === null) this.#reached.add(key);
    else if (outcome !== null) this.#reached.delete(key);
    return this.#reached.has(key) !== wasReached;
  }

  #noteFirewall(name: string, outcome: Result): void {
    if (outcome === null) this.#shut.delete(name);
    else this.#shut.add(name);
  }

  /**
   * Whether a frontend has something that is still untested, such as a new backend. That is tested
   * at once, because the results of other backends say nothing about it.
   */
  #isAnyNew(): boolean {
    return this.#candidates.some(
      (candidate) =>
        candidate.backends.length > 0 && !isSameTest(candidate, this.#tried.get(candidate.name)),
    );
  }

  /**
   * Checks that a backend on this host has a listening socket. A NodePort or hostPort has none,
   * because it is itself a DNAT rule or an eBPF service. A kernel path cannot reach such a backend:
   * it has already translated the connection, and a host translates a connection only once.
   */
  async #checkListener(target: Target): Promise<Result> {
    const { listens, connects } = this.#deps;
    if (listens === undefined || (await listens(target))) return null;
    // A missing listener is no fault if the backend is simply down, or has started since the first
    // look.
    if (!(await connects(target)) || (await listens(target))) return null;
    return { fault: `port ${target.port} ${NO_LISTENER}` };
  }

  async #checkFirewall({ name, path }: Candidate, vip: string, remote: Target): Promise<Result> {
    const { selfTest, connects } = this.#deps;
    const result = await objection(selfTest.keepsOut?.(vip, path.port, path.isUdp));
    if (result === null || !this.trust(name).works) return result;
    // A fault in the firewall counts against the path only if a direct connection works. If that
    // fails too, the firewall may be reloading and dropping all new connections, and no other data
    // path would do better.
    return (await connects(remote)) ? result : null;
  }

  async #try(target: Target, { path, vip }: Candidate): Promise<Result> {
    const { selfTest, connects } = this.#deps;
    const fault = await selfTest.run(target, path);
    if (fault === null) return { fault };
    // A failure of the backend itself is not a fault of the data path.
    if (this.#stopped || !(await connects(target))) return null;
    // With IPVS, the probe passes the input firewall, which may admit this port only for UDP.
    if (path.kind === 'ipvs' && path.isUdp === true && vip !== undefined) {
      const admits = async (isUdp: boolean): Promise<boolean> =>
        (await selfTest.keepsOut?.(vip, path.port, isUdp)) == null;
      if ((await admits(true)) && !(await admits(false))) return null;
    }
    return typeof fault === 'string' ? { fault } : { fault: null, declined: fault.declined };
  }

  /** @param targets the backends that replied */
  #judge(name: string, tried: readonly Result[], targets: readonly Target[]): void {
    // The frontend may have been removed meanwhile.
    if (!this.#byName.has(name)) return;
    const conclusive = tried.filter((result) => result !== null);
    const broken = conclusive.find((each) => each.fault !== null)?.fault;
    // A member may decline connections, as long as another one accepts them.
    const declined = targets.length === 0 ? conclusive[0]?.declined : undefined;
    if (this.#awaitsMembers(name, broken === undefined && declined !== undefined)) return;
    if (conclusive.length === 0) {
      // The frontend has no remote backend to test, so no success would ever clear an earlier fault
      // about a missing listener. The record is dropped instead.
      if (this.lacksListener(name)) this.#records.delete(name);
      return;
    }
    const record = this.#records.get(name) ?? newRecord();
    this.#records.set(name, record);
    const before = { ...record };
    const fault = broken ?? declined;
    if (fault === undefined) this.#succeeded(record, targets);
    else this.#failed(record, fault);
    if (before.trusted !== record.trusted) this.#notify(name, record);
    if (before.trusted !== record.trusted || before.reason !== record.reason) {
      this.#deps.onChange();
    }
  }

  /**
   * Notes whether all members have refused the test's connection, and returns whether the path
   * stays trusted for now in spite of that (see `DECLINE_GRACE_MS`).
   */
  #awaitsMembers(name: string, haveDeclined: boolean): boolean {
    const record = this.#records.get(name);
    if (record === undefined) return false;
    const now = this.#deps.clock.now();
    const since = haveDeclined && record.trusted === true ? (record.declinedSince ?? now) : null;
    record.declinedSince = since;
    return since !== null && now - since < this.#declineGraceMs(name);
  }

  /**
   * While all other members decline, the backend on this host takes the clients, so waiting does no
   * harm. If this host's backend cannot serve either, clients are being refused. The wait is then
   * only for the next health check of a member, because after an outage of all backends, this host
   * may see a backend return up to one interval before the backend's own host does.
   */
  #declineGraceMs(name: string): Millis {
    const { mayServe, checkIntervalMs = 0 } = this.#byName.get(name) ?? {};
    const isServedHere = mayServe?.some((address) => !this.#isRemote(address)) !== false;
    if (isServedHere) return DECLINE_GRACE_MS;
    return Math.min(DECLINE_GRACE_MS, checkIntervalMs + CHECK_MARGIN_MS);
  }

  #succeeded(record: TrustRecord, targets: readonly Target[]): void {
    const names = targets.map(({ name }) => name).join(', ');
    const reason = `self-test answered by ${names}`;
    if (record.trusted !== false) {
      Object.assign(record, { trusted: true, streak: 0, reason });
      return;
    }
    record.streak = Math.min(record.streak + 1, SUCCESSES);
    if (record.streak < SUCCESSES || this.#deps.clock.now() < record.heldUntil) return;
    Object.assign(record, { trusted: true, streak: 0, reason });
  }

  #failed(record: TrustRecord, fault: string): void {
    if (record.trusted !== true) {
      Object.assign(record, { trusted: false, streak: 0, reason: fault });
      return;
    }
    record.streak++;
    if (record.streak < FAILURES) return;
    const now = this.#deps.clock.now();
    const losses = [...record.losses.filter((at) => at > now - MEMORY_MS), now];
    const holdMs = Math.min(MAX_HOLD_MS, FIRST_HOLD_MS * 2 ** (losses.length - 1));
    const heldUntil = now + holdMs;
    Object.assign(record, { trusted: false, streak: 0, reason: fault, losses, heldUntil });
  }

  #notify(frontend: string, { trusted, reason }: TrustRecord): void {
    const { log } = this.#deps;
    if (trusted === true) log.info('lb.kernel-trusted', { frontend, reason });
    else log.warn('lb.kernel-not-trusted', { frontend, reason });
  }

  #pauseMs(): Millis {
    const now = this.#deps.clock.now();
    const pauses = [...this.#records.values()].map(
      ({ trusted, streak, heldUntil, declinedSince }) => {
        if (trusted === true && declinedSince !== null) return NEXT_IN_STREAK_MS;
        if (streak > 0 && (trusted === true || streak < SUCCESSES)) return NEXT_IN_STREAK_MS;
        if (trusted === true) return EVERY_MS;
        return streak > 0 ? Math.max(NEXT_IN_STREAK_MS, heldUntil - now) : EVERY_WITHOUT_TRUST_MS;
      },
    );
    return Math.min(EVERY_MS, ...pauses);
  }
}

function isReply(result: Result | undefined): boolean {
  return result?.fault === null && result.declined === undefined;
}

/**
 * Turns the answer of an inspection of routes or firewall rules into a result. An inspection can
 * find a fault, but cannot show that the path works, so finding nothing is inconclusive.
 */
async function objection(asked: Promise<string | null> | undefined): Promise<Result> {
  const fault = await asked;
  return fault == null ? null : { fault };
}

function isSameTest(one: Candidate, other: Candidate | undefined): boolean {
  const settings = ({ path, vip, isChosen }: Candidate) => [
    path.kind,
    path.port,
    path.isUdp,
    path.link,
    vip,
    isChosen,
  ];
  return (
    one.backends.length === other?.backends.length &&
    sameData(settings(one), settings(other)) &&
    one.backends.every(
      ({ address, port }, at) =>
        other.backends[at]?.address === address && other.backends[at].port === port,
    )
  );
}

/**
 * Returns the key under which frontends share a probe. With IPVS, the input firewall sees the
 * frontend's port and may block it, so each port needs a probe of its own, and is part of the key.
 * Once one backend has replied (`isPortOpen`), the firewall is known to admit that port, so the key
 * of the remaining probes omits it.
 */
function pathOf({ kind, port, isUdp = false, vip, link }: Path, isPortOpen: boolean): string {
  if (kind === 'relay') return `${kind} ${vip} ${port} ${link}`;
  return kind === 'ipvs' && !isPortOpen ? `${kind} ${port} ${isUdp}` : kind;
}

const NO_LISTENER = 'has no listening socket here (a NodePort or hostPort?), so it needs the proxy';
const UNTRIED = 'no self-test has reached a remote backend yet';

function newRecord(): TrustRecord {
  return {
    trusted: null,
    reason: UNTRIED,
    streak: 0,
    losses: [],
    heldUntil: 0,
    declinedSince: null,
  };
}
