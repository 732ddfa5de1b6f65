/** The invariants that the grantor, its ledger and a member's side of grants state. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate as turn } from 'node:timers/promises';
import fc from 'fast-check';
import { silentLogger } from '../../../src/base/log.ts';
import { prng } from '../../../src/base/prng.ts';
import { Grantor, type GrantorDeps } from '../../../src/cluster/grants/grantor.ts';
import { Grants, type GrantsDeps } from '../../../src/cluster/grants/grants.ts';
import { GrantLedger } from '../../../src/cluster/grants/ledger.ts';
import { noServices } from '../../../src/cluster/state/services.ts';
import { emptyState } from '../../../src/cluster/state/state.ts';
import type { GrantRequest } from '../../../src/raft/message.ts';
import { FakeClock } from '../../conformance/fakes.ts';

const request: GrantRequest = { incarnation: 1, askedAt: 0, applied: 1, refuses: [] };
const vip = { address: '10.0.0.9', pool: 'lan', services: [], localMembers: null };
const state = {
  ...emptyState,
  members: [{ id: 'a' }, { id: 'b' }],
  services: { ...noServices, allocations: new Map([[vip.address, vip]]) },
};

/** A leader with a VIP that has no owner, and whose proposals wait for `commit`. */
class Leader {
  readonly clock = new FakeClock();
  readonly lease = { deadline: Number.POSITIVE_INFINITY, claimNotBefore: 0 };
  term = 1;
  proposals = 0;
  commit: (value?: unknown) => void = () => undefined;
  readonly #node = {
    view: () => {
      const { lease, term, clock } = this;
      return { state, lease, term, ownTermApplied: true, appliedIndex: 1, atMs: clock.now() };
    },
    isRunning: () => true,
    hasAppliedCommitted: () => true,
    timing: () => ({ timing: { promiseMs: 230 } }),
    propose: () =>
      new Promise((resolve) => {
        this.proposals++;
        this.commit = resolve;
      }),
  } as unknown as GrantorDeps['node'];
  readonly grantor = new Grantor({ clock: this.clock, log: silentLogger, node: this.#node });

  hear(id: string): void {
    this.grantor.request(id, request);
    this.grantor.check(this.#node.view());
    this.clock.advance(10);
  }

  stabilityOf(id: string): string | undefined {
    return this.grantor.hosts(this.#node.view())?.get(id)?.stability;
  }
}

test('without its lease, a leader issues no grant and begins no placement', () => {
  const it = new Leader();
  it.hear('a');
  it.commit();
  it.lease.deadline = it.clock.now();
  it.hear('b');
  assert.ok(it.grantor.latest('a'));
  assert.deepEqual([it.grantor.latest('b'), it.proposals], [undefined, 1]);
});

test('a placement waits for the one before it to be committed', async () => {
  const it = new Leader();
  it.hear('a');
  it.hear('b');
  assert.equal(it.proposals, 1);
  it.commit();
  await turn();
  it.clock.advance(10);
  assert.equal(it.proposals, 2);
});

test('no report or grant outlasts the term', () => {
  const it = new Leader();
  it.hear('a');
  assert.equal(it.stabilityOf('a'), 'recent');
  it.term++;
  assert.deepEqual([it.stabilityOf('a'), it.grantor.latest('a')], ['unconfirmed', undefined]);
});

test('the ledger grants nothing to a lagging member, and lets no grant expire early', () => {
  const step = fc.record({
    afterMs: fc.integer({ min: 1, max: 1_500 }),
    grantMs: fc.constantFrom(730, 1_000, 3_000),
    isLagging: fc.boolean(),
  });
  fc.assert(
    fc.property(fc.array(step), (steps) => {
      const ledger = new GrantLedger(0, 1_000);
      // The previous leader's grant.
      let [now, endsAt] = [0, 1_000];
      for (const { afterMs, grantMs, isLagging } of steps) {
        now += afterMs;
        Object.assign(ledger, { grantMs, provenAt: now });
        ledger.issue('a', { ...request, askedAt: now }, isLagging ? 2 : 1, now);
        assert.equal(ledger.latest('a')?.askedAt === now, !isLagging);
        if (!isLagging) endsAt = Math.max(endsAt, now + grantMs);
        assert.equal(ledger.hasExpired('a', endsAt - 1), false);
        assert.equal(ledger.hasExpired('a', endsAt), true);
      }
    }),
  );
});

test('a member reports an index only after its holder has it, and its deadline only grows', () => {
  const view = { state, role: 'follower', leader: null, appliedIndex: 1, term: 1 };
  const requests: (GrantRequest | undefined)[] = [];
  const deadlines: number[] = [];
  const grants = new Grants({
    clock: new FakeClock(),
    log: silentLogger,
    rng: prng(1),
    node: { view: () => view } as unknown as GrantsDeps['node'],
    holder: { assign: () => undefined, extend: (it) => deadlines.push(it), refusals: () => [] },
    send: (it) => requests.push(it.type === 'heartbeat-reply' ? it.grantRequest : undefined),
  });
  const envelope = { from: 'a', to: 'b', term: 1, round: 1 };
  const eligibility = { eligible: true, reason: '' };
  const reported = (): number | undefined => {
    grants.send({ ...envelope, type: 'heartbeat-reply', eligibility });
    return requests.at(-1)?.applied;
  };
  const update = (): void => {
    view.state = { ...state };
    grants.update();
  };
  update();
  view.appliedIndex = 2;
  assert.equal(reported(), 1);
  update();
  assert.equal(reported(), 2);

  for (const askedAt of [100, 300, 200]) {
    const grant = { incarnation: requests[0]?.incarnation ?? 0, askedAt, lengthMs: 1_000 };
    grants.received({ ...envelope, type: 'heartbeat', promiseMs: 230, commit: 1, grant });
  }
  assert.equal(deadlines.length, 2);
});
