/** Stop turns, alone and in a model of a rolling update that uses the real placement. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { defined } from '../../../src/base/assert.ts';
import { intBetween, type Prng, prng } from '../../../src/base/prng.ts';
import { allVips, type Host, responderFailed } from '../../../src/cluster/grants/host.ts';
import { place } from '../../../src/cluster/grants/placement.ts';
import { RESTARTS_WITHIN_MS, StopTurns, TURN_MS } from '../../../src/cluster/grants/stop-turns.ts';
import type { Verdict } from '../../../src/cluster/operations.ts';
import { recentOwners } from '../../../src/cluster/state/former-owners.ts';
import {
  noServices,
  type ServiceState,
  withPlacement,
} from '../../../src/cluster/state/services.ts';
import type { Member } from '../../../src/cluster/state/state.ts';

const ready: Host = { stability: 'recent', refuses: new Set(), fault: null, unserved: new Set() };
const VOTERS = 3;
const TICK_MS = 500;

/** n0 to n2 are voters. */
class Model {
  readonly members: readonly Member[];
  readonly hosts: Map<string, Host>;
  readonly #turns = new StopTurns();
  readonly #stoppedIds = new Set<string>();
  readonly lostIds = new Set<string>();
  /** They acknowledge heartbeats, but request no grant. */
  readonly stuckIds = new Set<string>();
  services: ServiceState;
  nowMs = 0;
  #index = 0;

  constructor(size: number, vips: number, localMembers: readonly string[] | null = null) {
    this.members = Array.from({ length: size }, (_, at) => {
      const role = at < VOTERS ? 'voter' : 'speaker';
      return { id: `n${at}`, name: `n${at}`, role, joinsAs: role, draining: false } as Member;
    });
    this.hosts = new Map(this.members.map(({ id }) => [id, ready]));
    const allocations = Array.from({ length: vips }, (_, at) => {
      const address = `fd00::${at + 1}`;
      return { address, pool: 'main', services: [], sharingKey: '', localMembers };
    });
    const byAddress = new Map(allocations.map((it) => [it.address, it]));
    this.services = { ...noServices, allocations: byAddress };
    this.#place();
  }

  request(id: string): Verdict {
    const { members, hosts, nowMs } = this;
    const isSilent = (it: string): boolean => !hosts.has(it) && !this.stuckIds.has(it);
    const unreachableIds = new Set(members.map((it) => it.id).filter(isSilent));
    const isStopping = (it: string): boolean => this.#stoppedIds.has(it);
    const voters = members.slice(0, VOTERS).map(({ id, name }) => {
      const absence = isSilent(id) ? `${name} does not answer` : null;
      return { id, name, absence, isExcused: false, canHold: true };
    });
    const isLost = (it: string): boolean => this.lostIds.has(it);
    const facts = {
      state: this,
      voters,
      isLost,
      hosts,
      unreachableIds,
      isStopping,
      nowMs,
      nowWallMs: nowMs,
    };
    return this.#turns.request(defined(members[Number(id.slice(1))], id), facts);
  }

  stop(id: string): void {
    this.#stoppedIds.add(id);
    this.hosts.set(id, { ...ready, refuses: new Set([allVips]) });
    this.#place();
    this.hosts.delete(id);
  }

  start(id: string): void {
    this.#stoppedIds.delete(id);
    this.hosts.set(id, ready);
  }

  /** With three or more hosts, the restart of one in the middle resets connections. */
  longestRing(): number {
    const sizes = [...this.services.assignments].map(
      ([vip, { owner }]) => new Set([owner, ...recentOwners(this.services, vip, this.nowMs)]).size,
    );
    return Math.max(...sizes);
  }

  #place(): void {
    const ids = new Set(this.members.map(({ id }) => id));
    for (;;) {
      const steps = place(this.services, this.hosts, () => true, this.nowMs);
      if (steps.revoke.length + steps.assign.length === 0) return;
      const planned = { addresses: steps.revoke, nowWallMs: this.nowMs };
      const command = { type: 'place-vips', ...steps, grantMs: null, planned } as const;
      this.services = withPlacement(this.services, command, ++this.#index, ids);
    }
  }
}

/**
 * Replaces one voter and a quarter of the speakers at a time. An agent stops 1.5 s after it gets
 * its turn and is down for 5 to 12 s. Its pod is available 13 s later. All times are simulated.
 */
function rollOut(
  model: Model,
  random: Prng,
  takesTurns: boolean,
): { readonly tookMs: number; readonly longestWaitMs: number } {
  const startedAt = model.nowMs;
  let longestWaitMs = 0;
  function* pause(ms: number): Generator<void> {
    for (const end = model.nowMs + ms; model.nowMs < end; ) yield;
  }
  function* replace(queue: string[]): Generator<void> {
    while (queue.length > 0) {
      const [id = ''] = queue.splice(intBetween(random, 0, queue.length - 1), 1);
      const askedAt = model.nowMs;
      while (takesTurns && !model.request(id).ok) yield;
      longestWaitMs = Math.max(longestWaitMs, model.nowMs - askedAt);
      yield* pause(1_500);
      model.stop(id);
      yield* pause(intBetween(random, 5_000, 12_000));
      model.start(id);
      yield* pause(13_000);
    }
  }
  const queue = model.members.map(({ id }) => id);
  let slots = [replace(queue.splice(0, VOTERS))];
  while (slots.length <= Math.ceil(queue.length / 4)) slots.push(replace(queue));
  for (; slots.length > 0; model.nowMs += TICK_MS) {
    assert.ok(model.nowMs - startedAt < 1_000_000, 'the update is stuck');
    slots = slots.sort(() => random() - 0.5).filter((slot) => !slot.next().done);
  }
  return { tookMs: model.nowMs - startedAt, longestWaitMs };
}

test("50 members restart within Helm's timeout, and no handover needs a stopped agent", (t) => {
  for (const seed of [1, 2, 3]) {
    const [model, random] = [new Model(50, 300), prng(seed)];
    for (const update of ['first', 'second']) {
      const { tookMs, longestWaitMs } = rollOut(model, random, true);
      t.diagnostic(
        `seed ${seed}, ${update} update: ${tookMs} ms, longest wait ${longestWaitMs} ms`,
      );
      assert.equal(model.longestRing(), 2);
      assert.ok(tookMs < 300_000 && longestWaitMs < 120_000);
    }
  }
});

test('without turns, the same update would reset connections', () => {
  const model = new Model(50, 300);
  rollOut(model, prng(1), false);
  assert.ok(model.longestRing() > 2);
});

test('a turn lasts until its member has stopped, or until it expires', () => {
  const model = new Model(6, 0);
  assert.ok(model.request('n3').ok);
  assert.deepEqual(model.request('n4'), { ok: false, reason: 'n3 is about to stop' });
  model.stop('n3');
  assert.ok(model.request('n4').ok);
  model.nowMs += TURN_MS;
  assert.ok(model.request('n5').ok);
});

test('a turn outlasts a stall of its member or of the leader', () => {
  for (const silentIds of [['n3'], ['n1', 'n2', 'n3', 'n4']]) {
    const model = new Model(5, 1, ['n2', 'n3', 'n4']);
    assert.ok(model.request('n3').ok);
    for (const id of silentIds) model.hosts.delete(id);
    assert.ok(!model.request('n4').ok);
    for (const id of silentIds) model.start(id);
    assert.deepEqual(model.request('n4'), { ok: false, reason: 'n3 is about to stop' });
    model.stop('n3');
    assert.ok(model.request('n4').ok);
  }
});

test('a member that keeps asking cannot keep the turn', () => {
  const model = new Model(6, 0);
  for (; model.nowMs < TURN_MS; model.nowMs += TICK_MS) assert.ok(model.request('n3').ok);
  assert.deepEqual(model.request('n3'), { ok: false, reason: 'n3 has just had a turn' });
  assert.ok(model.request('n4').ok);
  model.nowMs += TURN_MS;
  assert.ok(model.request('n3').ok);
});

test('only voters wait for a voter', () => {
  const model = new Model(4, 0);
  model.stop('n1');
  assert.deepEqual(model.request('n2'), { ok: false, reason: 'the voter n1 is down' });
  assert.ok(model.request('n3').ok);
});

test('the last node with an endpoint waits until another one forwards', () => {
  assert.ok(new Model(5, 1, ['n3']).request('n3').ok);
  const model = new Model(5, 1, ['n3', 'n4']);
  model.stop('n4');
  assert.equal(
    model.request('n3').reason,
    'n4 cannot take fd00::1 over yet; if that lasts, run `holdfast member drain n4`',
  );
  model.hosts.set('n4', { ...ready, fault: 'proxy-not-synced' });
  assert.ok(!model.request('n3').ok);
  model.hosts.set('n4', ready);
  assert.ok(model.request('n3').ok);
});

test('a voter also waits for one that has been down for long, if the quorum needs it', () => {
  const model = new Model(4, 0);
  model.stop('n2');
  model.lostIds.add('n2');
  assert.deepEqual(model.request('n1'), { ok: false, reason: 'n2 does not answer' });
  assert.equal(model.request('n3').ok, true);
});

test('a member does not wait for a former holder that has been switched off', () => {
  const model = new Model(4, 4);
  model.stop('n3');
  const [[address = ''] = []] = model.services.formerOwners ?? [];
  const { owner } = defined(model.services.assignments.get(address), 'the moved VIP');
  assert.match(model.request(owner).reason, /^n3 cannot take/);
  model.lostIds.add('n3');
  assert.equal(model.request(owner).ok, true);
});

/** The voter n2 has left its VIP to n0, the only other member with an endpoint. */
function afterHandover(): Model {
  const model = new Model(3, 2, ['n0', 'n2']);
  model.stop('n2');
  return model;
}

function waitedMs(model: Model, id: string): number {
  const askedAt = model.nowMs;
  while (!model.request(id).ok) {
    model.nowMs += TICK_MS;
    assert.ok(model.nowMs - askedAt < 60_000, '`maintain` has given up');
  }
  return model.nowMs - askedAt;
}

const lastingFaults: readonly (readonly [fault: string, Host | null, waitMs: number])[] = [
  ['has a failed responder', { ...ready, refuses: new Set([allVips, responderFailed]) }, 0],
  ['refuses all VIPs', { ...ready, refuses: new Set([allVips]) }, RESTARTS_WITHIN_MS],
  ['stays unconfirmed', { ...ready, stability: 'unconfirmed' }, RESTARTS_WITHIN_MS],
  ['requests no grant', null, RESTARTS_WITHIN_MS],
];
for (const [fault, host, waitMs] of lastingFaults) {
  test(`the wait ends for a running member that ${fault}`, () => {
    const model = afterHandover();
    if (host === null) model.stuckIds.add('n2');
    else model.hosts.set('n2', host);
    assert.equal(waitedMs(model, 'n0'), waitMs);
  });
}

test('each start of a member is waited for, whether or not a request saw it ready', () => {
  for (const isSeenReady of [true, false]) {
    const model = afterHandover();
    model.stuckIds.add('n2');
    assert.equal(model.request('n0').ok, false);
    model.start('n2');
    if (isSeenReady) model.request('n1');
    model.nowMs += isSeenReady ? TURN_MS : 3_600_000;
    model.hosts.delete('n2');
    assert.equal(waitedMs(model, 'n0'), RESTARTS_WITHIN_MS);
  }
});
