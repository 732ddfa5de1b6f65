// A non-member's reply is a conflict, but a member's stale reply is not.

import assert from 'node:assert/strict';
import { describe, it } from 'node:test';
import { setImmediate as turn } from 'node:timers/promises';
import { systemClock } from '../../../src/base/clock.ts';
import { silentLogger } from '../../../src/base/log.ts';
import { ConflictProbe, PROBING } from '../../../src/vip/conflict-probe.ts';

const vip = { address: '10.0.0.100', interface: 'eth0' };
const stranger = '02:aa:00:00:00:01';
const member = '02:00:00:00:00:02';

function stage() {
  let answers: readonly string[] = [];
  let again: (() => void) | null = null;
  let now = 0;
  let changes = 0;
  const rivals = new ConflictProbe({
    clock: {
      now: () => now,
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
    vips: () => [vip],
    linkLocalOf: () => 'fe80::1',
    blocks: () => true,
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
    settle,
    changes: () => changes,
    answer: (...macs: string[]) => {
      answers = macs;
    },
    again: async () => {
      const callback = again;
      again = null;
      now += 5_000;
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

    assert.equal(rivals.doubt(vip.address), null);
    assert.equal(await again(), false);
  });

  it("treats a reply with a member's MAC as a stale cache", async () => {
    const { rivals, settle, answer } = stage();
    answer(member);
    void rivals.run([vip]);
    await settle();

    assert.equal(rivals.doubt(vip.address), null);
    assert.deepEqual(rivals.alarms(), []);
  });

  it('reports a non-member, and keeps probing until it stops replying', async () => {
    const { rivals, settle, answer, again, changes } = stage();
    answer(member, stranger);
    void rivals.run([vip]);
    await settle();
    assert.equal(
      rivals.doubt(vip.address),
      `a non-member host, ${stranger}, answers for 10.0.0.100`,
    );
    assert.equal(changes(), 1);

    answer();
    assert.equal(await again(), true);
    assert.equal(rivals.doubt(vip.address), null);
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

    assert.equal(rivals.doubt(vip.address), `a non-member host, ${other}, answers for 10.0.0.100`);
    assert.equal(rivals.conflicts(), 2);
  });

  it('signals when the wait for prompt replies is over', async () => {
    let looked: (() => void) | undefined;
    let heard = 0;
    const probe = new ConflictProbe({
      clock: systemClock(),
      log: silentLogger,
      known: () => new Set<string>(),
      vips: () => [vip],
      linkLocalOf: () => undefined,
      blocks: () => true,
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
    assert.equal(probe.doubt(vip.address), null);

    void probe.run([vip]);
    assert.equal(probe.doubt(vip.address), PROBING);
    looked?.();
    looked?.();

    assert.equal(probe.doubt(vip.address), null);
    assert.equal(heard, 1);
  });
});
