/** Holds chatty, idle and bulk connections to stand-in API servers, and never reopens one. */
import { once } from 'node:events';
import { connect, type Socket } from 'node:net';
import { lasting, monotonicMs, patienceMs } from '../clock.ts';
import { serveStation } from './station-child.ts';

export interface OpenRequest {
  readonly address: string;
  readonly port: number;
  /** Of each kind. */
  readonly count: number;
}

const kinds = ['chatty', 'idle', 'bulk'] as const;
const TICK_MS = 50;
/** More than a receive buffer holds, so some of it has come from the server since. */
const PROOF_BYTES = 8_000_000;

class Stream {
  readonly label: string;
  readonly kind: (typeof kinds)[number];
  readonly socket: Socket;
  end: string | null = null;
  /** Lines; for a bulk stream, bytes. */
  #received = 0;
  #sent = 1;
  #awaited = 0;

  constructor(kind: Stream['kind'], { address, port }: OpenRequest) {
    this.kind = kind;
    this.label = `${kind} to ${address} port ${port}`;
    this.socket = connect({ host: address, port, noDelay: true });
    this.socket.write(kind === 'bulk' ? 'flood\n' : 'echo\n');
    this.socket.on('data', (chunk) => {
      this.#received += kind === 'bulk' ? chunk.length : String(chunk).split('\n').length - 1;
      if (kind === 'bulk' && !this.isWaiting) this.socket.pause();
    });
    this.socket.on('error', (error: NodeJS.ErrnoException) => {
      this.end ??= error.code ?? error.message;
    });
    this.socket.on('close', () => {
      this.end ??= 'end';
    });
  }

  get isWaiting(): boolean {
    return this.end === null && this.#received < this.#awaited;
  }

  /** Sends a line, or reads a chunk. */
  step(): void {
    if (this.end !== null) return;
    this.#sent++;
    if (this.kind === 'bulk') this.socket.resume();
    else this.socket.write('?\n');
  }

  requestProof(): void {
    this.step();
    this.#awaited = this.kind === 'bulk' ? this.#received + PROOF_BYTES : this.#sent;
  }
}

const streams: Stream[] = [];

async function open(request: OpenRequest): Promise<null> {
  const added = kinds.flatMap((kind) =>
    Array.from({ length: request.count }, () => new Stream(kind, request)),
  );
  streams.push(...added);
  await Promise.all(added.map(({ socket }) => once(socket, 'data')));
  return null;
}

/** Names the streams that have ended or do not reply. */
async function failures(): Promise<string[]> {
  for (const stream of streams) stream.requestProof();
  const deadline = monotonicMs() + patienceMs;
  while (streams.some((it) => it.isWaiting) && monotonicMs() < deadline) await lasting(TICK_MS);
  return streams
    .filter(({ end, isWaiting }) => end !== null || isWaiting)
    .map(({ label, end }) => `${label}: ${end ?? 'hangs'}`);
}

setInterval(() => {
  for (const stream of streams) if (stream.kind !== 'idle') stream.step();
}, TICK_MS);
serveStation({ open: (request) => open(request as OpenRequest), failures });
