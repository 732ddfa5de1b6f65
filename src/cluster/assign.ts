/**
 * Derives this host's *duties* from its view of the cluster: whether to hold the control-plane
 * VIPs, and which frontends to load-balance. Rules such as R5 are in docs/design/lease.md. Pure.
 */

import type { Millis } from '../base/clock.ts';
import { hostOf, hostPort } from '../base/ip.ts';
import { sameData } from '../base/same-data.ts';
import { mapping, type Work } from '../base/slices.ts';
import type { Eligibility, NodeId } from '../raft/types.ts';
import { effectiveHealthCheck, isKubernetesApi } from './spec/defaults.ts';
import type {
  FrontendSpec,
  HealthCheckSpec,
  HttpSpec,
  StaticBackend,
  VipSpec,
} from './spec/spec.ts';
import { findVip } from './spec/vip-index.ts';
import { withDiscoveredBackends } from './state/kubernetes.ts';
import { maySearch, type Path, pathBetween } from './state/link-test.ts';
import { type ClusterState, type Member, memberById, memberName } from './state/state.ts';
import { describeFault } from './status/link-test.ts';
import type { ClusterView } from './view.ts';

/** Facts about this host that are not replicated. */
export interface AssignSelf {
  /**
   * A safety margin: this host claims no VIP if less than this time is left of its lease (rule R6).
   */
  readonly marginMs: Millis;
  /** Why this host cannot hold the VIPs, such as an interface that is down; null if it can. */
  readonly problem: string | null;
}

export interface VipDuty {
  readonly vips: readonly VipSpec[];
  /**
   * Until when the VIPs may be held; null to hold none. `epoch` is the leader's Raft term, so a
   * later holder has a larger epoch (rule R5).
   */
  readonly hold: { readonly epoch: number; readonly deadline: Millis } | null;
  /** Why the VIPs are held or not, in words for operators. */
  readonly reason: string;
}

export interface BackendDuty extends StaticBackend {
  readonly name: string;
}

/**
 * A member to which this host should not relay new connections. The network's self-test between the
 * two hosts has failed or has not run yet, so relayed packets might not arrive.
 */
export interface UnprovenPath extends Pick<Path, 'carriesEstablished'> {
  readonly address: string;
  /** Why the self-test has failed; null if it has not run yet. */
  readonly problem: string | null;
}

/**
 * What the `relay` data path needs to know, or the `problem` that rules it out. `macs` are the MAC
 * addresses that the members which could hold the VIP have on the VIP's link. `awaited` are the IP
 * addresses of those members that have not reported such a MAC yet.
 */
export type RelayDuty =
  | {
      readonly macs: readonly string[];
      /** The same MACs, with the address of their member. */
      readonly hosts: readonly { readonly address: string; readonly macs: readonly string[] }[];
      readonly awaited: readonly string[];
      /**
       * The members to which relaying is not known to work. The field is absent if there are none.
       */
      readonly unproven?: readonly UnprovenPath[];
    }
  | { readonly problem: string };

export interface FrontendDuty extends Pick<FrontendSpec, 'proxyProtocol' | 'allowedSources'> {
  readonly name: string;
  readonly address: string;
  readonly port: number;
  readonly protocol: FrontendSpec['protocol'];
  readonly dataPath: FrontendSpec['dataPath'];
  readonly scheduler: FrontendSpec['scheduler'];
  readonly prefer: FrontendSpec['prefer'];
  readonly backends: readonly BackendDuty[];
  readonly allBackups?: boolean;
  readonly healthCheck: HealthCheckSpec & {
    readonly proxyHeader?: 'v1' | 'v2';
    readonly apiVip?: string;
    readonly apiDnsName?: string;
  };
  readonly relay: RelayDuty;
  readonly http: Pick<HttpSpec, 'tls' | 'backendTls'> | null;
}

/**
 * The frontends to load-balance. Every possible holder gets them, and not only the leader, so that
 * its load balancer is ready before a failover.
 */
export interface LbDuty {
  readonly frontends: readonly FrontendDuty[];
  readonly reason: string;
}

/**
 * Decides whether this host holds the VIPs. Unlike {@link lbDuty}, this is fast however many
 * frontends there are.
 */
export function vipDuty(view: ClusterView, self: AssignSelf, now: Millis): VipDuty {
  const refusal = refuseHold(view, self, now);
  const { lease, term, state } = view;
  return {
    vips: state.spec.vips,
    hold: refusal === null ? { epoch: term, deadline: lease.deadline } : null,
    reason: refusal ?? `leader in term ${term} with a valid lease`,
  };
}

/** Whether this host could hold a VIP as leader (rule R7). Reported to the leader. */
export function eligibilityOf(view: ClusterView, self: AssignSelf): Eligibility {
  const reason = ineligible(memberById(view.state, view.selfId), self);
  return { eligible: reason === null, reason: reason ?? 'may hold the VIP' };
}

function ineligible(member: Member | undefined, self: AssignSelf): string | null {
  if (member === undefined) return 'this node is not a member';
  if (member.joinsAs === 'witness') return 'a witness never holds a VIP';
  if (member.joinsAs === 'speaker') return 'a speaker holds only Service VIPs';
  if (member.role !== 'voter') return 'a learner cannot hold a VIP until it is promoted';
  if (member.draining) return 'this node is drained';
  return self.problem;
}

/** Rules R5 to R8: why the VIP may not be held; null if it may. */
function refuseHold(view: ClusterView, self: AssignSelf, now: Millis): string | null {
  const { lease, role, state, term } = view;
  if (view.removed) return 'this node was removed from the cluster';
  const reason = ineligible(memberById(state, view.selfId), self);
  if (role !== 'leader')
    return reason === null ? describeLeader(view) : `${describeLeader(view)}; ${reason}`;
  if (reason !== null) return reason;
  if (lease.released || lease.wantsRelease) return `the lease of term ${term} was handed over`;
  if (!lease.ownTermCommitted || !view.ownTermApplied) {
    return `waiting for the first entry of term ${term} to be applied`;
  }
  if (lease.deadline === 0) return 'waiting for a quorum to acknowledge the first heartbeat';
  if (lease.deadline - self.marginMs <= now) return 'the lease has expired';
  if (lease.claimNotBefore > now) return 'an older leader may still hold the VIP';
  return null;
}

function describeLeader(view: ClusterView): string {
  if (view.leader === null) return 'no leader is known';
  return `${memberName(view.state, view.leader)} is the leader`;
}

export function* lbDuty(view: ClusterView): Work<LbDuty> {
  const { state } = view;
  const self = memberById(state, view.selfId);
  if (self === undefined) return { frontends: [], reason: 'this node is not a member' };
  if (self.joinsAs !== 'voter')
    return { frontends: [], reason: `a ${self.joinsAs} does no load balancing` };
  const frontends = yield* mapping(state.spec.frontends, (frontend) =>
    frontendDuty(frontend, state, self.id),
  );
  return { frontends, reason: 'every member that may hold a VIP is ready to balance' };
}

/**
 * Turns a frontend of the spec into what the load balancer needs.
 *
 * @param selfId the member that would relay the frontend's packets
 */
export function frontendDuty(
  spec: FrontendSpec,
  state: ClusterState,
  selfId?: NodeId,
): FrontendDuty {
  const frontend = withDiscoveredBackends(spec, state.kubernetes, () =>
    memberBackends(spec, state).map(({ address }) => address),
  );
  const { vip: address, backends: _, http, ...rest } = frontend;
  return {
    ...rest,
    address,
    backends: backendDuties(frontend, state),
    ...(frontend.backends.allBackups === true && { allBackups: true }),
    healthCheck: { ...checkDuty(frontend), ...certificateNames(frontend, state) },
    http: http && { tls: http.tls, backendTls: http.backendTls },
    relay: relayDuty(frontend, state, selfId),
  };
}

/**
 * The frontend's health check. If the frontend sends a PROXY protocol header to its backends, the
 * check by default sends one too. The exception, as in HAProxy, is a check with a port of its own,
 * which by default sends none. The check's own setting `proxyProtocol` overrides either default.
 */
function checkDuty({ healthCheck, proxyProtocol }: FrontendSpec): FrontendDuty['healthCheck'] {
  const check = effectiveHealthCheck(healthCheck);
  const sendsHeader = check.proxyProtocol ?? check.port === undefined;
  return sendsHeader && proxyProtocol ? { ...check, proxyHeader: proxyProtocol } : check;
}

/**
 * The names that the health check should look for in an API server's certificate: the VIP and its
 * DNS name. The result is empty unless the check sees the same certificate as the API's clients.
 * That is so if it uses HTTPS on the backend's own port, and the frontend does not terminate TLS.
 */
function certificateNames(
  frontend: FrontendSpec,
  { spec }: ClusterState,
): Pick<FrontendDuty['healthCheck'], 'apiVip' | 'apiDnsName'> {
  const { vip, http, healthCheck } = frontend;
  const isSeen = healthCheck.type === 'https' && healthCheck.port === undefined && http === null;
  if (!isSeen || !isKubernetesApi(frontend)) return {};
  const apiDnsName = findVip(spec.vips, vip)?.dnsName;
  return { apiVip: vip, ...(apiDnsName && { apiDnsName }) };
}

/**
 * Why the frontend cannot use the `relay` data path; null if it can. Every possible holder must
 * support the relay, or a move of the VIP would break connections.
 */
export function relayProblem(frontend: FrontendSpec, state: ClusterState): string | null {
  // The relay forwards by MAC address, which needs a shared link. The holders of a routed VIP need
  // not share one.
  if (findVip(state.spec.vips, frontend.vip)?.announce) return 'the VIP is routed';
  const members = state.members.filter(({ joinsAs }) => joinsAs === 'voter');
  const own = new Set(members.map(({ address }) => hostOf(address)));
  const nonMember = frontend.backends.static.find(({ address }) => !own.has(address));
  if (nonMember !== undefined) {
    const member = state.members.find(({ address }) => hostOf(address) === nonMember.address);
    const kind = member?.role === 'speaker' ? 'a speaker' : 'not a member';
    return `${nonMember.address} is ${kind}`;
  }
  // The relay's kernel program is attached to only one NIC of each member. A member with several
  // NICs on the VIPs' networks may reply through another, so `auto` does not choose the relay then.
  const several = members.find((member) => relayMacs(member).length > 1);
  if (several !== undefined && frontend.dataPath === 'auto') {
    return `${several.name} has several NICs on the VIP networks`;
  }
  return null;
}

/** The MACs that a member has on the networks of the control-plane VIPs. */
function relayMacs({ macs, poolMacs = [] }: Member): readonly string[] {
  return macs.filter((mac) => !poolMacs.includes(mac));
}

function relayDuty(frontend: FrontendSpec, state: ClusterState, selfId?: NodeId): RelayDuty {
  const problem = relayProblem(frontend, state);
  if (problem !== null) return { problem };
  const members = state.members.filter(({ joinsAs }) => joinsAs === 'voter');
  const awaited = members.filter((member) => relayMacs(member).length === 0);
  const unproven = members.flatMap((member) => {
    const { id, name, address, macs } = member;
    // This member has reported its MACs, but none that the relay can use. Only another data path
    // can reach its backend.
    if (macs.length > 0 && awaited.includes(member)) {
      const problem = `${name} cannot relay: it lacks a working nft or the VIP's interface`;
      return { address: hostOf(address), carriesEstablished: false, problem };
    }
    const vip = { address: frontend.vip };
    const path = pathBetween(state.paths, vip, selfId ?? id, id);
    if (path.carriesNew) return [];
    const fault = path.fault && describeFault(state, path.fault);
    const problem = fault && `${fault.message} (${fault.hint})`;
    const carriesEstablished = maySearch(state.paths, vip, selfId ?? id, id);
    return { address: hostOf(address), carriesEstablished, problem };
  });
  return {
    macs: members.flatMap(relayMacs),
    hosts: members.map((member) => ({ address: hostOf(member.address), macs: relayMacs(member) })),
    awaited: awaited.map(({ address }) => hostOf(address)),
    ...(unproven.length > 0 && { unproven }),
  };
}

const knownBackends = new WeakMap<FrontendSpec['backends'], readonly BackendDuty[]>();

/**
 * Lists a frontend's backends. As long as they stay the same, it returns the same array, so that
 * later comparisons can skip the array's contents.
 */
function backendDuties(frontend: FrontendSpec, state: ClusterState): readonly BackendDuty[] {
  const backends = [...memberBackends(frontend, state), ...staticBackends(frontend, state)];
  const known = knownBackends.get(frontend.backends);
  if (known !== undefined && sameData(known, backends)) return known;
  knownBackends.set(frontend.backends, backends);
  return backends;
}

/** Every member is a backend, except witnesses and speakers. */
function memberBackends(frontend: FrontendSpec, state: ClusterState): BackendDuty[] {
  const { members, drainedMembers } = frontend.backends;
  if (members === null) return [];
  return state.members
    .filter((member) => member.joinsAs === 'voter')
    .map((member) => ({
      name: member.name,
      address: hostOf(member.address),
      port: members.port,
      weight: 1,
      draining: drainedMembers.includes(member.name),
      mode: 'masquerade',
    }));
}

/**
 * The backends that the spec lists by address. Such a backend may have the mode `direct` or
 * `tunnel`, in which the VIP is configured on the backend itself. On a member, that would amount to
 * a second holder. So if the backend's host is a member, its mode is replaced with NAT
 * (`masquerade`), which all members use.
 */
function staticBackends(frontend: FrontendSpec, state: ClusterState): BackendDuty[] {
  const members = new Set(state.members.map(({ address }) => hostOf(address)));
  return frontend.backends.static.map((backend) => ({
    name: hostPort(backend.address, backend.port),
    ...backend,
    mode: members.has(backend.address) ? 'masquerade' : backend.mode,
  }));
}

export { hostOf };
