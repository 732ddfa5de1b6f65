/**
 * The node's implementation of `Operations`. Reads use its view, and changes go through the log. A
 * follower asks the leader for what it cannot answer, or fails with `not-leader`.
 */

import { defined } from '../base/assert.ts';
import { type Clock, within } from '../base/clock.ts';
import { errorCode, OperatingError } from '../base/errors.ts';
import { isHostName } from '../base/host-name.ts';
import { inSlices } from '../base/slices.ts';
import type { NodeId } from '../raft/types.ts';
import { hostOf } from './assign.ts';
import type { AvoidNodesReply, AvoidNodesRequest, SharedEndpoints } from './avoidance.ts';
import { findingOf } from './findings/finding.ts';
import type { FindingsReport, HostReports } from './findings/host-reports.ts';
import { judge } from './findings/verdict.ts';
import type { Grantor } from './grants/grantor.ts';
import { rebalanceServices } from './grants/rebalance.ts';
import { type StopTurns, unreachableIdsOf } from './grants/stop-turns.ts';
import type {
  BgpPasswordRequest,
  ConnectKubernetesRequest,
  Kubelet,
  KubernetesOperations,
  KubernetesStatus,
  KubernetesTokenRequest,
  ReleasedPool,
  ReleasePoolRequest,
} from './kubernetes.ts';
import type { LinkTestOperations, LinkTestReply, LinkTestRequest } from './link-test.ts';
import { addressProblem, admit, refuseVipAsAddress } from './membership/admission.ts';
import { caKeyFor, caStatus, rotateCa } from './membership/ca-rotation.ts';
import { memberNamed, promoteMember, removeMember, setMember } from './membership/changes.ts';
import { requireSessions } from './membership/hand-over.ts';
import { isSameHost, refuseForeignHost } from './membership/member-hosts.ts';
import { bestSuccessor, quorumWithout } from './membership/promotion.ts';
import type { ClusterNode } from './node/node.ts';
import type {
  AdmitRequest,
  AdmitResult,
  ApplySpecRequest,
  ApplySpecResult,
  Carried,
  CaStatus,
  CertificateInfo,
  CreatedToken,
  CreateTokenRequest,
  EventsPage,
  EventsRequest,
  MemberCaRequest,
  MemberRemoveRequest,
  MemberSetRequest,
  Operations,
  PromotedMember,
  RebalanceRequest,
  RotateCaRequest,
  SavedSnapshot,
  SelfReport,
  ServiceMoves,
  SpecDocument,
  StatusRequest,
  TokenInfo,
  Verdict,
} from './operations.ts';
import type { CertificateSigner, Crypto } from './ports.ts';
import { notLeader } from './refusals.ts';
import {
  checkOwners,
  checkReport,
  checkSpecRevision,
  checkTokenRequest,
  checkUntranslated,
} from './requests.ts';
import type {
  ProbeReply,
  ProbeRequest,
  ServiceCheck,
  ServiceProbeOperations,
} from './service-probes.ts';
import { frontendCache } from './spec/codec.ts';
import type { ParseOptions } from './spec/contradictions.ts';
import { diffingSpecs, needsConfirmation } from './spec/diff.ts';
import { buildingDocument } from './spec/document.ts';
import { isoTime } from './spec/duration.ts';
import { withoutResources } from './spec/ownership.ts';
import { isLargeDocument, parsingSpec } from './spec/parse.ts';
import { memberAddressProblem, vipProblem } from './spec/vip-address.ts';
import { findVip } from './spec/vip-index.ts';
import { isSpeaker, votes, withoutSpeakers } from './state/roles.ts';
import { type ClusterState, type Member, memberById } from './state/state.ts';
import { generateToken, storedToken, tokenUse } from './state/tokens.ts';
import { withBgpSessionsOf } from './status/bgp.ts';
import { areRelayed, briefly, leaderServices, withCountsOf } from './status/counts.ts';
import type { StatusDocument } from './status/document.ts';
import type { LocalFacts } from './status/local-facts.ts';
import type { ObservationReport, Observations } from './status/observations.ts';
import { findingsIn, listedFaults, sharedFindings, withFindings } from './status/peer-findings.ts';
import { needsPeerVips, withPeerVips } from './status/peer-vips.ts';
import { boundedReply } from './status/speaker-reply.ts';
import { buildingStatus } from './status/status.ts';

export interface ControlPorts extends ParseOptions {
  /** Resolves when the cluster is ready to work on a large spec without delaying the lease. */
  readonly expectLargeSpec?: () => Promise<void>;
  readonly node: ClusterNode;
  readonly clock: Clock;
  readonly crypto: Crypto;
  readonly signer: CertificateSigner;
  /** The slow part of the local facts. It is collected first, so that the rest is current. */
  readonly frontendFacts?: () => Promise<LocalFacts['frontends']>;
  readonly localFacts: (frontends?: LocalFacts['frontends']) => LocalFacts;
  /** Returns undefined on a host without hooks. */
  readonly hookFailures?: () => readonly string[] | undefined;
  /**
   * A client for another member; null to forward nothing. Otherwise two followers that each take
   * the other for the leader would forward to each other until the caller times out.
   */
  readonly peer: ((id: NodeId) => Operations) | null;
  /** A member's address after `member renumber`, which may have freed its old one for another. */
  readonly endpointOf?: (member: { readonly id: string; readonly address: string }) => string;
  /** The members' reachability reports and findings, shared by all instances for this node. */
  readonly observations: Observations;
  readonly hostReports?: HostReports;
  /** This host's event log. */
  readonly readEvents: (request: Omit<EventsRequest, 'member'>) => Promise<EventsPage>;
  /** Closes idle connections on this host, and counts connections by backend. */
  readonly rebalance: (request: Omit<RebalanceRequest, 'member'>) => Promise<readonly Carried[]>;
  /** Renews this node's certificate, and resolves with its new expiry in RFC 3339. */
  readonly renewCertificate: () => Promise<string>;
  /** Absent in simulations. */
  readonly kubernetes?: KubernetesOperations;
  readonly serviceProbes?: ServiceProbeOperations;
  readonly linkTester?: LinkTestOperations;
  readonly stopTurns?: StopTurns;
  readonly grantor?: Pick<Grantor, 'hosts' | 'planned' | 'reasons'>;
}

/** How often an apply without a revision is retried after a concurrent change. */
const APPLY_ATTEMPTS = 3;
/** A slower member's reply is not awaited. */
const COUNTS_WITHIN_MS = 300;
/** The leader's reply has the faults of all hosts, so it gets longer. */
const LEADER_WITHIN_MS = 1_000;

export class Control implements Operations {
  readonly #ports: ControlPorts;

  constructor(ports: ControlPorts) {
    this.#ports = ports;
  }

  async status(options: StatusRequest): Promise<StatusDocument> {
    const document = await this.#wholeStatus(options);
    return options.brief === true ? briefly(document) : document;
  }

  async #wholeStatus(options: StatusRequest): Promise<StatusDocument> {
    if (!options.linearizable) return this.#counted(await this.#status('local', options));
    const leader = await this.#leaderElsewhere();
    if (leader === null) {
      await this.#ports.node.confirmRead();
      return this.#counted(await this.#status('linearizable', options));
    }
    // The cluster's fields come from the leader, and this host's fields from here.
    const theirs = await leader.status({ ...options, brief: true });
    const { view, waitingFor = null, cluster, members, vips } = theirs;
    const here = await this.#counted(await this.#status('local', options));
    const own = findingsIn(here).filter(({ shared }) => shared);
    const seen = new Map(
      vips.map(({ address, holder, observedBy }) => [address, { holder, observedBy }]),
    );
    return {
      ...here,
      view,
      ...judge([...findingsIn(theirs), ...own], here.self.name),
      waitingFor,
      cluster,
      members,
      ...leaderServices(here, theirs),
      vips: here.vips.map((vip) => ({
        ...vip,
        ...seen.get(vip.address),
      })),
    };
  }

  /** Adds what only the other members know: findings, VIPs, relayed connections, sessions. */
  async #counted(here: StatusDocument): Promise<StatusDocument> {
    const { clock, peer } = this.#ports;
    const needsAll = (here.bgp ?? here.hooks ?? here.services?.spread) !== undefined;
    const needsCounts = needsAll || here.frontends.some(areRelayed);
    if (peer === null) return here;
    const needsVoters = needsCounts || needsPeerVips(here);
    const leader = here.cluster.quorum ? here.cluster.leader : null;
    const others = here.members
      .filter(({ id }) => id !== here.self.id)
      .filter((it) => needsAll || it.name === leader || (needsVoters && !isSpeaker(it)));
    const asked = others.map(async ({ id, name, role, reachable }) => {
      const answer =
        reachable === false ? null : peer(id).status({ linearizable: false, brief: true });
      const withinMs = name === leader ? LEADER_WITHIN_MS : COUNTS_WITHIN_MS;
      const reply = answer && (await within(clock, withinMs, answer));
      return [id, isSpeaker({ role }) ? boundedReply(name, reply) : reply] as const;
    });
    const replies = new Map(await Promise.all(asked));
    const voters = withoutSpeakers(others).flatMap(({ id }) => replies.get(id) ?? []);
    const silent = others.filter(({ id, name }) => name === leader && replies.get(id) === null);
    const findings = [
      ...sharedFindings(here, voters),
      ...(needsCounts ? [...replies.values()] : []).flatMap((it) => (it ? listedFaults(it) : [])),
      ...silent.map(({ name }) => {
        const message = `the leader ${name} did not reply, so faults of other hosts may be missing`;
        return findingOf({ code: 'leader-no-reply', subject: name, message }, here.self);
      }),
    ];
    const whole = withFindings(withPeerVips(here, voters, clock.wallNow()), findings);
    return needsCounts ? withBgpSessionsOf(withCountsOf(whole, replies), replies) : whole;
  }

  async #status(
    kind: 'local' | 'linearizable',
    { allServices = false }: StatusRequest,
  ): Promise<StatusDocument> {
    const { node, clock, localFacts, frontendFacts } = this.#ports;
    const frontends = frontendFacts && (await frontendFacts());
    const view = node.view();
    const wallNowMs = clock.wallNow();
    const work = buildingStatus({
      kind,
      allServices,
      view,
      raft: node.raftStatus(),
      transitions: node.transitions(),
      timing: node.timing(),
      local: localFacts(frontends),
      wallNowMs,
      observed: this.#ports.observations.list(view.term, wallNowMs),
      reports: this.#ports.hostReports,
      ageMs: node.viewAgeMs(),
    });
    const status = await inSlices(clock, work);
    const failures = this.#ports.hookFailures?.();
    return failures === undefined ? status : { ...status, hooks: { failures } };
  }

  async getSpec(options: { readonly local: boolean }): Promise<SpecDocument> {
    if (!options.local) {
      const leader = await this.#leaderElsewhere();
      if (leader !== null) return leader.getSpec(options);
      await this.#ports.node.confirmRead();
    }
    const { clusterName, spec, specRevision: revision } = this.#knownState();
    return inSlices(this.#ports.clock, buildingDocument({ clusterName, revision, spec }));
  }

  async applySpec(request: ApplySpecRequest): Promise<ApplySpecResult> {
    const vipProblem = (address: string) => this.#vipProblem(address);
    const options = { ...this.#ports, vipProblem };
    if (isLargeDocument(request.document)) await this.#ports.expectLargeSpec?.();
    const parsed = await inSlices(this.#ports.clock, parsingSpec(request.document, options));
    // Leadership may have moved between slices.
    this.requireLeader();
    for (let attempt = 1; ; attempt++) {
      const state = this.#state;
      checkSpecRevision(state, parsed);
      checkUntranslated(state, parsed.spec);
      checkOwners(state, parsed.spec);
      const before = withoutResources(state.spec);
      const changes = await inSlices(this.#ports.clock, diffingSpecs(before, parsed.spec));
      const unchanged = { revision: state.specRevision, changed: changes.length > 0, changes };
      if (changes.length === 0 || request.dryRun) return unchanged;
      if (!request.yes) refuseUnconfirmed(needsConfirmation(before, parsed.spec));
      await inSlices(this.#ports.clock, frontendCache.prepare(parsed.spec.frontends));
      try {
        // Replace only the revision that was compared and confirmed.
        const { index } = await this.#ports.node.propose({
          type: 'set-spec',
          spec: parsed.spec,
          expectedRevision: state.specRevision,
        });
        return { revision: index, changed: true, changes };
      } catch (error) {
        const overtaken = errorCode(error) === 'stale-revision' && parsed.revision === null;
        if (!overtaken || attempt >= APPLY_ATTEMPTS) throw error;
      }
    }
  }

  async createToken(request: CreateTokenRequest): Promise<CreatedToken> {
    const self = this.requireLeader();
    checkTokenRequest(request);
    const { clock, crypto, node, signer } = this.#ports;
    const nowWallMs = clock.wallNow();
    const expiresWallMs = nowWallMs + request.ttlMs;
    const token = request.token ?? generateToken(crypto);
    const stored = storedToken(crypto, {
      token,
      expiresWallMs,
      uses: request.uses,
      description: request.description,
    });
    await node.propose({ type: 'add-token', token: stored, nowWallMs });
    const { caHash } = signer;
    const command = tokenUse(token) === 'local' ? 'holdfast local join' : 'holdfast join';
    return {
      token,
      id: stored.id,
      expires: isoTime(expiresWallMs),
      caHash,
      joinCommand: `${command} ${self.address} --token ${token} --ca-hash ${caHash}`,
    };
  }

  async listTokens(): Promise<readonly TokenInfo[]> {
    const nowWallMs = this.#ports.clock.wallNow();
    return this.#state.tokens
      .filter((token) => !token.revoked && token.expiresWallMs > nowWallMs)
      .map(({ id, expiresWallMs, usesLeft, description }) => ({
        id,
        expires: isoTime(expiresWallMs),
        usesLeft,
        description,
      }));
  }

  /** @param id the public part, or the whole token. */
  async revokeToken(id: string): Promise<void> {
    const [publicPart = ''] = id.split('.');
    await this.#ports.node.propose({ type: 'revoke-token', id: publicPart });
  }

  async removeMember(request: MemberRemoveRequest): Promise<{ readonly removed: string }> {
    await this.#requireKnowingLeader();
    return removeMember(this.#ports.node, request);
  }

  async promoteMember(name: string): Promise<PromotedMember> {
    return promoteMember(this.#ports.node, name);
  }

  async setMember(
    request: MemberSetRequest,
  ): Promise<{ readonly name: string; readonly changed: boolean }> {
    await this.#requireKnowingLeader();
    return setMember(this.#ports.node, request);
  }

  async canStop(name: string | null): Promise<Verdict> {
    const leader = await this.#leaderElsewhere();
    const asked = name ?? memberById(this.#state, this.#ports.node.view().selfId)?.name;
    if (asked === undefined) return { ok: true, reason: 'this node is not a member' };
    if (leader !== null) return leader.canStop(asked);
    await this.#requireKnowingLeader();
    const member = memberNamed(this.#state, asked);
    const status = this.#ports.node.raftStatus();
    if (!votes(member)) return { ok: true, reason: `${asked} does not vote` };
    if (!quorumWithout(status, member.id, false)) {
      return { ok: false, reason: `without ${asked} there would be no quorum` };
    }
    if (member.id === status.id && bestSuccessor(status, this.#state) === null) {
      return { ok: false, reason: `${asked} is the leader, and no other voter could hold the VIP` };
    }
    return { ok: true, reason: `the quorum and the VIP do not need ${asked}` };
  }

  async requestStopTurn({ name }: { readonly name: string }): Promise<Verdict> {
    await this.#requireKnowingLeader();
    const { node, clock, grantor, stopTurns } = this.#ports;
    const view = node.view();
    return defined(stopTurns, 'the stop turns').request(memberNamed(view.state, name), {
      state: view.state,
      hosts: grantor?.hosts(view) ?? null,
      unreachableIds: unreachableIdsOf(node.raftStatus().peers),
      nowMs: view.atMs,
      nowWallMs: clock.wallNow(),
    });
  }

  async transfer(to: string | null): Promise<{ readonly leader: string }> {
    await this.#requireKnowingLeader();
    const target = to === null ? null : memberNamed(this.#state, to).id;
    requireSessions(this.#ports.node, this.#state, target);
    const leader = await this.#ports.node.transfer(target);
    return { leader: memberById(this.#state, leader)?.name ?? leader };
  }

  async listCertificates(): Promise<readonly CertificateInfo[]> {
    return this.#knownState().members.map(({ id, name, certExpires }) => ({
      name,
      nodeId: id,
      expires: certExpires || null,
    }));
  }

  async renewCertificate(): Promise<CertificateInfo> {
    const { node, renewCertificate } = this.#ports;
    const expires = await renewCertificate();
    const { selfId } = node.view();
    const name = memberById(this.#state, selfId)?.name ?? selfId;
    return { name, nodeId: selfId, expires };
  }

  async caStatus(): Promise<CaStatus> {
    await this.#requireKnowingLeader();
    await this.#ports.node.confirmRead();
    return caStatus(this.#ports.node, this.#ports.signer);
  }

  async rotateCa(request: RotateCaRequest): Promise<void> {
    await rotateCa(this.#ports.node, request);
  }

  async fetchCaKey(request: MemberCaRequest): Promise<{ readonly key: string }> {
    return { key: caKeyFor(this.#state, this.#ports.signer, request) };
  }

  async confirmCa({ nodeId, hash }: MemberCaRequest): Promise<void> {
    if (hash !== this.#state.ca?.hash) return;
    await this.#ports.node.propose({ type: 'confirm-ca', id: nodeId, hash });
  }

  async connectKubernetes(request: ConnectKubernetesRequest): Promise<void> {
    await this.#kubernetes.connectKubernetes(request);
  }

  async releasePool(request: ReleasePoolRequest): Promise<ReleasedPool> {
    return this.#kubernetes.releasePool(request);
  }

  async disconnectKubernetes(): Promise<void> {
    await this.#kubernetes.disconnectKubernetes();
  }

  async kubernetesStatus(): Promise<KubernetesStatus> {
    await this.#ports.node.confirmRead();
    return this.#kubernetes.kubernetesStatus();
  }

  async fetchKubernetesToken(request: KubernetesTokenRequest): Promise<{ readonly token: string }> {
    return this.#kubernetes.fetchKubernetesToken(request);
  }

  async fetchBgpPassword(request: BgpPasswordRequest): Promise<{ readonly password: string }> {
    return this.#kubernetes.fetchBgpPassword(request);
  }

  async probeKubelet(kubelet: Kubelet): Promise<{ readonly reached: boolean }> {
    return this.#kubernetes.probeKubelet(kubelet);
  }

  async shareEndpoints(request: SharedEndpoints): Promise<void> {
    return this.#kubernetes.shareEndpoints(request);
  }

  async avoidNodes(request: AvoidNodesRequest): Promise<AvoidNodesReply> {
    return this.#kubernetes.avoidNodes(request);
  }

  async probeServices(request: ProbeRequest): Promise<ProbeReply> {
    return defined(this.#ports.serviceProbes, 'the probe port').probeServices(request);
  }

  async testLink(request: LinkTestRequest): Promise<LinkTestReply> {
    return defined(this.#ports.linkTester, 'the link tester').testLink(request);
  }

  async checkService(request: { readonly name: string }): Promise<ServiceCheck> {
    return defined(this.#ports.serviceProbes, 'the probe port').checkService(request);
  }

  get #kubernetes(): KubernetesOperations {
    return defined(this.#ports.kubernetes, 'the Kubernetes port');
  }

  async saveSnapshot(): Promise<SavedSnapshot> {
    return this.#ports.node.savedState();
  }

  async readEvents({ member, ...request }: EventsRequest): Promise<EventsPage> {
    const { node, peer, readEvents } = this.#ports;
    const id = member === null ? null : memberNamed(this.#state, member).id;
    if (id === null || id === node.view().selfId) return readEvents(request);
    if (peer === null) throw badRequest('a member reports only its own events');
    return peer(id).readEvents({ ...request, member: null });
  }

  async rebalance({ member, ...request }: RebalanceRequest): Promise<readonly Carried[]> {
    const { node, peer, rebalance } = this.#ports;
    const id = member === null ? null : memberNamed(this.#state, member).id;
    if (id === null || id === node.view().selfId) return rebalance(request);
    if (peer === null) throw badRequest('a member closes only its own connections');
    return peer(id).rebalance({ ...request, member: null });
  }

  async rebalanceServices({ dryRun }: { readonly dryRun: boolean }): Promise<ServiceMoves> {
    const { node, grantor } = this.#ports;
    return rebalanceServices(node, defined(grantor, 'the grantor'), dryRun);
  }

  async admit(request: AdmitRequest): Promise<AdmitResult> {
    if (request.replace !== null) await this.#requireKnowingLeader();
    return admit(this.#ports, request);
  }

  async report(report: SelfReport): Promise<void> {
    const {
      nodeId: id,
      version,
      formatVersion,
      address,
      certExpires,
      macs,
      poolMacs = [],
    } = report;
    const problem = addressProblem(address);
    if (problem !== null) throw badReport(problem);
    checkReport(this.#state, report);
    const known = memberById(this.#state, id);
    if (known?.address !== address) refuseVipAsAddress(this.#state, address);
    const others = this.#state.members
      .filter((each) => each.id !== id)
      .map((each) => ({
        name: each.name,
        address: this.#ports.endpointOf?.(each) ?? each.address,
      }));
    const duplicate = others.find((each) => each.address === address);
    if (duplicate !== undefined)
      throw badReport(`${duplicate.name} has the address ${address} already`);
    if (known && !isSameHost(known.address, address))
      refuseForeignHost(known.joinsAs, address, others);
    if (known?.joinsAs === 'voter' && known.address !== address && isHostName(hostOf(address))) {
      const older = this.#state.members.find((each) => each !== known && each.formatVersion < 7);
      if (older !== undefined) throw badReport(`upgrade ${older.name} before using DNS names`);
    }
    await this.#ports.node.propose({
      type: 'update-member',
      id,
      version,
      formatVersion,
      address,
      certExpires,
      macs,
      ...(poolMacs.length > 0 && { poolMacs }),
    });
  }

  async observe(report: ObservationReport): Promise<void> {
    const { node, clock } = this.#ports;
    const { vips } = this.#state.spec;
    const observations = report.observations.filter(
      ({ address }) => findVip(vips, address) !== undefined,
    );
    const { term } = node.view();
    this.#ports.observations.note({ ...report, observations }, term, clock.wallNow());
  }

  async reportFindings(report: FindingsReport): Promise<void> {
    this.#ports.hostReports?.note(report, this.#ports.node.view().term);
  }

  async signCertificate(request: {
    readonly nodeId: NodeId;
    readonly csr: string;
  }): Promise<{ readonly certificate: string }> {
    const { signer } = this.#ports;
    const { clusterId } = this.#state;
    const member = memberById(this.#state, request.nodeId);
    const keyHash = await signer.publicKeyHashOf(request.csr);
    if (member === undefined || keyHash !== member.publicKeyHash) {
      throw new OperatingError({
        code: 'key-mismatch',
        message: 'this request is not signed with the key under which the node was admitted',
        hint: 'a node with a new key must rejoin: `holdfast reset`, then `holdfast join`',
      });
    }
    const { id: nodeId, name, address } = member;
    const certificate = await signer.sign({ csr: request.csr, clusterId, nodeId, name, address });
    return { certificate };
  }

  /** Existing VIPs are not checked again, so that the rest of the spec can still be changed. */
  #vipProblem(address: string): string | null {
    const { members, spec } = this.#state;
    if (findVip(spec.vips, address) !== undefined) return null;
    return (
      vipProblem(address) ??
      memberAddressProblem(address, members) ??
      this.#ports.vipProblem?.(address) ??
      null
    );
  }

  /** A joiner that has no state yet must not report an empty cluster. */
  #knownState(): ClusterState {
    const { state, selfId, leader, removed } = this.#ports.node.view();
    if (!removed && memberById(state, selfId) === undefined) throw notLeader(state, leader);
    return state;
  }

  get #state(): ClusterState {
    return this.#ports.node.view().state;
  }

  /** Precedes each `leaderOnly` operation (rpc/admin/operations.ts). Throws `not-leader`. */
  requireLeader(): Member {
    const { role, leader, selfId, state } = this.#ports.node.view();
    if (role !== 'leader') throw notLeader(state, leader);
    return defined(memberById(state, selfId), 'the leader among the members');
  }

  /** For operations that depend on which members are reachable. */
  async #requireKnowingLeader(): Promise<void> {
    this.requireLeader();
    await this.#ports.node.membersHeard();
    this.requireLeader();
  }

  /** The leader's operations; null if this node is the leader. */
  async #leaderElsewhere(): Promise<Operations | null> {
    const { role, leader, state } = this.#ports.node.view();
    if (role === 'leader') return null;
    const { peer } = this.#ports;
    if (leader === null || peer === null) throw notLeader(state, leader);
    return peer(leader);
  }
}

function refuseUnconfirmed(reasons: readonly string[]): void {
  if (reasons.length === 0) return;
  throw new OperatingError({
    code: 'needs-confirmation',
    message: `${reasons.join('; ')}; nothing was changed`,
    hint: 'repeat it with --yes to confirm',
    facts: { reasons },
  });
}

function badRequest(message: string): OperatingError {
  return new OperatingError({
    code: 'bad-request',
    message,
    hint: 'send the request to that member',
  });
}

function badReport(message: string): OperatingError {
  return new OperatingError({
    code: 'bad-request',
    message,
    hint: 'correct the address in agent.yaml and start the agent again',
  });
}
