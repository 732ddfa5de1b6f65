/**
 * One client of an HTTP proxy, with its backend connection. As on the other data paths, all
 * requests of a client go to the same backend. Another backend is selected only after the previous
 * backend has closed its connection.
 */
import { Agent, type AgentOptions } from 'node:http';
import type { Socket } from 'node:net';
import type { Duplex } from 'node:stream';
import { reset } from './reset.ts';
import type { Upstreams } from './upstreams.ts';

export class HttpClient {
  /** The client's TCP socket, below any TLS. */
  readonly socket: Socket;
  readonly address: string;
  readonly agent: Agent;
  /** The TLS socket on top of {@link socket}, after the handshake. */
  #secured: Socket | null = null;
  readonly #upstreams: Upstreams;
  /** The backend of each upstream socket. */
  readonly #served = new Map<Socket, string>();

  constructor(socket: Socket, address: string, upstreams: Upstreams) {
    this.socket = socket;
    this.address = address;
    this.#upstreams = upstreams;
    this.agent = new PinnedAgent(() => this.connect(false));
    socket.once('close', () => {
      for (const upstream of this.#served.keys()) upstream.destroy();
      this.agent.destroy();
    });
  }

  /** Opens another backend connection, which is closed with the client's. */
  async connect(allowHalfOpen: boolean): Promise<Socket> {
    const { backend, socket } = await this.#upstreams.connect(this.address, allowHalfOpen);
    if (this.socket.destroyed) socket.destroy();
    this.#served.set(socket, backend);
    socket.once('close', () => this.#served.delete(socket));
    return socket;
  }

  isServedBy(backend: string): boolean {
    return [...this.#served.values()].includes(backend);
  }

  /** Transferred so far, in both directions. */
  get bytes(): number {
    const { bytesRead, bytesWritten } = this.#secured ?? this.socket;
    return bytesRead + bytesWritten;
  }

  secure(socket: Socket): void {
    this.#secured = socket;
  }

  reset(): void {
    // Once TLS has taken over the descriptor, only the TLS socket can close it.
    if (this.#secured === null) reset(this.socket);
    else this.#secured.destroy();
  }
}

/** Uses a single connection for all requests, so a client's requests are serialized. */
class PinnedAgent extends Agent {
  readonly #connect: () => Promise<Socket>;

  constructor(connect: () => Promise<Socket>) {
    super({ keepAlive: true, maxSockets: 1 });
    this.#connect = connect;
  }

  override createConnection(
    _options: AgentOptions,
    callback?: (error: Error | null, stream: Duplex) => void,
  ): null {
    const answer = callback as ((error: Error | null, stream?: Duplex) => void) | undefined;
    this.#connect().then(
      (socket) => answer?.(null, socket),
      (error: Error) => answer?.(error),
    );
    return null;
  }
}
