/** Wires the RPC server to the admin operations, the Raft node and the certificates. */

import { hasManyBackends } from '../../base/thresholds.ts';
import { listApiServers } from '../../cluster/api-servers.ts';
import { type ControlPorts, createControl } from '../../cluster/control.ts';
import { StopTurns } from '../../cluster/grants/stop-turns.ts';
import { memberAddressProblem, subnetProblem } from '../../cluster/spec/vip-address.ts';
import { memberName } from '../../cluster/state/state.ts';
import { Observations } from '../../cluster/status/observations.ts';
import { DEFAULT_GRPC_PORT } from '../../config/endpoint.ts';
import { frontendResolver } from '../../dns/resolve.ts';
import { unsupportedDataPath } from '../../lb/data-path.ts';
import { isAvoided } from '../../lb/health/health.ts';
import { rebalance } from '../../lb/rebalance.ts';
import { lowerTcpDelays } from '../../linux/sockets/tcp-options.ts';
import { bootstrapService } from '../../pki/agent/bootstrap.ts';
import { Credentials } from '../../pki/agent/credentials.ts';
import { systemCrypto } from '../../pki/crypto.ts';
import { Rpc } from '../../rpc/server.ts';
import type { TlsMaterial } from '../../rpc/tls/material.ts';
import { localPeer, membershipOf, readersGid } from '../access.ts';
import { frontendFacts, localFacts } from '../facts.ts';
import { listenAt } from '../start-stop.ts';
import type { AgentDeps, Components } from './components.ts';
import { reportAgentLost } from './lb.ts';

export function wireCredentials(c: Components): Credentials {
  const { config, log, clock, paths, pki } = c.deps;
  return new Credentials({
    clock,
    log,
    config,
    pki,
    folder: paths.pki,
    node: c.node,
    leader: () => c.rpc.operations,
    operationsOf: (id) => c.rpc.operationsOf(id),
    onChange: (material) => {
      c.rpc.updateCertificates(material);
      c.standby.updateCertificates(material);
      c.reporter.check();
    },
  });
}

export function wireRpc(c: Components): Rpc {
  const { config, log, clock, paths } = c.deps;
  const ports: ControlPorts = {
    node: c.node,
    clock,
    crypto: systemCrypto(),
    signer: c.credentials.signer,
    kubernetes: c.services.kubernetes,
    serviceProbes: c.services.probes,
    linkTester: c.linkTester,
    grantor: c.member.grants.grantor,
    stopTurns: new StopTurns(),
    frontendFacts: () => frontendFacts(c.sources),
    localFacts: (frontends) => localFacts(c.sources, frontends),
    peer: (id) => c.rpc.operationsOf(id),
    voter: (id) => c.rpc.operationsOf(id),
    expectLargeSpec: () => c.standby.expectLoad(),
    hookFailures: () => c.hooks?.failures(),
    observations: new Observations((report) =>
      c.member.unreached.note(report, () => vipsWithBackends(c)),
    ),
    hostReports: c.hostReports,
    renewCertificate: async () =>
      new Date((await c.credentials.renewal.renew()).notAfterMs).toISOString(),
    readEvents: (request) => c.deps.recorder.readPage(request),
    rebalance: (request) => rebalance(c.lb, request),
    unsupportedDataPath,
    vipProblem: (address) =>
      subnetProblem(address, c.table.links()) ??
      memberAddressProblem(address, c.addresses.locate(c.node.view().state.members)),
    findUsed: (vips) => c.vips.findUsed(vips),
    endpointOf: (member) => c.addresses.endpointOf(member),
  };
  return new Rpc({
    listen: listenAt(config.listen, DEFAULT_GRPC_PORT),
    advertise: config.advertise,
    material: tlsMaterial(c.deps),
    clock,
    random: c.random,
    log,
    membershipOf: (id) => membershipOf(c.node.view().state, id),
    voterNames: () =>
      c.node.view().state.members.flatMap(({ name, joinsAs }) => (joinsAs === 'voter' ? name : [])),
    operations: createControl(ports),
    forwarded: createControl({ ...ports, peer: null }),
    apiServers: (token, onlyPorts) =>
      listApiServers(
        c.node.view(),
        ports.crypto,
        { token, onlyPorts, nowWallMs: clock.wallNow() },
        frontendResolver(c.node.view().state.members, c.addresses.ipOf, c.addresses.otherIpsOf),
        ({ address, port }) => isAvoided(c.lb.backendAt(address, port)),
        ({ address, port }) => c.lb.backendAt(address, port)?.resetting === true,
      ),
    bootstrap: bootstrapService(paths.pki, c.node, () => c.rpc.operations),
    local: { path: paths.socket, peerOf: localPeer, gid: readersGid() },
    tune: (socket) => void lowerTcpDelays(socket),
    onStandby: (socket) => c.standby.accept(socket),
    deliver: (message) => {
      c.monitors.liveness.note(message);
      c.node.receive(message);
      c.standby.received(message);
    },
    onLinkFailure: (id) => reportAgentLost(c, id),
    onUnreachable: (id) => {
      c.monitors.liveness.lost(id);
      c.node.reportUnreachable(id);
    },
    confirmBackers: () => c.node.confirmBackers(),
    onRemovalNotice: (from, notice, backers) => {
      if (notice === 'unknown') c.node.reportUnknown(from, backers);
      else void followRemoval(c, from).catch(c.deps.onFatal);
    },
    onSnapshotResult: (id, ok) => c.node.reportSnapshot(id, ok),
    onTimeAlarm: (id, time, certificate) =>
      c.certificateAlarms.note(id, memberName(c.node.view().state, id), time, certificate),
    onCopy: (id, where) => c.copies.note(memberName(c.node.view().state, id), where),
  });
}

async function followRemoval(c: Components, from: string): Promise<void> {
  const { log, prepareRejoin, onFatal } = c.deps;
  if (!c.node.reportRemoval(from)) return;
  const remedy = 'to rejoin, stop the agent, run `holdfast reset --yes`, and join again';
  log.warn('agent.removed', {
    why: `${memberName(c.node.view().state, from)} reports that this member was removed`,
    remedy,
  });
  const voters = c.node.view().state.members.filter(({ joinsAs }) => joinsAs === 'voter');
  if (await prepareRejoin?.(voters.map(({ address }) => address)))
    onFatal(new Error('this member was removed; it rejoins when the agent starts again'));
}

export function tlsMaterial({ config, pki }: AgentDeps): TlsMaterial {
  return {
    clusterId: config.cluster.id,
    nodeId: config.node.id,
    certificate: pki.certificate,
    key: pki.key,
    caCertificate: pki.ca.certificate,
  };
}

/**
 * The VIPs on which every frontend has at least one backend that is up. With very many backends,
 * listing them would take too long, so the result is then empty.
 */
function vipsWithBackends(c: Components): ReadonlySet<string> {
  const { frontends } = c.node.view().state.spec;
  if (hasManyBackends(frontends.map(({ backends }) => ({ backends: backends.static })))) {
    return new Set();
  }
  const views = c.lb.view();
  const down = views.filter(({ backends }) => !backends.some(({ state }) => state === 'up'));
  return new Set(views.map(({ address }) => address)).difference(
    new Set(down.map(({ address }) => address)),
  );
}
