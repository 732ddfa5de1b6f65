/**
 * Connects the Service controller, the avoidance of dead nodes and the Service probe to a cluster
 * member and to each other. The simulator runs the same class with a network and a Kubernetes of
 * its own.
 */
import type { Millis } from '../base/clock.ts';
import type { Detection } from '../cluster/findings/finding.ts';
import type { Operations } from '../cluster/operations.ts';
import type { ClusterState } from '../cluster/state/state.ts';
import { type UnservedFacts, type UnservedVips, unservedVips } from '../cluster/status/unserved.ts';
import { findAddressesInUse } from '../services/agent/address-check.ts';
import { Kubernetes, type KubernetesDeps } from '../services/agent/kubernetes.ts';
import { ServiceProbes, type ServiceProbesDeps } from '../services/probe/service-probes.ts';
import type { ClusterMember } from './cluster-member.ts';

/**
 * While a VIP is unserved, the cached list is computed again at this interval, even if the
 * replicated state has not changed. The reason why a VIP has no holder also depends on the members'
 * reports, and those are not part of that state.
 */
const REFRESH_MS: Millis = 1_000;

export interface ServiceControlDeps
  extends Omit<KubernetesDeps, 'node' | 'isStopping' | 'unserved' | 'probe' | 'findAnswers'>,
    Pick<ServiceProbesDeps, 'selfId' | 'rng' | 'link' | 'links' | 'openSocket' | 'lacksStrictArp'>,
    Pick<UnservedFacts, 'local' | 'reports'> {
  readonly member: ClusterMember;
  readonly operationsOf: (id: string) => Operations;
}

export class ServiceControl {
  readonly kubernetes: Kubernetes;
  readonly probes: ServiceProbes;
  readonly #deps: ServiceControlDeps;
  #unserved: { state: ClusterState; at: Millis; vips: readonly UnservedVips[] } | null = null;

  constructor(deps: ServiceControlDeps) {
    const { node, grants, serviceVips } = deps.member;
    this.#deps = deps;
    this.kubernetes = new Kubernetes({
      ...deps,
      node,
      isStopping: (id) => grants.grantor.isStopping(id),
      unserved: () => this.#listUnserved(),
      probe: async (addresses) => findAddressesInUse(deps.link, serviceVips.places(), addresses),
      findAnswers: (addresses) => this.probes.findAnswers(addresses),
    });
    this.probes = new ServiceProbes({
      ...deps,
      node,
      grantor: grants.grantor,
      places: () => serviceVips.places(),
      held: () => serviceVips.held(),
      isSilent: (address, id) => serviceVips.spreader()?.isSilent(address, id) === true,
      isGranted: () => serviceVips.isGranted(),
      describe: (name) => this.kubernetes.describe(name),
    });
  }

  start(): void {
    this.kubernetes.start();
    this.probes.start();
  }

  stop(): void {
    this.kubernetes.stop();
    this.probes.stop();
  }

  alarms(): readonly Detection[] {
    const { kubernetes, probes } = this;
    return [...kubernetes.alarms(), ...probes.alarms(), ...kubernetes.deadNodes.alarms()];
  }

  /**
   * Tells the controller which Service VIPs are not served, and why, as `status` finds it. The
   * result is cached, because it is part of the controller's configuration, which is checked for
   * changes after every heartbeat round.
   */
  #listUnserved(): readonly UnservedVips[] {
    const { clock, member, local, reports } = this.#deps;
    const [view, last] = [member.node.view(), this.#unserved];
    if (last?.state === view.state && (last.vips.length === 0 || view.atMs < last.at + REFRESH_MS))
      return last.vips;
    const [problems, alarms] = [member.serviceVips.problems(), member.serviceVips.alarms()];
    // The list is computed as if there were a quorum. A leader whose lease has lapsed for a moment
    // still knows which member each VIP is assigned to, and should not report those VIPs as
    // unserved.
    const vips = unservedVips({
      view: { ...view, quorum: true },
      local,
      problems,
      alarms,
      reports,
    });
    this.#unserved = { state: view.state, at: clock.now(), vips };
    return vips;
  }
}
