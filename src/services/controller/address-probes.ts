/** Has the agent probe addresses before they are allocated, and keeps the results for a while. */
import type { Clock, Millis } from '../../base/clock.ts';
import type { ProbeResults } from './allocator.ts';
import type { AddressInUse, PoolAddress } from './protocol.ts';

const VALID_MS: Millis = 10_000;
const BATCH_SIZE = 256;
const MAX_BATCHES = 4;
/**
 * Once this many addresses have been found in use, further ones count as free. Some devices, such
 * as an ARP proxy, answer for every address. Without this limit, the search for a free address
 * would then go through the whole of a large pool.
 */
const MAX_IN_USE = 1_024;

export interface AddressProbesDeps {
  readonly clock: Clock;
  /** Resolves with those of the addresses that cannot be used. Never rejects. */
  readonly probe: (addresses: readonly PoolAddress[]) => Promise<readonly AddressInUse[]>;
}

export class AddressProbes {
  readonly #deps: AddressProbesDeps;
  readonly #onChange: () => void;
  /** When each address was last probed. */
  readonly #probed = new Map<string, PoolAddress & { readonly at: Millis }>();
  readonly #inUse = new Map<string, string>();
  readonly #pending = new Set<string>();
  #batches = 0;

  constructor(deps: AddressProbesDeps, onChange: () => void) {
    this.#deps = deps;
    this.#onChange = onChange;
  }

  results(): ProbeResults {
    const since = this.#deps.clock.now() - VALID_MS;
    return {
      inUse: this.#inUse,
      isProbed: (address) => (this.#probed.get(address)?.at ?? since) > since,
    };
  }

  /** @param hasProblem whether a Service may be waiting for an address in use to become free */
  request(wanted: readonly PoolAddress[], hasProblem: boolean): void {
    const since = this.#deps.clock.now() - VALID_MS;
    const due = [...wanted];
    for (const { address, pool, at } of this.#probed.values()) {
      if (at > since || this.#pending.has(address)) continue;
      const isInUse = this.#inUse.has(address);
      if (isInUse && hasProblem) due.push({ address, pool });
      else if (!isInUse || wanted.length === 0) {
        this.#probed.delete(address);
        this.#inUse.delete(address);
      }
    }
    const rest = due.filter(({ address }) => !this.#pending.has(address));
    while (rest.length > 0 && this.#batches < MAX_BATCHES)
      void this.#run(rest.splice(0, BATCH_SIZE));
  }

  async #run(batch: readonly PoolAddress[]): Promise<void> {
    const { clock, probe } = this.#deps;
    this.#batches++;
    for (const { address } of batch) this.#pending.add(address);
    const found = await probe(batch);
    for (const { address, pool } of batch) {
      this.#pending.delete(address);
      this.#inUse.delete(address);
      this.#probed.set(address, { address, pool, at: clock.now() });
    }
    for (const { address, reason } of found) {
      if (this.#inUse.size < MAX_IN_USE) this.#inUse.set(address, reason);
    }
    this.#batches--;
    this.#onChange();
    if (found.length > 0) clock.after(VALID_MS + 1, this.#onChange);
  }
}
