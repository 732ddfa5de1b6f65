/** Wires the Raft member to its VIPs, routes, peers and reports. */

import { LATE_REPLY_MS } from '../../base/silence.ts';
import { programAnswer, tcpAnswer } from '../../base/tcp-probe.ts';
import { DuplicateWatch } from '../../clone-check/duplicate-watch.ts';
import { explainRollback } from '../../clone-check/rollback.ts';
import { defaultHoldDown } from '../../cluster/membership/preferred-host.ts';
import { SelfReporter } from '../../cluster/membership/self-report.ts';
import type { SelfReport } from '../../cluster/operations.ts';
import { type ClusterState, FORMAT_VERSION } from '../../cluster/state/state.ts';
import { storedPasswordPath } from '../../config/bgp-password.ts';
import { version } from '../../config/version.ts';
import { AddressBook } from '../../dns/address-book.ts';
import { StandbyThread } from '../../lease-thread/standby-thread.ts';
import type { ChosenFence } from '../../linux/fence/create-fence.ts';
import { filesNaming } from '../../linux/host/address-files.ts';
import { noteUnmanaged } from '../../linux/host/unmanaged-vips.ts';
import { endUntranslated } from '../../linux/netlink/untranslated.ts';
import { ConflictListeners } from '../../linux/packets/claim-source.ts';
import { createPacketLink } from '../../linux/packets/packet-link.ts';
import { isHostShuttingDown } from '../../linux/process/systemd.ts';
import { whyCiliumIsUnreadable } from '../../linux/responder/cilium-connections.ts';
import { ebpfResponders } from '../../linux/responder/responder.ts';
import { soleRecord } from '../../linux/responder/sole-record.ts';
import { spreadMarker } from '../../linux/responder/spread-marker.ts';
import { openElectionSocket } from '../../linux/sockets/election-socket.ts';
import { OldElection } from '../../migration/agent/old-election.ts';
import { readMigration } from '../../migration/record.ts';
import { createRouting } from '../../routing/agent/create-routing.ts';
import type { Routing } from '../../routing/agent/routing.ts';
import { httpGet } from '../../services/holder/proxy-probes.ts';
import { hasDiverged, noteDiverged, recentVipsFile } from '../../storage/aside.ts';
import { connectOnce, Reachability } from '../../vip/agent/reachability.ts';
import { probeCodec, unsolicitedClaimant } from '../../vip/frames.ts';
import { pacedLink } from '../../vip/paced-link.ts';
import type { AnnounceLink } from '../../vip/ports.ts';
import { ClusterMember } from '../cluster-member.ts';
import type { Components } from './components.ts';
import { tlsMaterial } from './rpc.ts';

export function wireRouting(c: Components): Routing {
  const { clock, log } = c.deps;
  return createRouting({
    clock,
    log,
    table: c.table,
    view: () => c.node.view(),
    ipOf: (host) => c.addresses.ipOf(host),
    passwordFileOf: (version) => storedPasswordPath(c.deps.paths.pki, version),
    isHostShuttingDown,
    onChange: () => c.member.routingChanged(),
  });
}

export function wireLink(c: Components): AnnounceLink {
  const { clock, config } = c.deps;
  const counts = new WeakMap<ClusterState, readonly [ipv4: number, ipv6: number]>();
  const count = ({ spec, services }: ClusterState): readonly [number, number] => {
    const all = [...spec.vips, ...(services?.allocations.values() ?? [])];
    const ipv6 = all.filter(({ address }) => address.includes(':')).length;
    return [all.length - ipv6, ipv6];
  };
  const link = pacedLink({
    clock,
    wire: createPacketLink(clock, probeCodec),
    limit: config.arpRateLimit,
    vipCount(isIpv6) {
      const { state } = c.node.view();
      const known = counts.get(state) ?? count(state);
      counts.set(state, known);
      return known[isIpv6 ? 1 : 0];
    },
  });
  return { ...link, announcements: c.announcements };
}

export function wireMember(c: Components, link: AnnounceLink): ClusterMember {
  const { config, clock, storage, log, paths } = c.deps;
  return new ClusterMember({
    clock,
    storage,
    log,
    config,
    canStop: () => c.rpc.operations.canStop(null),
    fence: c.guards.fence,
    link,
    table: c.routing.table,
    routing: c.routing,
    connectingIds: () =>
      c.rpc.peers().flatMap((it) => (it.connected && it.lastHeardMs === null ? it.id : [])),
    refusingIds: () => c.rpc.peers().flatMap(({ id, isRefused }) => (isRefused ? id : [])),
    gatewayRanks: () => c.gateways.ranks(),
    avoidedIds: () => c.services.kubernetes.deadNodes.avoidedIds(),
    probePort: (address, port) => tcpAnswer(clock, { address, port }, LATE_REPLY_MS),
    probeAgent: (address, port) => programAnswer(clock, { address, port }, LATE_REPLY_MS),
    isBalancing: () => c.lb.isReady(),
    rng: c.random,
    options: {
      selfId: config.node.id,
      isSpeaker: config.role === 'speaker',
      isExcluded: hasDiverged(paths.raft),
      holdDown: { ...defaultHoldDown, holdMs: config.preemptDelaySeconds * 1_000 },
    },
    responders: {
      ...ebpfResponders,
      create: (log, isStaged) => ebpfResponders.create(log, isStaged, config.filterServicePorts),
      marker: spreadMarker(paths.dataDir),
      soleRecord: soleRecord(paths.dataDir),
    },
    ipOf: (host) => c.addresses.ipOf(host),
    httpGet,
    whyCiliumIsUnreadable,
    endUntranslated,
    source: new ConflictListeners(clock, unsolicitedClaimant),
    openClaimSource: () => new ConflictListeners(clock, unsolicitedClaimant),
    unmanaged: { filesNaming, note: (unmanaged) => noteUnmanaged(paths.dataDir, unmanaged) },
    recentFile: config.role === 'voter' ? recentVipsFile(paths.dataDir) : undefined,
    transport: {
      send: (message) => c.rpc.transport.send(c.standby.mark(message)),
      setPeers: (peers) => c.addresses.setPeers(peers),
    },
    balance: (frontends) => c.frontends.set(frontends, c.startedAt === null),
    onLease: () => {
      c.unreachableMembers.check();
      c.services.kubernetes.deadNodes.checkMembers();
    },
    afterTurn: (callback) => void setImmediate(callback),
    // The callback waits for two turns of the event loop. The first turn reads the input that has
    // arrived, and the callback runs in the second.
    yieldToIo: (callback) => void setImmediate(() => setImmediate(callback)),
    onHostChange: () => {
      c.gateways.hostChanged();
      c.addresses.hostChanged();
      c.reporter.check();
      c.frontends.check();
    },
    onExcluded: () => noteDiverged(paths.raft, true),
    onFatal: (error) => {
      const { paths, config, accountDir, onFatal } = c.deps;
      const host = { dataDir: paths.dataDir, name: config.node.name };
      onFatal(explainRollback(error, { ...host, isChartPod: accountDir !== undefined }));
    },
  });
}

export function wireAddressBook(c: Components): AddressBook {
  const { clock, log, paths, config } = c.deps;
  return new AddressBook({
    clock,
    log,
    paths,
    advertise: config.advertise,
    view: () => c.node.view(),
    links: () => c.table.links(),
    onPeers: (peers) => {
      c.rpc.transport.setPeers(peers);
      c.standby.peersChanged();
    },
    onResolved: () => c.frontends.check(),
  });
}

export function wireStandby(c: Components, fence: ChosenFence): StandbyThread {
  const { clock, log } = c.deps;
  return new StandbyThread({
    clock,
    log,
    node: c.node,
    fence: fence.handles,
    material: tlsMaterial(c.deps),
    locate: (members) => c.addresses.locate(members),
  });
}

export function wireOldElection(c: Components): OldElection {
  const { clock, log, paths } = c.deps;
  return new OldElection({
    clock,
    log,
    open: openElectionSocket,
    holding: () => c.vips.vip.holding(),
    read: () => readMigration(paths),
  });
}

export function wireReporter(c: Components): SelfReporter {
  const { config, clock, log } = c.deps;
  return new SelfReporter({
    clock,
    log,
    node: c.node,
    report: (report) => c.rpc.operations.report(report),
    facts: () => ({
      version,
      formatVersion: FORMAT_VERSION,
      address: config.advertise,
      certExpires: new Date(c.credentials.renewal.certificate.notAfterMs).toISOString(),
      ...ownMacs(c),
    }),
  });
}

function ownMacs(c: Components): Pick<SelfReport, 'macs' | 'poolMacs'> {
  const links = c.table.links();
  const forVips = new Set(c.vips.macs(links));
  const ofLinks = forVips.union(new Set(c.member.serviceVips.macs()));
  const ofPorts = links.flatMap(({ mac, portMacs }) => (ofLinks.has(mac ?? '') && portMacs) || []);
  const macs = [...ofLinks.union(new Set(ofPorts))].sort();
  // `poolMacs` lists the MACs that the `relay` data path must not use. A host on which the `nft`
  // program does not work cannot take part in that data path, so it lists all of its MACs there.
  // The other members then relay nothing to it, and treat connections that it opens like those of
  // any outside client.
  if (c.nft.fault !== null) return { macs, poolMacs: macs };
  return { macs, poolMacs: macs.filter((mac) => !forVips.has(mac)) };
}

export function wireReachability(c: Components, link: AnnounceLink): Reachability {
  const { clock, log } = c.deps;
  return new Reachability({
    clock,
    log,
    link,
    node: c.node,
    vips: () => c.vips.exclusive(),
    onLink: () => c.vips.onLink(),
    onHeld: (address) => c.vips.noteHeld(address),
    links: () => c.table.links(),
    connect: (address, port, timeoutMs) => connectOnce(clock, address, port, timeoutMs),
    report: (report) => {
      c.monitors.availability.observed(report);
      return c.rpc.operations.observe(report);
    },
  });
}

export function wireDuplicateWatch(c: Components): DuplicateWatch {
  const { clock } = c.deps;
  return new DuplicateWatch({
    clock,
    node: c.node,
    operationsOf: (id) => c.rpc.operationsOf(id),
    onDuplicate: (error) => c.deps.onFatal(error),
  });
}
