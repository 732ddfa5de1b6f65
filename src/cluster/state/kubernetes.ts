/**
 * Replicated state of the connection to Kubernetes. This state reaches every member and every
 * snapshot, so it must not contain the token for the Kubernetes API, and holds only its hash.
 */
import { ipFamily } from '../../base/ip.ts';
import { isKubernetesApi } from '../spec/defaults.ts';
import type { SelectedHosts } from '../spec/routing.ts';
import type { FrontendSpec, StaticBackend } from '../spec/spec.ts';

export interface KubernetesSettings {
  /** URL from the kubeconfig; used only if no API server can be reached directly. */
  readonly server: string;
  /** TLS server name for that URL; empty for its host. */
  readonly serverName: string;
  /** PEM; empty for the system's trust store. */
  readonly caCertificate: string;
  readonly loadBalancerClass: string;
  /** Also serves Services that have no class. */
  readonly isDefault: boolean;
  /** Adds discovered API servers as backends. */
  readonly addsBackends: boolean;
  /** Marks the pods on dead nodes as not ready. */
  readonly marksDeadPods?: boolean | undefined;
  /** Lets new connections go to the endpoints of dead nodes. */
  readonly ignoresDeadNodes?: boolean | undefined;
  /**
   * The image of the pods that make `kubectl drain` wait while the cluster needs the Node's voter.
   * Absent unless that feature is on.
   */
  readonly drainHoldImage?: string | undefined;
}

export interface DiscoveredServer {
  readonly address: string;
  readonly port: number;
  /**
   * True if the server is known to run on a host that is not a member. A member's own server is a
   * backend already.
   */
  readonly isExternal: boolean;
}

export interface Discovery {
  readonly apiServers: readonly DiscoveredServer[];
  /** Names of the control-plane nodes that are not members. */
  readonly nonMemberNodes: readonly string[];
  /**
   * BGP peers can choose their hosts by Node labels, in `nodeSelectors`. This list has one entry
   * for each such selector, with the members whose Node it matches.
   */
  readonly peerHosts?: readonly SelectedHosts[];
}

/** The Node that a member was last seen to run on. */
export interface MemberNode {
  readonly id: string;
  readonly node: string;
  readonly state: 'schedulable' | 'cordoned' | 'deleted';
}

export interface KubernetesConnection extends KubernetesSettings, Discovery {
  /** Changes with each `holdfast kubernetes set`, and each `connect` that changes something. */
  readonly id: string;
  /** Hex SHA-256 of the newest token. */
  readonly tokenHash: string;
  /**
   * The Node of each member, so that member repair can replace a voter whose Node is cordoned or
   * deleted. Absent until a member's Node has been seen.
   */
  readonly memberNodes?: readonly MemberNode[];
}

export interface SetKubernetes {
  readonly type: 'set-kubernetes';
  /** Null disconnects and frees all Service VIPs. */
  readonly connection: KubernetesConnection | null;
  /** If not empty, the command applies only while this connection is the current one. */
  readonly expectedId: string;
}

export function nodeStateOf(
  connection: KubernetesConnection | undefined,
  memberId: string,
): MemberNode['state'] | undefined {
  return connection?.memberNodes?.find(({ id }) => id === memberId)?.state;
}

/** Whether the member's Node is cordoned or deleted, so that its host may go at any moment. */
export function isLeaving(connection: KubernetesConnection | undefined, memberId: string): boolean {
  return (nodeStateOf(connection, memberId) ?? 'schedulable') !== 'schedulable';
}

/** Adds the discovered API servers to a frontend that balances across the members' API servers. */
export function withDiscoveredBackends(
  frontend: FrontendSpec,
  connection: KubernetesConnection | undefined,
  memberHosts: () => readonly string[],
): FrontendSpec {
  if (connection?.addsBackends !== true || !isKubernetesApi(frontend)) return frontend;
  // `relay` reaches only members, so any other backend would disable the frontend.
  if (frontend.protocol !== 'tcp' || frontend.dataPath === 'relay') return frontend;
  const { backends, vip } = frontend;
  const known = new Set([vip, ...memberHosts(), ...backends.static.map(({ address }) => address)]);
  const added = connection.apiServers
    .filter(({ port, isExternal }) => isExternal && port === backends.members?.port)
    .filter(({ address }) => !known.has(address) && ipFamily(address) === ipFamily(vip))
    .map(({ address, port }): StaticBackend => {
      return { address, port, weight: 1, draining: false, mode: 'masquerade' };
    });
  return { ...frontend, backends: { ...backends, static: [...backends.static, ...added] } };
}
