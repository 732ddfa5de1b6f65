/**
 * The interfaces (ports) through which a node reaches the outside: the durable log, the transport,
 * the code that holds the VIP, and cryptography.
 */
import type { Message } from '../raft/message.ts';
import type { Entry, HardState, LeaseView, LogReader, NodeId, Snapshot } from '../raft/types.ts';

/** The writes of one output (Ready) of the Raft core, which are stored atomically. */
export interface LogBatch {
  readonly hard?: HardState;
  /** Replaces everything from `entries[0].index` on. */
  readonly entries: readonly Entry[];
  /** Received from the leader: replaces the whole log up to its index. */
  readonly snapshot?: Snapshot;
}

/** The durable log. Reads come from memory, and each write is one atomic batch. */
export interface LogStorage extends LogReader {
  /**
   * Resolves when the batch is written, and also synced if `sync` is set. Calls resolve in the
   * order in which they were made. Reads see the batch at once. On a full disk, the write waits for
   * free space. A rejection is fatal, because a failed fsync cannot be retried.
   */
  append(batch: LogBatch, sync: boolean): Promise<void>;
  /** Durably replaces the log up to `snapshot.meta.index` with the snapshot. */
  compact(snapshot: Snapshot): Promise<void>;
  /** Why a write would fail or wait, as last seen; null if there is no reason. */
  writeProblem(): string | null;
  /**
   * Updates `writeProblem` with a test write. A storage whose `writeProblem` is always up to date
   * omits this method.
   */
  probe?(): Promise<void>;
  close(): Promise<void>;
}

/**
 * Sends Raft's messages, any of which may be lost. Messages keep their order only if they go to the
 * same peer and belong to the same class, such as heartbeats or appends.
 */
export interface Transport {
  /** Never blocks and never throws; what cannot be sent is dropped. */
  send(message: Message): void;
  /** Replaces the set of permitted peers. */
  setPeers(peers: readonly PeerAddress[]): void;
}

export interface PeerAddress {
  readonly id: NodeId;
  /** `host:port` of the peer's gRPC listener. */
  readonly address: string;
  /** Lower-case hex SHA-256 of the peer's public key (SubjectPublicKeyInfo). */
  readonly publicKeyHash: string;
}

/**
 * Adds or removes the VIP in the kernel as the lease requires. The node calls it synchronously for
 * each output of the Raft core, before it sends that output's messages. The rules are those of
 * docs/design/lease.md.
 *
 * When `update` returns, the VIP must be gone if the lease was lost (rule R9) or `wantsRelease` is
 * set (rule R8), because the node then tells the other members that the VIP is free. If `update`
 * cannot remove the VIP, it throws, which ends the process.
 *
 * During the call, the node's `view()` already shows the lease that is passed. The deadline in the
 * view may be later, if the thread that renews the lease while the agent is busy has extended it
 * (rule R15).
 */
export interface LeaseSink {
  update(lease: LeaseView): void;
}

/** The primitives that tokens and identities need. */
export interface Crypto {
  /** Lower-case hex. */
  sha256Hex(text: string): string;
  /** Cryptographically secure random bytes, in lower-case hex. */
  randomHex(bytes: number): string;
  /** Compares in constant time. */
  timingSafeEqual(left: string, right: string): boolean;
}

export interface SignRequest {
  /** PEM certificate request, signed with the key that it names. */
  readonly csr: string;
  readonly clusterId: string;
  readonly nodeId: NodeId;
  readonly name: string;
  /**
   * Set if the certificate is for a joining host. The signing member then also vouches that this
   * key was admitted with this role.
   */
  readonly admits?: {
    readonly publicKeyHash: string;
    readonly joinsAs: 'voter' | 'witness' | 'speaker';
  };
}

/** The cluster's CA. An invalid request is rejected with `bad-request`. */
export interface CertificateSigner {
  /** PEM. */
  readonly caCertificate: string;
  /** `sha256:` and the hex SHA-256 of the CA's public key, which joiners pin. */
  readonly caHash: string;
  /** PEM; null where this node cannot sign. */
  readonly caKey: string | null;
  /** Throws if the wall clock is evidently wrong. */
  checkClock?(): void;
  /** PEM of a node certificate. */
  sign(request: SignRequest): Promise<string>;
  /** Lower-case hex SHA-256 of the request's public key, after verifying its signature. */
  publicKeyHashOf(csr: string): Promise<string>;
}
