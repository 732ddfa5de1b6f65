/** Wires the load balancer to its worker processes and kernel data paths. */

import { availableParallelism } from 'node:os';
import { kernelAnswers } from '../../base/tcp-probe.ts';
import { hostOf } from '../../cluster/assign.ts';
import { isCutOff } from '../../cluster/node/cut-off.ts';
import { memberById } from '../../cluster/state/state.ts';
import { DEFAULT_GRPC_PORT } from '../../config/endpoint.ts';
import { BalancedFrontends } from '../../lb/agent/balanced-frontends.ts';
import { withProbeCredentials } from '../../lb/agent/probe-token.ts';
import { relayedIn, sourceRoutedIn } from '../../lb/agent/relaying.ts';
import { membersHeard, UnreachableMembers } from '../../lb/agent/unreachable-members.ts';
import { LbController } from '../../lb/controller.ts';
import { createTableForwarder } from '../../lb/helper/create.ts';
import { ordersOf } from '../../lb/kernel/orders.ts';
import type { KernelDeps } from '../../lb/kernel/paths.ts';
import { slotsOf } from '../../lb/kernel/slots.ts';
import type { DesiredFrontend } from '../../lb/ports.ts';
import { createHealthCheckHost } from '../../lb/worker/health-check-worker.ts';
import { workerCount } from '../../lb/worker/pool.ts';
import type { Relayed } from '../../linux/fence/host-fence.ts';
import { HostForwarding } from '../../linux/host/ip-forwarding.ts';
import { hasListener } from '../../linux/host/tcp-sockets.ts';
import { createSourceFilter } from '../../linux/nftables/source-filter.ts';
import { TunSelfTest } from '../../linux/packets/self-test.ts';
import { RelayForwarder } from '../../linux/relay/forwarder.ts';
import { createRelaySelfTest } from '../../linux/relay/self-test.ts';
import { entryPath } from '../../process/entries.ts';
import { processHost } from '../../process/process-host.ts';
import { threadHost } from '../../process/thread-host.ts';
import type { NodeId } from '../../raft/types.ts';
import { connectOnce } from '../../vip/agent/reachability.ts';
import { listenAt } from '../start-stop.ts';
import type { Components } from './components.ts';

/**
 * When a data path is self-tested, the result is compared with a direct connection to the backend.
 * This is the timeout of that direct connection.
 */
const DIRECT_CONNECT_MS = 1_000;

export function wireLb(c: Components): LbController {
  const { clock, log } = c.deps;
  const { steering, listeners } = c.guards;
  const entry = entryPath('worker');
  return new LbController({
    clock,
    random: c.random,
    log,
    workers: processHost(entry, { listeners }),
    healthCheckWorker: createHealthCheckHost({
      clock,
      log,
      random: c.random,
      threads: threadHost(entry),
      processes: processHost(entry),
    }),
    workerCount: workerCount(availableParallelism()),
    steering,
    kernel: kernelDeps(c),
    localAddresses: () => {
      const all = c.table.links().flatMap(({ addresses }) => addresses);
      return new Set(all.map(({ address }) => address));
    },
  });
}

export function wireFrontends(c: Components): BalancedFrontends {
  const { clock } = c.deps;
  return new BalancedFrontends({
    clock,
    lb: { set: ({ frontends }) => balance(c, frontends) },
    members: () => c.node.view().state.members,
    ipOf: c.addresses.ipOf,
    otherIpsOf: c.addresses.otherIpsOf,
    placed: () => c.vips.placed(),
    isPlacing: () => c.vips.isPlacing(),
  });
}

export function wireUnreachableMembers(c: Components): UnreachableMembers {
  const { clock, config } = c.deps;
  // Other members are probed at the port on which this agent listens. It does not matter if theirs
  // differs, because a host that is up replies on any port, if only with a reset.
  const { port } = listenAt(config.listen, DEFAULT_GRPC_PORT);
  const isLeader = (): boolean => c.node.view().role === 'leader';
  const hasFrontends = (): boolean => c.node.view().state.spec.frontends.length > 0;
  return new UnreachableMembers({
    clock,
    // A follower is not asked again when it gets its first frontend.
    heard: () =>
      isLeader() && !hasFrontends() ? new Map() : membersHeard(c.node, c.addresses.ipOf),
    probes: () => c.relayed.vips.size > 0 && isLeader(),
    unacknowledgedMs: () => {
      const { promiseMs, heartbeatMs, idleIntervalMs = heartbeatMs } = c.node.timing().timing;
      return promiseMs - idleIntervalMs;
    },
    isCutOff: () => hasFrontends() && isCutOff(c.node),
    answers: (address, withinMs) => kernelAnswers(clock, { address, port }, withinMs),
    onChange: (absent) => c.lb.setAbsent(absent),
    onContact: (contact) => c.lb.setContact({ ...contact, agentPort: port }),
  });
}

/**
 * Tells the load balancer that the connection to a member's agent has failed. Nothing is reported
 * for a member that has been removed from the cluster. Its kernel still serves the connections that
 * are relayed to its backend, so they need no agent.
 */
export function reportAgentLost(c: Components, id: NodeId): void {
  const member = memberById(c.node.view().state, id);
  const address = member === undefined ? null : c.addresses.ipOf(hostOf(member.address));
  if (address !== null) c.lb.agentLost(address);
}

/** The kernel data paths and their self-tests. */
function kernelDeps(c: Components): KernelDeps {
  const { clock, log } = c.deps;
  const { random } = c;
  const { gate } = c.guards;
  const ipForwarding = new HostForwarding();
  const virtualServers = createTableForwarder('ipvs', clock, ipForwarding);
  const relay = new RelayForwarder({
    log,
    slots: slotsOf,
    rules: createTableForwarder('relay', clock, ipForwarding),
    orders: ordersOf,
    cells: 'problem' in gate ? gate : gate.cells,
    carries: (vip) => c.vips.carried().some(({ address }) => address === vip),
  });
  return {
    forwarders: [relay, createTableForwarder('forward', clock, ipForwarding), virtualServers],
    ipForwarding,
    relaySelfTest: createRelaySelfTest({
      clock,
      random,
      relay,
      isAgentDown: (address) =>
        c.rpc.peers().some((peer) => !peer.connected && hostOf(peer.address) === address),
    }),
    nftFault: () => c.nft.fault?.message ?? null,
    handshakes: relay,
    sourceFilter: createSourceFilter(),
    // This agent has applied no frontends yet, so `c.relayed` still lists the VIPs for which the
    // previous agent has left the `relay` data path running in the kernel.
    formerlyRelayed: c.relayed.vips,
    selfTest: new TunSelfTest({
      clock,
      random,
      virtualServers,
      vipLinks: () => c.vips.placed().flatMap((vip) => vip.interface ?? []),
    }),
    listens: ({ address, port }) => hasListener(address, port),
    connects: async ({ address, port }) =>
      (await connectOnce(clock, address, port, DIRECT_CONNECT_MS)) === null,
  };
}

/**
 * Passes the frontends to the load balancer. Before that, it tells the fence which packets of the
 * `relay` data path to let in, so that those packets are not blocked until the load balancer has
 * finished its update.
 */
function balance(c: Components, frontends: readonly DesiredFrontend[]): void {
  const relayed = relayedIn(frontends, c.relayed);
  if (relayed !== c.relayed) admitRelayed(c, relayed);
  const vips = new Set(c.vips.placed().map(({ address }) => address));
  c.localClients.set(vips, sourceRoutedIn(frontends));
  const { spec, members } = c.node.view().state;
  const addresses = members.flatMap(({ address }) => c.addresses.ipOf(hostOf(address)) ?? []);
  c.lb.setMembers(new Set(addresses));
  c.lb.set({
    frontends: withProbeCredentials(frontends, spec, c.services.kubernetes.probeSettings()),
  });
}

export function admitRelayed(c: Components, relayed: Relayed): void {
  const { gate } = c.guards;
  c.relayed = relayed;
  if (!('problem' in gate)) gate.admit(relayed);
}
