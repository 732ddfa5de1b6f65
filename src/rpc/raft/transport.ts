/**
 * The Raft transport. It sends on the links to the peers, and receives on the streams that they
 * open. Each message is decoded, checked against the sender's certificate and delivered
 * synchronously, so the receiver reads its clock after the message arrived.
 *
 * A node may have to reply to a sender that it does not know: after the node has just joined, or if
 * the leader joined while the node was down. Such a sender is called a guest. Every stream carries
 * its sender's address. While a guest's stream is open, we dial back to that address, and accept
 * only the key that the guest presented.
 */
import type { TLSSocket } from 'node:tls';
import {
  Metadata,
  type ServerReadableStream,
  type sendUnaryData,
  type UntypedServiceImplementation,
} from '@grpc/grpc-js';
import type { Clock, Millis } from '../../base/clock.ts';
import type { Logger } from '../../base/log.ts';
import type { Prng } from '../../base/prng.ts';
import { maySend, type Role } from '../../cluster/permissions.ts';
import type { PeerAddress, Transport } from '../../cluster/ports.ts';
import type { TimeValidity } from '../../pki/inspect.ts';
import type { Message } from '../../raft/message.ts';
import type { NodeId } from '../../raft/types.ts';
import { hasDnsName, parseHostPort, withoutDns } from '../address.ts';
import { failureText } from '../failure-text.ts';
import { MAX_CONTROL_BYTES } from '../limits.ts';
import { Refusals } from '../refusals.ts';
import type { NodeTls } from '../tls/material.ts';
import type { MembershipLookup, PeerIdentity } from '../tls/peer-identity.ts';
import { classOf, decodeMessage } from './codec.ts';
import { type TransportCounters, zeroCounters } from './counters.ts';
import { PeerLink, samePeer } from './peer-link.ts';
import { type MembershipNotice, NotMemberError, servePlain } from './plain-stream.ts';
import { addressKey, emptyAnswer, unfinishedKey } from './service.ts';
import { offerText } from './snapshot-codec.ts';
import { SnapshotInbox } from './snapshot-inbox.ts';

/** How many senders can get replies although they are not known peers. */
const MAX_GUESTS = 16;

export interface RaftTransportOptions {
  readonly tls: NodeTls;
  /** `host:port` at which peers reach this node. */
  readonly advertise: string;
  readonly clock: Clock;
  readonly random: Prng;
  readonly log: Logger;
  /** Looks up a node ID in the current replicated state. */
  readonly membershipOf: MembershipLookup;
  /** Called synchronously for each message. */
  readonly deliver: (message: Message) => void;
  /**
   * Called when a message to this peer was lost. The Raft core should then find out again where the
   * peer's log ends.
   */
  readonly onUnreachable: (id: NodeId) => void;
  /** A stream to this peer broke, or an attempt to open one failed. */
  readonly onLinkFailure?: (id: NodeId) => void;
  /** This peer has refused a connection because this node is not one of its members. */
  readonly onRemovalNotice?: (
    from: NodeId,
    notice: MembershipNotice,
    backers: readonly NodeId[],
  ) => void;
  readonly onSnapshotResult: (id: NodeId, ok: boolean) => void;
  readonly onTimeAlarm: (id: NodeId, time: TimeValidity) => void;
}

/** The state of the link to one peer. */
export interface PeerView {
  readonly id: NodeId;
  readonly address: string;
  readonly connected: boolean;
  /** The peer's host is up, but refuses connections to the agent's port. */
  readonly isRefused: boolean;
  /** Set if a policy of this host forbids connections to the peer. */
  readonly isDenied?: true;
  /** The time since the peer's last message; null if there has been none. */
  readonly lastHeardMs: Millis | null;
}

type InboundStream = ServerReadableStream<Uint8Array, Uint8Array>;

export class RaftTransport implements Transport {
  readonly #options: RaftTransportOptions;
  readonly #counters = zeroCounters();
  readonly #invalid: Refusals;
  readonly #peers = new Map<NodeId, PeerLink>();
  readonly #guests = new Map<NodeId, PeerLink>();
  /** The number of open streams, by sender. */
  readonly #inbound = new Map<NodeId, number>();
  readonly #snapshots: SnapshotInbox;
  #closed = false;

  constructor(options: RaftTransportOptions) {
    this.#options = options;
    this.#snapshots = new SnapshotInbox(options.clock);
    this.#invalid = new Refusals(options.clock, options.log, 'rpc.message-refused');
  }

  send(message: Message): void {
    const link = this.#linkTo(message.to);
    if (link === undefined) this.#counters.droppedMessages[classOf(message.type)] += 1;
    else link.send(message);
  }

  setPeers(peers: readonly PeerAddress[]): void {
    if (this.#closed) return;
    const wanted = new Map(
      peers
        .filter(({ id, address }) => id !== this.#self && parseHostPort(address) !== null)
        .map((peer) => [peer.id, peer]),
    );
    for (const [id, link] of this.#peers) {
      if (samePeer(link.peer, wanted.get(id))) continue;
      this.#peers.delete(id);
      void link.close();
    }
    for (const [id, peer] of wanted) {
      const guest = this.#guests.get(id);
      this.#guests.delete(id);
      const keep = guest !== undefined && samePeer(guest.peer, peer);
      if (guest !== undefined && !keep) void guest.close();
      if (!this.#peers.has(id)) this.#peers.set(id, keep ? guest : this.#link(peer));
    }
  }

  /** The gRPC handlers of the Raft service, for the streams that `peer` opens. */
  implementationFor(peer: PeerIdentity): UntypedServiceImplementation {
    return {
      log: (call: InboundStream, done: sendUnaryData<Uint8Array>) =>
        this.#acceptLog(peer, call, done),
      snapshot: (call: InboundStream, done: sendUnaryData<Uint8Array>) =>
        this.#acceptSnapshot(peer, call, done),
    };
  }

  /** Receives a member's control messages on a connection without gRPC; see plain-stream.ts. */
  acceptPlain(peer: PeerIdentity, socket: TLSSocket): void {
    if (this.#closed) {
      socket.destroy();
      return;
    }
    const role = this.#roleOf(peer);
    servePlain(socket, {
      onGreeting: (address) => {
        this.#registerStream(peer, withoutDns(address, socket.remoteAddress));
        socket.once('close', () => this.#leave(peer.nodeId));
      },
      onMessage: (bytes) => this.#receive('control', peer, role, bytes),
      onTooLong: () => this.#invalid.note('too-long', { peer: peer.nodeId }),
    });
  }

  peers(): readonly PeerView[] {
    const now = this.#options.clock.now();
    return [...this.#peers.values()].map((link) => ({
      id: link.peer.id,
      address: link.peer.address,
      connected: link.connected,
      isRefused: link.isRefused,
      ...(link.isDenied && { isDenied: true }),
      lastHeardMs: link.lastHeard === null ? null : now - link.lastHeard,
    }));
  }

  counters(): TransportCounters & { readonly invalid: Readonly<Record<string, number>> } {
    return { ...structuredClone(this.#counters), invalid: this.#invalid.totals() };
  }

  /** Closes every stream, waiting up to 200 ms for sent messages to be delivered. */
  async close(): Promise<void> {
    this.#closed = true;
    this.#snapshots.close();
    const links = [...this.#peers.values(), ...this.#guests.values()];
    this.#peers.clear();
    this.#guests.clear();
    await Promise.all(links.map((link) => link.close()));
  }

  get #self(): NodeId {
    return this.#options.tls.nodeId;
  }

  #linkTo(id: NodeId): PeerLink | undefined {
    return this.#peers.get(id) ?? this.#guests.get(id);
  }

  #link(peer: PeerAddress): PeerLink {
    const { tls, advertise, clock, random, log } = this.#options;
    const failures = new Refusals(clock, log, 'rpc.peer-unreachable');
    const at = { peer: peer.id, address: peer.address };
    return new PeerLink({
      peer,
      advertise,
      tls,
      clock,
      random,
      counters: this.#counters,
      onUnreachable: () => this.#options.onUnreachable(peer.id),
      onSnapshotResult: (ok) => this.#options.onSnapshotResult(peer.id, ok),
      onFailure: (error) => {
        failures.note('failed', { ...at, why: failureText(error.message) });
        this.#options.onLinkFailure?.(peer.id);
        if (error instanceof NotMemberError)
          this.#options.onRemovalNotice?.(peer.id, error.notice, error.backers);
      },
      onConnected: () => log.info('rpc.peer-connected', at),
      onTimeAlarm: this.#options.onTimeAlarm,
    });
  }

  #acceptLog(peer: PeerIdentity, call: InboundStream, done: sendUnaryData<Uint8Array>): void {
    this.#begin(peer, call, done);
    const role = this.#roleOf(peer);
    call.on('data', (bytes: Uint8Array) => this.#receive('log', peer, role, bytes));
    call.on('end', () => done(null, emptyAnswer));
  }

  /**
   * Returns the sender's role. With it, we can refuse log entries and snapshots from a sender that
   * may not send them, without the work of decoding them. This is only an early filter: every
   * message that is delivered is checked again.
   */
  #roleOf({ nodeId }: PeerIdentity): Role {
    const membership = this.#options.membershipOf(nodeId);
    return membership.kind === 'member' ? membership.role : 'guest';
  }

  #receive(kind: 'control' | 'log', peer: PeerIdentity, role: Role, bytes: Uint8Array): void {
    if (kind === 'log' && !maySend(role, 'append')) {
      this.#invalid.note('not-permitted', { peer: peer.nodeId });
      return;
    }
    const maxBytes = kind === 'control' ? MAX_CONTROL_BYTES : Number.POSITIVE_INFINITY;
    const route = { from: peer.nodeId, to: this.#self };
    const message = bytes.length > maxBytes ? { invalid: 'too-long' } : decodeMessage(bytes, route);
    if ('invalid' in message) {
      this.#invalid.note(message.invalid, { peer: peer.nodeId });
    } else if (classOf(message.type) !== kind) {
      this.#invalid.note('wrong-stream', { peer: peer.nodeId });
    } else {
      this.#deliver(message);
    }
  }

  #acceptSnapshot(peer: PeerIdentity, call: InboundStream, done: sendUnaryData<Uint8Array>): void {
    const { nodeId } = peer;
    if (!maySend(this.#roleOf(peer), 'snapshot')) {
      this.#invalid.note('not-permitted', { peer: nodeId });
      done({ details: 'not permitted' }, null);
      return;
    }
    const assembler = this.#snapshots.begin({ from: nodeId, to: this.#self }, () =>
      call.destroy(new Error('replaced by a newer stream')),
    );
    const offer = assembler.unfinished;
    let whole: Message | null = null;
    call.once('close', () => this.#snapshots.ended(nodeId, assembler, whole !== null));
    this.#begin(peer, call, done, offer === null ? null : offerText(offer));
    call.on('data', (bytes: Uint8Array) => {
      this.#counters.receivedSnapshotBytes += bytes.length;
      const result = whole === null ? assembler.add(bytes) : { invalid: 'too-long' };
      if (result === null) return;
      if ('invalid' in result) {
        this.#snapshots.ended(nodeId, assembler, true);
        this.#invalid.note(result.invalid, { peer: nodeId });
        call.destroy(new Error(result.invalid));
        return;
      }
      whole = result;
    });
    call.on('end', () => {
      if (whole !== null) this.#deliver(whole);
      done(whole === null ? { details: 'incomplete' } : null, emptyAnswer);
    });
  }

  /**
   * Accepts an inbound gRPC stream.
   *
   * @param offer tells the sender of a snapshot how much of it has arrived in an earlier transfer
   */
  #begin(
    peer: PeerIdentity,
    call: InboundStream,
    done: sendUnaryData<Uint8Array>,
    offer: string | null = null,
  ): void {
    call.on('error', () => done({ details: 'aborted' }, null));
    if (this.#closed) {
      call.destroy(new Error('stopping'));
      return;
    }
    const [address] = call.metadata.get(addressKey);
    this.#registerStream(peer, String(address ?? ''));
    call.once('close', () => this.#leave(peer.nodeId));
    // The headers notify the peer that the stream was accepted.
    const headers = new Metadata();
    if (offer !== null) headers.set(unfinishedKey, offer);
    call.sendMetadata(headers);
  }

  /** Registers a stream from `peer`, until {@link RaftTransport.#leave}. */
  #registerStream(peer: PeerIdentity, address: string): void {
    this.#ensureReplyLink(peer, address);
    this.#linkTo(peer.nodeId)?.called();
    this.#inbound.set(peer.nodeId, (this.#inbound.get(peer.nodeId) ?? 0) + 1);
  }

  /** Makes sure that there is a link on which to answer `peer`, even if it is not a known peer. */
  #ensureReplyLink(peer: PeerIdentity, address: string): void {
    const id = peer.nodeId;
    if (id === this.#self || this.#peers.has(id) || parseHostPort(address) === null) return;
    const guest = { id, address, publicKeyHash: peer.publicKeyHash };
    const link = this.#guests.get(id);
    if (samePeer(link?.peer, guest)) return;
    // The guest's stream names it by a DNS name, but the existing link already has the IP address
    // that came from its control stream. Keep that link, because a DNS name would cost a lookup on
    // every dial.
    if (link !== undefined && hasDnsName(address)) return;
    void link?.close();
    this.#guests.delete(id);
    if (this.#guests.size >= MAX_GUESTS) return;
    this.#guests.set(id, this.#link(guest));
  }

  #leave(id: NodeId): void {
    const left = (this.#inbound.get(id) ?? 1) - 1;
    if (left > 0) {
      this.#inbound.set(id, left);
      return;
    }
    this.#inbound.delete(id);
    void this.#guests.get(id)?.close();
    this.#guests.delete(id);
  }

  #deliver(message: Message): void {
    if (this.#closed) return;
    this.#linkTo(message.from)?.heard();
    this.#options.deliver(message);
  }
}
