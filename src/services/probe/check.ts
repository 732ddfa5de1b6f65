/** The steps of `holdfast service check`, from the evidence that the leader has gathered. Pure. */

import { ipFamily } from '../../base/ip.ts';
import { abridged } from '../../base/words.ts';
import type { Finding } from '../../cluster/findings/finding.ts';
import {
  closedPortsText,
  podRangeSubject,
  tooManyPortsRemedy,
} from '../../cluster/findings/service-texts.ts';
import { gracefulPoolsOf } from '../../cluster/grants/ecmp.ts';
import {
  type CheckStep,
  type EgressDescription,
  type EgressReason,
  egressReasons,
  type ServiceCheck,
  type ServiceDescription,
} from '../../cluster/service-probes.ts';
import { dataPortAdvice } from '../../cluster/spec/data-ports.ts';
import { RESTART_MS } from '../../cluster/spec/graceful-restart.ts';
import { gatewaysOf } from '../../cluster/spec/pool-gateway.ts';
import { type ClusterState, memberById } from '../../cluster/state/state.ts';
import { controlPlanePool } from '../../cluster/state/vip-services.ts';
import type {
  ReturnPathProblem,
  ReversePathProblem,
  ServiceVipStatus,
} from '../../cluster/status/document.ts';
import { networkProblems } from '../../cluster/status/link-test.ts';
import {
  absentProxyRemedy,
  policyAdvice,
  proxyName,
  type ServiceProxy,
} from '../../cluster/status/proxy-words.ts';
import { impairmentReason, isNoNode } from '../../cluster/status/service-holders.ts';
import type { NodeId } from '../../raft/types.ts';
import { passes, type Result } from './comparison.ts';

export interface VipEvidence {
  readonly status: ServiceVipStatus;
  readonly holder: NodeId | null;
  /** Why the leader has chosen that member as the holder. */
  readonly placement?: string;
  readonly usesArp: boolean;
  /** The results of ARP probes, and of SYN probes to the holder and to a few other members. */
  readonly results: readonly Result[];
  /** What the holder reports about itself; null if it did not answer. */
  readonly host: {
    readonly proxy: string | undefined;
    readonly admitsAllPorts?: boolean;
    readonly serviceProxy?: ServiceProxy;
    /** The name of the VIP's state on the holder. */
    readonly state?: string;
    /**
     * The holder's `rp_filter` settings that make it drop clients' packets. Undefined if the holder
     * runs a release that does not check them.
     */
    readonly reversePath: readonly Omit<ReversePathProblem, 'interface'>[] | undefined;
    readonly returnPath?: Pick<ReturnPathProblem, 'message' | 'hint' | 'isFault'>;
  } | null;
}

export interface Evidence {
  readonly state: ClusterState;
  readonly key: string;
  /** Null while the controller cannot reach the Kubernetes API. */
  readonly description: ServiceDescription | null;
  readonly vips: readonly VipEvidence[];
  /** From the leader's status, which includes what the members have reported. */
  readonly findings?: readonly Finding[];
}

type StepResult = Pick<CheckStep, 'status' | 'message' | 'hint'>;

const ok = (message: string): StepResult => ({ status: 'ok', message, hint: null });
const skipped = (message: string): StepResult => ({ status: 'skipped', message, hint: null });
const warn = (message: string, hint: string): StepResult => ({ status: 'warn', message, hint });
const fail = (message: string, hint: string): StepResult => ({ status: 'fail', message, hint });

/** Remedies, by the reason in the Service's Event. */
const poolRemedies: Readonly<Record<string, string>> = {
  NoPool: "add a pool for the Service's namespace, labels and IP family",
  PoolExhausted: 'add addresses to the pool, or add another pool',
  PoolChanged: 'or undo the edit of the pool or of the labels',
  PoolDeleted: 'create the AddressPool again, or release its addresses',
  NamespaceUnknown: 'run `holdfast kubernetes set` to grant access to namespaces',
};
const addressRemedies: Readonly<Record<string, string>> = {
  AddressNotAllowed: "request an address from one of the namespace's pools",
  AddressConflict: 'request another address, or give both Services the same sharing key',
  AddressReserved: 'or request another address',
  AddressNotReleased: 'or request another address',
  SpreadNotApplied: 'or remove the annotation',
  ControlPlaneVip: "correct that, or remove the Service from the VIP's `services` in the spec",
  AddressInUse: 'remove the address from the pool or from the other device',
  InvalidRequest: "correct the Service's annotation",
  StatusConflict: 'disable the other load balancer, or run `holdfast kubernetes set --class-only`',
  OtherLoadBalancer: 'or leave the Service to that load balancer',
  StaleFinalizer: 'run that command',
  UpdateFailed: 'check the admission webhooks for Services',
};
/** The address step ignores problems with these reasons, because later steps report them. */
const holderReasons = ['NoLocalEndpoint', 'NoSelectedNode', ...egressReasons];
const egressRemedies: Readonly<Record<EgressReason, string>> = {
  EgressNotApplied: 'correct that, or remove the annotation holdfast/egress',
  EgressBypassed: "set the pool's `gateway`, unless all partners are reached through its interface",
  EgressPodsNotCovered: 'run one replica, or keep the replicas on one node, on the pod network',
  EgressUnverified: 'run `holdfast kubernetes set` to grant that, or upgrade the chart',
  EgressUncertain: 'then check which source address a partner sees',
};
const MAX_EGRESS_PODS = 16;
const MAX_NAMED_PORTS = 10;

const vipSteps = [
  ['holder', holderStep],
  ['arp', arpStep],
  ['service-proxy', proxyStep],
  ['endpoints', endpointsStep],
  ['return-route', returnRouteStep],
] as const;

export function checkOf(evidence: Evidence): ServiceCheck {
  const steps: CheckStep[] = [
    { step: 'pool', address: null, ...poolStep(evidence) },
    { step: 'address', address: null, ...addressStep(evidence) },
  ];
  for (const vip of evidence.vips.length > 0 ? evidence.vips : [null]) {
    for (const [step, check] of vipSteps) {
      const finding =
        vip === null
          ? skipped('no address')
          : vip.holder === null && step !== 'holder' && step !== 'endpoints'
            ? skipped('no holder')
            : check(vip, evidence);
      steps.push({ step, address: vip?.status.address ?? null, ...finding });
    }
    const nodes = vip && nodesStep(vip, evidence);
    if (nodes) steps.push({ step: 'nodes', address: vip.status.address, ...nodes });
    const routes = vip && keptRoutesStep(vip, evidence);
    if (routes) steps.push({ step: 'routes', address: vip.status.address, ...routes });
    const address = vip?.status.address ?? '';
    const allocation = evidence.state.services?.allocations.get(address);
    for (const { message, hint } of networkProblems(evidence.state, allocation ? [allocation] : []))
      steps.push({ step: 'network', address, ...warn(message, hint) });
    const egress = evidence.description?.egress?.find((it) => it.address === address);
    for (const finding of egress ? egressSteps(egress) : [])
      steps.push({ step: 'egress', address, ...finding });
  }
  const dataPorts = dataPortsStep(evidence);
  if (dataPorts) steps.push({ step: 'data-ports', address: null, ...dataPorts });
  const firstFailure = steps.find(({ status }) => status === 'fail') ?? null;
  const verdict = firstFailure
    ? 'fail'
    : steps.some(({ status }) => status === 'warn')
      ? 'warn'
      : 'ok';
  return { apiVersion: 'holdfast/v1', service: evidence.key, verdict, firstFailure, steps };
}

function poolStep({ state, description, vips }: Evidence): StepResult {
  if (description?.isManaged === false && vips.length === 0) {
    return fail(
      'Holdfast does not manage this Service',
      'give it `type: LoadBalancer` and ' +
        `\`loadBalancerClass: ${state.kubernetes?.loadBalancerClass}\`, ` +
        'and no annotation holdfast/ignore or kube-vip.io/ignore',
    );
  }
  const { reason = '', message = '' } = description?.problem ?? {};
  const remedy = poolRemedies[reason];
  if (remedy !== undefined) return (vips.length === 0 ? fail : warn)(message, remedy);
  if (vips.length === 0) return skipped('no pool has been chosen');
  return ok(abridged([...new Set(vips.map(({ status }) => status.pool))]));
}

function addressStep({ key, description, vips }: Evidence): StepResult {
  const { problem = null, isManaged = true, excessPorts } = description ?? {};
  const areAllOpen = vips.length > 0 && vips.every(({ host }) => host?.admitsAllPorts);
  if (excessPorts !== undefined && problem?.reason === 'InvalidRequest' && !areAllOpen) {
    const what = vips.length > 0 ? closedPortsText(excessPorts) : 'has too many ports';
    return fail(`the Service ${what}`, tooManyPortsRemedy);
  }
  const isPoolProblem = !isManaged || (problem !== null && problem.reason in poolRemedies);
  if (problem !== null && !isPoolProblem && !holderReasons.includes(problem.reason)) {
    const remedy = addressRemedies[problem.reason] ?? `see \`${kubectl('describe service', key)}\``;
    const isUnpublished = ['StatusConflict', 'UpdateFailed'].includes(problem.reason);
    return (vips.length === 0 || isUnpublished ? fail : warn)(problem.message, remedy);
  }
  if (vips.length > 0) return ok(vips.map(({ status }) => status.address).join(', '));
  return isPoolProblem
    ? skipped('no pool')
    : fail('no address has been allocated yet', 'try again, then see `holdfast kubernetes status`');
}

function holderStep(
  { status, holder, placement, results, host }: VipEvidence,
  { state }: Evidence,
): StepResult {
  if (status.state === 'no-endpoints') return skipped('the Service needs a ready endpoint');
  if (status.state === 'standby' || status.state === 'unannounced') return skipped(status.reason);
  if (holder === null)
    return fail(status.reason, 'run `holdfast doctor` on a node that should hold it');
  const name = namesOf(state, [holder]);
  if (state.services?.forwarding?.unrouted?.includes(status.address))
    return fail(status.reason, 'see `holdfast bgp status` for why the sessions are down');
  // A control-plane VIP has the state `not-forwarded` if any of the Services on it fails, which may
  // be a different one. So this step fails only if the probes of this Service go unanswered too.
  const isLeaderAtFault = status.pool === controlPlanePool && status.state === 'not-forwarded';
  if (isLeaderAtFault && !synsTo(holder, results).some(passes))
    return fail(
      status.reason,
      'every voter needs a service proxy, and a pod of each Local Service',
    );
  const where = `${status.holder ?? name}${host?.state ? `, state ${host.state}` : ''}`;
  if (state.kubernetes === undefined || state.services?.nodeIds.includes(holder))
    return ok(`${where}${placement ? `: ${placement}` : ''}`);
  return (synsTo(holder, results).some(passes) ? warn : fail)(
    `${name} matches no Kubernetes Node by name or address`,
    'run a speaker on the nodes, with the chart or with `holdfast join --role speaker`',
  );
}

function arpStep(vip: VipEvidence, { state, findings = [] }: Evidence): StepResult {
  const { status, holder, usesArp, results } = vip;
  if (!usesArp) return skipped('the VIP is routed; see `holdfast bgp`');
  // Look at the findings about address conflicts before the probe results. A successful probe would
  // hide a conflict, because it shows only that the holder replies, and not that no other host
  // does.
  const others = findings.filter(
    ({ code, subject, host, message }) =>
      (code === 'service-vip-conflict' && subject === status.address) ||
      (code === 'service-vip-answered-twice' && message.endsWith(` ${status.address}`)) ||
      (code === 'kube-proxy-strict-arp' &&
        ipFamily(status.address) === 4 &&
        host !== status.holder),
  );
  if (others[0] !== undefined) {
    const { code, message, remedy } = others[0];
    const hosts = others.filter((it) => it.code === code).map(({ host }) => host);
    return fail(`on ${abridged(hosts.sort())}: ${message}`, remedy);
  }
  const protocol = ipFamily(status.address) === 4 ? 'ARP' : 'NDP';
  const sent = results.filter(({ kind, outcome }) => kind === 'arp' && outcome !== 'unknown');
  const probers = (some: readonly Result[]): string =>
    namesOf(
      state,
      some.map(({ prober }) => prober),
    );
  if (sent.length === 0) return skipped('no other member can probe it');
  if (sent.some(passes))
    return ok(`${protocol} requests from ${probers(sent.filter(passes))} are answered`);
  return fail(
    `${protocol} requests from ${probers(sent)} get no answer`,
    `check that the switch port of ${namesOf(state, [holder])} carries the pool's VLAN; ` +
      'on Wi-Fi, turn on promiscuous mode',
  );
}

/** The holder's finding that kube-proxy takes this Service's clients for pods, if they suffer. */
function podRangeFault(
  { status, holder }: VipEvidence,
  { state, description, findings = [] }: Evidence,
): Finding | undefined {
  if (status.policy !== 'Local' || description?.soleMember === holder) return undefined;
  return findings.find(
    ({ code, severity, subject, host }) =>
      code === 'kube-proxy-pod-range' &&
      severity !== 'advice' &&
      subject === podRangeSubject(status) &&
      host === namesOf(state, [holder]),
  );
}

function proxyStep(vip: VipEvidence, evidence: Evidence): StepResult {
  const { status, holder, results, host } = vip;
  const { state, description } = evidence;
  const name = namesOf(state, [holder]);
  const proxy = host?.serviceProxy;
  const unit = description?.units && proxy?.kind !== 'cilium' ? `unit ${description.units}` : null;
  const podRange = podRangeFault(vip, evidence);
  if (podRange) return fail(`on ${name}: ${podRange.message}`, podRange.remedy);
  const impaired = state.services?.forwarding?.impaired.find(({ id }) => id === holder);
  const own = synsTo(holder, results);
  if (impaired && isNoNode(state, impaired)) return skipped(`${name} is not a Kubernetes node`);
  if (impaired && (impaired.fault !== null || impaired.unserved.includes(status.address))) {
    return (own.some(passes) ? warn : fail)(
      `${name} holds it, but ${impairmentReason(impaired, [status.address], proxy)}`,
      `check the ${unit ?? `kubelet and ${proxyName(proxy)}`} on ${name}`,
    );
  }
  if (own.some(passes)) return ok(`${name} forwards a SYN`);
  const others = results.filter(
    (it) => it.kind === 'syn' && passes(it) && own.some(({ prober }) => prober === it.prober),
  );
  if (others.length > 0 && !host?.reversePath?.length) {
    return fail(
      `a SYN is answered through ${namesOf(
        state,
        others.map(({ target }) => target),
      )}, but not through ${name}`,
      `check the ${unit ?? proxyName(proxy)}, CNI and routes to pods on ${name}` +
        policyAdvice(proxy),
    );
  }
  if (host?.proxy === 'ready') return ok(`healthy on ${name}`);
  const remedy = unit === null ? absentProxyRemedy(proxy) : `check the ${unit} on ${name}`;
  return warn(`no healthy service proxy was found on ${name}`, remedy);
}

function endpointsStep(vip: VipEvidence, evidence: Evidence): StepResult {
  const { status, holder, results, host } = vip;
  const { key, description } = evidence;
  const own = synsTo(holder, results);
  const type = `IPv${ipFamily(status.address)}`;
  if (status.state === 'no-endpoints' || description?.readyTypes.includes(type) === false) {
    const { downNodes = [], units } = description ?? {};
    if (downNodes.length > 0) {
      return fail(
        `no ready ${type} endpoint: it has pods on the NotReady node ${abridged(downNodes)}`,
        `check that host, and its ${units ? `unit ${units}` : 'kubelet'}`,
      );
    }
    return fail(
      `no ready ${type} endpoint`,
      `check the selector and the pods' readiness: \`${kubectl('describe service', key)}\``,
    );
  }
  if (own.length === 0)
    return description ? ok('ready; not probed') : skipped('the Kubernetes API is unreachable');
  const ports = (some: readonly Result[]): string =>
    `port ${abridged([...new Set(some.map(({ port }) => `${port}`))])}`;
  const answered = own.filter(({ outcome }) => outcome === 'answered');
  const dead = own.filter(({ port }) => !answered.some((it) => it.port === port));
  if (dead.some(passes)) {
    return fail(
      `the pods refuse connections to ${ports(dead.filter(passes))}`,
      "check the Service's targetPort, and that the pods listen on all addresses",
    );
  }
  if (podRangeFault(vip, evidence)) return skipped('ready, but kube-proxy misdirects the probes');
  if (dead.length === 0) {
    // Count only the probes from members that got at least one answer. Any other member may itself
    // be cut off, or may not be among the clients that the Service admits.
    const sent = own.filter(({ prober }) => answered.some((it) => it.prober === prober));
    if (sent.length === answered.length) return ok(`the pods accept connections to ${ports(own)}`);
    return warn(
      `the pods accept only ${answered.length} of ${sent.length} connections`,
      'test each pod, and the pod network between the nodes',
    );
  }
  if (host?.reversePath?.length) return skipped('ready, but rp_filter may drop the probe');
  if (description?.hasSourceRanges) {
    return warn(
      'ready, but loadBalancerSourceRanges may exclude the members, whose probes get no answer',
      'test from a client in those ranges',
    );
  }
  return fail(
    `a SYN to ${ports(dead)} gets no answer`,
    'check the pods and the pod network; if a NetworkPolicy excludes the nodes, ' +
      `test from a client${policyAdvice(host?.serviceProxy)}`,
  );
}

/**
 * The step that checks whether all pods get their share of the traffic. Returns null if there is
 * nothing to say, because the VIP is healthy and its connections are not spread over several nodes.
 */
function nodesStep({ status }: VipEvidence, { state, description }: Evidence): StepResult | null {
  const dead = (state.services?.findings?.deadEndpoints ?? []).filter(({ node }) =>
    description?.readyNodes?.includes(node),
  );
  if (dead.length > 0) {
    const pods = `pods on the unreachable node ${abridged(dead.map(({ node }) => node))}`;
    const remedy = 'restore the node, or wait until Kubernetes marks it as not ready';
    return dead.every(({ avoidance }) => avoidance?.problem === '' && avoidance.keptServices === 0)
      ? warn(`new connections to the Service avoid the ${pods}`, remedy)
      : fail(`${pods} still count as ready`, remedy);
  }
  if (status.spread === undefined) return null;
  const { nonMemberNodes = [] } = description ?? {};
  const leftOut = status.spread.filter(({ reason, endpoints }) => reason !== '' && endpoints > 0);
  const unused = [
    ...leftOut.map(({ name, reason }) => `${name} (${reason})`),
    ...nonMemberNodes.map((name) => `${name} (it runs no member)`),
  ];
  if (unused.length > 0) {
    return warn(
      `the pods on these nodes get no new connections: ${abridged(unused)}`,
      leftOut.length > 0
        ? 'unless that is intended, run `holdfast doctor` on those nodes'
        : 'run a speaker on those nodes, or schedule the pods elsewhere',
    );
  }
  const names = status.spread.filter(({ reason }) => reason === '').map(({ name }) => name);
  return names.length === 0 ? null : ok(`spread over ${abridged(names)}`);
}

/**
 * Warns while a member is in a BGP graceful restart, and otherwise returns null. In such a restart,
 * routers keep the member's routes while its agent is stopped. The stopped agent cannot withdraw a
 * route, so routers go on sending clients to the member even if its last pod leaves or it is
 * drained. The cluster's state does not record which VIPs the member had announced, so all VIPs of
 * its pools get the warning.
 */
function keptRoutesStep({ status }: VipEvidence, { state }: Evidence): StepResult | null {
  const restarting = (state.services?.forwarding?.unattendedIds ?? []).filter((id) =>
    gracefulPoolsOf(id, state).has(status.pool),
  );
  if (restarting.length === 0) return null;
  const names = namesOf(state, restarting);
  return warn(
    `the agent on ${names} is stopped, and routers keep its routes; they may be stale, ` +
      'so connections can fail if a pod has left that node since',
    `start the agent on ${names}, or wait up to ${RESTART_MS / 1_000} s until the routes expire`,
  );
}

/**
 * Names the ports that the Service's VIPs admit, because a client of any other port just hangs.
 * Null without a VIP of a pool, as only those drop ports.
 *
 * With the port of TFTP or FTP, the step counts as skipped and not as a warning, because no probe
 * can tell whether the server keeps to the listed ports.
 */
function dataPortsStep({ state, key, vips }: Evidence): StepResult | null {
  const uses = vips.flatMap(
    ({ status }) => state.services?.allocations.get(status.address)?.services ?? [],
  );
  const own = uses.find((it) => it.key === key)?.ports ?? [];
  if (own.length === 0) return null;
  const advice = dataPortAdvice(own);
  if (advice !== null) return skipped(advice);
  const listed = abridged(
    own.map(({ port, protocol }) => `${port}/${protocol}`),
    MAX_NAMED_PORTS,
  );
  const shared = uses.some((it) => it.key !== key) ? ' and the ports of its other Services' : '';
  return ok(`the VIP admits ${listed}${shared}, and by default drops other ports and protocols`);
}

/** One step for any egress problem of the whole VIP, and one for the source address of each pod. */
function egressSteps({ address, problem, pods }: EgressDescription): StepResult[] {
  const sorted = pods.toSorted(
    (a, b) =>
      Number(a.source === address) - Number(b.source === address) || a.name.localeCompare(b.name),
  );
  const only = problem?.reason === 'EgressBypassed' ? ", but only through the VIP's interface" : '';
  const ofPods = sorted.slice(0, MAX_EGRESS_PODS).map(({ name, source, reason }) => {
    const from = source === null ? 'keeps its usual source' : `connects out from ${source}${only}`;
    const message = `${name} ${from}: ${reason}`;
    return source === address ? ok(message) : warn(message, egressRemedies.EgressPodsNotCovered);
  });
  if (pods.length > MAX_EGRESS_PODS)
    ofPods.push(skipped(`${pods.length - MAX_EGRESS_PODS} more pods`));
  if (problem === null || problem.reason === 'EgressPodsNotCovered')
    return pods.length > 0 ? ofPods : [skipped('no pod has an address')];
  const hint = egressRemedies[problem.reason];
  if (problem.reason === 'EgressNotApplied') return [fail(problem.message, hint)];
  return [warn(problem.message, hint), ...ofPods];
}

function returnRouteStep({ status, holder, host }: VipEvidence, { state }: Evidence): StepResult {
  const name = namesOf(state, [holder]);
  const family = ipFamily(status.address);
  const [dropped] = host?.reversePath ?? [];
  if (dropped) return fail(dropped.message, `on ${name} and the other nodes, ${dropped.hint}`);
  if (host?.returnPath) {
    const { message, hint, isFault } = host.returnPath;
    return (isFault ? fail : warn)(`on ${name}, ${message}`, hint);
  }
  const pool = state.spec.pools?.find((it) => it.name === status.pool);
  const gateway = gatewaysOf(pool ?? {}).find((it) => it.family === family);
  if (gateway && host) return ok(`replies to routed clients leave through ${gateway.address}`);
  if (family === 6) return skipped('IPv6 has no rp_filter');
  if (status.pool === controlPlanePool) return skipped('checked for pools only');
  if (host?.reversePath === undefined) return skipped(`${name} did not report its routes`);
  return ok(`no rp_filter conflict on ${name}`);
}

function synsTo(id: NodeId | null, results: readonly Result[]): Result[] {
  return results.filter((it) => it.kind === 'syn' && it.target === id && it.outcome !== 'unknown');
}

function namesOf(state: ClusterState, ids: readonly (NodeId | null)[]): string {
  return abridged(
    [...new Set(ids)].flatMap((id) => memberById(state, id ?? '')?.name ?? []).sort(),
  );
}

function kubectl(command: string, key: string): string {
  return `kubectl ${command} -n ${key.replace('/', ' ')}`;
}
