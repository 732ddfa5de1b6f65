// The handling of address conflicts (rule R12).

import assert from 'node:assert/strict';
import { describe, it } from 'node:test';
import { setImmediate as turn } from 'node:timers/promises';
import { silentLogger } from '../../../src/base/log.ts';
import { type ConflictPolicy, Conflicts } from '../../../src/vip/conflicts.ts';
import { FakeClock } from '../../conformance/fakes.ts';
import { linesOf } from '../cluster/alarm-lines.ts';

const address = '10.0.0.100';
const stranger = '02:aa:00:00:00:01';
const member = '02:00:00:00:00:02';
const own = '02:00:00:00:00:01';

function stage(policy: ConflictPolicy, holding = true) {
  const clock = new FakeClock();
  const told: string[] = [];
  const logged: unknown[] = [];
  const state = { holding, isProbing: false, term: 3 };
  const conflicts = new Conflicts({
    clock,
    log: { ...silentLogger, error: (event, fields) => logged.push({ event, ...fields }) },
    isOwn: (mac) => mac === own,
    memberOf: (mac) => (mac === member ? 'n2' : null),
    policyOf: () => policy,
    holds: () => state.holding,
    term: () => state.term,
    staleLeaseMs: () => 600,
    isSoleVoter: () => false,
    isProbing: () => state.isProbing,
    defend: (vip) => told.push(`defend ${vip}`),
    probe: async () => void told.push('probe'),
    onChange: () => told.push('changed'),
  });
  /** The member claims, and a quorum acknowledges a round that is sent so much later. */
  const dispute = (roundAfterMs: number): void => {
    conflicts.handleClaim({ address, mac: member });
    clock.advance(roundAfterMs);
    conflicts.confirmed(clock.now());
  };
  return { clock, conflicts, told, logged, state, dispute };
}

describe('a non-member claims a VIP that is defended', () => {
  it('is answered at once, and then at most once in ten seconds', () => {
    const { clock, conflicts, told } = stage('defend');
    for (let i = 0; i < 25; i++) {
      conflicts.handleClaim({ address, mac: stranger });
      clock.advance(1_000);
    }

    assert.deepEqual(told, [`defend ${address}`, `defend ${address}`, `defend ${address}`]);
    assert.equal(conflicts.problem(), null);
    assert.equal(conflicts.yielded(address), null);
    assert.equal(conflicts.total, 25);
  });

  it('is an alarm for a minute', () => {
    const { clock, conflicts } = stage('defend');
    conflicts.handleClaim({ address, mac: stranger });

    assert.deepEqual(linesOf(conflicts.alarms()), [
      `${address} was claimed by ${stranger}, which is not a member, and defended; remove the ` +
        'address from that host or from the spec; but if that host has joined this cluster, the ' +
        'reporting host may have been rolled back, as to a VM snapshot, so stop its agent instead',
    ]);
    clock.advance(60_001);
    assert.deepEqual(conflicts.alarms(), []);
  });

  it('is ignored by hosts that do not hold it', () => {
    const { conflicts, told } = stage('defend', false);
    conflicts.handleClaim({ address, mac: stranger });

    assert.deepEqual(told, []);
    assert.deepEqual(conflicts.alarms(), []);
    assert.equal(conflicts.total, 0);
  });
});

describe('the log of a conflict', () => {
  const common = { event: 'vip.conflict', address, holder: true, term: 3 };

  it("counts each host's claims, is rate-limited, and states the consequence", () => {
    const { clock, conflicts, logged } = stage('defend');
    for (let i = 0; i < 3; i++) {
      conflicts.handleClaim({ address, mac: stranger });
      clock.advance(6_000);
    }

    const told = { ...common, mac: stranger, member: null };
    const reason = 'claimed by a non-member host: defended';
    assert.deepEqual(logged, [
      { ...told, claims: 1, forMs: 0, reason },
      { ...told, claims: 3, forMs: 12_000, reason },
    ]);
  });

  it('reports a member despite the rate limit, and counts it separately', () => {
    const { conflicts, logged, dispute } = stage('defend');
    conflicts.handleClaim({ address, mac: stranger });
    dispute(1_000);
    dispute(1);

    const reason = 'another member also claims it: releasing all VIPs';
    const told = { ...common, mac: member, member: 'n2' };
    assert.deepEqual(logged.slice(1), [{ ...told, claims: 1, forMs: 0, reason }]);
  });
});

describe('a non-member claims a VIP that is yielded', () => {
  for (const holding of [true, false]) {
    it(`is left alone for ten seconds after its last claim, holding: ${holding}`, async () => {
      const { clock, conflicts, told } = stage('yield', holding);
      conflicts.handleClaim({ address, mac: stranger });
      assert.equal(
        conflicts.yielded(address),
        `it was yielded to ${stranger}, which is not a member`,
      );
      clock.advance(5_000);
      conflicts.handleClaim({ address, mac: stranger });
      clock.advance(9_999);
      await turn();
      assert.notEqual(conflicts.yielded(address), null);

      clock.advance(1);
      await turn();

      assert.equal(conflicts.yielded(address), null);
      assert.deepEqual(told, ['changed', 'probe', 'changed']);
      assert.equal(conflicts.problem(), null, 'other VIPs are not concerned');
    });
  }
});

describe('a member claims a VIP that is held here', () => {
  it('is answered only after a round that began after it', () => {
    const { clock, conflicts, told, dispute } = stage('yield');
    dispute(0);
    assert.deepEqual(told, []);

    clock.advance(50);
    dispute(0);
    assert.deepEqual(told, [`defend ${address}`], 'a later claim does not put the answer off');
    assert.deepEqual([conflicts.problem(), conflicts.alarms(), conflicts.total], [null, [], 0]);
  });

  it('leaves no trace on a holder that gets no quorum in that term', () => {
    const { clock, conflicts, told, state, dispute } = stage('defend');
    dispute(20_000);
    dispute(0);
    state.term++;
    conflicts.confirmed(clock.now() + 1);

    assert.deepEqual([told, conflicts.alarms()], [[`defend ${address}`], []]);
  });

  it('is answered afresh in another term, and after a minute', () => {
    const { told, state, dispute } = stage('defend');
    dispute(5_000);
    state.term++;
    dispute(60_001);
    dispute(1);

    assert.deepEqual(told, Array(3).fill(`defend ${address}`));
  });

  it('makes this host hold nothing for ten seconds, if it outlasts a lease', async () => {
    const { clock, conflicts, told, dispute } = stage('defend');
    for (const ms of [300, 300, 1]) dispute(ms);
    assert.deepEqual(told.splice(0), Array(3).fill(`defend ${address}`));
    dispute(1);

    assert.equal(conflicts.problem(), `n2 (${member}) claims ${address} as well`);
    assert.deepEqual(told, ['changed']);
    clock.advance(10_000);
    await turn();
    assert.equal(conflicts.problem(), null);
    assert.deepEqual(told, ['changed', 'probe', 'changed']);
  });

  it('may be a stale reply while this host probes, or another one holds', () => {
    const { conflicts, state } = stage('defend');
    state.isProbing = true;
    conflicts.handleClaim({ address, mac: member });
    state.isProbing = false;
    state.holding = false;
    conflicts.handleClaim({ address, mac: member });

    assert.equal(conflicts.awaitsQuorum, false);
  });
});

it("this host's own frame, reflected by a bridge, is not a claim", () => {
  const { conflicts, told } = stage('yield');
  conflicts.handleClaim({ address, mac: own });

  assert.deepEqual(told, []);
});

it('nothing is done after stop()', () => {
  const { clock, conflicts, told } = stage('yield');
  conflicts.handleClaim({ address, mac: stranger });
  conflicts.stop();
  clock.advance(20_000);
  conflicts.handleClaim({ address, mac: member });

  assert.deepEqual(told, ['changed']);
});
