/**
 * Assembles a node's RPC layer: the TCP port for members and joiners, the local Unix socket, the
 * Raft transport, and the forwarding of requests to the leader. The layer is constructed early, but
 * is started only once the node can answer requests.
 */

import type { Socket } from 'node:net';
import type { TLSSocket } from 'node:tls';
import { plainAddress } from '../base/ip.ts';
import type { ApiServers } from '../cluster/api-servers.ts';
import type { Control } from '../cluster/control.ts';
import type { Operations } from '../cluster/operations.ts';
import type { PeerAddress, Transport } from '../cluster/ports.ts';
import type { TimeAlarm } from '../pki/inspect.ts';
import type { NodeId } from '../raft/types.ts';
import { type HostPort, parseHostPort } from './address.ts';
import { Forwarder } from './admin/leader-forwarder.ts';
import { type LocalPeerOf, type LocalServer, openLocalServer } from './admin/local-server.ts';
import { withLeaderCheck } from './admin/operations.ts';
import { adminService } from './admin/service.ts';
import type { BootstrapService } from './bootstrap/server.ts';
import { DiscoveryServer } from './discovery/discovery-server.ts';
import { JoinServer } from './join/server.ts';
import { type Listener, openListener } from './listener.ts';
import { MemberServers } from './member-servers.ts';
import type { TransportCounters } from './raft/counters.ts';
import { raftService } from './raft/service.ts';
import { type PeerView, RaftTransport, type RaftTransportOptions } from './raft/transport.ts';
import { Refusals } from './refusals.ts';
import { defaultGateLimits, type GateLimits } from './tls/handshake-gate.ts';
import { NodeTls, type TlsMaterial } from './tls/material.ts';
import { isEndorsedByVoter, type Judgement, type PeerIdentity } from './tls/peer-identity.ts';

/**
 * How many source addresses of members' connections are remembered. Handshakes from these addresses
 * get the higher rate limit for members, as do those from the addresses that the members advertise.
 */
const MAX_SEEN_ADDRESSES = 192;

export interface RpcOptions extends Omit<RaftTransportOptions, 'tls' | 'onTimeAlarm'> {
  readonly listen: HostPort;
  readonly material: TlsMaterial;
  readonly voterNames?: () => readonly string[];
  /**
   * This node's own handlers. If one fails with `not-leader`, the request is forwarded to the
   * leader.
   */
  readonly operations: Control;
  /** The handlers for requests that another member has forwarded here; see {@link Forwarder}. */
  readonly forwarded: Control;
  /** Lists the API servers; throws unless the token permits that. */
  readonly apiServers: (token: string, ports?: readonly number[]) => ApiServers;
  readonly bootstrap?: BootstrapService;
  readonly local: {
    readonly path: string;
    readonly peerOf: LocalPeerOf;
    readonly gid: number | null;
  } | null;
  /**
   * Confirms that this node is the leader. Only then is `membershipOf` sure to know every member
   * that has been admitted. Resolves with the leader's backers, which are the leader itself and the
   * members that currently cannot vote for another leader.
   */
  readonly confirmBackers?: () => Promise<readonly NodeId[]>;
  /**
   * A member was accepted because it has the key that the cluster has recorded for it, although its
   * certificate is expired or not yet valid.
   */
  readonly onTimeAlarm: TimeAlarm;
  /**
   * Called when a host reports that it was started from a copy of the disk of member `id`. That
   * host takes no part in the cluster. `where` has its addresses.
   */
  readonly onCopy?: (id: NodeId, where: string) => void;
  /**
   * Takes a connection, before its TLS handshake, from another member's standby thread. That thread
   * sends and answers heartbeats while the main thread is stalled.
   */
  readonly onStandby?: (socket: Socket) => void;
  readonly gate?: GateLimits;
  /** Sets the TCP options of a connection to or from a member. */
  readonly tune?: (socket: Socket) => void;
}

export interface RpcCounters {
  readonly transport: TransportCounters & { readonly invalid: Readonly<Record<string, number>> };
  /** Refused connections by reason. */
  readonly refused: Readonly<Record<string, number>>;
}

export class Rpc {
  /** Sends the node's messages to peers, and disconnects former peers. */
  readonly transport: Transport;
  readonly #options: RpcOptions;
  readonly #tls: NodeTls;
  readonly #refusals: Refusals;
  readonly #raft: RaftTransport;
  readonly #members: MemberServers;
  readonly #forwarder: Forwarder;
  readonly #joins: JoinServer;
  readonly #servers: DiscoveryServer;
  readonly #peers = new Map<NodeId, PeerAddress>();
  readonly #seenAddresses = new Set<string>();
  #listener: Listener | null = null;
  #local: LocalServer | null = null;

  constructor(options: RpcOptions) {
    const { clock, log, random, advertise, onTimeAlarm } = options;
    this.#options = options;
    this.#tls = new NodeTls(options.material, options.tune);
    this.#refusals = new Refusals(clock, log, 'rpc.refused');
    this.#raft = new RaftTransport({ ...options, tls: this.#tls, advertise, random });
    this.#forwarder = new Forwarder({
      local: withLeaderCheck(options.operations),
      forwarded: withLeaderCheck(options.forwarded),
      tls: this.#tls,
      clock,
      peerOf: (id) => this.#peers.get(id) ?? null,
      onTimeAlarm,
    });
    this.#members = new MemberServers(
      (peer) => [
        { definition: raftService, implementation: this.#raft.implementationFor(peer) },
        adminService(this.#forwarder, {
          nodeId: peer.nodeId,
          voterNames: () => this.#options.voterNames?.() ?? [],
          identity: () => {
            const membership = this.#options.membershipOf(peer.nodeId);
            const isMember = membership.kind === 'member' && this.#isAdmitted(peer);
            return isMember ? membership : { role: 'nobody' };
          },
          onCopy: (where) => this.#options.onCopy?.(peer.nodeId, where),
        }),
      ],
      (peer, socket) => this.#raft.acceptPlain(peer, socket),
    );
    this.#joins = new JoinServer({
      admit: (request) => this.operations.admit(request),
      clock,
      refusals: this.#refusals,
    });
    this.#servers = new DiscoveryServer({
      ...options,
      serversFor: options.apiServers,
      refusals: this.#refusals,
    });
    this.transport = {
      send: (message) => this.#raft.send(message),
      setPeers: (peers) => this.#setPeers(peers),
    };
  }

  /** Every operation, answered by this node or by the leader. */
  get operations(): Operations {
    return this.#forwarder.operations;
  }

  /** Pushes the list of API servers to the workers that watch it, if it has changed. */
  notifyWorkers(): void {
    this.#servers.notify();
  }

  /** The operations of one specific member, without forwarding. */
  operationsOf(id: NodeId): Operations {
    return this.#forwarder.operationsOf(id);
  }

  /** The port that is listened on; null before {@link start}. */
  get port(): number | null {
    return this.#listener?.port ?? null;
  }

  /** Opens the port and the local socket; when it rejects, neither is open. */
  async start(): Promise<void> {
    const { listen, clock, membershipOf, local, gate } = this.#options;
    this.#listener = await openListener({
      ...listen,
      tls: this.#tls,
      clock,
      gate: gate ?? defaultGateLimits,
      refusals: this.#refusals,
      membershipOf,
      onMember: (socket, judged) => {
        this.#admitted(judged, socket.remoteAddress);
        if (this.#members.accept(socket, judged.peer)) return;
        this.#refusals.note('too-many-members', { peer: judged.peer.nodeId });
        socket.destroy();
      },
      onJoiner: (socket) => this.#joins.accept(socket),
      onBootstrap: (socket) => void this.#serveBootstrap(socket).catch(() => socket.destroy()),
      onAsker: (socket) => this.#servers.accept(socket),
      onStandby: this.#options.onStandby,
      confirmBackers: this.#options.confirmBackers,
    });
    this.#listener.setMemberAddresses(this.#memberAddresses());
    if (local === null) return;
    try {
      this.#local = await openLocalServer({
        ...local,
        forwarder: this.#forwarder,
        refusals: this.#refusals,
      });
    } catch (error) {
      await this.#listener.close();
      throw error;
    }
  }

  /** Serves with other certificates from the next handshake on. */
  updateCertificates(material: Pick<TlsMaterial, 'certificate' | 'key' | 'caCertificate'>): void {
    this.#tls.update(material);
  }

  peers(): readonly PeerView[] {
    return this.#raft.peers();
  }

  counters(): RpcCounters {
    return { transport: this.#raft.counters(), refused: this.#refusals.totals() };
  }

  /**
   * Sends the pending messages, and then closes everything. The most important such message is the
   * one that gives up the lease, because it lets the next holder take over without waiting.
   */
  async close(): Promise<void> {
    await this.#local?.close();
    await this.#raft.close();
    this.#forwarder.close();
    this.#joins.close();
    this.#servers.close();
    this.#members.close();
    await this.#listener?.close();
  }

  async #serveBootstrap(socket: TLSSocket): Promise<void> {
    const { bootstrap, clock } = this.#options;
    const { serveBootstrap } = await import('./bootstrap/server.ts');
    if (bootstrap === undefined) socket.destroy();
    else await serveBootstrap(socket, bootstrap, clock, this.#refusals);
  }

  #setPeers(peers: readonly PeerAddress[]): void {
    this.#peers.clear();
    for (const peer of peers) this.#peers.set(peer.id, peer);
    this.#raft.setPeers(peers);
    this.#listener?.setMemberAddresses(this.#memberAddresses());
    // Close the connections of former members, but only after the caller has returned. Until then,
    // `membershipOf` may still read the state from before this change of peers, in which they are
    // members.
    this.#options.clock.after(0, () => this.#members.recheck((peer) => this.#isAdmitted(peer)));
  }

  #isAdmitted(peer: PeerIdentity): boolean {
    const membership = this.#options.membershipOf(peer.nodeId);
    if (membership.kind === 'member') return membership.publicKeyHash === peer.publicKeyHash;
    // A removed member may stay connected for as long as Raft still lists it as a peer. That grace
    // period lets the member learn of its removal.
    if (membership.kind === 'removed') return this.#peers.has(peer.nodeId);
    return isEndorsedByVoter(peer, this.#tls.clusterId, this.#options.membershipOf);
  }

  #admitted(judged: Extract<Judgement, { ok: true }>, from: string | undefined): void {
    const { peer, time, certificate } = judged;
    if (time !== 'valid') this.#options.onTimeAlarm(peer.nodeId, time, certificate);
    if (!judged.known || from === undefined || this.#seenAddresses.has(plainAddress(from))) return;
    if (this.#seenAddresses.size >= MAX_SEEN_ADDRESSES) this.#seenAddresses.clear();
    this.#seenAddresses.add(plainAddress(from));
    this.#listener?.setMemberAddresses(this.#memberAddresses());
  }

  *#memberAddresses(): Generator<string> {
    yield* this.#seenAddresses;
    for (const { address } of this.#peers.values()) {
      const at = parseHostPort(address);
      if (at !== null) yield at.host;
    }
  }
}
