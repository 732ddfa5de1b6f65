/**
 * Watches the TCP handshakes of real clients on the relay, for faults that no self-test can see,
 * such as a member without a route to some client.
 *
 * When fewer handshakes complete than start, the records of individual clients are searched for a
 * stall: a client whose SYNs one backend leaves unanswered (stalls.ts). An overloaded or dead
 * backend causes stalls too. So the relay is blamed, which is called a verdict here, only if the
 * stall goes on between two successful direct connections to that backend.
 *
 * After a verdict, `auto` tries the relay again only rarely. Only real clients can show that the
 * fault is fixed, and if it is not, each attempt fails some of them.
 */

import { atBeat, type Clock, type Millis, type Timer } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import { inSlices, mapping } from '../../base/slices.ts';
import type { HandshakeDetails, HandshakeSource, Handshakes } from '../ports.ts';
import type { Candidate, Target } from './self-tests.ts';
import { findStalls, type Stall } from './stalls.ts';

export interface HandshakeMonitorDeps {
  readonly clock: Clock;
  readonly log: Logger;
  readonly source: HandshakeSource;
  readonly connects: (target: Target) => Promise<boolean>;
  /** Whether another data path on this host could connect this client to this backend. */
  readonly fallbackHelps: (stall: Stall) => boolean;
  /** The relay has been blamed for a stall, or is no longer blamed. */
  readonly onChange: () => void;
}

export interface Verdict {
  readonly reason: string;
  /**
   * Whether the frontend leaves the relay for another data path. If not, `status` only reports the
   * reason.
   */
  readonly fallsBack: boolean;
}

const POLL_MS: Millis = 2_000;
/**
 * After the counters have shown an incomplete handshake, the details per client are read for this
 * long, which covers the retransmissions of its SYN.
 */
const INSPECT_FOR_MS: Millis = 20_000;
const FIRST_HOLD_MS: Millis = 3_600_000;
const MAX_HOLD_MS: Millis = 24 * FIRST_HOLD_MS;
/**
 * How long a verdict that is only reported (`fallsBack` is false) lasts after the client's newest
 * unanswered SYN. It ends sooner if the client gets an answer.
 */
const WARN_FOR_MS: Millis = 600_000;
const NONE: Handshakes = { started: 0, completed: 0 };

interface Watched {
  candidate: Candidate;
  /** Since when each backend has been eligible, by its address. */
  healthySince: ReadonlyMap<string, Millis>;
  counts: ReadonlyMap<string, Handshakes>;
  inspectUntil: Millis;
  inspectedAt: Millis;
  /** When each backend with a stall first accepted a direct connection. */
  suspects: ReadonlyMap<string, Millis>;
  verdict:
    | (Verdict & { readonly stall: Stall; readonly at: Millis; readonly until: Millis })
    | null;
  holdMs: Millis;
}

export class HandshakeMonitor {
  readonly #deps: HandshakeMonitorDeps;
  #watched: ReadonlyMap<string, Watched> = new Map();
  #timer: Timer | null = null;

  constructor(deps: HandshakeMonitorDeps) {
    this.#deps = deps;
  }

  verdict(frontend: string): Verdict | null {
    return this.#watched.get(frontend)?.verdict ?? null;
  }

  /**
   * A backend's handshake counts as of the last poll; null if the frontend cannot use the relay.
   */
  counts(frontend: string, backendAddress: string): Handshakes | null {
    const watched = this.#watched.get(frontend);
    return watched === undefined ? null : (watched.counts.get(backendAddress) ?? NONE);
  }

  /** Watches exactly these frontends. Changing a frontend's `dataPath` lifts its verdict. */
  consider(candidates: readonly Candidate[]): void {
    const now = this.#deps.clock.now();
    const next = new Map<string, Watched>();
    for (const candidate of candidates) {
      const known = this.#watched.get(candidate.name);
      const isSame = known !== undefined && known.candidate.isChosen === candidate.isChosen;
      const watched = isSame ? known : newWatched(candidate);
      watched.candidate = candidate;
      watched.healthySince = new Map(
        candidate.backends.map(({ address }) => [
          address,
          watched.healthySince.get(address) ?? now,
        ]),
      );
      next.set(candidate.name, watched);
    }
    this.#watched = next;
    this.#schedule();
  }

  stop(): void {
    this.#watched = new Map();
    this.#timer?.cancel();
  }

  #schedule(): void {
    if (this.#watched.size === 0) return;
    this.#timer ??= atBeat(this.#deps.clock, POLL_MS, () => void this.#poll());
  }

  async #poll(): Promise<void> {
    const { clock, log } = this.#deps;
    const now = clock.now();
    const all = [...this.#watched.values()];
    try {
      const counting = mapping(all, (watched) => {
        if (watched.verdict !== null && watched.verdict.until <= now) this.#lift(watched);
        this.#count(watched);
      });
      await inSlices(clock, counting);
      // Only one frontend is inspected per poll, to bound the work: under a SYN flood, a frontend's
      // records of clients have thousands of entries.
      const [due] = all
        .filter((each) => (each.verdict ? !each.verdict.fallsBack : now < each.inspectUntil))
        .sort((a, b) => a.inspectedAt - b.inspectedAt);
      if (due !== undefined) await this.#inspect(due);
    } catch (error) {
      log.debug('lb.not-counted', { reason: describeError(error) });
    }
    this.#timer = null;
    this.#schedule();
  }

  #count(watched: Watched): void {
    const { clock, source } = this.#deps;
    const counts = new Map<string, Handshakes>();
    for (const { member, started, completed } of source.handshakeCounts(endpointOf(watched))) {
      const before = watched.counts.get(member) ?? NONE;
      const isBehind = started - before.started > completed - before.completed;
      if (isBehind) watched.inspectUntil = clock.now() + INSPECT_FOR_MS;
      // `started` also drops when a SYN moves on to another member. So a drop of `started` counts
      // as a reset of the counters only if it reaches 0.
      const isReset = completed < before.completed || started === 0;
      counts.set(member, {
        started: isReset ? started : Math.max(started, before.started),
        completed,
      });
    }
    watched.counts = counts;
  }

  async #inspect(watched: Watched): Promise<void> {
    const { clock, source, connects } = this.#deps;
    const now = clock.now();
    watched.inspectedAt = now;
    const details = source.handshakeDetails(endpointOf(watched));
    const { verdict } = watched;
    if (verdict !== null && isAnswered(verdict.stall, details, now - verdict.at))
      this.#lift(watched);
    const healthyForMs = new Map([...watched.healthySince].map(([key, at]) => [key, now - at]));
    const stalls = findStalls(details, healthyForMs, watched.candidate.isSourceHash).toSorted(
      (a, b) => a.lastAgoMs - b.lastAgoMs,
    );
    const suspects = new Map<string, Millis>();
    for (const backend of watched.candidate.backends) {
      const stall = stalls.find(({ member }) => member === backend.address);
      if (stall === undefined || !(await connects(backend))) continue;
      const since = watched.suspects.get(backend.address) ?? clock.now();
      suspects.set(backend.address, since);
      const at = now - stall.lastAgoMs;
      if (at > since) this.#confirm(watched, backend, stall, at);
    }
    watched.suspects = suspects;
  }

  /** @param at when the newest unanswered SYN arrived */
  #confirm(watched: Watched, backend: Target, stall: Stall, at: Millis): void {
    const { log, fallbackHelps, onChange } = this.#deps;
    const { candidate, verdict } = watched;
    if (this.#watched.get(candidate.name) !== watched || verdict?.fallsBack === true) return;
    const isConfirmed = stall.isUnconfirmed !== true;
    const fallsBack = isConfirmed && candidate.isChosen === true && fallbackHelps(stall);
    const until = at + (fallsBack ? watched.holdMs : WARN_FOR_MS);
    if (verdict !== null && !fallsBack) {
      watched.verdict = { ...verdict, until: Math.max(until, verdict.until) };
      return;
    }
    if (fallsBack) watched.holdMs = Math.min(MAX_HOLD_MS, 2 * watched.holdMs);
    const symptom = isConfirmed ? 'replies from other backends but not' : 'no reply';
    const reason =
      `client ${stall.client} gets ${symptom} from ${backend.name} ` +
      `(on ${backend.name}, check \`ip route get ${stall.client}\`, rp_filter and the firewall)`;
    watched.verdict = { reason, fallsBack, stall, at, until };
    log.warn('lb.handshakes-failing', { frontend: candidate.name, reason, fallsBack });
    onChange();
  }

  #lift(watched: Watched): void {
    watched.verdict = null;
    watched.suspects = new Map();
    this.#deps.log.info('lb.handshake-verdict-lifted', { frontend: watched.candidate.name });
    this.#deps.onChange();
  }
}

function isAnswered(stall: Stall, { answered }: HandshakeDetails, withinMs: Millis): boolean {
  return answered.some(
    ({ client, member, agoMs }) =>
      client === stall.client && member === stall.member && agoMs < withinMs,
  );
}

function endpointOf({ candidate }: Watched): Pick<Target, 'address' | 'port'> {
  return { address: candidate.vip ?? '', port: candidate.path.port };
}

function newWatched(candidate: Candidate): Watched {
  return {
    candidate,
    healthySince: new Map(),
    counts: new Map(),
    inspectUntil: 0,
    inspectedAt: 0,
    suspects: new Map(),
    verdict: null,
    holdMs: FIRST_HOLD_MS,
  };
}
