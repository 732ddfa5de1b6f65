/** What the handlers of a node's operations depend on. */
import type { Clock } from '../../base/clock.ts';
import type { NodeId } from '../../raft/types.ts';
import type { HostReports } from '../findings/host-reports.ts';
import type { Grantor } from '../grants/grantor.ts';
import type { StopTurns } from '../grants/stop-turns.ts';
import type { KubernetesOperations } from '../kubernetes.ts';
import type { LinkTestOperations } from '../link-test.ts';
import type { ClusterNode } from '../node/node.ts';
import type {
  Carried,
  EventsPage,
  EventsRequest,
  Operations,
  RebalanceRequest,
} from '../operations.ts';
import type { CertificateSigner, Crypto } from '../ports.ts';
import type { ServiceProbeOperations } from '../service-probes.ts';
import type { ParseOptions } from '../spec/contradictions.ts';
import type { VipSpec } from '../spec/spec.ts';
import type { LocalFacts } from '../status/local-facts.ts';
import type { Observations } from '../status/observations.ts';

export interface ControlPorts extends ParseOptions {
  /** Resolves when the cluster is ready to work on a large spec without delaying the lease. */
  readonly expectLargeSpec?: () => Promise<void>;
  /** Probes new VIPs by ARP or NDP, and resolves with those for which a non-member replies. */
  readonly findUsed?: (
    vips: readonly VipSpec[],
  ) => Promise<readonly { readonly address: string; readonly mac: string }[]>;
  readonly node: ClusterNode;
  readonly clock: Clock;
  readonly crypto: Crypto;
  readonly signer: CertificateSigner;
  /**
   * Collects the state of the frontends, which is the slow part of `localFacts`. It is called
   * first, so that the other facts are not stale by the time it ends.
   */
  readonly frontendFacts?: () => Promise<LocalFacts['frontends']>;
  readonly localFacts: (frontends?: LocalFacts['frontends']) => LocalFacts;
  /** Returns undefined on a host without hooks. */
  readonly hookFailures?: () => readonly string[] | undefined;
  /**
   * Returns a client for another member. Null if this instance must forward nothing, because it
   * handles requests that were already forwarded. Two followers that each take the other for the
   * leader would otherwise pass a request back and forth until the caller times out.
   */
  readonly peer: ((id: NodeId) => Operations) | null;
  /**
   * Returns a client with which the leader asks a voter, possibly itself, whether it can still
   * vote. If this is absent, the leader judges the voters only by their replies to heartbeats.
   */
  readonly voter?: (id: NodeId) => Pick<Operations, 'checkVoter'>;
  /**
   * The address at which a member can be reached now. After `holdfast member renumber`, the
   * replicated state may still have the member's old address, which may by now belong to another
   * member.
   */
  readonly endpointOf?: (member: { readonly id: string; readonly address: string }) => string;
  /**
   * `observations` has the members' reports on whether they reach the VIPs, and `hostReports` has
   * their findings. A node has several `Control` instances, which all share these two objects.
   */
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
  readonly grantor?: Pick<Grantor, 'hosts' | 'isStopping' | 'planned' | 'reasons'>;
}
