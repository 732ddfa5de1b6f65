/**
 * Tracks the API servers of one port, and ranks them for new connections. Servers that respond and
 * are ready come first. Among equals, the one with the fewest connections comes first.
 */
import type { Prng } from '../base/prng.ts';
import type { ApiServer } from '../cluster/api-servers.ts';

export interface KnownServer {
  readonly address: string;
  readonly port: number;
  draining: boolean;
  ready: boolean;
  /** For each established connection, the function that resets it. */
  readonly established: Set<() => void>;
  /** The last attempt to reach it failed. */
  failed: boolean;
  /** Established and pending connections. */
  open: number;
  /**
   * A sequence number of the server's last use. If servers are otherwise equal, the least recently
   * used one comes first.
   */
  turn: number;
}

export class ServerPool {
  readonly #random: Prng;
  #servers: readonly KnownServer[] = [];
  #turns = 1;

  constructor(random: Prng) {
    this.#random = random;
  }

  /** Replaces the list, keeping the state of the servers that remain. */
  learn(servers: readonly ApiServer[]): void {
    this.#servers = servers.map(({ address, port, draining, ready }) => {
      const known = this.#servers.find((each) => each.address === address && each.port === port);
      if (known === undefined) {
        // A new server gets a random `turn`. Many hosts learn the same list, and must not all begin
        // with its first server.
        return {
          address,
          port,
          draining,
          ready,
          established: new Set(),
          failed: false,
          open: 0,
          turn: this.#random(),
        };
      }
      return Object.assign(known, { draining, ready });
    });
  }

  all(): readonly KnownServer[] {
    return this.#servers;
  }

  /** Every server, in the order in which a new connection tries them. */
  candidates(): readonly KnownServer[] {
    return [...this.#servers].sort(
      (a, b) => penalty(a) - penalty(b) || a.open - b.open || a.turn - b.turn,
    );
  }

  /**
   * Returns a reset function for each connection to a server that the members have flagged as
   * `resetting` in `verdicts`, because it has stayed broken. The result is empty unless this host
   * can reach a ready server, since the clients would otherwise have nowhere to reconnect.
   */
  toReset(verdicts: readonly ApiServer[]): readonly (() => void)[] {
    if (!this.#servers.some(({ ready, failed }) => ready && !failed)) return [];
    const broken = verdicts.filter(({ resetting }) => resetting === true);
    return this.#servers
      .filter(({ address, port }) =>
        broken.some((each) => each.address === address && each.port === port),
      )
      .flatMap(({ established }) => [...established]);
  }

  /**
   * Counts a connection to the server as soon as it is attempted. Otherwise connections that begin
   * at the same time would all choose the same server.
   */
  use(server: KnownServer): void {
    server.open++;
    server.turn = this.#turns++;
  }
}

function penalty({ failed, ready, draining }: KnownServer): number {
  return (failed ? 4 : 0) + (ready ? 0 : 2) + (draining ? 1 : 0);
}
