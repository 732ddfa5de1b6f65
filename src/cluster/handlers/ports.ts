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
import type { LocalFacts } from '../status/local-facts.ts';
import type { Observations } from '../status/observations.ts';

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
  /** A voter, which may be this node. Without it, only heartbeat acks count. */
  readonly voter?: (id: NodeId) => Pick<Operations, 'checkVoter'>;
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
  readonly grantor?: Pick<Grantor, 'hosts' | 'isStopping' | 'planned' | 'reasons'>;
}
