/**
 * The API servers of one port, and which of them a new connection tries first: those that answer
 * and are ready before the others, and of these the one with the fewest connections.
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
  /** It did not answer when it was tried last. */
  failed: boolean;
  /** Connections that stand, or are tried. */
  open: number;
  /** Of equal ones, the one that was used longest ago comes first. */
  turn: number;
}

export class ServerPool {
  readonly #random: Prng;
  #servers: readonly KnownServer[] = [];
  #turns = 1;

  constructor(random: Prng) {
    this.#random = random;
  }

  /** Takes the list as it is now; of servers that stay, what is known of them stays too. */
  learn(servers: readonly ApiServer[]): void {
    this.#servers = servers.map(({ address, port, draining, ready }) => {
      const known = this.#servers.find((each) => each.address === address && each.port === port);
      if (known === undefined) {
        // Many hosts learn the same list, and must not all begin with its first server.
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
      (a, b) => reluctance(a) - reluctance(b) || a.open - b.open || a.turn - b.turn,
    );
  }

  /** The connections to servers marked for reset, provided this host reaches a ready one. */
  toReset(verdicts: readonly ApiServer[]): readonly (() => void)[] {
    if (!this.#servers.some(({ ready, failed }) => ready && !failed)) return [];
    const broken = verdicts.filter(({ resetting }) => resetting === true);
    return this.#servers
      .filter(({ address, port }) =>
        broken.some((each) => each.address === address && each.port === port),
      )
      .flatMap(({ established }) => [...established]);
  }

  /** A connection to it is tried: those that begin at the same time spread as well. */
  use(server: KnownServer): void {
    server.open++;
    server.turn = this.#turns++;
  }
}

function reluctance({ failed, ready, draining }: KnownServer): number {
  return (failed ? 4 : 0) + (ready ? 0 : 2) + (draining ? 1 : 0);
}
