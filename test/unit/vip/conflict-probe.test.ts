// A non-member's reply blocks a claim, but a member's stale reply does not.

import assert from 'node:assert/strict';
import { describe, it } from 'node:test';
import { setImmediate as turn } from 'node:timers/promises';
import { systemClock } from '../../../src/base/clock.ts';
import { silentLogger } from '../../../src/base/log.ts';
import { ConflictProbe } from '../../../src/vip/conflict-probe.ts';
import { linesOf } from '../cluster/alarm-lines.ts';

const vip = { address: '10.0.0.100', interface: 'eth0' };
const stranger = '02:aa:00:00:00:01';
const member = '02:00:00:00:00:02';

function stage(holds = false) {
  let answers: readonly string[] = [];
  let again: (() => void) | null = null;
  const state = { holds };
  let changes = 0;
  const rivals = new ConflictProbe({
    clock: {
      now: () => 0,
      wallNow: () => 0,
      after: (_delay, callback) => {
        again = callback;
        return { cancel: () => undefined };
      },
    },
    link: {
      send: () => ({ ok: true }),
      probe: async (_name, { addresses, onAnswer }) => {
        for (const address of addresses) for (const mac of answers) onAnswer?.(address, mac);
        return new Map(addresses.map((address) => [address, answers]));
      },
    },
    log: silentLogger,
    known: () => new Set([member]),
    holds: () => state.holds,
    term: () => 3,
    onChange: () => {
      changes++;
    },
    onRepliesRead: () => undefined,
  });
  const settle = async (): Promise<void> => {
    for (let i = 0; i < 3; i++) await turn();
  };
  return {
    rivals,
    state,
    settle,
    changes: () => changes,
    answer: (...macs: string[]) => {
      answers = macs;
    },
    again: async () => {
      const callback = again;
      again = null;
      callback?.();
      await settle();
      return callback !== null;
    },
  };
}

describe('ConflictProbe', () => {
  it('finds no conflict on a quiet link, and does not probe again', async () => {
    const { rivals, settle, again } = stage();
    void rivals.run([vip]);
    await settle();

    assert.equal(rivals.problem(), null);
    assert.equal(await again(), false);
  });

  it("treats a reply with a member's MAC as a stale cache", async () => {
    const { rivals, settle, answer } = stage();
    answer(member);
    void rivals.run([vip]);
    await settle();

    assert.equal(rivals.problem(), null);
    assert.deepEqual(rivals.alarms(), []);
  });

  it('reports a non-member, and keeps probing until it stops replying', async () => {
    const { rivals, settle, answer, again, changes } = stage();
    answer(member, stranger);
    void rivals.run([vip]);
    await settle();
    assert.equal(rivals.problem(), `a non-member host, ${stranger}, answers for 10.0.0.100`);
    assert.equal(changes(), 1);

    answer();
    assert.equal(await again(), true);
    assert.equal(rivals.problem(), null);
    assert.equal(changes(), 2);
    assert.equal(await again(), false);
  });

  it('reports one of two non-members once, and the other when the first stops', async () => {
    const other = '02:aa:00:00:00:02';
    const { rivals, settle, answer, again, changes } = stage();
    answer(stranger, other);
    void rivals.run([vip]);
    await settle();
    await again();

    assert.equal(rivals.conflicts(), 1);
    assert.equal(changes(), 1);

    answer(other);
    await again();

    assert.equal(rivals.problem(), `a non-member host, ${other}, answers for 10.0.0.100`);
    assert.equal(rivals.conflicts(), 2);
  });

  it('signals when the wait for prompt replies is over', async () => {
    let looked: (() => void) | undefined;
    let heard = 0;
    const { rivals } = stage();
    const probe = new ConflictProbe({
      clock: systemClock(),
      log: silentLogger,
      known: () => new Set<string>(),
      holds: () => false,
      term: () => 3,
      onChange: () => undefined,
      onRepliesRead: () => {
        heard++;
      },
      link: {
        send: () => ({ ok: true }),
        probe: (_name, { onRepliesRead }) => {
          looked = onRepliesRead;
          return new Promise(() => undefined);
        },
      },
    });
    assert.equal(rivals.awaitsReplies, false);

    void probe.run([vip]);
    assert.equal(probe.awaitsReplies, true);
    looked?.();
    looked?.();

    assert.equal(probe.awaitsReplies, false);
    assert.equal(heard, 1);
  });

  it('only raises the alarm where the VIP is held already', async () => {
    const { rivals, settle, answer } = stage(true);
    answer(stranger);
    void rivals.run([vip]);
    await settle();

    assert.equal(rivals.problem(), null);
    assert.match(linesOf(rivals.alarms())[0] ?? '', /10\.0\.0\.100 is also in use by 02:aa/);
  });

  it('blocks a new claim while the conflict lasts', async () => {
    const { rivals, state, settle, answer, again } = stage(true);
    answer(stranger);
    void rivals.run([vip]);
    await settle();
    state.holds = false;
    await again();

    assert.equal(rivals.problem(), `a non-member host, ${stranger}, answers for 10.0.0.100`);
    assert.equal(rivals.conflicts(), 1, 'it is still the same one');
  });
});
