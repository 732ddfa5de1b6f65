/**
 * Selects the backend for the next connection. A picker is an immutable value that holds the
 * candidate backends and the position in their rotation; each choice returns the next picker. The
 * rotation is alphabetical, and its position is the name of the last choice. Unlike an index, that
 * name stays meaningful when candidates are added or removed.
 */
import { assert, unreachable } from '../base/assert.ts';
import { hashOf } from '../base/rendezvous.ts';
import type { Scheduler } from './ports.ts';

export interface Candidate {
  /** Unique among the candidates. */
  readonly name: string;
  /** What `source-hash` hashes, which must be the same on every host. Defaults to `name`. */
  readonly hashKey?: string;
  /** Is above 0. Only the schedulers `weighted`, `least-connections` and `source-hash` use it. */
  readonly weight: number;
  /** Candidates that are not preferred are chosen only when no preferred one is left. */
  readonly preferred: boolean;
}

export interface Picker {
  readonly scheduler: Scheduler;
  /** Ordered by name. */
  readonly candidates: readonly Candidate[];
  /** Name of the last choice. */
  readonly last: string;
  /** Each candidate's current credit in the `weighted` scheduler (see `pickWeighted`). */
  readonly owed: ReadonlyMap<string, number>;
}

/** What a choice may depend on besides the picker. */
export interface PickRequest {
  /** Address of the client, without its port; read only by `source-hash`. */
  readonly client: () => string;
  /** Open connections of a candidate; read only by `least-connections`. */
  readonly connections: (name: string) => number;
  /** Names that failed for this connection already. */
  readonly tried: ReadonlySet<string>;
}

export interface Choice {
  readonly name: string;
  /** No other candidate is left to try. */
  readonly final: boolean;
  readonly next: Picker;
}

const NOTHING_OWED: ReadonlyMap<string, number> = new Map();

export function createPicker(scheduler: Scheduler, candidates: readonly Candidate[]): Picker {
  return withCandidates({ scheduler, candidates: [], last: '', owed: NOTHING_OWED }, candidates);
}

/**
 * Returns a picker with these candidates, which continues from the same position in the rotation.
 * With another `scheduler`, it starts afresh.
 */
export function withCandidates(
  picker: Picker,
  candidates: readonly Candidate[],
  scheduler = picker.scheduler,
): Picker {
  if (scheduler !== picker.scheduler) return createPicker(scheduler, candidates);
  const ordered = candidates.toSorted((a, b) => (a.name < b.name ? -1 : 1));
  assert(
    ordered.every((candidate) => candidate.weight > 0),
    'a candidate of weight 0 takes no connection',
  );
  const owed = new Map<string, number>();
  for (const { name } of ordered) {
    const debt = picker.owed.get(name);
    if (debt !== undefined) owed.set(name, debt);
  }
  return { ...picker, candidates: ordered, owed };
}

/** The backend for one connection (or for its next attempt), or null when none is left. */
export function pick(picker: Picker, request: PickRequest): Choice | null {
  const untried = picker.candidates.filter(({ name }) => !request.tried.has(name));
  const preferred = untried.filter((candidate) => candidate.preferred);
  const eligible = preferred.length > 0 ? preferred : untried;
  if (eligible.length === 0) return null;
  const final = untried.length === 1;
  if (picker.scheduler === 'weighted') return { ...pickWeighted(picker, eligible), final };
  const { name } = pickByRule(picker, eligible, request);
  return { name, final, next: { ...picker, last: name } };
}

function pickByRule(
  picker: Picker,
  eligible: readonly Candidate[],
  request: PickRequest,
): Candidate {
  switch (picker.scheduler) {
    case 'round-robin':
    case 'weighted':
      return inRotation(eligible, picker.last);
    case 'least-connections': {
      const load = eligible.map(({ name, weight }) => (request.connections(name) + 1) / weight);
      const least = Math.min(...load);
      const idlest = eligible.filter((_, index) => load[index] === least);
      return inRotation(idlest, picker.last);
    }
    case 'source-hash':
      return highestScore(eligible, request.client());
    default:
      return unreachable(picker.scheduler);
  }
}

/** The first candidate after `last` in the alphabet, else the first of all. */
function inRotation(eligible: readonly Candidate[], last: string): Candidate {
  const next = eligible.find(({ name }) => name > last) ?? eligible[0];
  assert(next !== undefined, 'a choice needs a candidate');
  return next;
}

/**
 * Smooth weighted round-robin, as in nginx: each choice credits every candidate with its weight,
 * then selects the one with the most credit and debits it the total. Weights 5, 1, 1 give a a b a c
 * a a.
 */
function pickWeighted(picker: Picker, eligible: readonly Candidate[]): Omit<Choice, 'final'> {
  const owed = new Map(picker.owed);
  let total = 0;
  let best: string | null = null;
  let most = Number.NEGATIVE_INFINITY;
  for (const { name, weight } of eligible) {
    const debt = (owed.get(name) ?? 0) + weight;
    owed.set(name, debt);
    total += weight;
    if (debt > most) {
      most = debt;
      best = name;
    }
  }
  assert(best !== null, 'a choice needs a candidate');
  owed.set(best, most - total);
  return { name: best, next: { ...picker, last: best, owed } };
}

/**
 * Weighted rendezvous hashing (Thaler and Ravishankar 1998; weights as -w / ln h): every host
 * computes the same choice, and a change of candidates moves only the clients that it must move.
 */
function highestScore(eligible: readonly Candidate[], client: string): Candidate {
  let best: Candidate | null = null;
  let highest = Number.NEGATIVE_INFINITY;
  for (const candidate of eligible) {
    const { name, hashKey = name, weight } = candidate;
    const score = -weight / Math.log(unitHash(`${client}|${hashKey}`));
    if (score > highest) {
      highest = score;
      best = candidate;
    }
  }
  assert(best !== null, 'a choice needs a candidate');
  return best;
}

/** A hash in the open interval (0, 1). */
function unitHash(text: string): number {
  return (hashOf(text) + 0.5) / 2 ** 32;
}
