/**
 * The node's implementation of `Operations`. Reads use its view, and changes go through the log. A
 * follower asks the leader for what it cannot answer, or fails with `not-leader`.
 */

import { defined } from '../base/assert.ts';
import { OperatingError } from '../base/errors.ts';
import { rebalanceServices } from './grants/rebalance.ts';
import { recordReport, signCertificate } from './handlers/members.ts';
import type { ControlPorts } from './handlers/ports.ts';
import { knownState, requireKnowingLeader, requireLeader } from './handlers/preconditions.ts';
import { applySpec, getSpec } from './handlers/spec.ts';
import { wholeStatus } from './handlers/status.ts';
import { canStop, checkedVoters, checkVoter, requestStopTurn } from './handlers/stopping.ts';
import { createToken, listTokens } from './handlers/tokens.ts';
import type { KubernetesOperations } from './kubernetes.ts';
import { admit } from './membership/admission.ts';
import { caKeyFor, caStatus, rotateCa } from './membership/ca-rotation.ts';
import { memberNamed, promoteMember, removeMember, setMember } from './membership/changes.ts';
import { requireSessions } from './membership/leadership-transfer.ts';
import type { Operations } from './operations.ts';
import type { ServiceProbeOperations } from './service-probes.ts';
import { findVip } from './spec/vip-index.ts';
import { type ClusterState, memberName } from './state/state.ts';
import { briefly } from './status/counts.ts';

export type { ControlPorts };

export interface Control extends Operations {
  /**
   * Throws `not-leader` unless this node leads. It is called before each operation that
   * rpc/admin/operations.ts marks as `leaderOnly`.
   */
  requireLeader(): void;
}

export function createControl(ports: ControlPorts): Control {
  const { node, clock, signer, grantor, peer } = ports;
  const state = (): ClusterState => node.view().state;
  const kubernetes = (): KubernetesOperations => defined(ports.kubernetes, 'the Kubernetes port');
  const probes = (): ServiceProbeOperations => defined(ports.serviceProbes, 'the probe port');

  return {
    requireLeader: () => requireLeader(ports),

    async status(options) {
      const document = await wholeStatus(ports, options);
      return options.brief === true ? briefly(document) : document;
    },

    getSpec: (options) => getSpec(ports, options),
    applySpec: (request) => applySpec(ports, request),
    createToken: (request) => createToken(ports, request),
    listTokens: () => listTokens(ports),

    /** @param id the public part, or the whole token. */
    async revokeToken(id) {
      const [publicPart = ''] = id.split('.');
      await node.propose({ type: 'revoke-token', id: publicPart });
    },

    async removeMember(request) {
      await requireKnowingLeader(ports);
      const member = memberNamed(state(), request.name);
      const voters = request.force ? [] : await checkedVoters(ports, member);
      return removeMember(node, request, voters);
    },

    async setMember(request) {
      await requireKnowingLeader(ports);
      return setMember(node, request, grantor?.hosts(node.view()));
    },

    promoteMember: (name) => promoteMember(node, name),
    canStop: (name) => canStop(ports, name),
    requestStopTurn: ({ name }) => requestStopTurn(ports, name),
    checkVoter: ({ hasTurn }) => checkVoter(ports, hasTurn),

    async transfer(to) {
      await requireKnowingLeader(ports);
      const target = to === null ? null : memberNamed(state(), to).id;
      requireSessions(node, state(), target);
      const leader = await node.transfer(target);
      return { leader: memberName(state(), leader) };
    },

    async listCertificates() {
      return knownState(ports).members.map(({ id, name, certExpires }) => ({
        name,
        nodeId: id,
        expires: certExpires || null,
      }));
    },

    async renewCertificate() {
      const expires = await ports.renewCertificate();
      const { selfId } = node.view();
      const name = memberName(state(), selfId);
      return { name, nodeId: selfId, expires };
    },

    async caStatus() {
      await requireKnowingLeader(ports);
      await node.confirmRead();
      return caStatus(node, signer);
    },

    rotateCa: (request) => rotateCa(node, request),
    fetchCaKey: async (request) => ({ key: caKeyFor(state(), signer, request) }),

    async confirmCa({ nodeId, hash }) {
      if (hash !== state().ca?.hash) return;
      await node.propose({ type: 'confirm-ca', id: nodeId, hash });
    },

    async kubernetesStatus() {
      await node.confirmRead();
      return kubernetes().kubernetesStatus();
    },

    connectKubernetes: async (request) => kubernetes().connectKubernetes(request),
    disconnectKubernetes: async () => kubernetes().disconnectKubernetes(),
    releasePool: async (request) => kubernetes().releasePool(request),
    fetchKubernetesToken: async (request) => kubernetes().fetchKubernetesToken(request),
    fetchBgpPassword: async (request) => kubernetes().fetchBgpPassword(request),
    probeKubelet: async (kubelet) => kubernetes().probeKubelet(kubelet),
    shareEndpoints: async (request) => kubernetes().shareEndpoints(request),
    avoidNodes: async (request) => kubernetes().avoidNodes(request),

    probeServices: async (request) => probes().probeServices(request),
    checkService: async (request) => probes().checkService(request),
    testLink: async (request) => defined(ports.linkTester, 'the link tester').testLink(request),

    saveSnapshot: async () => node.savedState(),

    async readEvents({ member, ...request }) {
      const id = member === null ? null : memberNamed(state(), member).id;
      if (id === null || id === node.view().selfId) return ports.readEvents(request);
      if (peer === null) throw badRequest('a member reports only its own events');
      return peer(id).readEvents({ ...request, member: null });
    },

    async rebalance({ member, ...request }) {
      const id = member === null ? null : memberNamed(state(), member).id;
      if (id === null || id === node.view().selfId) return ports.rebalance(request);
      if (peer === null) throw badRequest('a member closes only its own connections');
      return peer(id).rebalance({ ...request, member: null });
    },

    async rebalanceServices({ dryRun }) {
      return rebalanceServices(node, defined(grantor, 'the grantor'), dryRun);
    },

    async admit(request) {
      if (request.replace !== null) await requireKnowingLeader(ports);
      return admit(ports, request);
    },

    async observe(report) {
      const { vips } = state().spec;
      const observations = report.observations.filter(
        ({ address }) => findVip(vips, address) !== undefined,
      );
      const { term } = node.view();
      ports.observations.note({ ...report, observations }, term, clock.wallNow());
    },

    report: (report) => recordReport(ports, report),
    reportFindings: async (report) => ports.hostReports?.note(report, node.view().term),
    signCertificate: (request) => signCertificate(ports, request),
  };
}

function badRequest(message: string): OperatingError {
  return new OperatingError({
    code: 'bad-request',
    message,
    hint: 'send the request to that member',
  });
}
