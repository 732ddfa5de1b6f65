/** What `timing: auto` chooses: slow to shorten, quick to lengthen, and able to say why. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { MAX_VIPS } from '../../../src/cluster/spec/defaults.ts';
import { parseSpecDocument } from '../../../src/cluster/spec/parse.ts';
import { TimingChoice, toleratedDelayMs } from '../../../src/cluster/timing/choice.ts';
import { timingOf } from '../../../src/cluster/timing/timing.ts';
import { TimingWatch } from '../../../src/cluster/timing/watch.ts';
import { idleHeartbeatMs } from '../../../src/raft/config.ts';

interface Stage {
  readonly choice: TimingChoice;
  /** A leader's life for `forMs`, in which the quorum answers `delayMs` late. */
  live(forMs: number, delayMs?: number): void;
  now(): number;
}

function leader(): Stage {
  const choice = new TimingChoice('auto');
  let now = 0;
  return {
    choice,
    now: () => now,
    live(forMs, delayMs = 2) {
      const until = now + forMs;
      while (now < until) {
        const ageMs = idleHeartbeatMs(choice.timing) + delayMs;
        now += ageMs;
        choice.proved(now, ageMs);
      }
    },
  };
}

test('slower profiles tolerate longer delays', () => {
  const borne = ['lan', 'balanced', 'wan'] as const;

  assert.deepEqual(
    borne.map((profile) => toleratedDelayMs(timingOf(profile))),
    [108, 232, 378],
  );
});

test('the largest number of VIPs is accepted with the fastest timing', () => {
  const vips = Array.from({ length: MAX_VIPS }, (_, at) => ({
    address: `10.0.${at >> 7}.${1 + (at & 127)}`,
  }));
  const parsed = parseSpecDocument(
    { apiVersion: 'holdfast/v1', kind: 'Cluster', spec: { timing: 'lan', vips, frontends: [] } },
    { unsupportedDataPath: () => null },
  );

  assert.deepEqual([parsed.spec.timing, parsed.spec.vips.length], ['lan', MAX_VIPS]);
});

test('auto starts as balanced and settles at lan within half a quiet minute', () => {
  const { choice, live } = leader();
  assert.deepEqual(choice.timing, timingOf('balanced'));

  live(15_000);
  assert.equal(choice.view().name, 'auto (balanced)');
  live(15_000);

  assert.deepEqual(choice.timing, timingOf('lan'));
  assert.equal(choice.view().name, 'auto (lan)');
  assert.match(choice.view().reason, /^quorum round trips take 2\.0 ms/);
});

test('auto does not switch to a profile that three times the delay would exceed', () => {
  const { choice, live } = leader();

  live(300_000, 37);

  assert.deepEqual(choice.timing, timingOf('balanced'));
});

test('auto slows down at once when one delay nears the limit, and then waits longer', () => {
  const { choice, live } = leader();
  live(60_000);

  live(1, 70);
  assert.equal(choice.view().name, 'auto (balanced)');
  assert.equal(choice.view().reason, 'the quorum answered 70.0 ms late');
  live(35_000);
  assert.equal(choice.view().name, 'auto (balanced)', 'twice as patient as at first');
  live(120_000);

  assert.equal(choice.view().name, 'auto (lan)');
});

test('auto does not treat one slow ack of a new leader as a percentile', () => {
  const choice = new TimingChoice('auto');
  choice.heard(230, -1_000);
  choice.heard(230, 0);

  for (let at = 0; at < 20_000; at += 32) choice.proved(at, at === 3_200 ? 90 : 32);

  assert.equal(choice.view().name, 'auto (lan)');
});

test('auto slows down when the percentile of delays grows', () => {
  const { choice, live } = leader();
  live(120_000);

  live(3_000, 50);
  assert.equal(choice.view().name, 'auto (balanced)');
  live(3_000, 120);

  assert.equal(choice.view().name, 'auto (wan)');
});

test('auto switches to the longest promises while no election could succeed, and back', () => {
  const { choice, live, now } = leader();
  live(60_000);

  assert.equal(choice.holdLongestPromise(now()), true);
  assert.equal(choice.holdLongestPromise(now()), false);
  assert.equal(choice.view().name, 'auto (wan)');
  live(60_000);

  assert.equal(choice.view().name, 'auto (lan)');
});

test('a deposed leader that is alive lengthens the promises', () => {
  const { choice, live, now } = leader();
  live(60_000);

  assert.equal(choice.deposedLiveLeader(now()), true);

  assert.equal(choice.view().name, 'auto (balanced)');
});

test('a follower adopts the profile of its leader, and keeps it as leader', () => {
  const choice = new TimingChoice('auto');

  assert.equal(choice.heard(230, 0), false);
  assert.equal(choice.heard(230, 1_000), true);
  assert.equal(choice.heard(230, 1_050), false);
  assert.deepEqual(choice.timing, timingOf('lan'));
  assert.equal(choice.heard(470, 1_100), true);
  assert.deepEqual(choice.timing, timingOf('wan'));
});

test('the shrinking promises of a leader without a quorum are not adopted', () => {
  const choice = new TimingChoice('auto');
  choice.heard(600, 0);

  for (const [at, promiseMs] of [500, 400, 300, 230, 230].entries()) {
    assert.equal(choice.heard(promiseMs, 100 * at), false);
  }
  choice.heard(600, 600);

  assert.equal(choice.heard(230, 1_200), false);
  assert.equal(choice.view().name, 'auto (wan)');
});

test('an explicit timing in the spec is never changed', () => {
  const choice = new TimingChoice('lan');

  assert.equal(choice.heard(600, 0), false);
  assert.equal(choice.proved(0, 500), false);
  assert.equal(choice.deposedLiveLeader(0), false);
  assert.deepEqual(choice.timing, timingOf('lan'));
  assert.equal(choice.view().name, 'lan');
});

/** A follower of `former` at lan that is elected `silentMs` after its last heartbeat. */
function heir(silentMs: number): { readonly choice: TimingChoice; readonly watch: TimingWatch } {
  const choice = new TimingChoice('auto');
  const watch = new TimingWatch(choice);
  watch.heartbeat('former', 230, 0);
  watch.heartbeat('former', 230, 1_000);
  watch.proof(1_000 + silentMs, 1_000 + silentMs);
  return { choice, watch };
}

test('a successor notices that the leader it deposed is alive', () => {
  const { choice, watch } = heir(250);

  assert.equal(watch.echo('other', 1_300), false);
  assert.equal(watch.echo('former', 1_300), true);
  assert.equal(watch.echo('former', 1_310), false, 'once is enough');

  assert.equal(choice.view().reason, 'a live leader lost its leadership');
});

test('a leader that returns late, or has released, was not deposed by mistake', () => {
  assert.equal(heir(250).watch.echo('former', 1_000 + 250 + 460), false);
  assert.equal(heir(20).watch.echo('former', 1_030), false);
});

test('the first acknowledged round after an election is not a sample', () => {
  const { choice, watch } = heir(250);

  assert.equal(watch.proof(1_250, 1_251), false, 'no news');
  assert.equal(choice.view().delayMs, null);
  watch.proof(1_251, 1_253);
  watch.proof(1_308, 1_312);

  assert.equal(choice.view().delayMs, 4);
  assert.equal(watch.proof(null, 1_300), false);
});

test('a follower keeps the longest promise on disk whatever its profile', () => {
  // It could not rewrite the promise on a full disk, and its leader would lose the lease.
  const longest = timingOf('wan').promiseMs;
  for (const profile of ['lan', 'balanced', 'wan'] as const) {
    assert.equal(timingOf(profile).longestPromiseMs, longest, profile);
  }
});

test('auto backs off beyond wan only after an expired lease, and returns when calm', () => {
  const { choice, live } = leader();
  live(10_000, 300);
  assert.equal(choice.view().name, 'auto (wan)');

  live(1, 400);
  assert.equal(choice.timing.promiseMs, 1_200);
  live(10_000, 3_000);
  assert.equal(choice.timing.promiseMs, 2_400);

  live(1_800_000);
  assert.equal(choice.view().name, 'auto (lan)');
});

test('a stall that the standby thread has bridged is no expired lease', () => {
  const promiseAfterStall = (extendedAt: number): number => {
    const choice = new TimingChoice('auto');
    const watch = new TimingWatch(choice);
    choice.heard(600, 0);
    watch.proof(0, 0);
    watch.proof(700, 700, extendedAt);
    return choice.timing.promiseMs;
  };

  assert.deepEqual([promiseAfterStall(0), promiseAfterStall(450)], [1_200, 600]);
});

test('auto asks for no promise that a follower with a full disk could not record', () => {
  const { choice, live, now } = leader();
  live(10_000, 3_000);
  choice.setDiskProblem(true);
  choice.holdLongestPromise(now());
  live(10_000, 3_000);

  assert.deepEqual(choice.timing, timingOf('wan'));
});

test('a prompt re-election after an expired lease lengthens the promises', () => {
  const reelected = (stepsDownAt: number, electedAt: number): boolean => {
    const watch = new TimingWatch(new TimingChoice('auto'));
    watch.proof(0, 0);
    watch.proof(null, stepsDownAt);
    return watch.proof(electedAt, electedAt);
  };

  assert.equal(reelected(1_000, 1_500), true);
  assert.equal(reelected(50, 550), false, 'an abandoned transfer');
  assert.equal(reelected(400, 60_000), false, 'a long loss of quorum');
});

test('reading the active timing sorts no delays', (t) => {
  const choice = new TimingChoice('lan');
  choice.proved(0, 1_000);
  const { mock } = t.mock.method(Float64Array.prototype, 'sort');
  const view = choice.view();
  assert.equal(view.timing, choice.timing);
  assert.equal(mock.callCount(), 0);
  assert.notEqual(view.delayMs, null);
  assert.equal(mock.callCount(), 1);
});
