/**
 * Turns probe results into backend states. Each backend has a level of health, its tier (`TIERS`).
 * The tier improves after `rise` consecutive results and worsens after `fall`, so that one lost
 * packet does not move traffic. New connections go to the best tier that has a backend, even if
 * that is the failing tier. So health checks choose among backends, but never refuse all traffic.
 *
 * The functions are pure, and return the same object if nothing has changed.
 */
import type { BackendState, BackendView, Protocol } from '../ports.ts';
import { certificateProblems, type ServerCertificate } from './certificates.ts';
import { failsOnlyEtcd, SHUTDOWN_CHECK } from './kubernetes-checks.ts';

/**
 * The tiers of health, best first. `unauthorized` means that the server answers probes with 401 or
 * 403, so its readiness is unknown. It ranks below `ready-except-etcd`; otherwise a server that
 * starts during an etcd outage would take all new connections from the others. A `failing` backend
 * is usable if it accepts TCP.
 */
export const TIERS = ['ready', 'ready-except-etcd', 'unauthorized', 'failing'] as const;
export type Tier = (typeof TIERS)[number];

export interface ProbeResult {
  /** A TCP connection was established, regardless of what followed. */
  readonly acceptsTcp: boolean;
  readonly healthy: boolean;
  /** The server responded 401 or 403: it is running, but its readiness is unknown. */
  readonly unauthorized?: boolean;
  /** The Kubernetes health checks that fail. */
  readonly failingChecks?: readonly string[];
  /** The probe timed out, and `failingChecks` comes from a second request that skipped etcd. */
  readonly timedOut?: boolean;
  /** The host refused the connection. */
  readonly refused?: boolean;
  /** The check of another port was refused, but the backend's own port accepted a connection. */
  readonly ownPortAccepts?: boolean;
  /** This host cannot run the check, for example because one of its files is missing. */
  readonly cannotProbe?: boolean;
  /** An API server's certificate as it was last seen. It stays the same object until it changes. */
  readonly certificate?: ServerCertificate;
  /** For display: `200 OK`, `connect refused`. */
  readonly reason: string;
  /** Present if the probe connected, but the expected response did not arrive in time. */
  readonly late?: LateAnswer;
  /** Resolves if the keep-alive connection of the probes is lost, which suggests a server fault. */
  readonly lost?: Promise<void>;
}

/** A response that is still awaited after its probe has timed out. */
export interface LateAnswer {
  /** Resolves with whether the response arrived before a second, much longer timeout. */
  readonly came: Promise<boolean>;
  /** Whether it has arrived with the status 200. */
  wasOk(): boolean;
  giveUp(): void;
}

/** A failed attempt to connect a client to a backend. */
export interface ConnectFailure {
  /**
   * `refused`: the backend or the network rejected it. `timeout`: no reply, which a single lost
   * packet can cause. `local`: an error on this host, which says nothing about the backend.
   */
  readonly kind: 'refused' | 'timeout' | 'local';
  readonly reason: string;
}

/**
 * How many consecutive results change a backend's verdict: `rise` to up, and `fall` to down. Both
 * are at least 1.
 */
export interface Thresholds {
  readonly rise: number;
  readonly fall: number;
}

export interface Health {
  /**
   * Is `unknown` until the first result. That result sets it without waiting for `rise` or `fall`.
   */
  readonly verdict: 'unknown' | 'up' | 'down';
  /**
   * The backend's tier. If absent, it is `ready` for the verdict `up`, and `failing` for any other.
   */
  readonly tier?: Tier;
  /** The Kubernetes health checks that failed in the last probe. */
  readonly failingChecks?: readonly string[];
  /** The last probe connected and got no response. */
  readonly hung?: boolean;
  /** The last probe timed out, but its response has since arrived with the status 200. */
  readonly slow?: boolean;
  /** The server has announced a graceful shutdown, and has not responded otherwise since. */
  readonly stopping?: boolean;
  /**
   * The backend has failed its check for a whole grace period while another one was up ({@link
   * isOutranked}).
   */
  readonly overdue?: boolean;
  /**
   * The backend has hung or failed a named check for a whole grace period while the others were fit
   * to take its clients ({@link isBrokenAlone}). Its connections may then be reset.
   */
  readonly resetDue?: boolean;
  /** The last probe passed, whatever the verdict. */
  readonly passed?: boolean;
  /** The last probe could not be run, because of a problem on this host. */
  readonly cannotProbe?: boolean;
  /** The last certificate that a probe saw. */
  readonly certificate?: ServerCertificate;
  /**
   * Whether the backend accepted the connection of the last probe. A client's refused connection
   * also counts as a probe.
   */
  readonly acceptsTcp: boolean;
  /** The last connection to this backend failed, so clients try the other backends first. */
  readonly suspect: boolean;
  /** Consecutive results that contradict the verdict. Invariant: less than the threshold. */
  readonly streak: number;
  /** Consecutive failures to connect. Invariant: at most `fall`. */
  readonly misses: number;
  /**
   * The backend no longer responds, so its established connections are useless. This is set in two
   * cases: `fall` consecutive connects have failed and reset-veto.ts finds no other explanation, or
   * the response to a timed-out probe never arrived. A server that is only slow or fails its check
   * is not gone, because resetting its clients would just add the cost of their reconnects.
   */
  readonly gone: boolean;
  /**
   * `fall` consecutive connects got no response. The host may only be paused, so its established
   * connections are not reset until `gone` is set too.
   */
  readonly silent?: boolean;
  /** The host refuses new connections, so it is up and established ones may still work. */
  readonly refuses: boolean;
  /** As in the last {@link ProbeResult}. */
  readonly ownPortAccepts?: boolean;
  readonly reason: string;
}

export const UNKNOWN: Health = {
  verdict: 'unknown',
  acceptsTcp: false,
  suspect: false,
  streak: 0,
  misses: 0,
  gone: false,
  refuses: false,
  reason: 'no probe has completed yet',
};

/** `health` after one more result. */
export function afterProbe(health: Health, result: ProbeResult, thresholds: Thresholds): Health {
  const { healthy, failingChecks = [] } = result;
  const [current, tier] = [tierOf(health), tierOfResult(result)];
  const hung = result.late !== undefined;
  const base: Health = {
    ...health,
    acceptsTcp: result.acceptsTcp,
    suspect: !result.acceptsTcp,
    refuses: result.refused === true,
    ...((result.ownPortAccepts || health.ownPortAccepts) && {
      ownPortAccepts: result.ownPortAccepts === true,
    }),
    failingChecks,
    hung,
    ...(health.slow === true && { slow: false }),
    stopping: failingChecks.includes(SHUTDOWN_CHECK) || (hung && health.stopping === true),
    passed: healthy,
    cannotProbe: result.cannotProbe === true,
    ...(result.certificate && { certificate: result.certificate }),
    ...presence(health, result, thresholds.fall),
  };
  const verdict = healthy ? 'up' : 'down';
  const turned: Health = { ...base, verdict, tier, streak: 0, reason: result.reason };
  if (health.verdict === 'unknown' || tier === current) return unlessSame(health, turned);
  // A failure of only the etcd checks changes the tier at once. The server has already waited for
  // etcd and caches the result, so another probe would add nothing.
  if (tier === 'ready-except-etcd' && result.timedOut !== true) return turned;
  const needed = TIERS.indexOf(tier) < TIERS.indexOf(current) ? thresholds.rise : thresholds.fall;
  // `streak` counts the consecutive results that differ from the current tier. In a tier below
  // `ready`, those can be passed probes as well as failed ones. So the count restarts whenever a
  // pass follows a failure or the reverse. Without that, a failure and a pass would count as two
  // passes.
  const streak = current !== 'ready' && health.passed !== healthy ? 1 : health.streak + 1;
  if (streak >= needed) return turned;
  const progress =
    verdict === health.verdict ? '' : ` (${streak} of ${needed} before it counts as ${verdict})`;
  return { ...base, streak, reason: `${result.reason}${progress}` };
}

function tierOfResult({ healthy, unauthorized, failingChecks = [] }: ProbeResult): Tier {
  if (healthy) return unauthorized === true ? 'unauthorized' : 'ready';
  return failsOnlyEtcd(failingChecks) ? 'ready-except-etcd' : 'failing';
}

function tierOf({ tier, verdict }: Health): Tier {
  return tier ?? (verdict === 'up' ? 'ready' : 'failing');
}

function presence(
  health: Health,
  { acceptsTcp, late }: ProbeResult,
  fall: number,
): Pick<Health, 'misses' | 'gone'> {
  // An infinite `fall` means that health checks are off. The backend must then never count as gone,
  // because no probe would bring it back.
  if (!Number.isFinite(fall)) return { misses: 0, gone: false };
  if (acceptsTcp) return { misses: 0, gone: late !== undefined && health.gone };
  const misses = Math.min(health.misses + 1, fall);
  return { misses, gone: health.gone || misses >= fall };
}

/**
 * Whether the server behind a backend's established connections has vanished, so that they must be
 * reset. A host that refuses new TCP connections has not vanished: it is running, and either its
 * server is finishing the connections in a graceful shutdown, or its kernel has closed them.
 */
export function hasVanished(
  { gone, refuses }: { readonly gone: boolean; readonly refuses?: boolean },
  protocol: Protocol,
): boolean {
  return gone && !(protocol === 'tcp' && refuses === true);
}

/**
 * Returns the new health when a probe has timed out, but a successful response has arrived later. A
 * congested link can delay the responses of a working server, so a server on another host now
 * counts as slow instead of hung. A server on this host still counts as hung, because no link can
 * explain its delay.
 */
export function afterLateSuccess(health: Health, isOnThisHost: boolean): Health {
  if (health.hung !== true) return health;
  return unlessSame(health, { ...health, hung: isOnThisHost, slow: true });
}

/**
 * Returns the new health when the response to a timed-out probe has not arrived within a second,
 * much longer timeout either.
 */
export function afterSilence(health: Health): Health {
  return unlessSame(health, { ...health, gone: true });
}

/**
 * Returns the new health after a client's connection to the backend has failed. A refusal counts as
 * a failed probe. A timeout only makes the backend `suspect`. If timeouts counted as failed probes,
 * a lossy network with many clients would mark a backend down although its probes pass.
 */
export function afterConnectFailure(
  health: Health,
  failure: ConnectFailure,
  thresholds: Thresholds,
): Health {
  if (failure.kind === 'local') return health;
  if (failure.kind === 'timeout') return unlessSame(health, { ...health, suspect: true });
  const refused = failure.kind === 'refused';
  const result = { acceptsTcp: false, healthy: false, refused, reason: failure.reason };
  return afterProbe(health, result, thresholds);
}

/** `health` after a client's connection was established. */
export function afterConnect(health: Health): Health {
  return unlessSame(health, { ...health, suspect: false });
}

/** A backend's eligibility for new connections. */
export interface HealthState {
  readonly state: BackendState;
  /** May be given new connections. */
  readonly usable: boolean;
  /**
   * The backend is usable, and neither suspect (its last connection failed) nor `bypassed`. Clients
   * try such backends first.
   */
  readonly preferred: boolean;
  /**
   * The backend fails its etcd check. It is still in service, but new connections go to the other
   * backends.
   */
  readonly bypassed?: boolean;
  /** A backup that is not needed now. */
  readonly standby?: boolean;
  /** It is `down`, but usable all the same (last-resort.ts). */
  readonly lastResort?: boolean;
  /** Clients may reject its certificate. */
  readonly badCertificate?: boolean;
  /** Its established connections are to be reset. */
  readonly resetting?: boolean;
  readonly reason: string;
}

export interface Member {
  /** Takes no new connection: drained, or of weight 0. */
  readonly draining: boolean;
  readonly health: Health;
}

/** The eligibility of each of a frontend's backends, in the order of `members`. */
export function healthStates(members: readonly Member[]): HealthState[] {
  if (members.every(({ health }) => health.certificate === undefined)) return byReadiness(members);
  const problems = certificateProblems(members.map(({ health }) => health));
  const hasGood = members.some(
    ({ draining, health }, at) =>
      !draining && health.acceptsTcp && tierOf(health) !== 'failing' && !problems[at]?.isCertain,
  );
  const isOut = (at: number): boolean => hasGood && problems[at]?.isCertain === true;
  const rest = members.map((member, at) => (isOut(at) ? { ...member, draining: true } : member));
  return byReadiness(rest).map((healthState, at) => {
    const reason = problems[at]?.reason;
    if (reason === undefined || members[at]?.draining) return healthState;
    if (isOut(at)) return { ...idle('down', reason), badCertificate: true };
    if (!healthState.usable) return healthState;
    if (problems[at]?.isUsual !== true)
      return { ...healthState, state: 'degraded', reason, badCertificate: true };
    return healthState.state === 'up'
      ? { ...healthState, reason, badCertificate: true }
      : healthState;
  });
}

function byReadiness(members: readonly Member[]): HealthState[] {
  const best = bestTier(members);
  const active = members.filter(({ draining, health }) => !draining && health.acceptsTcp);
  const passing = active.filter(
    ({ health }) => health.passed === true && tierOf(health) !== 'failing',
  );
  const mayBypass =
    passing.filter(({ health }) => tierOf(health) !== 'unauthorized').length * 2 >= active.length;
  const mayReset = passing.length > 0;
  return members.map((member) => {
    const healthState = healthStateOf(member, best, mayBypass);
    const { health } = member;
    const resetting = mayReset && !healthState.usable && health.resetDue === true;
    return resetting ? { ...healthState, resetting } : healthState;
  });
}

function healthStateOf({ draining, health }: Member, best: Tier, mayBypass: boolean): HealthState {
  const { reason } = health;
  const tier = tierOf(health);
  // New connections avoid a server as soon as one probe shows that it lacks etcd, even if its tier
  // has not changed yet. The server caches its etcd check, so by then it may have been failing for
  // 3 s already.
  const lacksEtcd = tier === 'ready-except-etcd' || failsOnlyEtcd(health.failingChecks ?? []);
  const bypassed = mayBypass && lacksEtcd && health.passed !== true;
  const preferred = !health.suspect && !bypassed;
  if (draining) return idle('draining', `draining; ${reason}`);
  if (health.verdict === 'up') {
    if (tier === best) return { state: 'up', usable: true, preferred, bypassed, reason };
    return idle('down', `${reason.replace(/^up, /, '')}, while other backends report readiness`);
  }
  if (!health.acceptsTcp) return idle('down', reason);
  if (tier === 'ready-except-etcd' && (tier === best || health.overdue !== true)) {
    return { state: 'degraded', usable: true, preferred, bypassed, reason };
  }
  if (tier !== best) return idle('down', reason);
  const why = `${reason}; serves because no backend is up and it accepts TCP`;
  return { state: 'degraded', usable: true, preferred, reason: why };
}

function bestTier(members: readonly Member[]): Tier {
  const available = members.filter(
    ({ draining, health }) => !draining && (health.verdict === 'up' || health.acceptsTcp),
  );
  return TIERS.find((tier) => available.some(({ health }) => tierOf(health) === tier)) ?? 'failing';
}

/** Whether `member` accepts connections and fails its check while another backend is up. */
export function isOutranked({ health }: Member, members: readonly Member[]): boolean {
  if (health.verdict !== 'down' || (health.gone && !health.acceptsTcp)) return false;
  const best = bestTier(members);
  return best === 'ready' || best === 'unauthorized';
}

/**
 * Whether the backend `member` hangs or fails a named check, while the other backends are fit to
 * take its clients.
 */
export function isBrokenAlone(member: Member, members: readonly Member[]): boolean {
  return isBroken(member.health) && isOutranked(member, members) && !isMajorityUnfit(members);
}

/** Whether no backend reaches etcd. */
export function isOutage(members: readonly Member[]): boolean {
  return bestTier(members) === 'ready-except-etcd';
}

/**
 * Whether most backends are broken or slow. The remaining backends could then not take over all
 * their clients.
 */
function isMajorityUnfit(members: readonly Member[]): boolean {
  const unfit = members.filter(({ health }) => isBroken(health) || health.slow === true);
  return unfit.length * 2 > members.length;
}

/**
 * Whether most backends are broken. In that case, not even a server that never responds has its
 * clients reset. Unlike in `isMajorityUnfit`, slow servers do not count here, because clients are
 * better off on a slow server than on one that never responds.
 */
export function isMajorityBroken(members: readonly Member[]): boolean {
  const broken = members.filter(({ health }) => isBroken(health) && health.slow !== true);
  return broken.length * 2 > members.length;
}

/**
 * Whether a server hangs or names a failing check, other than in a graceful shutdown. An error
 * status that names no check does not count as broken. Many servers return one on purpose, to get
 * no new clients while they finish serving the present ones.
 */
function isBroken({ hung, stopping, failingChecks = [] }: Health): boolean {
  return stopping !== true && (hung === true || failingChecks.length > 0);
}

/** Whether its health keeps new connections away from a backend. */
export function isAvoided(backend: BackendView | undefined): boolean {
  return backend?.state === 'down' || backend?.bypassed === true;
}

function idle(state: BackendState, reason: string): HealthState {
  return { state, usable: false, preferred: false, reason };
}

export function unlessSame(before: Health, after: Health): Health {
  const same =
    before.verdict === after.verdict &&
    before.tier === after.tier &&
    before.hung === after.hung &&
    before.slow === after.slow &&
    before.stopping === after.stopping &&
    before.passed === after.passed &&
    before.cannotProbe === after.cannotProbe &&
    before.certificate === after.certificate &&
    before.acceptsTcp === after.acceptsTcp &&
    before.suspect === after.suspect &&
    before.streak === after.streak &&
    before.misses === after.misses &&
    before.gone === after.gone &&
    before.silent === after.silent &&
    before.refuses === after.refuses &&
    before.ownPortAccepts === after.ownPortAccepts &&
    before.reason === after.reason;
  return same ? before : after;
}
