/**
 * The API servers of one port, in order of preference: responsive and ready servers first, then by
 * fewest connections.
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
  /** Breaks ties: the least recently used server comes first. */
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
   * The reset functions of the connections to the servers that `verdicts` marks as `resetting`.
   * Empty unless this host can reach a ready server, to which the clients could reconnect.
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

  /** Counts a connection attempt, so that concurrent connections are spread too. */
  use(server: KnownServer): void {
    server.open++;
    server.turn = this.#turns++;
  }
}

function penalty({ failed, ready, draining }: KnownServer): number {
  return (failed ? 4 : 0) + (ready ? 0 : 2) + (draining ? 1 : 0);
}
