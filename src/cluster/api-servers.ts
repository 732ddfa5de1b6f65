/**
 * The API server list for `holdfast local` on non-member hosts: for each port, its VIPs and
 * backends.
 */
import { OperatingError } from '../base/errors.ts';
import { type FrontendDuty, frontendDuty } from './assign.ts';
import type { Crypto } from './ports.ts';
import { withoutSpeakers } from './state/roles.ts';
import { type ClusterState, memberById } from './state/state.ts';
import { authenticateToken } from './state/tokens.ts';
import type { ClusterView } from './view.ts';

export interface ApiServer {
  readonly address: string;
  readonly port: number;
  /** Gets new connections only if no other server responds. */
  readonly draining: boolean;
  /** Whether its health check passes on the replying member. */
  readonly ready: boolean;
  /**
   * Set if this server has stayed broken while others were healthy. Its connections are then to be
   * reset.
   */
  readonly resetting?: true;
}

type Place = Pick<ApiServer, 'address' | 'port'>;

/** Replaces the DNS names of a frontend's backends, so that workers need no DNS. */
type Resolve = (frontend: FrontendDuty) => FrontendDuty;

export interface ServedPort {
  readonly port: number;
  readonly vips: readonly string[];
  readonly servers: readonly ApiServer[];
}

export interface ApiServers {
  /** `host:port` of each member, for later requests. */
  readonly members: readonly string[];
  readonly ports: readonly ServedPort[];
  /**
   * After a CA rotation, the hash of the new CA, which the worker should trust from now on instead
   * of the configured one. The member does not send this field. The worker's client adds it to the
   * reply.
   */
  readonly caHash?: string;
}

/**
 * Uses only this member's state, so it needs no quorum.
 *
 * @throws OperatingError `not-ready`, and `token-…`
 */
export function listApiServers(
  { state, selfId }: Pick<ClusterView, 'state' | 'selfId'>,
  crypto: Crypto,
  request: {
    readonly token: string;
    readonly nowWallMs: number;
    readonly onlyPorts?: readonly number[] | undefined;
  },
  resolve: Resolve,
  isDown: (server: Place) => boolean,
  isResetting?: (server: Place) => boolean,
): ApiServers {
  if (memberById(state, selfId) === undefined) {
    throw new OperatingError({
      code: 'not-ready',
      message: 'this host has not received the cluster state yet, or is no longer a member',
      hint: 'try another member',
    });
  }
  authenticateToken(crypto, state, request.token, request.nowWallMs, 'local');
  const frontends = state.spec.frontends.filter(
    ({ port }) => request.onlyPorts?.includes(port) ?? true,
  );
  return apiServersOf(
    { ...state, spec: { ...state.spec, frontends } },
    resolve,
    isDown,
    isResetting,
  );
}

/**
 * Lists the servers that a worker may connect to directly, without the VIP. Frontends with the
 * `http` data path are left out: that path terminates TLS, so workers cannot bypass it.
 */
export function apiServersOf(
  state: ClusterState,
  resolve: Resolve,
  isDown: (server: Place) => boolean,
  isResetting?: (server: Place) => boolean,
): ApiServers {
  const ports = new Map<number, ServedPort>();
  for (const frontend of state.spec.frontends) {
    if (frontend.protocol !== 'tcp' || frontend.dataPath === 'http') continue;
    // Workers cannot connect directly to the backends of such a frontend, so it is left out. The
    // backends expect a PROXY protocol header, which workers do not send.
    if (frontend.proxyProtocol !== undefined) continue;
    const { address: vip, port, backends } = resolve(frontendDuty(frontend, state));
    const servers = backends.map(({ address, port, ...backend }) => {
      const draining = backend.draining || backend.backup === true;
      const server = { address, port, draining, ready: !isDown({ address, port }) };
      return isResetting?.(server) === true ? { ...server, resetting: true as const } : server;
    });
    const known = ports.get(port);
    // A worker listens on only one local address, so it can offer only one frontend for each port
    // number. The first frontend with that port is used. The VIP of a later one is added as an
    // alternative only if that frontend has the same servers.
    if (known === undefined) ports.set(port, { port, vips: [vip], servers });
    else if (JSON.stringify(known.servers) === JSON.stringify(servers)) {
      ports.set(port, { ...known, vips: [...known.vips, vip] });
    }
  }
  // Workers get their server list from the first of these members that answers. Witnesses come
  // last, because they run no health checks and so cannot say which servers are ready.
  const members = withoutSpeakers(state.members).toSorted(
    (a, b) => Number(a.joinsAs === 'witness') - Number(b.joinsAs === 'witness'),
  );
  return { members: members.map(({ address }) => address), ports: [...ports.values()] };
}
