/** Which events a host records, from the log and otherwise, and how often. */
import assert from 'node:assert/strict';
import { describe, it } from 'node:test';
import { setImmediate as turn } from 'node:timers/promises';
import { silentLogger } from '../../../src/base/log.ts';
import { atOnce } from '../../../src/base/slices.ts';
import { emptyState, type Member } from '../../../src/cluster/state/state.ts';
import type { LocalFrontend } from '../../../src/cluster/status/local-facts.ts';
import { Backends } from '../../../src/events/agent/backends.ts';
import { Contacts } from '../../../src/events/agent/contacts.ts';
import { LostGuards } from '../../../src/events/agent/guards.ts';
import { clusterChanges } from '../../../src/events/agent/members.ts';
import { tapped } from '../../../src/events/agent/recorded-log.ts';
import { Recorder } from '../../../src/events/agent/recorder.ts';
import { decodeRecords } from '../../../src/events/record.ts';
import { FakeClock } from '../../conformance/fakes.ts';

/** A recorder on a disk whose failures the test controls. */
function recording(former = '') {
  const clock = new FakeClock();
  const disk = { text: former, isFull: false, writes: 0, aheadMs: 0 };
  const page = () => {
    const lines = Buffer.from(disk.text);
    return { lines, start: 0, end: lines.length, hasMore: false };
  };
  const recorder = new Recorder({
    clock: {
      now: () => clock.now(),
      wallNow: () => clock.wallNow() + disk.aheadMs,
      after: (delayMs, callback) => clock.after(delayMs, callback),
    },
    log: silentLogger,
    hostUptimeMs: () => 60_000,
    journal: {
      async append(lines) {
        disk.writes++;
        if (disk.isFull) throw new Error('no room');
        disk.text += lines;
      },
      appendNow(lines) {
        disk.text += lines;
      },
      read: async () => page(),
    },
  });
  const pass = async (ms: number): Promise<void> => {
    clock.advance(ms);
    for (let each = 0; each < 5; each++) await turn();
  };
  const events = () => decodeRecords(Buffer.from(disk.text)).map(({ event }) => event);
  return { clock, disk, recorder, pass, events };
}

describe('Recorder', () => {
  it('writes a moment later, all at once, and nothing before the start', async () => {
    const { disk, recorder, pass, events } = recording();
    recorder.note('node.disk-trouble', {});
    await pass(5_000);
    assert.equal(disk.text, '');

    await recorder.start('1.0.0');
    recorder.note('node.disk-well', {});
    assert.equal(disk.text, '');
    await pass(1_000);

    assert.deepEqual(events(), ['agent.started', 'node.disk-trouble', 'node.disk-well']);
    assert.equal(disk.writes, 1);
  });

  const line = (event: string, agoMs: number): string => {
    const at = new Date(1_800_000_000_000 - agoMs).toISOString();
    return `${JSON.stringify({ at, event, term: 1 })}\n`;
  };
  for (const [last, agoMs, end] of [
    ['agent.stopped', 1_000, 'stopped'],
    ['vip.claimed', 1_000, 'ended'],
    ['vip.claimed', 100_000, 'host-down'],
  ] as const) {
    it(`finds that the former agent was ${end} by its last line`, async () => {
      const { recorder } = recording(
        `${line('agent.started', 200_000)}${line(last, agoMs)}{"cut sho`,
      );

      assert.equal((await recorder.start('1.0.0'))?.end, end);
    });
  }

  it('resumes with its buffered events when disk space is free', async () => {
    const { disk, recorder, pass, events } = recording();
    await recorder.start('1.0.0');
    disk.isFull = true;
    for (let each = 0; each < 250; each++) recorder.note('member.back', { name: `n${each}` });
    await pass(1_000);
    disk.isFull = false;
    await pass(30_000);

    assert.equal(events().length, 200);
    assert.match(disk.text, /n249/);
  });

  it('records repeated events with backoff and a count', async () => {
    const { disk, recorder, pass } = recording();
    await recorder.start('1.0.0');
    for (let minute = 0; minute < 24 * 60; minute++) {
      recorder.note('backend.down', { frontend: 'api', backend: 'n1' });
      await pass(60_000);
    }

    const written = decodeRecords(Buffer.from(disk.text), 'backend.down');
    const omitted = written.reduce((sum, { facts }) => sum + Number(facts.omitted ?? 0), 0);
    assert.ok(written.length < 180, `${written.length} lines in a day`);
    assert.ok(written.length + omitted > 24 * 60 - 20, 'all are counted');
  });

  it('notes that the clock was set', async () => {
    const { disk, recorder, pass } = recording();
    await recorder.start('1.0.0');
    recorder.checkClock();
    disk.aheadMs = -3_600_000;
    await pass(1_000);
    recorder.checkClock();
    await recorder.close();

    const [set] = decodeRecords(Buffer.from(disk.text), 'clock.set');
    assert.equal(set?.facts.byMs, -3_600_000);
  });

  it('flushes when the process exits, and dates a late exit correctly', async () => {
    const { clock, disk, recorder } = recording();
    await recorder.start('1.0.0');
    recorder.note('vip.withdrawn', { address: '10.0.0.100', term: 3, leaseLeftMs: -500 });
    recorder.flushSync();

    const [withdrawn] = decodeRecords(Buffer.from(disk.text), 'vip.withdrawn');
    assert.deepEqual([withdrawn?.atWallMs, withdrawn?.term], [clock.wallNow() - 500, 3]);
  });
});

it('tapped() records events, also from children, and forwards every line', () => {
  const [logged, noted]: [string[], string[]] = [[], []];
  const log = { ...silentLogger, info: (event: string) => void logged.push(event) };
  const tap = tapped({ ...log, child: () => log }, (event) => noted.push(event));
  for (const each of [tap, tap.child({ node: 'n1' })]) {
    each.info('vip.claimed');
    each.info('rpc.peer-connected');
  }

  assert.deepEqual(noted, ['vip.claimed', 'vip.claimed']);
  assert.equal(logged.length, 4);
});

describe('clusterChanges()', () => {
  const member = (id: string, change: Partial<Member> = {}) =>
    ({ id, name: `n${id}`, role: 'voter', joinsAs: 'voter', draining: false, ...change }) as Member;
  const state = (...members: Member[]) => ({ ...emptyState, members });

  it('reports joins, promotions, drains and removals', () => {
    const before = state(member('1'), member('2', { role: 'learner' }), member('3'));
    const after = state(member('1', { draining: true }), member('2'), member('4'));

    const events = clusterChanges(before, { ...after, specRevision: 9 }, '1');
    assert.deepEqual(
      events.map(({ event, facts }) => `${event} ${facts.name ?? facts.revision}`),
      [
        'member.drained n1',
        'member.promoted n2',
        'member.joined n4',
        'member.left n3',
        'spec.changed 9',
      ],
    );
  });

  it('reports nothing on a member that has just joined', () => {
    assert.deepEqual(clusterChanges(state(member('1')), state(member('1'), member('2')), '2'), []);
  });
});

describe('Contacts', () => {
  const look = (contacts: Contacts, away: readonly string[], times: number): readonly string[] => {
    const reached = new Map(['n2', 'n3'].map((name) => [name, !away.includes(name)]));
    return Array.from({ length: times }, (_, at) => contacts.check(reached, at * 1_000))
      .flat()
      .map(({ event, facts }) => `${event} ${facts.name ?? ''}`.trim());
  };

  it('reports a member that stays unreachable, and its return', () => {
    const contacts = new Contacts();
    assert.deepEqual(look(contacts, ['n3'], 2), []);
    assert.deepEqual(look(contacts, [], 1), [], 'a connection made anew');
    assert.deepEqual(look(contacts, ['n3'], 9), ['member.unreachable n3']);
    assert.deepEqual(look(contacts, [], 2), ['member.back n3']);
  });

  it('reports total isolation once, then the members that remain unreachable', () => {
    const contacts = new Contacts();
    assert.deepEqual(look(contacts, ['n2', 'n3'], 9), ['member.cut-off']);
    assert.deepEqual(look(contacts, ['n3'], 2), ['member.in-touch', 'member.unreachable n3']);
  });
});

describe('Backends', () => {
  const frontend = (state: string): readonly LocalFrontend[] =>
    [{ name: 'api', backends: [{ name: 'n1', state, reason: 'why', sinceWallMs: 7 }] }] as never;
  const events = (noted: readonly { readonly event: string }[]) => noted.map(({ event }) => event);

  it('assumes that a backend is up, and reports changes', () => {
    const backends = new Backends();
    assert.deepEqual(events(atOnce(backends.checking(frontend('down'), 0))), []);
    assert.ok(backends.isUnsettled);
    assert.deepEqual(events(atOnce(backends.checking(frontend('up'), 1_000))), []);
    assert.deepEqual(events(atOnce(backends.checking(frontend('down'), 2_000))), ['backend.down']);
    assert.deepEqual(events(atOnce(backends.checking(frontend('draining'), 3_000))), [
      'backend.draining',
    ]);
    assert.deepEqual(events(atOnce(backends.checking([], 4_000))), []);
  });

  it('reports a backend that never came up', () => {
    const backends = new Backends();
    atOnce(backends.checking(frontend('down'), 0));
    assert.deepEqual(events(atOnce(backends.checking(frontend('down'), 10_000))), ['backend.down']);
  });
});

it('LostGuards reports guards that were lost and restored since startup', () => {
  const guards = new LostGuards();
  const look = (problem: string | null) =>
    guards
      .check([
        { name: 'fence-nft', problem, cure: null },
        { name: 'real-time', problem: 'never had it', cure: null },
      ])
      .map(({ event, facts }) => `${event} ${facts.guard}`);

  assert.deepEqual([look(null), look('flushed'), look('flushed'), look(null)].flat(), [
    'guard.lost fence-nft',
    'guard.back fence-nft',
  ]);
});
