/** One TCP connection or UDP flow of a client, on which it asks server.ts numbered questions. */
import { isIP } from 'node:net';
import { monotonicMs } from '../../harness/clock.ts';
import { bindIn, connectIn } from '../../scenarios/sockets.ts';
import type { Protocol } from './cases.ts';

export interface Target {
  /** The client's. */
  readonly namespace: string;
  readonly protocol: Protocol;
  readonly address: string;
  readonly port: number;
}

/** How long a client waits for an answer before it asks again, as a resolver does. */
export const REPEAT_MS = 1_000;

/**
 * UDP clients take their ports in turn. A random port could be that of an earlier flow, which the
 * holder still remembers.
 */
const FIRST_UDP_PORT = 2_000;
const UDP_PORTS = 30_000;
let udpClients = 0;

export class Conversation {
  /** The server that answered each question, by the question's number, which starts at 1. */
  readonly answers = new Map<number, string>();
  asked = 0;
  /** The first error. It ends a TCP connection, while a UDP flow can go on. */
  error: 'refused' | 'reset' | null = null;
  readonly #protocol: Protocol;
  #askedAt = 0;
  #send: ((number: number) => void) | null = null;
  #close: () => void = () => undefined;

  /** Connects, and asks the first question. */
  constructor(target: Target) {
    this.#protocol = target.protocol;
    if (target.protocol === 'udp') this.#openUdp(target);
    else this.#openTcp(target);
  }

  get hasEnded(): boolean {
    return this.#protocol !== 'udp' && this.error !== null;
  }

  /** The server that answered first. */
  get server(): string | null {
    return this.answers.values().next().value ?? null;
  }

  /**
   * Asks the next question. A TCP client first waits for the last answer, but only for
   * {@link REPEAT_MS}, because a client that sends nothing cannot learn that the VIP has moved.
   */
  ask(): void {
    const now = monotonicMs();
    const isOwed = this.#protocol !== 'udp' && this.answers.size < this.asked;
    if (this.hasEnded || (isOwed && now < this.#askedAt + REPEAT_MS)) return;
    this.#askedAt = now;
    this.#send?.(++this.asked);
  }

  close(): void {
    this.#close();
    this.#close = () => undefined;
    this.#send = null;
  }

  #openUdp({ namespace, address, port }: Target): void {
    const socket = bindIn(namespace, isIP(address), FIRST_UDP_PORT + (udpClients++ % UDP_PORTS));
    socket.on('message', (bytes) => this.#read(String(bytes)));
    socket.on('error', () => this.#fail('refused'));
    // A connected socket takes only replies from the VIP, and reports ICMP errors.
    socket.connect(port, address, () => {
      this.#send = (number) => socket.send(`${number}`);
      this.ask();
    });
    this.#close = () => socket.close();
  }

  #openTcp({ namespace, protocol, address, port }: Target): void {
    const socket = connectIn(namespace, address, port);
    let rest = '';
    socket.on('data', (bytes) => {
      rest = this.#read(`${rest}${bytes}`);
      // The HTTP proxy reports a failed backend with a status of its own.
      if (/^HTTP\/1\.1 [^2]/.test(rest)) this.#fail('refused');
    });
    socket.on('error', ({ code }: NodeJS.ErrnoException) => {
      this.#fail(code === 'ECONNRESET' || code === 'EPIPE' ? 'reset' : 'refused');
    });
    socket.on('end', () => this.#fail('reset'));
    this.#send = (number) => {
      const request = `GET /${number} HTTP/1.1\r\nHost: matrix.test\r\n\r\n`;
      socket.write(protocol === 'http' ? request : `${number}\n`);
    };
    this.#close = () => socket.destroy();
    this.ask();
  }

  /** Takes the complete answers out of `text`. Returns the rest. */
  #read(text: string): string {
    for (const [, server = '', number] of text.matchAll(/<(n\d) (\d+)>/g)) {
      this.answers.set(Number(number), server);
    }
    return text.slice(text.lastIndexOf('>') + 1);
  }

  #fail(error: 'refused' | 'reset'): void {
    this.error ??= error;
  }
}
