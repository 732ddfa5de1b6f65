/**
 * Selects a frontend's data path: resolves `auto` for this host, and rejects unsupported requests
 * with a reason.
 */
import { hostPort, ipFamily } from '../base/ip.ts';
import type { DataPath, DesiredFrontend, Forwarder, IpForwarding } from './ports.ts';

/** The active data path, and why it was selected. */
export interface ResolvedDataPath {
  readonly dataPath: DataPath;
  readonly reason: string;
  /** The IP forwarding sysctl that is off, if the proxy was selected for that reason. */
  readonly missingSysctl?: string;
}

type Asked = Pick<DesiredFrontend, 'dataPath' | 'scheduler'>;
type Kernel = Forwarder['kind'];

/** The `relay` data path tries a frontend's backends in turn, and supports at most this many. */
export const MEMBERS_MAX = 8;

/** Whether a kernel data path may be used, according to its self-test on this host. */
export interface Trust {
  readonly works: boolean;
  /** Why the path is trusted or not. `status` shows this after the prefix `auto: `. */
  readonly reason: string;
}

/** Tells which kernel data paths this host can use. */
export interface HostPaths extends Partial<Pick<IpForwarding, 'missingSysctl'>> {
  /** Why this host has no such path, or null. */
  unavailable(kind: Kernel): string | null;
  /** Why no kernel path can be installed until the host is repaired, or null. */
  nftFault?(): string | null;
  /** Whether `auto` may trust this path with this frontend. */
  trust(frontend: DesiredFrontend, kind: Kernel): Trust;
}

/** Why this combination is unsupported, or null. */
export function unsupportedDataPath({ dataPath, scheduler }: Asked): string | null {
  if (scheduler !== 'least-connections') return null;
  if (dataPath !== 'nftables' && dataPath !== 'relay') return null;
  return `dataPath ${dataPath} does not support least-connections: use auto or proxy`;
}

/**
 * Chooses the data path that carries `frontend` on this host. If the spec asks for a path that is
 * not possible here, the result is `none` with the reason. That way, a spec that was written for a
 * newer version does no harm.
 */
export function resolveDataPath(frontend: DesiredFrontend, host: HostPaths): ResolvedDataPath {
  const { dataPath } = frontend;
  if (dataPath === 'none') {
    return { dataPath, reason: 'as configured: VIP only, no load balancing' };
  }
  const refusal = unsupportedDataPath(frontend);
  if (refusal !== null) return { dataPath: 'none', reason: refusal };
  const fault = host.nftFault?.() ?? null;
  // While nft is broken, a UDP frontend cannot fall back to the proxy, because UDP reaches the
  // proxy only through nftables rules. The attempt to install those rules would fail, and would
  // also hold up the TCP frontends on their way to the proxy.
  if (fault !== null && frontend.protocol === 'udp') {
    return { dataPath: 'none', reason: `no data path for UDP works, because ${fault}` };
  }
  if (fault !== null && !isUserspace(dataPath)) {
    return {
      dataPath: 'proxy',
      reason: `${dataPath}: no kernel data path works, because ${fault}`,
    };
  }
  if (dataPath === 'auto') return automatic(frontend, host);
  if (!isKernel(dataPath)) return { dataPath, reason: 'as configured' };
  if (dataPath === 'relay') return relayed(frontend, host);
  const problem = host.unavailable(dataPath) ?? outOfReach(frontend);
  return problem === null
    ? (proxyForNat(frontend, host, dataPath) ?? { dataPath, reason: 'as configured' })
    : { dataPath: 'none', reason: `dataPath ${dataPath} cannot be used here: ${problem}` };
}

/**
 * The proxy, if the frontend needs NAT to another host and this host would not forward the packets.
 * IPVS needs no forwarding for a backend that replies directly to the client.
 */
function proxyForNat(
  { address, backends }: DesiredFrontend,
  host: HostPaths,
  asked: DataPath,
): ResolvedDataPath | null {
  const translated = backends.filter(({ mode }) => mode === 'masquerade');
  const missingSysctl = host.missingSysctl?.(address, translated) ?? null;
  if (missingSysctl === null) return null;
  const reason = `${asked}: NAT to another host needs IP forwarding, but ${missingSysctl} is 0`;
  return { dataPath: 'proxy', reason, missingSysctl };
}

/**
 * Resolves `dataPath: relay`. If the members cannot relay yet, as with a new
 * backend, it falls back to the path that `auto` would choose without the relay.
 */
function relayed(frontend: DesiredFrontend, host: HostPaths): ResolvedDataPath {
  const problem = relayProblem(frontend, host);
  if (problem === null) return { dataPath: 'relay', reason: 'as configured' };
  return unrelayed(withoutRelay(frontend, host), problem);
}

/** The best path that has passed its self-test on this host. */
function automatic(frontend: DesiredFrontend, host: HostPaths): ResolvedDataPath {
  if (frontend.proxyProtocol !== undefined) return withoutRelay(frontend, host);
  const problem = relayProblem(frontend, host);
  const relay = problem === null ? host.trust(frontend, 'relay') : null;
  if (relay?.works === true) return { dataPath: 'relay', reason: `auto: ${relay.reason}` };
  const rest = withoutRelay(frontend, host);
  if (frontend.relay === undefined || frontend.protocol === 'udp') return rest;
  return unrelayed(rest, problem ?? `${relay?.reason}`);
}

function unrelayed(path: ResolvedDataPath, why: string): ResolvedDataPath {
  return { ...path, reason: `${path.reason}; relay not used: ${why}` };
}

/** Whether members may relay connections of `frontend` to this host. */
export function mayRelay(frontend: DesiredFrontend, host: HostPaths): boolean {
  return asksToRelay(frontend) && relayProblem(frontend, host) === null;
}

/** As {@link mayRelay}, but regardless of what this host's kernel offers. */
export function isRelayable(frontend: DesiredFrontend): boolean {
  return asksToRelay(frontend) && frontendProblem(frontend) === null;
}

/** Whether the frontend uses the relay wherever that is possible. */
export function asksToRelay({ dataPath, protocol }: DesiredFrontend): boolean {
  return protocol === 'tcp' && (dataPath === 'auto' || dataPath === 'relay');
}

/**
 * The fault that the link self-test has found in the network between this host and one of the
 * backends, or null.
 */
export function linkProblem(frontend: DesiredFrontend): string | null {
  return unprovenBackends(frontend).find(({ problem }) => problem !== null)?.problem ?? null;
}

/**
 * Whether the relay must wait for the link self-test of the network between the members. That is so
 * while the test has found no fault, but has passed for fewer than two backends, and others are
 * still untested.
 */
export function awaitsLinkTest(frontend: DesiredFrontend): boolean {
  const unproven = unprovenBackends(frontend);
  const isUntested = unproven.length > 0 && unproven.every(({ problem }) => problem === null);
  return isUntested && frontend.backends.length - unproven.length < 2;
}

function unprovenBackends({ relay, backends }: DesiredFrontend) {
  const unproven = relay === undefined || 'problem' in relay ? undefined : relay.unproven;
  return unproven?.filter(({ address }) => backends.some((it) => it.address === address)) ?? [];
}

/** Why members cannot relay the connections of `frontend`, or null. */
function relayProblem(frontend: DesiredFrontend, host: HostPaths): string | null {
  return frontendProblem(frontend) ?? host.unavailable('relay');
}

function frontendProblem(frontend: DesiredFrontend): string | null {
  const { relay, protocol, scheduler, backends } = frontend;
  if (relay === undefined) return 'the member list is not known yet';
  if ('problem' in relay) return relay.problem;
  if (protocol !== 'tcp') return `${protocol} is not supported`;
  if (scheduler === 'least-connections') return 'least-connections is not supported';
  if (backends.length < 2) return 'there are fewer than two backends';
  // In the relay, each member decides whether its own backend takes a connection. For a backup
  // server, that depends on the health of the other backends. A member whose agent is stopped could
  // not follow their health, and would keep an outdated decision.
  if (backends.some(({ backup }) => backup === true)) return 'backup servers are not supported';
  if (backends.length > MEMBERS_MAX) return `there are more than ${MEMBERS_MAX} backends`;
  return outOfReach(frontend);
}

function withoutRelay(frontend: DesiredFrontend, host: HostPaths): ResolvedDataPath {
  const choice = kernelChoice(frontend, host);
  if ('problem' in choice) return { dataPath: 'proxy', reason: `auto: ${choice.problem}` };
  const proxy = proxyForNat(frontend, host, 'auto');
  if (proxy !== null) return proxy;
  const { works, reason } = host.trust(frontend, choice.kind);
  return { dataPath: works ? choice.kind : 'proxy', reason: `auto: ${reason}` };
}

/** The kernel path that `auto` would select without the relay, or why there is none. */
export function kernelChoice(
  frontend: DesiredFrontend,
  host: HostPaths,
): { readonly kind: Kernel } | { readonly problem: string } {
  const unreached = outOfReach(frontend);
  if (unreached !== null) return { problem: unreached };
  const counts = frontend.scheduler === 'least-connections';
  const kinds: readonly Kernel[] = counts ? ['ipvs'] : ['nftables', 'ipvs'];
  const problems: string[] = [];
  for (const kind of kinds) {
    const problem = host.unavailable(kind);
    if (problem === null) return { kind };
    problems.push(problem);
  }
  const why = counts ? 'least-connections needs ipvs, and ' : '';
  return { problem: `${why}${problems.join('; ')}` };
}

const reachProblems = new WeakMap<DesiredFrontend, string | null>();

/**
 * Returns the result of `reachProblem` from a cache, because that function parses every backend's
 * address, and its result is needed after each health report.
 */
function outOfReach(frontend: DesiredFrontend): string | null {
  if (!reachProblems.has(frontend)) reachProblems.set(frontend, reachProblem(frontend));
  return reachProblems.get(frontend) ?? null;
}

/**
 * Why no kernel data path can reach the frontend's backends, or null. For example, DNAT cannot
 * change the address family, or send a packet to a loopback address.
 */
function reachProblem({ address, backends, proxyProtocol }: DesiredFrontend): string | null {
  if (proxyProtocol !== undefined) return 'only the proxy can send the PROXY protocol';
  const family = ipFamily(address);
  for (const backend of backends) {
    const where = `backend ${hostPort(backend.address, backend.port)}`;
    if (ipFamily(backend.address) !== family) {
      return `${where} is not in the VIP's address family`;
    }
    if (backend.address === '::1' || backend.address.startsWith('127.')) {
      return `${where} is a loopback address`;
    }
  }
  return null;
}

export function isKernel(path: DataPath): path is Kernel {
  return path === 'relay' || path === 'nftables' || path === 'ipvs';
}

/** Whether worker processes carry the connections. */
export function isUserspace(path: DataPath): path is 'proxy' | 'http' {
  return path === 'proxy' || path === 'http';
}
