/**
 * Inbound member connections. Each member gets its own gRPC server, so a handler always knows its
 * caller, and closing the server ends a removed member's connections.
 */
import type { TLSSocket } from 'node:tls';
import {
  type ConnectionInjector,
  Server,
  ServerCredentials,
  type ServiceDefinition,
  type UntypedServiceImplementation,
} from '@grpc/grpc-js';
import { MAX_MESSAGE_BYTES } from './limits.ts';
import { plainProtocol } from './raft/plain-stream.ts';
import type { PeerIdentity } from './tls/peer-identity.ts';

/**
 * How many connections one member may have to this node. A member needs three Raft streams and a
 * few admin connections. After a restart, its old connections also count until TCP keepalive finds
 * them dead. Above the limit, the oldest connection is closed.
 */
const MAX_CONNECTIONS = 24;

/**
 * The limit on gRPC servers. One is needed for each member, and one for each node that has a
 * certificate from our CA but is not yet listed in our copy of the cluster's state.
 */
const MAX_SERVERS = 192;

const serverOptions = {
  'grpc.max_receive_message_length': MAX_MESSAGE_BYTES,
  'grpc.max_concurrent_streams': 64,
  'grpc.enable_channelz': 0,
  'grpc-node.flow_control_window': 1024 * 1024,
} as const;

export interface OfferedService {
  readonly definition: ServiceDefinition;
  readonly implementation: UntypedServiceImplementation;
}

interface MemberServer {
  readonly peer: PeerIdentity;
  readonly server: Server;
  readonly injector: ConnectionInjector;
  readonly sockets: Set<TLSSocket>;
}

export class MemberServers {
  readonly #offer: (peer: PeerIdentity) => readonly OfferedService[];
  readonly #takePlain: (peer: PeerIdentity, socket: TLSSocket) => void;
  readonly #servers = new Map<string, MemberServer>();

  /** @param takePlain gets the connections that do not use gRPC. */
  constructor(
    offer: (peer: PeerIdentity) => readonly OfferedService[],
    takePlain: (peer: PeerIdentity, socket: TLSSocket) => void,
  ) {
    this.#offer = offer;
    this.#takePlain = takePlain;
  }

  /** Serves `peer` on an established TLS connection; false if the limit is reached. */
  accept(socket: TLSSocket, peer: PeerIdentity): boolean {
    const member = this.#serverFor(peer);
    if (member === null) return false;
    member.sockets.add(socket);
    socket.once('close', () => member.sockets.delete(socket));
    if (member.sockets.size > MAX_CONNECTIONS) {
      const [oldest] = member.sockets;
      oldest?.destroy();
    }
    if (socket.alpnProtocol === plainProtocol) this.#takePlain(peer, socket);
    else member.injector.injectConnection(socket);
    return true;
  }

  /** Closes the connections of peers that are no longer authorized. */
  recheck(isAdmitted: (peer: PeerIdentity) => boolean): void {
    for (const member of this.#servers.values()) {
      if (!isAdmitted(member.peer)) this.#end(member);
    }
  }

  close(): void {
    for (const member of this.#servers.values()) this.#end(member);
  }

  #serverFor(peer: PeerIdentity): MemberServer | null {
    const known = this.#servers.get(peer.nodeId);
    if (known?.peer.publicKeyHash === peer.publicKeyHash) return known;
    if (known !== undefined) this.#end(known);
    if (this.#servers.size >= MAX_SERVERS) this.#forgetIdle();
    if (this.#servers.size >= MAX_SERVERS) return null;
    const server = new Server(serverOptions);
    for (const { definition, implementation } of this.#offer(peer)) {
      server.addService(definition, implementation);
    }
    const injector = server.createConnectionInjector(ServerCredentials.createInsecure());
    const member = { peer, server, injector, sockets: new Set<TLSSocket>() };
    this.#servers.set(peer.nodeId, member);
    return member;
  }

  #forgetIdle(): void {
    for (const member of this.#servers.values()) if (member.sockets.size === 0) this.#end(member);
  }

  #end(member: MemberServer): void {
    this.#servers.delete(member.peer.nodeId);
    for (const socket of member.sockets) socket.destroy();
    member.server.forceShutdown();
  }
}
