/**
 * The leader's side of Holdfast's custom resources in Kubernetes. It commits the pools and BGP
 * peers that they define, and counts each peer's established sessions.
 */
import { type Millis, type Timer, within } from '../../base/clock.ts';
import { OperatingError } from '../../base/errors.ts';
import { sameData } from '../../base/same-data.ts';
import { abridged } from '../../base/words.ts';
import type { ReleasedPool, ReleasePoolRequest } from '../../cluster/kubernetes.ts';
import type { ClusterNode } from '../../cluster/node/node.ts';
import type { Operations } from '../../cluster/operations.ts';
import { resourcesOf } from '../../cluster/spec/ownership.ts';
import { type BgpPeerSpec, gatewayPeers, peersOf } from '../../cluster/spec/routing.ts';
import { planRelease } from '../../cluster/state/release.ts';
import { noServices } from '../../cluster/state/services.ts';
import type { ClusterState } from '../../cluster/state/state.ts';
import type { BgpSession } from '../../cluster/status/document.ts';
import { boundedReply } from '../../cluster/status/speaker-reply.ts';
import type { ResourcesChange, ResourcesView } from '../controller/protocol.ts';
import type { PeerSessions } from '../resources/status.ts';
import { PasswordStore, type PasswordStoreDeps } from './password-store.ts';

const REPLY_WITHIN_MS: Millis = 3_000;
/** Each poll asks every member, so a larger cluster is polled less often. */
const pollMs = (members: number): Millis => 3_000 + 250 * members;

export interface ResourcesDeps extends PasswordStoreDeps {
  readonly node: Pick<ClusterNode, 'view' | 'propose'>;
  readonly operationsOf: (id: string) => Pick<Operations, 'fetchBgpPassword' | 'status'>;
}

export class KubernetesResources {
  readonly passwords: PasswordStore;
  readonly #deps: ResourcesDeps;
  readonly #onChange: () => void;
  #sessions: readonly PeerSessions[] = [];
  /** Set from scheduling a poll until the poll has ended. */
  #timer: Timer | null = null;

  constructor(deps: ResourcesDeps, onChange: () => void) {
    this.#deps = deps;
    this.#onChange = onChange;
    this.passwords = new PasswordStore(deps);
  }

  stop(): void {
    this.#timer?.cancel();
    this.passwords.stop();
  }

  /**
   * The BGP peers and their sessions, for the controller. The members are polled for their sessions
   * only while a controller calls this.
   */
  view(): ResourcesView {
    const { clock, node } = this.#deps;
    const { state } = node.view();
    const peers = state.spec.bgp?.peers ?? [];
    if (peers.some(({ owner }) => owner)) {
      this.#timer ??= clock.after(pollMs(state.members.length), () => void this.#poll());
    } else this.#sessions = [];
    return { peers, sessions: this.#sessions };
  }

  async commit({ pools: listed, peers: wanted, passwords }: ResourcesChange): Promise<void> {
    const { node } = this.#deps;
    const current = resourcesOf(node.view().state.spec);
    // The pool of a deleted AddressPool stays in the cluster's state while Services use it, until
    // an operator releases it. The operator may have done so after the controller made this list.
    // So keep a deleted pool only if the state still has it, or the list would bring it back.
    const pools = listed.filter(
      (it) => !it.deleted || current.pools.some(({ name }) => name === it.name),
    );
    const known = new Map(Object.entries(passwords));
    const peers: BgpPeerSpec[] = [];
    for (const peer of wanted) {
      const { name = '', passwordSecret } = peer;
      const password = known.get(name);
      if (passwordSecret === undefined || password === undefined) peers.push(peer);
      else {
        const before = current.peers.find((each) => each.name === name)?.passwordSecret?.version;
        const version = await this.passwords.store(password, before);
        peers.push({ ...peer, passwordSecret: { ...passwordSecret, version } });
      }
    }
    if (sameData({ pools, peers }, current)) return;
    await node.propose({ type: 'set-resources', pools, peers });
  }

  async release({ name, yes }: ReleasePoolRequest): Promise<ReleasedPool> {
    const { clock, node } = this.#deps;
    const { spec, services: state = noServices } = node.view().state;
    const release = planRelease(state, spec.pools ?? [], name, clock.wallNow());
    const { command, services, reservations } = release;
    if (services.length + reservations.length === 0) {
      throw new OperatingError({
        code: 'bad-request',
        message: `${JSON.stringify(name.slice(0, 253))} names no retained or reserved address`,
        hint:
          'edit or delete the AddressPool with kubectl first; for a pool of the spec, use ' +
          '`pool remove`',
      });
    }
    if (services.length > 0 && !yes) {
      throw new OperatingError({
        code: 'needs-confirmation',
        message: `${abridged(services)} would lose an address; nothing was changed`,
        hint: 'repeat it with --yes to confirm',
      });
    }
    await node.propose(command);
    // The controller would remove the deleted pool too, but not while the API server is down.
    const { pools, peers } = resourcesOf(node.view().state.spec);
    const others = pools.filter((pool) => !(pool.deleted && pool.name === name));
    if (others.length < pools.length)
      await node.propose({ type: 'set-resources', pools: others, peers });
    return { services, reservations };
  }

  async #poll(): Promise<void> {
    const { clock, node, operationsOf } = this.#deps;
    const { state } = node.view();
    const asked = state.members
      .filter(({ joinsAs }) => joinsAs !== 'witness')
      .map(async ({ id, name }) => {
        const status = operationsOf(id).status({ linearizable: false, brief: true });
        const reply = boundedReply(name, await within(clock, REPLY_WITHIN_MS, status));
        return [name, reply?.bgp?.sessions] as const;
      });
    this.#sessions = countSessions(state, new Map(await Promise.all(asked)));
    this.#timer = null;
    this.#onChange();
  }
}

/** @param replies by member name; undefined for a member that did not reply */
function countSessions(
  { spec, kubernetes }: Pick<ClusterState, 'spec' | 'kubernetes'>,
  replies: ReadonlyMap<string, readonly BgpSession[] | undefined>,
): PeerSessions[] {
  const members = [...replies].map(([member, sessions]) => {
    return { member, sessions, peers: peersOf(spec, member, kubernetes?.peerHosts) };
  });
  return resourcesOf(spec).peers.map((peer) => {
    const own = members.filter(({ peers }) => peers.includes(peer));
    const problems = own.flatMap(({ member, sessions, peers }) => {
      if (sessions === undefined) return `${member} is not reachable`;
      const session = sessions.find((each) => isSessionWith(peer, each, peers));
      if (session?.state === 'established') return [];
      return `the session of ${member} is down: ${session?.detail ?? 'it has not started'}`;
    });
    const up = own.length - problems.length;
    return { name: peer.name ?? '', total: own.length, up, problem: problems[0] ?? null };
  });
}

/**
 * Whether the session is the one with this peer. A peer's address may stand for "each host's
 * default gateway". The session then has that gateway's real address, and is matched by AS number
 * and family.
 */
function isSessionWith(
  { address, peerAs }: BgpPeerSpec,
  session: BgpSession,
  all: readonly BgpPeerSpec[],
): boolean {
  const family = gatewayPeers.get(address);
  if (family === undefined) return session.peer === address;
  const isNamed = all.some((other) => other.address === session.peer);
  return !isNamed && session.peerAs === peerAs && session.peer.includes(':') === (family === 6);
}
