/**
 * The node's implementation of `Operations`. Reads use its view, and changes go through the log. A
 * follower asks the leader for what it cannot answer, or fails with `not-leader`.
 */

import { defined } from '../base/assert.ts';
import { OperatingError } from '../base/errors.ts';
import type { NodeId } from '../raft/types.ts';
import type {
  AvoidNodesReply,
  AvoidNodesRequest,
  SharedEndpoints,
  ShareEndpointsReply,
} from './avoidance.ts';
import type { FindingsReport } from './findings/host-reports.ts';
import { rebalanceServices } from './grants/rebalance.ts';
import { recordReport, signCertificate } from './handlers/members.ts';
import type { ControlPorts } from './handlers/ports.ts';
import { knownState, requireKnowingLeader, requireLeader } from './handlers/preconditions.ts';
import { applySpec, getSpec } from './handlers/spec.ts';
import { wholeStatus } from './handlers/status.ts';
import { canStop, checkedVoters, checkVoter, requestStopTurn } from './handlers/stopping.ts';
import { createToken, listTokens } from './handlers/tokens.ts';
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
import type { LinkTestReply, LinkTestRequest } from './link-test.ts';
import { admit } from './membership/admission.ts';
import { caKeyFor, caStatus, rotateCa } from './membership/ca-rotation.ts';
import { memberNamed, promoteMember, removeMember, setMember } from './membership/changes.ts';
import { requireSessions } from './membership/leadership-transfer.ts';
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
  MemberSetResult,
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
  VoterCheck,
} from './operations.ts';
import type { ProbeReply, ProbeRequest, ServiceCheck } from './service-probes.ts';
import { findVip } from './spec/vip-index.ts';
import { type ClusterState, type Member, memberName } from './state/state.ts';
import { briefly } from './status/counts.ts';
import type { StatusDocument } from './status/document.ts';
import type { ObservationReport } from './status/observations.ts';

export type { ControlPorts };

export class Control implements Operations {
  readonly #ports: ControlPorts;

  constructor(ports: ControlPorts) {
    this.#ports = ports;
  }

  async status(options: StatusRequest): Promise<StatusDocument> {
    const document = await wholeStatus(this.#ports, options);
    return options.brief === true ? briefly(document) : document;
  }

  getSpec(options: { readonly local: boolean }): Promise<SpecDocument> {
    return getSpec(this.#ports, options);
  }

  applySpec(request: ApplySpecRequest): Promise<ApplySpecResult> {
    return applySpec(this.#ports, request);
  }

  createToken(request: CreateTokenRequest): Promise<CreatedToken> {
    return createToken(this.#ports, request);
  }

  listTokens(): Promise<readonly TokenInfo[]> {
    return listTokens(this.#ports);
  }

  /** @param id the public part, or the whole token. */
  async revokeToken(id: string): Promise<void> {
    const [publicPart = ''] = id.split('.');
    await this.#ports.node.propose({ type: 'revoke-token', id: publicPart });
  }

  async removeMember(request: MemberRemoveRequest): Promise<{ readonly removed: string }> {
    await requireKnowingLeader(this.#ports);
    const member = memberNamed(this.#state, request.name);
    const voters = request.force ? [] : await checkedVoters(this.#ports, member);
    return removeMember(this.#ports.node, request, voters);
  }

  async promoteMember(name: string): Promise<PromotedMember> {
    return promoteMember(this.#ports.node, name);
  }

  async setMember(request: MemberSetRequest): Promise<MemberSetResult> {
    await requireKnowingLeader(this.#ports);
    const { node, grantor } = this.#ports;
    return setMember(node, request, grantor?.hosts(node.view()));
  }

  canStop(name: string | null): Promise<Verdict> {
    return canStop(this.#ports, name);
  }

  requestStopTurn({ name }: { readonly name: string }): Promise<Verdict> {
    return requestStopTurn(this.#ports, name);
  }

  checkVoter({ hasTurn }: { readonly hasTurn: boolean }): Promise<VoterCheck> {
    return checkVoter(this.#ports, hasTurn);
  }

  async transfer(to: string | null): Promise<{ readonly leader: string }> {
    await requireKnowingLeader(this.#ports);
    const target = to === null ? null : memberNamed(this.#state, to).id;
    requireSessions(this.#ports.node, this.#state, target);
    const leader = await this.#ports.node.transfer(target);
    return { leader: memberName(this.#state, leader) };
  }

  async listCertificates(): Promise<readonly CertificateInfo[]> {
    return knownState(this.#ports).members.map(({ id, name, certExpires }) => ({
      name,
      nodeId: id,
      expires: certExpires || null,
    }));
  }

  async renewCertificate(): Promise<CertificateInfo> {
    const { node, renewCertificate } = this.#ports;
    const expires = await renewCertificate();
    const { selfId } = node.view();
    const name = memberName(this.#state, selfId);
    return { name, nodeId: selfId, expires };
  }

  async caStatus(): Promise<CaStatus> {
    await requireKnowingLeader(this.#ports);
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

  async shareEndpoints(request: SharedEndpoints): Promise<ShareEndpointsReply> {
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
    if (request.replace !== null) await requireKnowingLeader(this.#ports);
    return admit(this.#ports, request);
  }

  report(report: SelfReport): Promise<void> {
    return recordReport(this.#ports, report);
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

  signCertificate(request: {
    readonly nodeId: NodeId;
    readonly csr: string;
  }): Promise<{ readonly certificate: string }> {
    return signCertificate(this.#ports, request);
  }

  get #state(): ClusterState {
    return this.#ports.node.view().state;
  }

  /**
   * Throws `not-leader` unless this node leads. It is called before each operation that
   * rpc/admin/operations.ts marks as `leaderOnly`.
   */
  requireLeader(): Member {
    return requireLeader(this.#ports);
  }
}

function badRequest(message: string): OperatingError {
  return new OperatingError({
    code: 'bad-request',
    message,
    hint: 'send the request to that member',
  });
}
