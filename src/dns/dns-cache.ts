/**
 * Resolves a set of names in the background and keeps the last good answer for each.
 *
 * It uses getaddrinfo(3), which honours /etc/hosts and nsswitch.conf. But each call blocks a thread
 * of libuv's pool, and the same pool writes the Raft log. Only one lookup runs at a time, so that a
 * slow DNS server cannot occupy all threads and hold up those writes.
 */
import type { Clock, Millis, Timer } from '../base/clock.ts';
import { describeError, errorCode } from '../base/errors.ts';
import { canonicalIp } from '../base/ip.ts';
import type { Logger } from '../base/log.ts';

/**
 * How often a name is looked up again. This is fixed, because getaddrinfo(3) does not report TTLs.
 */
const REFRESH_MS: Millis = 10_000;
/** The shorter interval for a name that has never resolved. */
const RETRY_MS: Millis = 2_000;
const MAX_ADDRESSES = 64;

export type Answers = ReadonlyMap<string, readonly string[]>;

export interface DnsCacheDeps {
  readonly clock: Clock;
  readonly log: Logger;
  readonly lookup: (name: string) => Promise<readonly string[]>;
  /** Answers saved by an earlier process. */
  readonly saved: Answers;
  readonly onChange: (answers: Answers) => void;
}

interface Entry {
  addresses: readonly string[];
  /** Why the last lookup failed, if it did. */
  error: string | null;
  dueAt: Millis;
}

export async function systemLookup(name: string): Promise<readonly string[]> {
  const { lookup } = await import('node:dns/promises');
  const answers = await lookup(name, { all: true });
  return answers.flatMap(({ address }) => canonicalIp(address) ?? []);
}

export class DnsCache {
  readonly #deps: DnsCacheDeps;
  readonly #entries = new Map<string, Entry>();
  #timer: Timer | null = null;
  #isResolving = false;

  constructor(deps: DnsCacheDeps) {
    this.#deps = deps;
  }

  /** Replaces the set of names to keep resolved. With none, nothing runs. */
  track(names: ReadonlySet<string>): void {
    for (const name of this.#entries.keys()) if (!names.has(name)) this.#entries.delete(name);
    for (const name of names) {
      if (this.#entries.has(name)) continue;
      this.#entries.set(name, { addresses: this.addresses(name), error: null, dueAt: 0 });
    }
    this.#schedule();
  }

  /** The last good answer, sorted; empty if there never was one. Never waits. */
  addresses(name: string): readonly string[] {
    return this.#entries.get(name)?.addresses ?? this.#deps.saved.get(name) ?? [];
  }

  error(name: string): string | null {
    return this.#entries.get(name)?.error ?? null;
  }

  #schedule(): void {
    const { clock } = this.#deps;
    this.#timer?.cancel();
    const [next] = [...this.#entries].sort(([, a], [, b]) => a.dueAt - b.dueAt);
    if (next === undefined || this.#isResolving) return;
    const [name, entry] = next;
    const delayMs = Math.max(0, entry.dueAt - clock.now());
    this.#timer = clock.after(delayMs, () => void this.#refresh(name, entry));
  }

  async #refresh(name: string, entry: Entry): Promise<void> {
    const { clock, log, onChange } = this.#deps;
    const before = entry.addresses.join();
    this.#isResolving = true;
    await this.#resolve(name, entry);
    this.#isResolving = false;
    entry.dueAt = clock.now() + (entry.addresses.length === 0 ? RETRY_MS : REFRESH_MS);
    this.#schedule();
    if (this.#entries.get(name) !== entry || entry.addresses.join() === before) return;
    log.info('dns.resolved', { host: name, answer: entry.addresses.join() });
    onChange(new Map([...this.#entries].map(([each, { addresses }]) => [each, addresses])));
  }

  async #resolve(name: string, entry: Entry): Promise<void> {
    const { log, lookup } = this.#deps;
    try {
      const addresses = new Set(await lookup(name));
      if (addresses.size === 0) throw new Error('no usable address');
      entry.addresses = [...addresses].sort().slice(0, MAX_ADDRESSES);
      if (entry.error !== null) log.info('dns.recovered', { host: name });
      entry.error = null;
    } catch (error) {
      const why = errorCode(error) ?? describeError(error);
      if (entry.error === null) log.warn('dns.failed', { host: name, why });
      entry.error = why;
    }
  }
}
